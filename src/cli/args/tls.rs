//! Arguments of `tidewater tls`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::Output;

/// `tidewater tls`
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  tidewater tls init --dir ca --cluster shop
  tidewater tls issue --dir ca --name n1 --role node --host n1.example.net
  tidewater tls issue --dir ca --name client --role client
  tidewater tls issue --dir ca --name shop --role client --user shop    only the rights of that user
  tidewater tls issue --dir ca --name admin --role admin          for `layout` and `upgrade`
  tidewater tls issue --dir ca --name n1 --role node --force      renew it, for the same hosts
  tidewater tls show --dir ca

Keep ca.key away from the nodes: its holder can issue certificates for this cluster.
To block a stolen certificate, add its fingerprint (from `show`) to the setting tls.refused on every node.")]
pub struct TlsArgs {
    #[command(subcommand)]
    pub verb: TlsVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum TlsVerb {
    /// Create the certificate authority of a new cluster: ca.crt and ca.key
    Init(TlsInitArgs),
    /// Issue a certificate for a node or a client: NAME.crt and NAME.key
    Issue(TlsIssueArgs),
    /// List the certificates in a directory: names, roles, expiry, fingerprints
    Show(TlsShowArgs),
}

#[derive(Args, Clone, Debug)]
pub struct TlsInitArgs {
    /// Directory to write ca.crt and ca.key to
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// The cluster's name; nodes refuse certificates of other clusters
    #[arg(long, value_name = "NAME")]
    pub cluster: String,
    /// Validity of the authority, in days
    #[arg(long, value_name = "COUNT", default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36500))]
    pub days: u32,
}

#[derive(Args, Clone, Debug)]
pub struct TlsIssueArgs {
    /// Directory that holds ca.crt and ca.key
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// For a node, its name as in node.toml; otherwise any name, which labels the certificate and its files
    #[arg(long, value_name = "NAME")]
    pub name: String,
    /// The kind of process that the certificate is for
    #[arg(long, value_enum, value_name = "ROLE")]
    pub role: TlsRole,
    /// A host name or address at which Redis clients reach the node over TLS; may be repeated
    #[arg(long = "host", value_name = "HOST")]
    pub hosts: Vec<String>,
    /// Directory to write NAME.crt, NAME.key and a copy of ca.crt to [default: --dir]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Validity of the certificate, in days
    #[arg(long, value_name = "COUNT", default_value_t = 825, value_parser = clap::value_parser!(u32).range(1..=36500))]
    pub days: u32,
    /// Replace an existing certificate; without --host, its hosts are kept
    #[arg(long)]
    pub force: bool,
    /// Give the certificate only the rights of this user (see ACL SETUSER); --force keeps the old one's user
    #[arg(long, value_name = "USER")]
    pub user: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TlsRole {
    /// A node of the cluster
    Node,
    /// A client that reads and writes keys
    Client,
    /// A client that may also change the layout and finalize an upgrade
    Admin,
}

#[derive(Args, Clone, Debug)]
pub struct TlsShowArgs {
    /// Directory that holds ca.crt and the certificates with their keys
    #[arg(long, value_name = "DIR", default_value = "./tidewater-data/tls")]
    pub dir: PathBuf,
    /// Output format
    #[arg(long, value_enum, value_name = "FORM", default_value = "text")]
    pub output: Output,
}
