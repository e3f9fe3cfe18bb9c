//! A request's receipt as JSON and as response headers.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use serde::Serialize;
use utoipa::ToSchema;

use crate::data::consistency;
use crate::data::id::NodeId;
use crate::data::terms::Proof;
use crate::ring::layout::Layout;

/// Reports which replicas took part in a request and whether they agreed.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct Receipt {
    /// The node that coordinated the request, if the request reached one.
    coordinator: Option<String>,
    /// The layout version under which the request ran.
    layout: u64,
    /// The number of replies that the consistency level required.
    needed: u8,
    /// The nodes that had answered when the response was sent.
    acks: Vec<Ack>,
    /// The owners that had not answered when the response was sent.
    missing: Vec<String>,
    /// Reads: the owners whose copy differed from the merged result.
    disagreed: Vec<String>,
    /// Reads: the owners that lacked data and are being repaired.
    repaired: Vec<String>,
    /// True if fallback nodes, or owners that are still catching up, made up the quorum, or if the request has settled for
    /// its fallback level.
    degraded: bool,
    /// True if the `Idempotency-Key` was already known, so that the write was not applied again.
    pub duplicate: bool,
    /// True if the write had no effect and was not replicated.
    unchanged: bool,
    /// True if the coordinator wrote a second time to correct the write's timestamp or expiry.
    stamped_again: bool,
    /// Reads: the number of retried increments that the result may count twice.
    doubted: u32,
    /// Microseconds from the coordinator receiving the request to its response.
    took_us: u64,
    /// Serial requests: the place in the order of the key's partition. A write's position is a fencing token.
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<u64>,
    /// Reads with `max-age`: the reply includes every write that a majority of the owners held this long before.
    #[serde(skip_serializing_if = "Option::is_none")]
    age_ms: Option<u64>,
    /// Requests with `Tidewater-Session`: the token for the next request.
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<String>,
    /// The prefix of the key's policy, if it has one. Bytes other than printable ASCII are escaped.
    #[serde(skip_serializing_if = "Option::is_none")]
    policy: Option<String>,
}

/// One node's reply to the coordinator.
#[derive(Clone, Debug, Serialize, ToSchema)]
struct Ack {
    node: String,
    zone: String,
    /// The owner for which this node acted as a fallback node; its own name if it is still catching up.
    stand_in_for: Option<String>,
    fsynced: bool,
}

/// The header that carries a session token in both directions.
pub(super) const SESSION: &str = "tidewater-session";

/// The response headers that repeat the receipt, each with its description.
pub(super) const HEADERS: [(&str, &str); 12] = [
    ("tidewater-coordinator", "The node that coordinated the request."),
    ("tidewater-needed", "The number of replies that the consistency level required."),
    ("tidewater-acks", "The nodes that answered. A fallback node appears as `n4;for=n2`."),
    ("tidewater-missing", "The owners that had not answered."),
    ("tidewater-disagreed", "The owners whose copy differed from the merged result."),
    (
        "tidewater-degraded",
        "`true` if fallback nodes made up the quorum, or the request settled for its fallback level.",
    ),
    ("tidewater-duplicate", "`true` if the write had been applied before."),
    ("tidewater-took-us", "Microseconds at the coordinator."),
    ("tidewater-position", "The position of a serial request."),
    ("tidewater-age-ms", "The proven age of a read with `max-age`."),
    (SESSION, "The token for the session's next request."),
    ("tidewater-policy", "The prefix of the key's policy, in quotes."),
];

type Describe<'a> = &'a dyn Fn(NodeId) -> String;

impl Receipt {
    /// Converts `receipt`, naming its nodes as `layout` does.
    pub fn new(receipt: &consistency::Receipt, layout: &Layout) -> Self {
        let name = |id: NodeId| layout.member(id).map_or_else(|| id.to_string(), |member| member.name.clone());
        Self::named(receipt, &name, &|id| layout.member(id).map(|member| member.zone.clone()).unwrap_or_default())
    }

    /// Converts `receipt`, with the given `name` and `zone` of each node.
    pub fn named(receipt: &consistency::Receipt, name: Describe<'_>, zone: Describe<'_>) -> Self {
        let names = |ids: &[NodeId]| ids.iter().copied().map(name).collect();
        let acks = receipt.acks.iter().map(|ack| Ack {
            node: name(ack.node),
            zone: zone(ack.node),
            stand_in_for: ack.stand_in_for.map(name),
            fsynced: ack.fsynced,
        });
        Self {
            coordinator: receipt.coordinator.map(name),
            layout: receipt.layout,
            needed: receipt.needed,
            acks: acks.collect(),
            missing: names(&receipt.missing),
            disagreed: names(&receipt.disagreed),
            repaired: names(&receipt.repaired),
            degraded: receipt.is_degraded(),
            duplicate: receipt.duplicate,
            unchanged: receipt.unchanged,
            stamped_again: receipt.stamped_again,
            doubted: receipt.doubted,
            took_us: receipt.took_us,
            position: None,
            age_ms: None,
            session: None,
            policy: None,
        }
    }

    pub fn with_proof(self, proof: &Proof) -> Self {
        let session = proof.session.as_ref().map(ToString::to_string);
        let policy = proof.policy.as_ref().map(|policy| policy.name());
        Self { position: proof.position, age_ms: proof.age_ms, session, policy, ..self }
    }

    /// Adds the [`HEADERS`], except those whose value would be empty.
    pub fn write_headers(&self, headers: &mut HeaderMap) {
        let acks = self.acks.iter().map(|ack| match &ack.stand_in_for {
            Some(owner) => format!("{};for={owner}", ack.node),
            None => ack.node.clone(),
        });
        let values: [String; HEADERS.len()] = [
            self.coordinator.clone().unwrap_or_default(),
            self.needed.to_string(),
            acks.collect::<Vec<_>>().join(", "),
            self.missing.join(", "),
            self.disagreed.join(", "),
            self.degraded.to_string(),
            self.duplicate.to_string(),
            self.took_us.to_string(),
            self.position.map(|position| position.to_string()).unwrap_or_default(),
            self.age_ms.map(|age_ms| age_ms.to_string()).unwrap_or_default(),
            self.session.clone().unwrap_or_default(),
            self.policy.as_ref().map(|prefix| format!("\"{prefix}\"")).unwrap_or_default(),
        ];
        for ((name, _), value) in HEADERS.into_iter().zip(values).filter(|(_, value)| !value.is_empty()) {
            if let Ok(value) = HeaderValue::try_from(value) {
                headers.insert(HeaderName::from_static(name), value);
            }
        }
    }
}
