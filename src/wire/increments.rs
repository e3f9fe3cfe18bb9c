//! The operation IDs that accompany a counter's total while only one owner has them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::data::id::{Dot, OpId};
use crate::data::op::Key;
use crate::data::path::Path;

/// An increment that the mutation `dot` has added to the tally at `path`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct TalliedIncrement {
    pub op_id: OpId,
    pub dot: Dot,
    pub key: Key,
    pub path: Path,
}

/// Increments of one partition. The messages of a batch share the list, and a frame holds it once.
pub(crate) type Increments = Arc<Vec<TalliedIncrement>>;

impl TalliedIncrement {
    /// Returns the approximate encoded size.
    pub fn bytes(&self) -> usize {
        36 + self.key.bytes.len() + self.path.member.len()
    }
}
