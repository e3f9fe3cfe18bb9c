//! Applies the access rules to the messages of QUIC clients.

use super::Access;
use crate::data::acl::{Action, Denial};
use crate::data::consistency::Receipt;
use crate::data::op::{RequestError, Response, ScanRequest};
use crate::host::handle::Handle;
use crate::host::reply::{send_changes, send_to_client};
use crate::host::{feed, submit};
use crate::net::link::Link;
use crate::wire::admin::{AdminReply, AdminRequest};
use crate::wire::client::{ClientFrame, ServerFrame};
use crate::wire::feed::Query;
use crate::wire::page_reply::PageReply;
use crate::wire::status::PROBE_PREFIX;

/// Returns true if the client may send `message`. Otherwise sends the refusal.
pub(in crate::host) fn admit(access: &Access, link: &Link, message: &ClientFrame) -> bool {
    let check = |action, what| access.link(link).authorize(action, what);
    let audited = |what, detail: &str| check(Action::Maintain, what).map(|()| access.link(link).audit(what, detail));
    let checked = match message {
        // A certificate that names no user may read and write every key.
        ClientFrame::Request { .. } if link.user().is_none() => return true,
        // No Redis command is equivalent to a request with an action or a step role, and its reply may contain any value.
        ClientFrame::Request { request, terms, .. } if !request.is_plain() => {
            let compares = terms.as_ref().is_some_and(|terms| terms.if_equal.is_some());
            match request.is_read() && !compares {
                true => check(Action::Read(&request.key.bytes), "read"),
                false => check(Action::ReadWrite(&request.key.bytes), "write"),
            }
        }
        ClientFrame::Request { request, terms, .. } => {
            let (caller, key) = (access.link(link).performing(&request.op), &request.key);
            match terms.as_ref().and_then(|terms| terms.if_equal.as_ref()) {
                // A comparison reveals the key's value, so it needs the right to read.
                Some(_) => caller.authorize(Action::ReadWrite(&key.bytes), "write"),
                None => submit::authorize(&caller, key, &request.op, None),
            }
        }
        // The feed checks the user's rights itself.
        ClientFrame::Changes { .. } => return true,
        ClientFrame::Scan { .. } => access.link(link).running("scan").authorize(Action::Scan, "scan"),
        ClientFrame::Where { key, .. } => {
            access.link(link).running("tw.where").authorize(Action::Read(&key.bytes), "where")
        }
        ClientFrame::Explain { key, .. } if key.bytes.starts_with(PROBE_PREFIX) => check(Action::Monitor, "status"),
        ClientFrame::Explain { key, .. } => check(Action::Read(&key.bytes), "explain"),
        ClientFrame::Status { .. } => check(Action::Monitor, "status"),
        ClientFrame::Layout { .. } => check(Action::Connect, "layout"),
        ClientFrame::Admin { request, .. } => authorize_admin(access, link, request),
        ClientFrame::Scrub { .. } => audited("scrub", ""),
        ClientFrame::Fault { order, .. } => audited("fault", &format!("{order:?}")),
    };
    checked.map_err(|denial| send_to_client(link, &refusal(message, denial))).is_ok()
}

/// Returns the reply that refuses `message`: a failed `Response` if the usual reply type cannot carry an error.
fn refusal(message: &ClientFrame, denial: Denial) -> ServerFrame {
    let error = RequestError::from(denial);
    match *message {
        ClientFrame::Scan { ticket, .. } => ServerFrame::ScanPage { ticket, page: Err(error) },
        ClientFrame::Explain { ticket, .. } => ServerFrame::Explained { ticket, known: Err(error) },
        ClientFrame::Fault { ticket, .. } => ServerFrame::Fault { ticket, status: Err(error) },
        ClientFrame::Changes { ticket, .. } => ServerFrame::Changes { ticket, changes: Err(error) },
        ClientFrame::Admin { ticket, .. } => ServerFrame::Admin { ticket, reply: AdminReply::NotAdmin },
        ClientFrame::Request { ticket, .. }
        | ClientFrame::Where { ticket, .. }
        | ClientFrame::Status { ticket }
        | ClientFrame::Scrub { ticket }
        | ClientFrame::Layout { ticket } => {
            ServerFrame::plain(ticket, Response { result: Err(error), receipt: Receipt::default() })
        }
    }
}

/// Fails if the certificate names a user who may not send `request`. The admin task still checks whether the request
/// needs an admin certificate.
fn authorize_admin(access: &Access, link: &Link, request: &AdminRequest) -> Result<(), Denial> {
    let (action, what) = match request {
        _ if link.user().is_none() => return Ok(()),
        // These are checked like the subcommands of `ACL`, when they are served.
        AdminRequest::Users(_) => return Ok(()),
        AdminRequest::Status | AdminRequest::Sizes | AdminRequest::Staged { .. } => (Action::Monitor, "layout show"),
        _ => (Action::Admin, "admin request"),
    };
    access.link(link).authorize(action, what)
}

/// Runs a round of scans, and sends only the keys that the certificate's user may read.
pub(in crate::host) async fn scan_for_user(handle: Handle, link: Link, round: Vec<(u64, ScanRequest)>) {
    let (tickets, scans): (Vec<_>, Vec<_>) = round.into_iter().unzip();
    for (page, ticket) in handle.scan_round(scans).await.into_iter().zip(tickets) {
        let page =
            submit::check_page(&handle.access().link(&link).running("scan"), page).and_then(PageReply::into_keys);
        send_to_client(&link, &ServerFrame::ScanPage { ticket, page });
    }
}

/// Sends the changes that the certificate's user may read. A native client does its own waiting.
pub(in crate::host) async fn changes_for_user(handle: Handle, link: Link, ticket: u64, query: Query) {
    let (caller, query) = (handle.access().link(&link), Query { block_ms: 0, ..query });
    send_changes(&link, ticket, feed::changes(handle.as_member(), query, Some(&caller), || false).await);
}
