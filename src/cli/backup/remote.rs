//! Sends backup requests to a node of the running cluster.

use std::process::ExitCode;
use std::time::Duration;

use super::{emit, show, show_bytes};
use crate::admin::certificates::admin_identity;
use crate::admin::progress::ShareProgress;
use crate::cli::args::{ConnectArgs, Output};
use crate::cli::{CliError, EXIT_UNKNOWN};
use crate::net::admin::{AdminClient, AdminError};
use crate::net::entropy;
use crate::wire::admin::{AdminReply, AdminRequest};
use crate::wire::backup::{BackupReply, BackupRequest, JobStatus, Listing, Location, PruneOptions, PruneReport};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The command stops following a backup when its coordinator has not answered for this long.
const UNRESPONSIVE_MAX: Duration = Duration::from_secs(15);
/// The time that a node gets to list or prune its backups. A dead node is noticed sooner, when its link breaks.
const TARGET_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A connection to a member that is configured with a backup target (a place to store backups).
pub(super) struct Node {
    client: AdminClient,
    address: String,
    location: Location,
}

impl Node {
    /// Connects to the first seed that answers and has a backup target.
    pub(super) async fn find(args: &ConnectArgs) -> Result<Self, CliError> {
        let client = AdminClient::new(admin_identity(&args.tls_dir)?, args.timeout);
        let client = client.map_err(|error| CliError::failed(error.to_string()))?;
        let (mut causes, mut refusal) = (String::new(), None);
        for address in args.connect.clone() {
            match ask(&client, &address, BackupRequest::Locate, args.timeout).await {
                Ok(Ok(BackupReply::Located(location))) => return Ok(Self { client, address, location }),
                Ok(reply) => refusal = Some(failure(reply)),
                Err(error) => causes += &format!("\n  {address}: {error}"),
            }
        }
        client.close().await;
        Err(refusal.unwrap_or_else(|| {
            CliError::failed(format!(
                "no node answers:{causes}\nName the cluster's nodes with --connect. To read backups without a cluster, \
                 use --from TARGET or --config FILE."
            ))
        }))
    }

    pub(super) async fn into_location(self) -> Location {
        self.client.close().await;
        self.location
    }

    pub(super) async fn list(self) -> Result<Listing, CliError> {
        match self.ask_once(BackupRequest::List).await? {
            BackupReply::Listed(listing) => Ok(listing),
            other => Err(failure(Ok(other))),
        }
    }

    pub(super) async fn prune(self, options: PruneOptions) -> Result<PruneReport, CliError> {
        match self.ask_once(BackupRequest::Prune(options)).await? {
            BackupReply::Pruned(report) => Ok(report),
            other => Err(failure(Ok(other))),
        }
    }

    async fn ask_once(self, request: BackupRequest) -> Result<BackupReply, CliError> {
        let reply = ask(&self.client, &self.address, request, TARGET_TIMEOUT).await;
        self.client.close().await;
        reply.map_err(|error| CliError::failed(error.to_string()))?
    }

    /// Starts a backup and polls until it ends. Returns its final status, or `Ok(Err(_))` if replies stop.
    async fn follow(&self, timeout: Duration, quiet: bool) -> Result<Result<JobStatus, AdminError>, CliError> {
        let mut bar = (!quiet).then(|| ShareProgress::new("backup"));
        let (mut request, mut answered) = (BackupRequest::Create, entropy::instant());
        loop {
            match ask(&self.client, &self.address, request.clone(), timeout).await {
                Ok(Ok(BackupReply::Job(job))) if job.outcome.is_some() => return Ok(Ok(job)),
                Ok(Ok(BackupReply::Job(job))) => {
                    bar.iter_mut().for_each(|bar| show_bytes(bar, &job.activity, job.done_bytes, job.total_bytes));
                    (request, answered) = (BackupRequest::Job { id: job.id }, entropy::instant());
                }
                Ok(reply) => return Err(failure(reply)),
                Err(AdminError::Unreachable(error)) if request == BackupRequest::Create => {
                    return Err(CliError::failed(format!("the backup was not started: {error}")));
                }
                Err(error) if request == BackupRequest::Create || answered.elapsed() > UNRESPONSIVE_MAX => {
                    return Ok(Err(error));
                }
                Err(_) => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Runs `tidewater backup create`. The backup continues on its coordinator if this process is interrupted.
pub(super) async fn create(args: &ConnectArgs, quiet: bool) -> Result<ExitCode, CliError> {
    let node = Node::find(args).await?;
    let followed = node.follow(args.timeout, quiet || args.output == Output::Json).await;
    node.client.close().await;
    match followed?.map(|job| job.outcome.unwrap_or_else(|| Err("the backup has not ended".to_owned()))) {
        Ok(Ok(summary)) => {
            emit(args.output, || show::created(&summary), || show::summary_json(&summary))?;
            show::warn_if_partial(&summary);
            Ok(ExitCode::SUCCESS)
        }
        Ok(Err(why)) => Err(CliError::failed(format!("the backup failed: {why}\nEarlier backups are unaffected."))),
        Err(error) => {
            eprintln!(
                "tidewater: the coordinator of the backup stopped answering: {error}\nEarlier backups are unaffected. \
                 `tidewater backup list` shows whether this one was finished."
            );
            Ok(ExitCode::from(EXIT_UNKNOWN))
        }
    }
}

/// Returns the node's reply or its refusal, or else the reason why it did not answer.
async fn ask(
    client: &AdminClient,
    address: &str,
    request: BackupRequest,
    timeout: Duration,
) -> Result<Result<BackupReply, CliError>, AdminError> {
    Ok(match client.call(address, AdminRequest::Backup(request), timeout).await? {
        AdminReply::Backup(BackupReply::Failed(why)) => Err(CliError::failed(why)),
        AdminReply::Backup(reply) => Ok(reply),
        AdminReply::Refused(error) => Err(CliError::failed(error.to_string())),
        _ => Err(CliError::failed("the node refused the request: backups need admin rights")),
    })
}

fn failure(reply: Result<BackupReply, CliError>) -> CliError {
    reply.err().unwrap_or_else(|| CliError::failed("the node sent a reply that does not match the request"))
}
