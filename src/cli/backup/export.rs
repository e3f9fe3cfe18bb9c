//! `tidewater export --backup`: restores a backup into a scratch cluster on this machine, and exports from there.

use std::path::Path;
use std::process::ExitCode;

use super::{drill, show, verify};
use crate::cli::args::ExportArgs;
use crate::cli::args::backup::{BackupExport, SourceArgs};
use crate::cli::{CliError, export};
use crate::data::id::Namespace;
use crate::devcluster::LocalCluster;
use crate::host::backup::{Catalog, check_files, load_inventories};

pub(in crate::cli) async fn run(args: ExportArgs, namespace: Option<Namespace>) -> Result<ExitCode, CliError> {
    export::check_output(&args)?;
    let BackupExport { id, from, config, key_file, scratch: parent, wait } = args.backup.clone();
    let source = SourceArgs { from, config, connect: args.connect.clone() };
    let target = verify::open_target(&source, key_file.as_deref()).await?;
    let manifest = Catalog::select(&target, id.as_deref()).await?;
    let target = target.for_reading(&manifest)?;
    check_files(&target, &manifest).await?;
    let inventories = load_inventories(&target, &manifest).await?;
    show::warn_if_partial(&manifest.summary());
    let work = async |scratch: &Path, cluster: &mut Option<LocalCluster>| -> Result<ExitCode, CliError> {
        let options = drill::Options { scratch, wait, quiet: args.quiet };
        let restored = drill::restore(&target, &manifest, &inventories, options, cluster).await?;
        export::write(restored.client.with(args.reads.consistency()), args.clone(), namespace).await
    };
    drill::in_scratch(parent.as_deref(), work).await
}
