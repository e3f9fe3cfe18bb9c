//! The public items of `tidewater::api` that commit 428aa42 has and commit 20b9660 lacks.

mod root {
    use tidewater::api::backend as _;
}

mod backend {
    use std::sync::Arc;
    use tidewater::api::backend::{Backend, Door as _, Through};
    use tidewater::data::id::{NodeId, OpId, Partition};
    use tidewater::data::op::{Key, KeyLocation, Request, RequestError, Response, ScanPage, ScanRequest};
    use tidewater::host::handle::Handle;
    use tidewater::host::reply::{HungUp, Reply};
    use tidewater::host::stall_detector::Absence;
    use tidewater::ring::layout::Layout;
    use tidewater::wire::status::NodeStatus;
    structs! {
        [B] Through { door: &B, hung_up: &Arc<HungUp> };
    }
    signatures! {
        [Own: Backend] Own::submit(&Own, Request, &Arc<HungUp>).awaited() -> Response;
        [Own: Backend] Own::submit_with(&Own, Request, Reply);
        [Own: Backend] Own::left(&Own);
        [Own: Backend] Own::pipeline_window(&Own) -> usize;
        [Own: Backend] Own::last_away(&Own) -> Option<Absence>;
        [Own: Backend] Own::lost(&Own, bool) -> Response;
        [Own: Backend] Own::scan(&Own, ScanRequest).awaited() -> Result<ScanPage, RequestError>;
        [Own: Backend] Own::whereabouts(&Own, &Key) -> KeyLocation;
        [Own: Backend] Own::layout(&Own) -> (Arc<Layout>, Vec<bool>);
        [Own: Backend] Own::owners(&Own, Partition) -> Vec<usize>;
        [Own: Backend] Own::status(&Own).awaited() -> NodeStatus;
        [Own: Backend] Own::failure(&Own) -> Option<RequestError>;
        [Own: Backend] Own::fenced(&Own) -> Option<String>;
        [Own: Backend] Own::misfit(&Own) -> Option<&'static str>;
        [Own: Backend] Own::takes_requests(&Own) -> bool;
        [Own: Backend] Own::as_handle(&Own) -> Option<&Handle>;
        [Own: Backend] Own::access(&Own) -> _;
        [Own: Backend] Own::me(&Own) -> NodeId;
        [Own: Backend] Own::wall_ms(&Own) -> u64;
        [Own: Backend] Own::op_id(&Own) -> OpId;
        [Own: Backend] Own::random_u64(&Own) -> u64;
    }
}

mod door {
    use tidewater::api::door::Backend as _;
}

mod resp {
    use tidewater::api::resp::{error as _, mailbox as _, paged_read as _, read_ahead as _};
}

mod resp_ahead {
    use tidewater::api::resp::ahead::ReadAhead as _;
}

mod resp_budget {
    use tidewater::api::resp::budget::check_size;
    use tidewater::api::resp::frame::Frame;
    signatures! {
        check_size(Frame) -> Frame;
    }
}

