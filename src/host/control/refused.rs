//! Fetches the cluster record of a node whose link was refused. A node answers this question on a
//! client link, which carries no data.

use std::time::Duration;

use crate::data::id::NodeId;
use crate::net::admin::AdminClient;
use crate::net::tls::Identity;
use crate::ring::record::Record;
use crate::wire::admin::{AdminReply, AdminRequest};

/// The time limit for reaching the node, and again for its reply. The node dials again, which repeats the question.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the reply of the node at `address`, if one arrives in time.
pub(super) async fn ask(identity: Identity, address: String, request: AdminRequest) -> Option<AdminReply> {
    let client = AdminClient::new(identity, CALL_TIMEOUT).ok()?;
    client.call(&address, request, CALL_TIMEOUT).await.ok()
}

/// Returns the ID and the record of the node at `address`, unless that node does not answer or is retired.
pub(super) async fn record_of(identity: Identity, address: String) -> Option<(NodeId, Record)> {
    match ask(identity, address, AdminRequest::Status).await {
        Some(AdminReply::Status(status)) if !status.is_retired => Some((status.member.id, status.record)),
        _ => None,
    }
}
