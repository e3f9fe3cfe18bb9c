//! The public items of `tidewater::api` at commit 20b9660.

use tidewater::api as _;

mod door {
    use crate::api::any;
    use std::future::Future;
    use std::sync::Arc;
    use tidewater::api::door::{Door, Through};
    use tidewater::data::id::{NodeId, OpId, Partition};
    use tidewater::data::op::{Key, Request, RequestError, Response, ScanPage, ScanRequest, Whereabouts};
    use tidewater::host::attention::Absence;
    use tidewater::host::reply::{HungUp, Reply};
    use tidewater::ring::layout::Layout;
    use tidewater::wire::status::NodeStatus;
    structs! {
        [D: 'static] Through { door: &'static D, hung_up: &'static Arc<HungUp> };
    }
    signatures! {
        [S: Door] Door::submit(&S, Request, &Arc<HungUp>).awaited() -> Response;
        [S: Door] Door::submit_with(&S, Request, Reply);
        [S: Door] Door::left(&S);
        [S: Door] Door::last_away(&S) -> Option<Absence>;
        [S: Door] Door::lost(&S, bool) -> Response;
        [S: Door] Door::scan(&S, ScanRequest).awaited() -> Result<ScanPage, RequestError>;
        [S: Door] Door::whereabouts(&S, &Key) -> Whereabouts;
        [S: Door] Door::layout(&S) -> (Arc<Layout>, Vec<bool>);
        [S: Door] Door::owners(&S, Partition) -> Vec<usize>;
        [S: Door] Door::status(&S).awaited() -> NodeStatus;
        [S: Door] Door::failure(&S) -> Option<RequestError>;
        [S: Door] Door::fenced(&S) -> Option<String>;
        [S: Door] Door::misfit(&S) -> Option<&'static str>;
        [S: Door] Door::me(&S) -> NodeId;
        [S: Door] Door::wall_ms(&S) -> u64;
        [S: Door] Door::op_id(&S) -> OpId;
        [S: Door] Door::random_u64(&S) -> u64;
    }
    #[derive(Clone)]
    struct OwnDoor;
    impl Door for OwnDoor {
        fn submit(&self, _: Request, _: &Arc<HungUp>) -> impl Future<Output = Response> + Send {
            std::future::pending()
        }
        fn submit_with(&self, _: Request, _: Reply) {}
        fn left(&self) {}
        fn last_away(&self) -> Option<Absence> {
            any()
        }
        fn lost(&self, _: bool) -> Response {
            any()
        }
        fn scan(&self, _: ScanRequest) -> impl Future<Output = Result<ScanPage, RequestError>> + Send {
            std::future::pending()
        }
        fn whereabouts(&self, _: &Key) -> Whereabouts {
            any()
        }
        fn layout(&self) -> (Arc<Layout>, Vec<bool>) {
            any()
        }
        fn owners(&self, _: Partition) -> Vec<usize> {
            any()
        }
        fn status(&self) -> impl Future<Output = NodeStatus> + Send {
            std::future::pending()
        }
        fn failure(&self) -> Option<RequestError> {
            any()
        }
        fn fenced(&self) -> Option<String> {
            any()
        }
        fn misfit(&self) -> Option<&'static str> {
            any()
        }
        fn me(&self) -> NodeId {
            any()
        }
        fn wall_ms(&self) -> u64 {
            any()
        }
        fn op_id(&self) -> OpId {
            any()
        }
        fn random_u64(&self) -> u64 {
            any()
        }
    }
}

mod http {
    use tidewater::api::door::Door;
    use tidewater::api::http::{HttpOptions, serve};
    use tokio::net::TcpListener;
    structs! {
        HttpOptions { max_connections: usize, timeout_ms: u64, key_size_max: usize };
    }
    signatures! {
        [D: Door] serve(TcpListener, D, HttpOptions, tokio::sync::watch::Receiver<bool>).awaited() ->
            std::io::Result<()>;
    }
}

