//! The decisions of a backup and a restore. `host::backup` moves the files, and `sim` runs the same code under faults.
//!
//! A backup is one checkpoint of each member's store. The checkpoints are taken at slightly different times, and
//! anti-entropy reconciles them after a restore.
//!
//! | Submodule | Decides |
//! |---|---|
//! | `lease` | what waits for a member's checkpoint, so that the backup misses no hint and splits no serial transaction |
//! | `inventory` | what one checkpoint contains |
//! | `coverage` | which checkpoints form the backup, and what a restored cluster must contain |
//! | `restore` | how a checkpoint becomes the store of a member of a new cluster |

mod coverage;
mod inventory;
mod lease;
mod restore;

pub(crate) use coverage::{Coverage, Expected, check_record, late_phase};
pub(crate) use inventory::{Inventory, PartitionInventory};
pub(crate) use lease::{HintLease, LEASE_US};
pub(crate) use restore::{LAST_BACKUP_KEY, STORE_ID_KEY, co_owner_batch, restore_batch, restored_record};

#[cfg(test)]
mod tests;
