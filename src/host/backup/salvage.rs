//! Turns a backup with damaged objects into a partial backup of its intact members.
//!
//! Each machine restores on its own, so this module reads the objects of all members. Otherwise the operators of two
//! damaged members could each rely on the other's data.

use std::collections::BTreeMap;

use super::objects::{self, ReadError};
use super::verify::load_inventory;
use super::{BackupError, Manifest, Target};
use crate::data::id::NodeId;
use crate::node::backup::Coverage;

/// Returns `manifest` with its damaged members marked as missing. Fails if the intact members may lack a write that a
/// majority of its owners acknowledged. `advance` receives the number of bytes of each step.
pub(crate) async fn without_damaged_members(
    target: &Target,
    manifest: &Manifest,
    advance: &impl Fn(u64),
) -> Result<Manifest, BackupError> {
    let mut intact = manifest.clone();
    for (name, member) in &manifest.members {
        match objects::check_all(target, &member.files, advance).await {
            Ok(()) => {}
            Err(ReadError::Damaged(why)) => {
                intact.members.remove(name);
                intact.missing.insert(name.clone(), why);
            }
            Err(ReadError::Other(error)) => return Err(error),
        }
    }
    if intact == *manifest {
        return Ok(intact);
    }
    let mut inventories = BTreeMap::new();
    for (name, member) in &intact.members {
        inventories.insert(NodeId::from_name(name), load_inventory(target, member, manifest.layout.partitions).await?);
    }
    match Coverage::check_checkpoints(&manifest.view(), &inventories) {
        Ok(()) => Ok(intact),
        Err(partitions) => {
            let causes: Vec<String> =
                intact.missing.iter().map(|(name, why)| format!("{name}: {}", why.escape_debug())).collect();
            Err(BackupError(format!(
                "backup {} has too few intact replicas of {partitions} partitions, not counting those that were still \
                 catching up; restore another one with --backup\n  {}",
                manifest.id,
                causes.join("\n  ")
            )))
        }
    }
}
