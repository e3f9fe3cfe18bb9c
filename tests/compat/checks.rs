//! The checks that end each test of a sample or an upgrade.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::common::{Cli, until_page};

/// The cluster version and the store format of every migrated node.
pub const CLUSTER_VERSION: u64 = 11;
pub const STORE_FORMAT: i64 = 13;

const WAIT_MAX: Duration = Duration::from_secs(90);

/// Scrubs until one run has compared every partition, because a scrub skips a partition whose owners are still exchanging
/// writes. Panics at the first finding.
pub async fn until_scrubbed_clean(cli: &Cli) {
    let began = Instant::now();
    loop {
        let output = cli.run("scrub --output json --timeout 10s").await;
        let report = output.json();
        assert!(report["nodes"].as_array().expect("a list").iter().all(|node| node["findings"] == 0), "{report}");
        if output.code == 0 {
            return;
        }
        assert!(began.elapsed() < WAIT_MAX, "no scrub has compared every partition: {report}");
    }
}

/// Waits until the node at the HTTP address `http` runs at the current cluster version, and requires the current format in
/// its data directory.
pub async fn until_migrated(http: &str, data: &Path) {
    until_page(http, "/metrics", 200, &format!("\ntidewater_cluster_version {CLUSTER_VERSION}\n"), WAIT_MAX).await;
    assert_eq!(format_of(data), STORE_FORMAT, "the format of {}", data.display());
}

/// Returns the store format that a data directory records.
pub fn format_of(data: &Path) -> i64 {
    let marker = std::fs::read_to_string(data.join("tidewater.toml")).expect("a node has started there");
    marker.parse::<toml::Table>().expect("TOML")["format"].as_integer().expect("a number")
}
