//! Arguments of `tidewater doctor`.

use clap::Args;

use super::ConnectArgs;

pub(super) const HELP: &str = "\
The checks cover each node's ports as seen from this machine, the links between all nodes, clocks,
certificates, disks and their encryption, UDP buffers, versions, replication, layout changes, policies,
risky settings and refused Redis commands. Unless --read-only is given, a key that starts with
`tidewater:doctor:` is written, read and deleted through every node. Requests that the certificate's
user may not send are skipped.

Examples:
  tidewater doctor
  tidewater doctor --read-only --output json

Exit codes:
  0  no check failed; there may be warnings
  1  a check failed, or the user may not read the nodes' status
  2  invalid arguments or certificates; nothing was checked";

/// `tidewater doctor`
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct DoctorArgs {
    /// Only read through each node, and write nothing
    #[arg(long)]
    pub read_only: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
}
