//! Failure detection: the SWIM protocol as a state machine without sockets, clocks or threads. This is the only module
//! that uses the `foca` crate.
//!
//! ```text
//!   layout ----set_members----------\
//!   host::gossip                     v
//!     datagram in --handle_datagram--> Membership --poll_transmit--> datagram out
//!     clock --------handle_timeout-->    |    \-----poll_timeout---> next timer
//!     net ------link_up/link_down-->     \--------poll_event ------> Up, Restarted, Down
//! ```
//!
//! Every half second a node pings one peer. Without a reply it asks a few other peers to ping on its behalf, and if
//! that fails too it gossips that the peer is suspect. The suspect can refute this with a higher incarnation number;
//! otherwise it is declared down shortly afterwards. Updates are piggybacked on the pings.
//!
//! Invariants:
//! 1. The layout defines the members. Liveness never adds or removes a member and never changes ownership. Gossip about
//!    a node outside the layout is discarded, so memory use is bounded by the layout.
//! 2. A node is identified by its ID, and its process by the pair (generation, renewals); the higher pair wins. Each
//!    restart raises `generation`. A node that learns it was declared down raises `renewals` and rejoins.
//! 3. Transport events are only evidence. A new link triggers an immediate announcement, and a lost link raises a
//!    suspicion that the suspect can refute through any member.
//! 4. The same inputs and seed produce the same outputs, byte for byte.
//!
//! The transport must authenticate the sender and deliver each datagram whole or not at all. Loss, delay, duplication
//! and reordering are expected, and every datagram is validated. This module does not reach consensus or know
//! network addresses. A slow node stays up, and yields (`yielding`).

mod options;
mod packet;
mod swim;
mod yielding;

#[cfg(test)]
mod tests;

pub use options::{SwimOptions, SwimOptionsError};
pub use swim::{Membership, MembershipEvent};
pub(crate) use yielding::{Condition, Yielding};

/// The interval at which a node decides whether it yields. A node without a quorum also announces itself and dials this often.
pub(crate) const TICK_US: u64 = 100_000;
