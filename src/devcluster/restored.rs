//! Creates a local cluster's directory from a backup. The nodes keep the names and zones that they have in the backup.

use std::fs;
use std::path::Path;

use super::files::{CLUSTER, refuse_foreign_folder, write_atomically, write_toml};
use super::roster::Roster;
use super::{ClusterSpec, LocalNode, Plan, settings};
use crate::admin::CliError;
use crate::admin::lock::FolderLock;
use crate::host::backup::{Manifest, SizeLimits, Target, restore_member};
use crate::host::options::Limits;
use crate::net::entropy;

/// The name of a file that exists while a restore runs. The restore writes `dev.toml` last. If this file exists without
/// `dev.toml`, `tidewater dev` refuses the directory, and another restore may start over in it.
const INCOMPLETE: &str = "dev-restore-incomplete";

/// The reason for which a backup is restored into a local cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Development,
    /// The cluster only verifies the backup. It gets a password that nobody knows, because other users of the machine
    /// can reach its ports.
    Drill,
}

/// Restores a backup into the new directory `data`, for [`LocalCluster::open`](super::LocalCluster::open) to open. Only
/// the ports of `spec` are used. `advance` receives the number of bytes of each download step.
pub(crate) async fn create_restored(
    data: &Path,
    spec: &ClusterSpec,
    target: &Target,
    manifest: &Manifest,
    purpose: Purpose,
    advance: &impl Fn(u64),
) -> Result<(), CliError> {
    let mut layout = manifest.layout.clone();
    let (count, zones) = (layout.members.len() as u16, layout.zones().len() as u16);
    let replicas = u16::from(layout.replicas).min(count) as u8;
    let plan =
        Plan::new(&ClusterSpec { nodes: Some(count), replicas: Some(replicas), zones: Some(zones), ..spec.clone() })?;
    plan.check()?;
    let roster = roster(&plan, layout.members.iter().map(|member| member.name.as_str()).collect());
    let roster = if purpose == Purpose::Development { roster.with_cluster_ports() } else { roster };
    let nodes = roster.local_nodes(data);
    let _lock = begin(data)?;

    let mut zones = Vec::new();
    for LocalNode { name, quic, resp, http, .. } in &nodes {
        let member = layout.members.iter_mut().find(|member| member.name == *name).expect("the roster has its names");
        (member.quic, member.resp, member.http) = (quic.clone(), resp.clone(), http.clone());
        zones.push(member.zone.clone());
    }
    let random_text = || hex::encode(entropy::random_bytes::<16>());
    let record = manifest.restored_record(&random_text(), &layout);
    let password = (purpose == Purpose::Drill).then(random_text);
    for (node, zone) in nodes.iter().zip(zones) {
        if node.store.exists() {
            fs::remove_dir_all(&node.store).map_err(CliError::io(format!("cannot remove {}", node.store.display())))?;
        }
        let restored = restore_member(target, manifest, &record, (CLUSTER, &node.name), &node.store, advance).await;
        restored.map_err(|error| CliError::failed(format!("cannot restore {}: {error}", node.name)))?;
        let mut text = with_limits(settings::of_member(node, &zone, &roster, &nodes), manifest.limits);
        if let Some(password) = &password {
            text = text.replace("[resp]\n", &format!("[resp]\npasswords = [\"{password}\"]\n"));
        }
        write_atomically(&node.config, &text)?;
    }
    roster.store(data)?;
    write_toml(&data.join("dev.toml"), &plan)?;
    fs::remove_file(data.join(INCOMPLETE)).map_err(CliError::io(format!("cannot write to {}", data.display())))
}

/// Adds the backed-up cluster's size limits to a node's settings, if its key or value limit exceeds the default.
fn with_limits(settings: String, limits: SizeLimits) -> String {
    let (SizeLimits { key_bytes_max, value_bytes_max, frame_bytes_max }, default) = (limits, Limits::default());
    if key_bytes_max <= default.key_bytes_max && value_bytes_max <= default.value_bytes_max {
        return settings;
    }
    // A command must hold a key and a value, and each of up to 256 lanes must be able to store a hint.
    let command_bytes_max = default.command_bytes_max.max(key_bytes_max.saturating_add(value_bytes_max));
    let hint_bytes_max = default.hint_bytes_max.max(value_bytes_max.saturating_mul(256));
    format!(
        "{}\n[limits]\nkey_size_max = {key_bytes_max}\nvalue_size_max = {value_bytes_max}\n\
         command_size_max = {command_bytes_max}\nhints_size_max = {hint_bytes_max}\n",
        settings.replace("[quic]\n", &format!("[quic]\nframe_size_max = {frame_bytes_max}\n"))
    )
}

/// Locks `data`, which must be missing, be empty or hold an interrupted restore.
fn begin(data: &Path) -> Result<FolderLock, CliError> {
    let check = || match Plan::stored(data)? {
        Some(_) => Err(CliError::usage(format!(
            "{} already holds a cluster: restore into a new --data, or omit --restore to start that cluster",
            data.display()
        ))),
        None if data.join(INCOMPLETE).exists() => Ok(()),
        None => refuse_foreign_folder(data),
    };
    let unwritable = || CliError::io(format!("cannot write to {}", data.display()));
    check()?;
    fs::create_dir_all(data).map_err(unwritable())?;
    let lock = FolderLock::take(&data.join("dev.lock")).map_err(unwritable())?;
    let lock = lock.ok_or_else(|| CliError::failed(format!("another `tidewater dev` is using {}", data.display())))?;
    check()?;
    fs::write(data.join(INCOMPLETE), "").map_err(unwritable())?;
    Ok(lock)
}

/// Fails if `data` holds an unfinished restore. Call it only if `data` has no `dev.toml`.
pub(super) fn refuse_incomplete(data: &Path) -> Result<(), CliError> {
    match data.join(INCOMPLETE).exists() {
        true => Err(CliError::failed(format!("the restore into {} has not finished: repeat it", data.display()))),
        false => Ok(()),
    }
}

/// Returns the node list for members with these names. A member called `nK` gets the number K, and the others get the
/// lowest free numbers.
fn roster(plan: &Plan, names: Vec<&str>) -> Roster {
    let own_number = |name: &str| {
        let number = name.strip_prefix('n')?.parse::<u16>().ok()?;
        (number > 0 && name == format!("n{number}")).then_some(number)
    };
    let mut free = (1..=u16::MAX).filter(|number| !names.iter().any(|name| own_number(name) == Some(*number)));
    let mut numbered: Vec<(u16, &str)> =
        names.iter().filter_map(|name| Some((own_number(name).or_else(|| free.next())?, *name))).collect();
    numbered.sort_unstable();
    let mut roster = Roster::first(plan);
    for (entry, (number, name)) in roster.nodes.iter_mut().zip(numbered) {
        (entry.number, entry.name) = (number, own_number(name).is_none().then(|| name.to_owned()));
        roster.last_number = number;
    }
    roster
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_keep_their_names_and_get_distinct_numbers() {
        let plan = Plan::new(&ClusterSpec { nodes: Some(4), ..ClusterSpec::default() }).unwrap();
        let roster = roster(&plan, vec!["db", "n01", "n1", "n7"]);
        let nodes = roster.local_nodes(Path::new("d"));
        let found: Vec<_> = nodes.iter().map(|node| (node.number, node.name.as_str())).collect();
        assert_eq!((found, roster.last_number), (vec![(1, "n1"), (2, "db"), (3, "n01"), (7, "n7")], 7));
        assert_eq!(nodes[1].config, Path::new("d/n2/node.toml"));
    }
}
