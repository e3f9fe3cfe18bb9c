//! Steers Redis cluster clients to the right nodes.
//!
//! `node_info` gives command handlers a `placement`, from which they build the slot map. `failover` moves clients away from
//! a node that is cut off from its peers, and `redirect` builds the `MOVED` replies.
//! `referral` moves only the refused clients of a cut-off node that has fallback levels. `ranking` chooses the master of a
//! Sentinel client, and `services` remembers the names under which a change of master is announced. `discovery` tells the
//! members that clients look for another node when their connection closes.

pub(super) mod discovery;
pub(super) mod failover;
pub(super) mod node_info;
pub(super) mod placement;
pub(super) mod ranking;
pub(super) mod redirect;
pub(super) mod referral;
pub(super) mod services;
