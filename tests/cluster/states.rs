//! Runs every cell of the manual's table of operations in a broken cluster, on real processes and under checked load.
//!
//! The tests take the expected outcomes from `docs/repair.md`, so the table cannot drift from the product.

use std::fs;
use std::time::Duration;

use tidewater::data::consistency::Consistency;

use crate::cluster::backup::noise;
use crate::cluster::bad_input::SmallDisk;
use crate::cluster::layout::show;
use crate::common::{Cluster, Collection, Load, Output, WAIT_MAX, Workload, free_ports, run_test, until};

const MANUAL: &str = include_str!(concat!(env!("REPOSITORY"), "/docs/repair.md"));
const LONGEST: Duration = Duration::from_secs(1_200);
const WAIT: &str = "--yes --wait --wait-timeout 120s";
/// The member that is down, full or damaged. In three zones, it shares its zone with n6.
const BROKEN: u16 = 3;

/// A column of the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    MemberDown,
    ZoneDown,
    FullDisk,
    DamagedStore,
    RunningChange,
}

/// The first word of a cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Works,
    Partial,
    Waits,
    Refused,
}

/// Returns each operation of the table, with its outcome in `state`.
fn column(state: State) -> Vec<(&'static str, Outcome)> {
    let rows = MANUAL.lines().skip_while(|line| !line.starts_with("| Operation | A member is down |")).skip(2);
    let parse = |line: &'static str| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let all = [Outcome::Works, Outcome::Partial, Outcome::Waits, Outcome::Refused];
        let outcome = all.into_iter().find(|outcome| cells[2 + state as usize].starts_with(&format!("{outcome:?}")));
        (cells[1], outcome.unwrap_or_else(|| panic!("no outcome in {line}")))
    };
    rows.take_while(|line| line.starts_with('|')).map(parse).collect()
}

/// A cluster that is kept in one state.
struct Trial {
    cluster: Cluster,
    state: State,
    /// Declared after the cluster, so that it is dropped after the nodes.
    disk: Option<SmallDisk>,
    /// The node that the trial has added.
    added: Option<u16>,
    /// The joining node whose copy is too slow to end.
    slow: Option<u16>,
}

impl Trial {
    async fn start(state: State, disk: Option<SmallDisk>) -> Self {
        let (nodes, zones) = if state == State::ZoneDown { (6, 3) } else { (4, 1) };
        let cluster = Cluster::make_resizable(nodes, zones, true).await;
        if let Some(disk) = &disk {
            disk.hold_store(&cluster, BROKEN);
        }
        let cluster = cluster.started().await;
        cluster.until_founded().await;
        let client = cluster.client_in_sync(WAIT_MAX).await;
        for at in 0..256 {
            client.set(format!("ballast:{at}"), noise(at, 4_096)).await.expect("all nodes are up");
        }
        cluster.until_in_sync(&client).await;
        Self { cluster, state, disk, added: None, slow: None }
    }

    fn down(&self) -> Vec<u16> {
        match self.state {
            State::MemberDown | State::DamagedStore => vec![BROKEN],
            State::ZoneDown => vec![BROKEN, BROKEN + 3],
            State::FullDisk | State::RunningChange => Vec::new(),
        }
    }

    async fn break_members(&mut self) {
        for number in self.down() {
            self.cluster.kill(number).await;
        }
        if self.state == State::DamagedStore {
            // The store has no wrong checksum, so the node cannot repair it, and the state lasts.
            fs::write(self.cluster.node(BROKEN).store.join("store/DAMAGED"), "a row does not decode\n").unwrap();
            self.cluster.restart(BROKEN).await;
        }
    }

    /// Restores the state, which an earlier operation may have ended.
    async fn keep_state(&mut self) {
        if let Some(disk) = &self.disk {
            disk.fill(50 << 20);
            until("the disk is full", WAIT_MAX, async || self.cluster.metric(BROKEN, "disk_low").await == 1).await;
        }
        if self.state == State::RunningChange && self.slow.is_none() {
            self.add_slowly().await;
        }
    }

    async fn start_joiner(&mut self, settings: &str) -> (u16, String) {
        let number = self.cluster.make_joiner();
        self.cluster.edit_settings(number, "cluster = ", &format!("{settings}cluster = "));
        self.cluster.restart(number).await;
        (number, format!("add {} --zone z1", self.cluster.node(number).quic))
    }

    async fn add_slowly(&mut self) {
        let (number, add) = self.start_joiner("sync_rate = \"1KiB\"\n").await;
        let plan = self.cluster.plan(&add).await;
        self.cluster.operate(&format!("layout apply {plan}")).await.expect(0);
        self.slow = Some(number);
    }

    /// Plans a change, and waits for its end unless it only sets an address.
    async fn change(&self, edit: &str, flags: &str) -> Output {
        let planned = self.cluster.operate(&format!("layout {edit} --output json")).await;
        match planned.code {
            0 => {
                self.cluster
                    .operate(&format!("layout apply {} {flags}", planned.json()["hash"].as_str().unwrap()))
                    .await
            }
            _ => planned,
        }
    }