mod resp_commands_scan {
    use bytes::Bytes;
    use tidewater::api::resp::commands::scan::ScanOptions;
    use tidewater::api::resp::error::Refusal;
    use tidewater::api::resp::session::Call;
    fields! {
        ScanOptions { cursor: u64, count: u32, pattern: Option<Bytes>, without_values: bool };
    }
    signatures! {
        ScanOptions::parse(&Call<'_>, usize) -> Result<ScanOptions, Refusal>;
    }
}

mod resp_error {
    use std::borrow::Cow;
    use tidewater::api::resp::error::{
        COSTLY_PATTERN, INFINITE, INFINITE_SUM, NO_AUTH, NO_SUCH_KEY, NOT_FLOAT, NOT_INTEGER, Refusal, SYNTAX,
        WRONG_PASSWORD, frame, invalid_expire, of, wrong_arity,
    };
    use tidewater::api::resp::frame::Frame;
    use tidewater::data::op::RequestError;
    constants! {
        COSTLY_PATTERN: &str;
        INFINITE: &str;
        INFINITE_SUM: &str;
        NOT_FLOAT: &str;
        NOT_INTEGER: &str;
        NO_AUTH: &str;
        NO_SUCH_KEY: &str;
        SYNTAX: &str;
        WRONG_PASSWORD: &str;
    }
    signatures! {
        std::convert::identity(Refusal) -> Cow<'static, str>;
        frame(&RequestError) -> Frame;
        invalid_expire(&str) -> Refusal;
        of(&RequestError) -> Refusal;
        wrong_arity(&str) -> Refusal;
    }
}

mod resp_glob {
    use bytes::Bytes;
    use tidewater::api::resp::error::Refusal;
    use tidewater::api::resp::glob::Matcher;
    signatures! {
        Matcher::matches(&mut Matcher, &[u8], &[u8]) -> Result<bool, Refusal>;
        [T, A: IntoIterator<Item = T>, B: Fn(&T) -> &Bytes] Matcher::filter(&mut Matcher, Option<&Bytes>, A, B) ->
            Result<Vec<T>, Refusal>;
    }
}

mod resp_letters {
    use tidewater::api::resp::letters::{IDLE_CAPACITY as _, Mailbox as _, PendingReply as _};
}

mod resp_mailbox {
    use std::sync::Arc;
    use std::task::Context;
    use tidewater::api::resp::mailbox::{
        Delivered, IDLE_CAPACITY, IDLE_LETTERS as _, Letter as _, Letters as _, Mailbox, PendingReply,
    };
    use tidewater::api::resp::plan::Shape;
    use tidewater::host::reply::{HungUp, Reply};
    constants! {
        IDLE_CAPACITY: usize;
    }
    structs! {
        [S] PendingReply { ticket: u64, shape: Shape, style: S, mutation: bool };
    }
    signatures! {
        [S: Send + 'static] Mailbox::new(Arc<HungUp>) -> Mailbox<S>;
        [S: Send + 'static] Mailbox::is_empty(&Mailbox<S>) -> bool;
        [S: Send + 'static] Mailbox::send(&mut Mailbox<S>, PendingReply<S>) -> Reply;
        [S: Send + 'static] Mailbox::take(&mut Mailbox<S>, &mut Context<'_>, &mut Vec<Delivered<S>>);
    }
}

mod resp_paged_read {
    use tidewater::api::backend::Backend;
    use tidewater::api::resp::budget::Budget;
    use tidewater::api::resp::paged_read::{is_whole, submit};
    use tidewater::data::op::{Op, Request, Response};
    signatures! {
        is_whole(&Op) -> bool;
        [B: Backend] submit(&B, Request, &Budget).awaited() -> Response;
    }
}

mod resp_plan {
    use bytes::Bytes;
    use tidewater::api::resp::plan::{Goal, KeyScan, RequestOptions};
    use tidewater::data::consistency::Consistency;
    use tidewater::data::id::OpId;
    use tidewater::data::op::Kind;
    structs! {
        KeyScan { goal: Goal, pattern: Option<Bytes>, kind: Option<Kind> };
        RequestOptions { consistency: Consistency, timeout_us: u64, op_id: Option<OpId> };
    }
}

mod resp_read_ahead {
    use bytes::BytesMut;
    use std::sync::Arc;
    use std::task::{Context, Poll};
    use tidewater::api::resp::read_ahead::{Ahead as _, PIECE_BYTES, ReadAhead};
    use tidewater::api::resp::session::{Client, Server};
    use tokio::io::AsyncRead;
    constants! {
        PIECE_BYTES: usize;
    }
    signatures! {
        ReadAhead::new(Arc<Server>, Arc<Client>) -> ReadAhead;
        [S: AsyncRead + Unpin] ReadAhead::poll_read(&mut ReadAhead, &mut S, &mut Context<'_>) ->
            Poll<std::io::Result<()>>;
        ReadAhead::moved(&mut ReadAhead);
        ReadAhead::give(&mut ReadAhead, &mut BytesMut) -> bool;
        ReadAhead::clear(&mut ReadAhead);
    }
}

mod resp_session {
    use std::sync::Arc;
    use tidewater::api::resp::session::{NodeInfo, WriteAcks};
    use tidewater::data::id::{NodeId, Partition};
    use tidewater::data::op::{Key, KeyLocation};
    use tidewater::ring::layout::Layout;
    signatures! {
        [Own: NodeInfo] Own::wall_ms(&Own) -> u64;
        [Own: NodeInfo] Own::random_u64(&Own) -> u64;
        [Own: NodeInfo] Own::whereabouts(&Own, &Key) -> KeyLocation;
        [Own: NodeInfo] Own::layout(&Own) -> (Arc<Layout>, Vec<bool>);
        [Own: NodeInfo] Own::owners(&Own, Partition) -> Vec<usize>;
        [Own: NodeInfo] Own::me(&Own) -> NodeId;
        [Own: NodeInfo] Own::is_misconfigured(&Own) -> bool;
        WriteAcks::note(&mut WriteAcks, usize);
        WriteAcks::tell(&mut WriteAcks) -> Option<usize>;
    }
}
