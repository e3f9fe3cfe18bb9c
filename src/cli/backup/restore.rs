//! `tidewater restore`, which restores one node, and `tidewater dev --restore`, which restores a local cluster.

use std::process::ExitCode;

use super::{download_progress, given_keys, load_config, show};
use crate::cli::args::backup::RestoreArgs;
use crate::cli::args::start::DevArgs;
use crate::cli::{CliError, print, render};
use crate::devcluster::{ClusterSpec, Purpose, create_restored};
use crate::host::backup::{
    BackupSettings, Catalog, Manifest, Target, refuse_other_clusters, restore_member, without_damaged_members,
};
use crate::host::identity;
use crate::host::options::NodeConfig;
use crate::ring::layout::Layout;

pub(super) async fn run(args: RestoreArgs) -> Result<ExitCode, CliError> {
    let (cipher, overrides) = given_keys(args.key_file.as_deref())?;
    let (loaded, extra) = load_config(&args.config, &[args.overrides, overrides].concat())?;
    let (config, settings, has_join) = (loaded.config, extra.host.backup, !extra.host.join.is_empty());
    let (target, cipher) = (args.from.or(settings.target), cipher.or(settings.cipher));
    let target = Target::open(&BackupSettings { target, cipher, ..settings }).await?;
    let manifest = Catalog::select(&target, args.backup.as_deref()).await?;
    let target = target.for_reading(&manifest)?;
    let count = manifest.layout.members.len();
    if let Some(expected) = args.members.filter(|expected| *expected != count) {
        return Err(CliError::usage(format!(
            "backup {} has {count} members, not {expected}: restore all of them, or their data is missing",
            manifest.id
        )));
    }
    let record = manifest.restored_record(&args.restore_id, &new_layout(&manifest, &config, has_join)?);
    let identity = identity(&config.tls).map_err(|error| CliError::failed(error.to_string()))?;
    refuse_other_clusters(identity, &record).await?;
    let manifest = if args.from_replicas { intact_part(&target, &manifest, args.quiet).await? } else { manifest };

    let bytes = manifest.member_bytes(&config.name);
    let advance = download_progress("restore", bytes, args.quiet);
    let restored = restore_member(&target, &manifest, &record, (&config.cluster, &config.name), &config.data, &advance);
    restored.await.map_err(|error| CliError::failed(format!("cannot restore backup {}: {error}", manifest.id)))?;
    drop(advance);

    let mut rows = vec![["NODE", "QUIC", "REDIS", "HTTP"].map(str::to_owned).to_vec()];
    let members = record.layout.members.iter().cloned();
    rows.extend(members.map(|member| vec![member.name, member.quic, member.resp, member.http]));
    print(&format!(
        "Restored {} ({}) from {}.\n\n{}\nThe new cluster's origin is {:016x}, which must be the same on every node.\n\
         Restore the other nodes with --backup {} and the same --restore-id. Then start all nodes, and run\n\
         `tidewater status --wait in-sync` before you let clients connect.\n",
        config.name,
        render::bytes(bytes),
        describe(&manifest),
        render::columns(&rows),
        record.origin,
        manifest.id,
    ))?;
    if manifest.missing.contains_key(&config.name) {
        print(&format!("{} starts empty, and copies its data from the other replicas.\n", config.name))?;
    }
    if !has_join {
        print("Afterwards, add `join` to the settings. A node that loses its disk can rejoin only through `join`.\n")?;
    }
    show::warn_if_partial(&manifest.summary());
    Ok(ExitCode::SUCCESS)
}

/// Restores a backup into a new local cluster, and then runs that cluster like `tidewater dev`.
pub(in crate::cli) async fn dev(args: DevArgs) -> Result<ExitCode, CliError> {
    let restore = args.restore.clone();
    let (cipher, _) = given_keys(restore.key_file.as_deref())?;
    let target = Target::open(&BackupSettings { target: restore.from, cipher, ..BackupSettings::default() }).await?;
    let manifest = Catalog::select(&target, restore.backup.as_deref()).await?;
    let target = target.for_reading(&manifest)?;
    let manifest = if restore.from_replicas { intact_part(&target, &manifest, false).await? } else { manifest };
    let DevArgs { resp_port, quic_port, http_port, .. } = args;
    let spec = ClusterSpec { resp_port, quic_port, http_port, ..ClusterSpec::default() };
    let advance = download_progress("restore", manifest.summary().bytes, false);
    create_restored(&args.data, &spec, &target, &manifest, Purpose::Development, &advance).await?;
    drop(advance);
    print(&format!("Restored {}.\n", describe(&manifest)))?;
    show::warn_if_partial(&manifest.summary());
    crate::cli::dev::run(args).await
}

/// Returns the backup without its damaged members, which then start empty.
async fn intact_part(target: &Target, manifest: &Manifest, quiet: bool) -> Result<Manifest, CliError> {
    Ok(without_damaged_members(target, manifest, &download_progress("check", manifest.summary().bytes, quiet)).await?)
}

fn describe(manifest: &Manifest) -> String {
    let age = render::duration(show::age(&manifest.summary()));
    format!("backup {} of the cluster {}, which is {age} old", manifest.id, manifest.cluster)
}

/// Returns the backup's layout. If `config` has a `[layout]` section, its addresses replace those in the backup.
/// Beside `join`, a section with other members describes only how the cluster began, and is ignored.
fn new_layout(manifest: &Manifest, config: &NodeConfig, has_join: bool) -> Result<Layout, CliError> {
    let mut layout = manifest.layout.clone();
    let names = |layout: &Layout| layout.members.iter().map(|one| &one.name[..]).collect::<Vec<_>>().join(", ");
    let mismatch = |what: String| {
        CliError::usage(format!(
            "{what}, but backup {} has the members {}. Restore under those names, and then change the layout with \
             `tidewater layout`",
            manifest.id,
            names(&manifest.layout)
        ))
    };
    if !manifest.has_member(&config.name) {
        return Err(mismatch(format!("this node is called {}", config.name)));
    }
    let Some(configured) = config.first_layout() else { return Ok(layout) };
    if names(configured) != names(&layout) {
        return if has_join { Ok(layout) } else { Err(mismatch(format!("[layout] lists {}", names(configured)))) };
    }
    for (member, new) in layout.members.iter_mut().zip(configured.members.iter().cloned()) {
        (member.quic, member.resp, member.http) = (new.quic, new.resp, new.http);
    }
    layout.validate().map_err(|error| CliError::usage(format!("the addresses in [layout] are invalid: {error}")))?;
    Ok(layout)
}