    async fn abort(&mut self) -> Output {
        if self.slow.is_none() {
            self.add_slowly().await;
        }
        let aborted = self.cluster.operate(&format!("layout abort {WAIT}")).await;
        self.cluster.stop(self.slow.take().expect("a node is joining")).await;
        aborted
    }

    async fn evict(&mut self) -> Output {
        let victims = if self.down().is_empty() { vec![2] } else { self.down() };
        for number in victims.iter().copied() {
            if self.cluster.node(number).pid().is_some() {
                self.cluster.stop(number).await;
            }
        }
        let names = Vec::from_iter(victims.iter().map(|number| format!("n{number}"))).join(" ");
        let flags = if self.state == State::RunningChange { "--yes" } else { WAIT };
        let evicted = self.cluster.operate(&format!("layout evict {names} {flags}")).await;
        if evicted.code != 0 {
            self.cluster.restart(victims[0]).await;
        }
        evicted
    }

    /// Runs an operation of the table, and returns the output of its last command.
    async fn run(&mut self, operation: &str) -> Output {
        let cluster = &self.cluster;
        match operation {
            "Change users" => cluster.operate("user set app on >secret +@read ~app:*").await,
            "Export, import" => {
                cluster.operate("export --prefix ballast:1 --out ballast.ndjson").await.expect(0);
                cluster.operate("import ballast.ndjson").await
            }
            "Change an address" => {
                let set = |address: &str| format!("set n1 --http {address}");
                self.change(&set(&format!("127.0.0.1:{}", free_ports(1))), "--yes").await.expect(0);
                self.change(&set(&cluster.node(1).http), "--yes").await
            }
            "Set a policy's levels" => {
                cluster.operate("policy add --prefix cart: --fallback one --wait-timeout 15s").await
            }
            "Add a serial policy" => cluster.operate("policy add --prefix lock: --serial --wait-timeout 15s").await,
            "Back up" => cluster.operate("backup create").await,
            "Scrub" => cluster.operate("scrub --wait 140s").await,
            "Add a node" => {
                let (number, add) = self.start_joiner("").await;
                let added = self.change(&add, WAIT).await;
                self.added = (added.code == 0).then_some(number);
                added
            }
            "Remove a node" => self.change(&format!("remove n{}", self.added.unwrap_or(4)), WAIT).await,
            "Abort a change" => self.abort().await,
            "Evict a node" => self.evict().await,
            _ => panic!("the test does not know the operation {operation:?}"),
        }
    }

    /// Returns the cluster to health.
    async fn mend(&mut self) {
        self.disk.iter().for_each(SmallDisk::empty);
        if self.slow.is_some() {
            self.abort().await.expect(0);
        }
        self.cluster.operate("layout show --wait --wait-timeout 120s").await.expect(0);
        assert_eq!(show(&self.cluster).await["stable"], true);
    }
}

fn outcome_of(operation: &str, output: &Output) -> Outcome {
    match output.code {
        0 if output.out.contains(" is partial") => Outcome::Partial,
        0 => Outcome::Works,
        1 if operation == "Scrub" && output.out.contains("SKIPPED") => Outcome::Partial,
        1 if !output.err.contains("still in progress") => Outcome::Refused,
        1 | 3 => Outcome::Waits,
        _ => panic!("{operation}: {output:#?}"),
    }
}

fn check(state: State, disk: Option<SmallDisk>) {
    run_test(LONGEST, async {
        let mut trial = Trial::start(state, disk).await;
        let consistency = Consistency { owners_only: true, ..Consistency::default() };
        let (deletes, collection) = (Some(consistency), Some(Collection::Set));
        let workload = Workload { clients: 2, consistency, deletes, collection, repeats: true, ..Workload::default() };
        let load = Load::start(&trial.cluster, workload).await;
        load.goes_on().await;
        trial.break_members().await;
        let (cells, mut wrong) = (column(state), Vec::new());
        assert!(cells.len() >= 11, "{cells:?}");
        for (operation, expected) in cells {
            trial.keep_state().await;
            let output = trial.run(operation).await;
            let outcome = outcome_of(operation, &output);
            println!("{state:?}: {operation}: {outcome:?}");
            wrong.extend(
                (outcome != expected).then(|| format!("{operation}: {outcome:?}, not {expected:?}: {output:#?}")),
            );
        }
        trial.mend().await;
        load.goes_on().await;
        load.stop_and_audit(&trial.cluster).await;
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    });
}

#[test]
#[ignore = "takes minutes; run `make test-operations`"]
fn beside_a_member_that_is_down() {
    check(State::MemberDown, None);
}

#[test]
#[ignore = "takes minutes; run `make test-operations`"]
fn beside_a_zone_that_is_down() {
    check(State::ZoneDown, None);
}

#[test]
#[ignore = "takes minutes; run `make test-operations`"]
fn beside_a_full_disk() {
    SmallDisk::mount().into_iter().for_each(|disk| check(State::FullDisk, Some(disk)));
}

#[test]
#[ignore = "takes minutes; run `make test-operations`"]
fn beside_a_damaged_store() {
    check(State::DamagedStore, None);
}

#[test]
#[ignore = "takes minutes; run `make test-operations`"]
fn during_a_change() {
    check(State::RunningChange, None);
}
