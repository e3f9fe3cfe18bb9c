//! The part of `tidewater status` that comes from the cluster record: the versions, and a running layout change.

use std::fmt::Write;
use std::time::Duration;

use serde_json::{Value, json};

use crate::admin::layout::{ChangeError, ChangeProgress, Nodes, Survey};
use crate::admin::{CliError, ClusterStatus};
use crate::cli::args::ConnectArgs;
use crate::cli::connect;
use crate::cli::layout::show::change_json;
use crate::client::Client;
use crate::ring::layout::Member;
use crate::ring::record::LATEST_VERSION;

/// The members' answers about the cluster record.
pub(in crate::cli) struct Versions(pub Result<Survey, ChangeError>);

impl Versions {
    /// Fetches the cluster record (agreed version, layout and running change) from the members that `client` knows.
    pub(in crate::cli) async fn ask(client: &Client, args: &ConnectArgs, timeout: Duration) -> Result<Self, CliError> {
        let seeds = client.layout().0.members.into_iter().map(|member| member.quic).collect();
        let mut nodes = Nodes::new(connect::identity(&args.tls_dir)?, seeds, timeout)?;
        let survey = nodes.survey().await;
        nodes.close().await;
        Ok(Self(survey))
    }

    /// Returns the newest cluster version that `member` supports, if that member has answered.
    pub(super) fn of_node(&self, member: &Member) -> Option<u16> {
        self.0.as_ref().ok()?.version_max(member)
    }

    /// Returns the number of copies that every key lacks, or `None` if no node reported it.
    pub(super) fn copies_missing(&self) -> Option<usize> {
        self.0.as_ref().ok().map(|survey| survey.record.copies_missing())
    }

    pub(super) fn is_well(&self, cluster: &ClusterStatus) -> bool {
        cluster.is_healthy() && self.copies_missing() == Some(0)
    }

    /// Returns the lines that follow the table of nodes.
    pub(super) fn notes(&self, cluster: &ClusterStatus) -> String {
        let (survey, version) = match &self.0 {
            Ok(survey) => (survey, survey.record.version),
            Err(error) => return format!("cannot check whether copies are missing: {error}\n"),
        };
        let mut notes = match cluster.founding_note() {
            Some(note) => format!("cluster version {version}; {note}\n"),
            None if version < LATEST_VERSION && survey.check_upgraded().is_ok() => {
                format!("cluster version {version}; `tidewater upgrade finalize` raises it to {LATEST_VERSION}\n")
            }
            None => format!("cluster version {version}\n"),
        };
        if let Some(problem) = survey.missing_copies() {
            let _ = writeln!(notes, "{problem}: add nodes with `tidewater layout add`");
        }
        if let Some(progress) = ChangeProgress::of(survey) {
            let _ = writeln!(notes, "changing to layout {}: {progress}", progress.target);
        }
        let is_outdated = |member: &&Member| survey.status(member).is_some_and(|status| status.has_outdated_layout);
        let outdated: Vec<&str> = survey.record.active().filter(is_outdated).map(|member| &member.name[..]).collect();
        if !outdated.is_empty() && survey.record.is_stable() {
            let _ = writeln!(
                notes,
                "the [layout] in the configuration of {} is outdated: add `join`, or a node that loses its \
                 data directory starts under the old layout",
                outdated.join(", ")
            );
        }
        notes
    }

    /// Adds the versions and the change to `object`, which is the JSON form of `cluster`.
    pub(super) fn added_to(&self, mut object: Value, cluster: &ClusterStatus) -> Value {
        let survey = self.0.as_ref().ok();
        object["cluster_version"] = json!(survey.map(|survey| survey.record.version));
        object["copies_missing"] = json!(self.copies_missing());
        object["well"] = json!(self.is_well(cluster));
        object["change"] = survey.map_or(Value::Null, change_json);
        for (at, (member, _)) in cluster.nodes.iter().enumerate().filter(|(_, (_, status))| status.is_ok()) {
            let status = survey.and_then(|survey| survey.status(member));
            object["nodes"][at]["protocol"] = json!(self.of_node(member));
            object["nodes"][at]["outdated_layout"] = json!(status.is_some_and(|status| status.has_outdated_layout));
        }
        object
    }
}