mod resp {
    use crate::api::any;
    use std::future::Future;
    use std::time::Duration;
    use tidewater::api::door::Door;
    use tidewater::api::resp::{Accept, Plain, RespOptions, serve};
    use tidewater::data::consistency::Consistency;
    use tokio::net::{TcpListener, TcpStream};
    constants! {
        Plain: Plain;
    }
    structs! {
        RespOptions { passwords: Vec<String>, max_connections: usize, value_size_max: usize, key_size_max: usize,
            message_size_max: usize, command_size_max: usize, timeout_ms: u64, pipeline_max: usize,
            consistency: Consistency, stranger_wait: Duration };
    }
    signatures! {
        [S: Accept] Accept::accept(&S, TcpStream).awaited() -> std::io::Result<S::Stream>;
        [A: Accept, D: Door] serve(TcpListener, A, D, RespOptions, tokio::sync::watch::Receiver<bool>).awaited() ->
            std::io::Result<()>;
    }
    #[derive(Clone)]
    struct OwnAccept;
    impl Accept for OwnAccept {
        type Stream = tokio::net::TcpStream;
        fn accept(&self, _: TcpStream) -> impl Future<Output = std::io::Result<Self::Stream>> + Send {
            std::future::pending()
        }
    }
}

mod resp_ahead {
    use bytes::BytesMut;
    use std::sync::Arc;
    use std::task::{Context, Poll};
    use tidewater::api::resp::ahead::{Ahead, PIECE_BYTES};
    use tidewater::api::resp::session::{Client, Server};
    use tokio::io::AsyncRead;
    constants! {
        PIECE_BYTES: usize;
    }
    signatures! {
        Ahead::new(Arc<Server>, Arc<Client>) -> Ahead;
        [S: AsyncRead + Unpin] Ahead::poll_read(&mut Ahead, &mut S, &mut Context<'_>) -> Poll<std::io::Result<()>>;
        Ahead::moved(&mut Ahead);
        Ahead::give(&mut Ahead, &mut BytesMut) -> bool;
        Ahead::clear(&mut Ahead);
    }
}

mod resp_budget {
    use std::sync::Arc;
    use tidewater::api::resp::budget::{BYTES_MAX, Budget, ENTRIES_MAX, judged, too_large, values_that_fit};
    use tidewater::api::resp::frame::Frame;
    use tidewater::data::op::{Op, Reply};
    use tidewater::host::reply::HungUp;
    constants! {
        ENTRIES_MAX: usize; BYTES_MAX: usize;
    }
    fields! {
        Budget { hung_up: Arc<HungUp> };
    }
    signatures! {
        Budget::new(usize, Arc<HungUp>) -> Budget;
        Budget::take(&Budget, usize, usize) -> bool;
        Budget::take_reply(&Budget, &Reply);
        Budget::is_spent(&Budget) -> bool;
        Budget::room_for(&Budget, &Op) -> usize;
        values_that_fit(usize) -> usize;
        too_large() -> Frame;
        judged(Frame) -> Frame;
    }
}

mod resp_commands {
    use bytes::Bytes;
    use tidewater::api::resp::commands::{
        ADMIN, Command, DENYOOM, ENDS_MULTI, FAST, Flags, Handler, LOADING, MOVABLE, NO_AUTH, NOSCRIPT, READ, STALE,
        WRITE, all, decimal, distinct, find, integer, integer_or, is, pick, subcommand_arity, unknown,
        unknown_subcommand, word,
    };
    use tidewater::api::resp::plan::Plan;
    use tidewater::api::resp::refusal::Refusal;
    use tidewater::api::resp::session::Call;
    use tidewater::data::decimal::Decimal;
    constants! {
        WRITE: Flags; READ: Flags; FAST: Flags; DENYOOM: Flags; ADMIN: Flags; NO_AUTH: Flags; MOVABLE: Flags;
        LOADING: Flags; STALE: Flags; NOSCRIPT: Flags; ENDS_MULTI: Flags;
    }
    structs! {
        Command { name: &'static str, arity: i64, flags: Flags, keys: (i64, i64, i64), group: &'static str,
            summary: &'static str, handler: Handler, barrier: bool };
    }
    signatures! {
        std::convert::identity(fn(&mut Call<'_>) -> Result<Plan, Refusal>) -> Handler;
        std::convert::identity(u16) -> Flags;
        Command::has(&Command, Flags) -> bool;
        Command::is_key(&Command, usize) -> bool;
        Command::flag_names(&Command).item() -> &'static str;
        Command::categories(&Command) -> Vec<&'static str>;
        all() -> &'static [&'static Command];
        find(&[u8]) -> Option<(usize, &'static Command)>;
        unknown(&[Bytes]) -> Refusal;
        unknown_subcommand(&Call<'_>) -> Refusal;
        is(&[u8], &str) -> bool;
        word(&[u8]) -> String;
        integer_or(&[u8], &'static str) -> Result<i64, Refusal>;
        integer(&[u8]) -> Result<i64, Refusal>;
        decimal(&[u8], &'static str) -> Result<Decimal, Refusal>;
        [A: std::ops::RangeBounds<usize>] subcommand_arity(&Call<'_>, A) -> Result<(), Refusal>;
        distinct(&[Bytes]) -> Vec<Bytes>;
        [T: Clone] pick(Vec<T>, i64, u64) -> Vec<T>;
    }
}

mod resp_commands_client {
    use tidewater::api::resp::commands::Command;
    use tidewater::api::resp::commands::client::COMMANDS;
    constants! {
        COMMANDS: &[Command];
    }
}

mod resp_commands_cluster {
    use tidewater::api::resp::commands::Command;
    use tidewater::api::resp::commands::cluster::{COMMANDS, node_id};
    use tidewater::data::id::NodeId;
    constants! {
        COMMANDS: &[Command];
    }
    signatures! {
        node_id(NodeId) -> String;
    }
}

mod resp_commands_counters {
    use tidewater::api::resp::commands::Command;
    use tidewater::api::resp::commands::counters::COMMANDS;
    constants! {
        COMMANDS: &[Command];
    }
}

mod resp_commands_hashes {
    use tidewater::api::resp::commands::Command;
    use tidewater::api::resp::commands::hashes::COMMANDS;
    constants! {
        COMMANDS: &[Command];
    }
}

mod resp_commands_info {
    use tidewater::api::resp::commands::Command;
    use tidewater::api::resp::commands::info::COMMANDS;
    constants! {
        COMMANDS: &[Command];
    }
}

mod resp_commands_keys {
    use tidewater::api::resp::commands::Command;
    use tidewater::api::resp::commands::keys::{COMMANDS, kind_name};
    use tidewater::data::op::Kind;
    constants! {
        COMMANDS: &[Command];
    }
    signatures! {
        kind_name(Kind) -> &'static str;
    }
}

mod resp_commands_refused {
    use tidewater::api::resp::commands::refused::{TRANSACTIONS, reason};
    use tidewater::api::resp::refusal::Refusal;
    constants! {
        TRANSACTIONS: &str;
    }
    signatures! {
        reason(&[u8]) -> Option<Refusal>;
    }
}

mod resp_commands_scan {
    use bytes::Bytes;
    use tidewater::api::resp::commands::Command;
    use tidewater::api::resp::commands::scan::{Asked, COMMANDS, page};
    use tidewater::api::resp::frame::Frame;
    use tidewater::api::resp::refusal::Refusal;
    use tidewater::api::resp::session::Call;
    constants! {
        COMMANDS: &[Command];
    }
    fields! {
        Asked { cursor: u64, count: u32, pattern: Option<Bytes>, without_values: bool };
    }
    signatures! {
        Asked::parse(&Call<'_>, usize) -> Result<Asked, Refusal>;
        [T, A: Fn(&T) -> &Bytes, B: FnOnce(Vec<T>) -> Vec<Frame>] page(Vec<T>, A, Option<u64>, &Asked, B) -> Frame;
    }
}

mod resp_commands_server {
    use tidewater::api::resp::commands::Command;
    use tidewater::api::resp::commands::server::{COMMANDS, REDIS_VERSION, set_name};
    use tidewater::api::resp::refusal::Refusal;
    use tidewater::api::resp::session::Client;
    constants! {
        REDIS_VERSION: &str; COMMANDS: &[Command];
    }
    signatures! {
        set_name(&Client, &[u8]) -> Result<(), Refusal>;
    }
}

mod resp_commands_sets {
    use tidewater::api::resp::commands::Command;
    use tidewater::api::resp::commands::sets::COMMANDS;
    constants! {
        COMMANDS: &[Command];
    }
}

mod resp_commands_strings {
    use tidewater::api::resp::commands::Command;
    use tidewater::api::resp::commands::strings::{COMMANDS, deadline};
    use tidewater::api::resp::refusal::Refusal;
    use tidewater::api::resp::session::Call;
    constants! {
        COMMANDS: &[Command];
    }
    signatures! {
        deadline(&Call<'_>, &str, &[u8]) -> Result<u64, Refusal>;
    }
}

mod resp_commands_tidewater {
    use bytes::Bytes;
    use tidewater::api::resp::commands::Command;
    use tidewater::api::resp::commands::tidewater::{COMMANDS, unwrap};
    use tidewater::api::resp::plan::Terms;
    use tidewater::api::resp::refusal::Refusal;
    use tidewater::api::resp::session::Facts;
    constants! {
        COMMANDS: &[Command];
    }
    signatures! {
        unwrap(&'static str, &[Bytes], &mut Terms, &dyn Facts) -> Result<Option<usize>, Refusal>;
    }
}

mod resp_commands_transactions {
    use tidewater::api::resp::commands::Command;
    use tidewater::api::resp::commands::transactions::{COMMANDS, refused};
    use tidewater::api::resp::refusal::Refusal;
    constants! {
        COMMANDS: &[Command];
    }
    signatures! {
        refused() -> Refusal;
    }
}

mod resp_connection {
    use std::sync::Arc;
    use tidewater::api::door::Door;
    use tidewater::api::resp::connection::run;
    use tidewater::api::resp::session::{Client, Server};
    use tokio::io::{AsyncRead, AsyncWrite};
    signatures! {
        [S: AsyncRead + AsyncWrite + Unpin + Send, D: Door] run(S, D, Arc<Server>, Arc<Client>,
            tokio::sync::watch::Receiver<bool>).awaited();
    }
}

mod resp_execute {
    use tidewater::api::door::Door;
    use tidewater::api::resp::budget::Budget;
    use tidewater::api::resp::execute::{Done, execute, request};
    use tidewater::api::resp::frame::Frame;
    use tidewater::api::resp::plan::{Plan, Terms};
    use tidewater::data::consistency::Receipt;
    use tidewater::data::op::{Key, Op, Request};
    structs! {
        Done { ticket: u64, frame: Frame, receipt: Option<(Receipt, usize)>, mutation: bool };
    }
    signatures! {
        [D: Door] execute(D, u64, Plan, Terms, Budget).awaited() -> Done;
        [D: Door] request(&D, Key, Op, &Terms, u64) -> Request;
    }
}

mod resp_frame {
    use bytes::{Bytes, BytesMut};
    use std::borrow::Cow;
    use tidewater::api::resp::frame::{Frame, Version};
    constants! {
        Frame::OK: Frame;
    }
    enums! {
        Version { Two, Three };
        Frame { Simple(&'static str), Error(Cow<'static, str>), Integer(i64), Bulk(Bytes), Text(Cow<'static, str>),
            Verbatim(String), Null, NullArray, Boolean(bool), Double(String), Array(Vec<Frame>), Set(Vec<Frame>),
            Map(Vec<(Frame, Frame)>), Pairs(Vec<(Bytes, Bytes)>) };
    }
    signatures! {
        [A: Into<Cow<'static, str>> + 'static] Frame::error(A) -> Frame;
        [A: Into<Cow<'static, str>> + 'static] Frame::text(A) -> Frame;
        Frame::bulk(Option<Bytes>) -> Frame;
        [A: IntoIterator<Item = Bytes>] Frame::bulks(A) -> Vec<Frame>;
        Frame::map(Vec<(&'static str, Frame)>) -> Frame;
        Frame::weight(&Frame) -> usize;
        Frame::encode(&Frame, Version, &mut BytesMut);
    }
}

mod resp_glob {
    use bytes::Bytes;
    use tidewater::api::resp::glob::Effort;
    use tidewater::api::resp::refusal::Refusal;
    signatures! {
        Effort::matches(&mut Effort, &[u8], &[u8]) -> Result<bool, Refusal>;
        [T, A: IntoIterator<Item = T>, B: Fn(&T) -> &Bytes] Effort::filter(&mut Effort, Option<&Bytes>, A, B) ->
            Result<Vec<T>, Refusal>;
    }
}

mod resp_letters {
    use std::sync::Arc;
    use std::task::Context;
    use tidewater::api::resp::letters::{Delivered, IDLE_LETTERS, Letter, Letters};
    use tidewater::api::resp::plan::Shape;
    use tidewater::data::op::Response;
    use tidewater::host::reply::{HungUp, Reply};
    constants! {
        IDLE_LETTERS: usize;
    }
    structs! {
        [S] Letter { ticket: u64, shape: Shape, style: S, mutation: bool };
    }
    signatures! {
        [S] std::convert::identity((Letter<S>, Option<Response>)) -> Delivered<S>;
        [S: Send + 'static] Letters::new(Arc<HungUp>) -> Letters<S>;
        [S: Send + 'static] Letters::is_empty(&Letters<S>) -> bool;
        [S: Send + 'static] Letters::send(&mut Letters<S>, Letter<S>) -> Reply;
        [S: Send + 'static] Letters::take(&mut Letters<S>, &mut Context<'_>, &mut Vec<Delivered<S>>);
    }
}

mod resp_parser {
    use bytes::{Bytes, BytesMut};
    use tidewater::api::resp::parser::{Command, Limits, Oversize, Parser, ProtocolError};
    structs! {
        Command { arguments: Vec<Bytes>, oversize: Option<Oversize> };
        Limits { argument_bytes_max: usize, command_bytes_max: usize };
    }
    enums! {
        ProtocolError { InlineTooBig, UnbalancedQuotes, CountTooBig, InvalidCount, UnauthenticatedCount, LengthTooBig,
            NoDollar { got: u8 }, InvalidLength, UnauthenticatedLength, Http };
        Oversize { Argument { at: usize, size: u64 }, Command { limit: u64 } };
    }
    signatures! {
        Command::weight(&Command) -> usize;
        Parser::new(Limits) -> Parser;
        Parser::wanted(&Parser, usize) -> usize;
        Parser::is_between_commands(&Parser) -> bool;
        Parser::next(&mut Parser, &mut BytesMut, bool) -> Result<Option<Command>, ProtocolError>;
    }
}

mod resp_plan {
    use bytes::Bytes;
    use tidewater::api::resp::frame::Frame;
    use tidewater::api::resp::plan::{Goal, Many, Part, Plan, Shape, Terms, Walk, unexpected};
    use tidewater::api::resp::queue::Touched;
    use tidewater::data::consistency::Consistency;
    use tidewater::data::id::OpId;
    use tidewater::data::op::{Key, Kind, Op, Reply, RequestError};
    use tidewater::wire::status::NodeStatus;
    structs! {
        Many { parts: Vec<(Key, Op)>, later: Vec<Bytes>, join: Box<dyn FnOnce(Vec<Part>) -> Plan + Send> };
        Walk { goal: Goal, pattern: Option<Bytes>, kind: Option<Kind> };
        Terms { consistency: Consistency, timeout_us: u64, op_id: Option<OpId> };
    }
    enums! {
        Shape { Plain(fn(Reply) -> Frame), With(Box<dyn FnOnce(Reply) -> Frame + Send>) };
        Plan { Now(Frame), One(Key, Op, Shape), Many(Box<Many>), Walk(Box<Walk>), Status(Box<dyn FnOnce(NodeStatus) ->
            Frame + Send>) };
        Goal { Page { cursor: u64, count: u32 }, All, Count, Any { seed: u64 } };
    }
    signatures! {
        Shape::frame(Shape, Result<Reply, RequestError>) -> Frame;
        std::convert::identity(Result<Reply, RequestError>) -> Part;
        Plan::one(&Bytes, Op, fn(Reply) -> Frame) -> Plan;
        [A: FnOnce(Reply) -> Frame + Send + 'static] Plan::one_with(&Bytes, Op, A) -> Plan;
        [A: Fn(&Bytes) -> Op + 'static, B: FnOnce(Vec<Reply>) -> Frame + Send + 'static] Plan::each(&[Bytes], A, B) ->
            Plan;
        [A: FnOnce(Vec<Reply>) -> Frame + Send + 'static] Plan::many(Vec<(Key, Op)>, A) -> Plan;
        [A: FnOnce(Reply) -> Plan + Send + 'static] Plan::then(&Bytes, Op, A) -> Plan;
        [A: FnOnce(Vec<Reply>) -> Plan + Send + 'static] Plan::many_then(Vec<(Key, Op)>, A) -> Plan;
        [A: FnOnce(NodeStatus) -> Frame + Send + 'static] Plan::status(A) -> Plan;
        Plan::touched(&Plan) -> Touched;
        Plan::check(&Plan, usize, usize) -> Result<(), RequestError>;
        unexpected(&Reply) -> Frame;
    }
}

mod resp_plan_shape {
    use tidewater::api::resp::frame::Frame;
    use tidewater::api::resp::plan::shape::{
        array, bools, decimal, first, first_bool, first_value, integer, ok_or_null, pairs, set, value, values,
    };
    use tidewater::data::op::Reply;
    signatures! {
        integer(Reply) -> Frame;
        ok_or_null(Reply) -> Frame;
        value(Reply) -> Frame;
        decimal(Reply) -> Frame;
        set(Reply) -> Frame;
        array(Reply) -> Frame;
        first(Reply) -> Frame;
        values(Reply) -> Frame;
        first_value(Reply) -> Frame;
        bools(Reply) -> Frame;
        first_bool(Reply) -> Frame;
        pairs(Reply) -> Frame;
    }
}

mod resp_queue {
    use tidewater::api::resp::queue::{Queue, Touched};
    enums! {
        Touched { One(u64, bool), Many(Vec<(u64, bool)>) };
    }
    signatures! {
        Touched::many(Vec<(u64, bool)>) -> Touched;
        [W, A] Queue::len(&Queue<W, A>) -> usize;
        [W, A] Queue::is_empty(&Queue<W, A>) -> bool;
        [W, A] Queue::unfinished(&Queue<W, A>) -> usize;
        [W, A] Queue::push_answer(&mut Queue<W, A>, A);
        [W, A] Queue::push_work(&mut Queue<W, A>, W, Touched) -> Option<(u64, W)>;
        [W, A, B: FnMut(u64, W)] Queue::finish(&mut Queue<W, A>, u64, A, B);
        [W, A] Queue::pop(&mut Queue<W, A>) -> Option<A>;
    }
}

mod resp_refusal {
    use std::borrow::Cow;
    use tidewater::api::resp::frame::Frame;
    use tidewater::api::resp::refusal::{
        COSTLY_PATTERN, INFINITE, INFINITE_SUM, NO_AUTH, NO_SUCH_KEY, NOT_FLOAT, NOT_INTEGER, Refusal, SYNTAX,
        WRONG_PASSWORD, frame, invalid_expire, of, wrong_arity,
    };
    use tidewater::data::op::RequestError;
    constants! {
        SYNTAX: &str; NOT_INTEGER: &str; NOT_FLOAT: &str; INFINITE_SUM: &str; INFINITE: &str; COSTLY_PATTERN: &str;
        NO_SUCH_KEY: &str; NO_AUTH: &str; WRONG_PASSWORD: &str;
    }
    signatures! {
        std::convert::identity(Cow<'static, str>) -> Refusal;
        wrong_arity(&str) -> Refusal;
        invalid_expire(&str) -> Refusal;
        of(&RequestError) -> Refusal;
        frame(&RequestError) -> Frame;
    }
}

mod resp_session {
    use crate::api::any;
    use bytes::Bytes;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, AtomicUsize};
    use tidewater::api::resp::RespOptions;
    use tidewater::api::resp::frame::{Frame, Version};
    use tidewater::api::resp::parser::{Command, Limits};
    use tidewater::api::resp::plan::{Plan, Terms};
    use tidewater::api::resp::refusal::Refusal;
    use tidewater::api::resp::session::{
        Call, Client, ClientTexts, Facts, Prepared, Reached, ReplyMode, Resolved, Server, Session, parse_op_id,
        prepare, refused, resolve,
    };
    use tidewater::data::consistency::{Consistency, Receipt};
    use tidewater::data::id::{NodeId, OpId, Partition};
    use tidewater::data::op::{Key, Whereabouts};
    use tidewater::ring::layout::Layout;
    use tokio::sync::Semaphore;
    structs! {
        ClientTexts { name: String, library: String, library_version: String, three: bool };
        Session { client: Arc<Client>, version: Version, authenticated: bool, consistency: Consistency, timeout_ms: u64,
            reply_mode: ReplyMode, receipt: Option<(Receipt, usize)>, reached: Reached, in_transaction: bool,
            closing: bool };
        Call { name: &'static str, arguments: &'static [Bytes], is_named: bool, session: &'static mut Session,
            server: &'static Server, facts: &'static dyn Facts };
        Prepared { plan: Plan, terms: Terms };
    }
    fields! {
        Server { options: RespOptions, port: u16, connections_total: AtomicU64, rejected_total: AtomicU64,
            commands_total: AtomicU64, ahead_bytes: AtomicUsize, turned_away: Semaphore };
        Client { id: u64, peer: String, local: String, since_ms: u64, active_ms: AtomicU64, command: AtomicUsize };
    }
    enums! {
        ReplyMode { On, Off, SkipNext, Skipping };
    }
    signatures! {
        [S: Facts] Facts::wall_ms(&S) -> u64;
        [S: Facts] Facts::random_u64(&S) -> u64;
        [S: Facts] Facts::whereabouts(&S, &Key) -> Whereabouts;
        [S: Facts] Facts::layout(&S) -> (Arc<Layout>, Vec<bool>);
        [S: Facts] Facts::owners(&S, Partition) -> Vec<usize>;
        [S: Facts] Facts::me(&S) -> NodeId;
        Server::new(RespOptions, u16) -> Server;
        Server::enter(&Server, String, String, u64) -> Option<Arc<Client>>;
        Server::leave(&Server, u64);
        Server::clients(&Server) -> Vec<Arc<Client>>;
        Server::parser_limits(&Server) -> Limits;
        Client::texts(&Client) -> ClientTexts;
        [A: FnOnce(&mut ClientTexts)] Client::tell(&Client, A);
        ReplyMode::skipped(&mut ReplyMode);
        Reached::note(&mut Reached, usize);
        Reached::tell(&mut Reached) -> Option<usize>;
        Session::new(Arc<Client>, &RespOptions) -> Session;
        Session::reset(&mut Session, &RespOptions);
        Resolved::is_barrier(&Resolved) -> bool;
        resolve(Command, &Session, &dyn Facts) -> Result<Resolved, Refusal>;
        prepare(Resolved, &mut Session, &Server, &dyn Facts) -> Result<Prepared, Refusal>;
        parse_op_id(&Bytes) -> Result<OpId, Refusal>;
        refused(Refusal) -> Frame;
    }
    #[derive(Clone)]
    struct OwnFacts;
    impl Facts for OwnFacts {
        fn wall_ms(&self) -> u64 {
            any()
        }
        fn random_u64(&self) -> u64 {
            any()
        }
        fn whereabouts(&self, _: &Key) -> Whereabouts {
            any()
        }
        fn layout(&self) -> (Arc<Layout>, Vec<bool>) {
            any()
        }
        fn owners(&self, _: Partition) -> Vec<usize> {
            any()
        }
        fn me(&self) -> NodeId {
            any()
        }
    }
}

mod resp_whole {
    use tidewater::api::door::Door;
    use tidewater::api::resp::budget::Budget;
    use tidewater::api::resp::whole::{is_whole, submit};
    use tidewater::data::op::{Op, Request, Response};
    signatures! {
        is_whole(&Op) -> bool;
        [D: Door] submit(&D, Request, &Budget).awaited() -> Response;
    }
}
