//! Placement: maps each key to the nodes that store it. This layer is pure.
//!
//! ```text
//!  key --CRC16 of its hash tag--> slot (16384) --range--> partition (Q) --table--> preference list
//!                                                                           owners | fallback nodes
//!  layout: the members, set by the operator  --built once-->  table
//!  layout + table + liveness from SWIM       ------------->   view, used by the other layers
//! ```
//!
//! Nodes need to agree only on the [`layout::Layout`]. It comes from the configuration at first, and later from the
//! agreed cluster record (`record`). The [`table::Table`] is computed from the layout with integer arithmetic, so every
//! node and client gets the same table. A [`view::View`] adds liveness, on which nodes may disagree; liveness affects
//! which nodes are contacted, never which nodes own a partition.
//!
//! Callers must validate a layout first. Building a table from an invalid layout does not panic, but the result may be
//! unbalanced. Failure detection is in `node::membership`, and the choice among owners is in `node::coordinator`.
//!
//! Only `table` uses the `hashring` crate, and only to sort the tokens.

pub(crate) mod attendance;
pub(crate) mod circle;
pub(crate) mod departures;
pub(crate) mod lanes;
pub mod layout;
pub(crate) mod policy;
pub(crate) mod record;
pub(crate) mod recovery;
pub mod slot;
pub(crate) mod table;
pub(crate) mod view;

mod assign;
mod fair;
mod transition;
