//! `/metrics`: the node's status and telemetry in the Prometheus text format, version 0.0.4.
//!
//! The text is written directly. A metrics registry would only be filled from the status at each scrape and then
//! printed.

mod telemetry;

use std::collections::HashSet;
use std::fmt::{Display, Write};

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;

use super::{AppState, response};
use crate::api::backend::Backend;
use crate::wire::counters::{LABELLED, meaning};
use crate::wire::status::{NodeStatus, PeerStatus, RequestStatus, TIME, TOOK_US, WALL_CLOCK};

const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

pub async fn metrics<B: Backend>(State(state): State<AppState<B>>) -> Response {
    let mut page = status_page(&state.node.status().await);
    if let Some(node) = state.node.as_handle() {
        telemetry::commands(&mut page, node.telemetry());
        telemetry::hot_keys(&mut page, node.telemetry());
        telemetry::machine(&mut page, &node.machine_stats().await);
    }
    response::page(StatusCode::OK, PROMETHEUS, page.text)
}

/// Renders `status` as metric families, each with its help text and type.
fn status_page(status: &NodeStatus) -> Page {
    let mut page = Page::default();
    let (node, incarnation) = (status.node.to_string(), status.incarnation.to_string());
    let about =
        [("node", node.as_str()), ("name", &status.name), ("version", &status.version), ("incarnation", &incarnation)];
    page.family("info", Kind::Gauge, "Identifies this node by its labels; always 1.").sample(&about, 1);
    let uptime = format!("{}.{:03}", status.uptime_ms / 1_000, status.uptime_ms % 1_000);
    page.gauge("uptime_seconds", "Seconds since this node started.", uptime);
    page.gauge("layout_version", "Version of the active layout.", status.layout);
    page.gauge("partitions_owned", "Partitions that this node owns.", status.partitions_owned);
    page.gauge("partitions", "Partitions in the cluster.", status.partitions);
    page.gauge("hints", "Hints stored on this node for unreachable owners.", status.hints);
    page.gauge("hint_bytes", "Bytes of the hints stored on this node.", status.hint_bytes);
    let hints_for = status.hints_for.iter().map(|(owner, count)| (owner.as_str(), *count));
    page.by("hints_for", "Hints stored on this node, by destination owner.", "owner", hints_for);
    page.gauge("log_entries", "Replication log entries that another owner may still need.", status.log_entries);
    let peer_lag = status.peer_lag.iter().map(|(peer, lag)| (peer.as_str(), *lag));
    page.by(
        "peer_lag",
        "Mutations on this node that the peer lacked at its last report; 0 means in sync.",
        "peer",
        peer_lag,
    );
    page.gauge("behind", "Mutations that some peer reported and this node lacks.", status.behind);
    page.gauge(
        "unheard",
        "Partitions in which this node has yet to compare its data or serial votes with another owner.",
        status.unheard,
    );
    page.gauge(
        "garbage",
        "Rows awaiting garbage collection: tombstones, expired TTL generations, counter reset baselines.",
        status.garbage,
    );
    let held_ms = status.held.as_ref().map_or(0, |held| held.for_ms);
    let held = format!("{}.{:03}", held_ms / 1_000, held_ms % 1_000);
    page.gauge(
        "garbage_held_seconds",
        "Age of the oldest pending garbage collection round; /status names the node that blocks it.",
        held,
    );
    let sync = &status.sync;
    page.gauge("syncing_partitions", "Partitions in a full sync from another owner.", sync.under_way);
    page.gauge("syncing_permille", "Average progress of the full syncs, in thousandths.", sync.permille);
    page.gauge("syncs_waiting", "Partitions waiting for a full or partial sync.", sync.waiting);
    requests(&mut page, &status.requests);
    page.gauge("store_bytes", "Bytes of the store on disk.", status.store_bytes);
    let fenced = u8::from(status.fenced.is_some());
    page.gauge(
        "fenced",
        "1 when this node serves no data, after a store failure or after being fenced; /health gives the reason.",
        fenced,
    );
    page.by("peer_up", "1 when this node sees the peer up.", "peer", each(&status.peers, |peer| peer.up));
    let connected = each(&status.peers, |peer| peer.connected);
    page.by("peer_connected", "1 when a link to the peer is open.", "peer", connected);
    let absences = || status.peers.iter().filter_map(|peer| Some((peer.name.as_str(), peer.absence?)));
    let fenced_peers = absences().map(|(name, absence)| (name, u64::from(absence.fenced)));
    page.by(
        "peer_fenced",
        "1 when the peer has been down for longer than the horizon setting and is fenced.",
        "peer",
        fenced_peers,
    );
    let left = absences().filter_map(|(name, absence)| Some((name, absence.left_ms? / 1_000)));
    page.by("peer_fenced_in_seconds", "Seconds until the absent peer is fenced.", "peer", left);
    counters(&mut page, status);
    clocks(&mut page, status);
    page
}

fn counters(page: &mut Page, status: &NodeStatus) {
    let kind = |name: &str| if name.ends_with("_total") { Kind::Counter } else { Kind::Gauge };
    for (name, count) in &status.counters {
        let is_clock = [WALL_CLOCK, TIME].contains(&name.as_str());
        if !is_clock && LABELLED.iter().all(|metric| metric.label_of(name).is_none()) {
            page.family(name, kind(name), &sentence(meaning(name).unwrap_or(name))).sample(&[], count);
        }
    }
    for metric in LABELLED {
        let mut family = page.family(metric.name, kind(metric.name), &sentence(metric.meaning));
        for (value, count) in metric.samples(&status.counters) {
            family.sample(&[(metric.label, value)], count);
        }
    }
}

/// Writes the clocks, which the status has in milliseconds, in seconds: the unit that Prometheus recommends.
fn clocks(page: &mut Page, status: &NodeStatus) {
    for (counter, name, help) in [
        (WALL_CLOCK, "wall_clock_seconds", "This machine's wall clock, as Unix time."),
        (TIME, "time_seconds", "Cluster time as agreed by a majority of members, as Unix time."),
    ] {
        if let Some(ms) = status.counters.get(counter) {
            page.gauge(name, help, *ms as f64 / 1e3);
        }
    }
}

fn requests(page: &mut Page, requests: &RequestStatus) {
    page.gauge("requests_under_way", "Client requests in flight.", requests.under_way);
    let help = "Completed requests (one per key or page), by result: OK or the error code.";
    let mut answers = page.family("answers_total", Kind::Counter, help);
    for (word, count) in &requests.answers {
        answers.sample(&[("answer", word)], count);
    }
    let help = "Duration of requests that completed or timed out.";
    page.family("request_duration_seconds", Kind::Histogram, help).histogram(&[], &requests.took, requests.took_us);
}

/// Capitalizes the first letter and appends a full stop.
fn sentence(words: &str) -> String {
    let mut letters = words.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).chain(['.']).collect()
}

fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

fn each(peers: &[PeerStatus], is: impl Fn(&PeerStatus) -> bool) -> impl Iterator<Item = (&str, u64)> {
    peers.iter().map(move |peer| (peer.name.as_str(), is(peer).into()))
}

#[derive(Clone, Copy)]
enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// The page being built. It tracks family names, because Prometheus rejects a whole scrape that repeats one.
#[derive(Default)]
struct Page {
    text: String,
    names: HashSet<String>,
}

/// A metric family whose header has been written. Its samples follow.
struct Family<'a> {
    text: &'a mut String,
    name: String,
}

impl Page {
    fn family(&mut self, name: &str, kind: Kind, help: &str) -> Family<'_> {
        let known = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
        self.standard_family(format!("tidewater_{}", name.replace(|letter| !known(letter), "_")), kind, help)
    }

    /// Starts a family whose name does not get the `tidewater_` prefix.
    fn standard_family(&mut self, mut name: String, kind: Kind, help: &str) -> Family<'_> {
        while !self.names.insert(name.clone()) {
            name.push('_');
        }
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let help = help.replace('\\', "\\\\").replace('\n', "\\n");
        print(&mut self.text, format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        Family { text: &mut self.text, name }
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, Kind::Gauge, help).sample(&[], value);
    }

    /// Writes a gauge family with one sample per value of `label`.
    fn by<'v>(&mut self, name: &str, help: &str, label: &str, samples: impl Iterator<Item = (&'v str, u64)>) {
        let mut family = self.family(name, Kind::Gauge, help);
        for (value, count) in samples {
            family.sample(&[(label, value)], count);
        }
    }
}

impl Family<'_> {
    fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.part("", labels, value);
    }

    /// Writes a latency histogram. `counts` is not cumulative: one count per bound in [`TOOK_US`], then one for `+Inf`.
    fn histogram(&mut self, labels: &[(&str, &str)], counts: &[u64], sum_us: u64) {
        let mut total = 0;
        let bounds = TOOK_US.iter().map(|bound_us| seconds(*bound_us).to_string()).chain(["+Inf".to_owned()]);
        for (bound, count) in bounds.zip(counts) {
            total += count;
            self.part("_bucket", &[labels, &[("le", bound.as_str())]].concat(), total);
        }
        self.part("_sum", labels, seconds(sum_us));
        self.part("_count", labels, total);
    }

    /// Writes a sample whose name is the family's name plus the suffix `end`, as histograms need.
    fn part(&mut self, end: &str, labels: &[(&str, &str)], value: impl Display) {
        let labels: Vec<_> = labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escape(value))).collect();
        let name = &self.name;
        match labels.is_empty() {
            true => print(self.text, format_args!("{name}{end} {value}\n")),
            false => print(self.text, format_args!("{name}{end}{{{}}} {value}\n", labels.join(","))),
        }
    }
}

fn escape(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

fn print(text: &mut String, what: std::fmt::Arguments) {
    text.write_fmt(what).expect("writing into a string does not fail");
}

#[cfg(test)]
pub fn text(status: &NodeStatus) -> String {
    status_page(status).text
}
