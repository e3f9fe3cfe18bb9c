//! What an orchestrator relies on: the rollout probe, one configuration for every node, and `layout members`.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tokio::process::Child;

use crate::cluster::backup::noise;
use crate::cluster::layout::members;
use crate::cluster::observability::start_with;
use crate::common::{Cluster, Output, Resp, WAIT_MAX, command, output_of, run_test, told, until, until_page};

const LONGEST: Duration = Duration::from_secs(180);
const CATCH_UP_MAX: Duration = Duration::from_secs(60);

async fn until_caught_up(http: &str) {
    until_page(http, "/caught-up", 200, "", CATCH_UP_MAX).await;
}

#[test]
fn a_rollout_that_replaces_every_disk_and_waits_for_the_probe_keeps_every_key() {
    run_test(LONGEST, async {
        let mut cluster = start_with(3, "sync_rate = \"1MiB\"").await;
        let mut resp = cluster.resp(1).await;
        for key in 0..80 {
            let (key, value) = (key.to_string(), noise(key, 32 << 10));
            let words = ["TW.WITH", "WRITE", "all", "TIMEOUT", "10000", "--", "SET", &key].map(str::as_bytes);
            assert_eq!(resp.ask(&[&words[..], &[&value]].concat()).await, "+OK");
        }
        for number in 1..=3 {
            cluster.stop(number).await;
            fs::remove_dir_all(&cluster.node(number).store).unwrap();
            cluster.restart(number).await;
            until_caught_up(&cluster.node(number).http).await;
        }
        assert_eq!(cluster.resp(1).await.line("DBSIZE").await, ":80");

        // A node that has all its data must still hold the rollout up while another member is down.
        cluster.stop(3).await;
        cluster.stop(1).await;
        cluster.restart(1).await;
        until_page(&cluster.node(1).http, "/caught-up", 503, "n1 waits for n3", WAIT_MAX).await;
        assert_eq!(cluster.page(1, "/ready").await.0, 200);

        // A probe that also routes clients passes without that member, unless the node has lost its store.
        cluster.stop(2).await;
        fs::remove_dir_all(&cluster.node(2).store).unwrap();
        cluster.restart(2).await;
        until_page(&cluster.node(1).http, "/caught-up?members=up", 200, "", CATCH_UP_MAX).await;
        until_page(&cluster.node(2).http, "/caught-up?members=up", 503, "caught up on 0 of", CATCH_UP_MAX).await;
        assert_eq!(cluster.page(1, "/caught-up").await.0, 503);
        assert_eq!(cluster.page(1, "/caught-up?members=some").await.0, 400);
    });
}

#[test]
fn a_new_cluster_is_found_in_its_directory_and_names_the_member_that_it_waits_for() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::make(3).await;
        cluster.restart(1).await;
        let refusal = cluster.run("backup create").await.err;
        assert!(refusal.contains("new cluster waits for a member") && !refusal.contains("finalize"), "{refusal}");
        cluster.restart(3).await;
        cluster.until_connected(&[1, 3]).await;
        std::os::unix::fs::symlink("data", cluster.path().join("tidewater-data")).unwrap();
        let run = async |line: &str| output_of(command(line.split(' ')).current_dir(cluster.path())).await;
        let outputs = tokio::join!(
            run("status"),
            run("doctor --read-only"),
            run("layout set n1 --weight 2"),
            run("policy add --prefix a --serial")
        );
        for Output { code, out, err } in <[Output; 4]>::from(outputs) {
            let text = out + &err;
            assert!(code == 1 && text.contains("cluster waits for n2") && !text.contains("finalize"), "{text}");
        }
        let mut resp = cluster.resp(1).await;
        until("n1 has the access rules", WAIT_MAX, async || !resp.line("GET key").await.starts_with('-')).await;
        resp.run_all(&["LPUSH list a", "SELECT 1", "EVAL return(1) 1 key"]).await;
        let refusal = resp.line("CONFIG SET notify-keyspace-events KEA").await;
        assert!(refusal.contains("new cluster waits for a member"), "{refusal}");
    });
}

/// Nodes that share one configuration file, whose `[layout]` lists n1 and n2. Only their names and ports differ.
struct Fleet {
    /// Provides the directory, the certificates and the addresses, but starts no node.
    home: Cluster,
    config: PathBuf,
    nodes: [Option<Child>; 3],
    zones: [&'static str; 3],
}

impl Fleet {
    async fn new() -> Self {
        let home = Cluster::make(3).await;
        let fleet =
            Self { config: home.path().join("node.toml"), home, nodes: [None, None, None], zones: ["z1", "z2", "z3"] };
        let entry = |number| {
            let (address, http) = (fleet.address(number), &fleet.home.node(number).http);
            format!("{{ name = 'n{number}', quic = '{address}', resp = '{address}', http = '{http}' }}")
        };
        let text = format!(
            "cluster = 'dev'\nthreads = 1\njoin = {:?}\ntls.authority = 'data/tls/ca.crt'\nbackup.target = 'backups'\n\
             [layout]\nreplicas = 2\npartitions = 16\nmembers = [{}, {}]\n",
            [1, 2, 3].map(|number| fleet.address(number)),
            entry(1),
            entry(2)
        );
        fs::write(&fleet.config, text).unwrap();
        fleet
    }

    /// Returns a node's QUIC and RESP address.
    fn address(&self, number: u16) -> String {
        self.home.node(number).quic.clone()
    }

    /// Returns the command line `line` with the settings of one node.
    fn command(&self, number: u16, line: &str) -> tokio::process::Command {
        let (address, http) = (self.address(number), &self.home.node(number).http);
        let zone = self.zones[usize::from(number) - 1];
        let settings = format!(
            "name=n{number} data=n{number} member.zone={zone} \
             tls.certificate=data/n{number}/n{number}.crt tls.key=data/n{number}/n{number}.key \
             quic.listen={address} resp.listen={address} http.listen={http}"
        );
        let mut command = command(line.split(' ').chain(settings.split(' ').flat_map(|setting| ["--set", setting])));
        command.env("TIDEWATER_CONFIG", &self.config).current_dir(self.home.path());
        command
    }

    fn start(&mut self, number: u16) {
        let log = fs::File::create(&self.home.node(number).log).unwrap();
        self.nodes[usize::from(number) - 1] = Some(self.command(number, "node").stderr(log).spawn().unwrap());
    }

    async fn kill(&mut self, number: u16) {
        self.nodes[usize::from(number) - 1].take().expect("it runs").kill().await.unwrap();
    }

    async fn destroy(&mut self, number: u16) {
        self.kill(number).await;
        fs::remove_dir_all(self.home.path().join(format!("n{number}"))).unwrap();
    }

    async fn operate(&self, line: &str) -> Output {
        self.home.operate(&format!("{line} --timeout 2s --connect {}", self.address(1))).await
    }

    async fn set_members(&self, numbers: &[u16], flags: &str) -> Output {
        let addresses: Vec<String> = numbers.iter().map(|number| self.address(*number)).collect();
        self.operate(&format!("layout members {} --output json{flags}", addresses.join(" "))).await
    }

    /// Sends a command to a node once it has caught up.
    async fn ask(&self, number: u16, line: &str) -> String {
        until_caught_up(&self.home.node(number).http).await;
        Resp::connect(&self.address(number)).await.line(line).await
    }
}

#[test]
fn one_file_founds_grows_restores_repairs_and_shrinks_a_cluster() {
    run_test(LONGEST, async {
        let mut fleet = Fleet::new().await;
        fleet.zones[1] = "default";
        fleet.start(1);
        fleet.start(2);
        // The third address may belong to the only member of an existing cluster.
        fleet.home.until_logged(1, &format!("a new cluster waits for {}:", fleet.address(3))).await;
        fleet.start(3);
        assert_eq!(members(&fleet.set_members(&[1, 2, 3], " --remove-only").await.expect(0).json()), ["n1", "n2"]);
        // A rollout has given n1 its zone, and reaches n2 later.
        until_caught_up(&fleet.home.node(2).http).await;
        let early = fleet.set_members(&[1, 2], " --adopt-zones --wait-for-zones --wait-timeout 1s").await;
        early.fails(1, &["waiting: n2 reports no zone"]);
        fleet.kill(2).await;
        fleet.zones[1] = "z2";
        fleet.start(2);
        let grown = fleet.set_members(&[1, 2, 3], " --adopt-zones --wait-for-zones").await.expect(0).json();
        assert!(members(&grown) == ["n1", "n2", "n3"] && grown["changed"] == true, "{grown}");
        assert_eq!([&grown["nodes"][0]["zone"], &grown["nodes"][2]["zone"]], ["z1", "z3"]);
        assert_eq!(fleet.set_members(&[3, 2, 1], "").await.expect(0).json()["changed"], false);
        assert_eq!(fleet.ask(3, "TW.WITH WRITE all -- SET key kept").await, "+OK");
        assert!(!fleet.operate("status").await.expect(0).out.contains("outdated"));
        for number in 1..=2 {
            until_caught_up(&fleet.home.node(number).http).await;
        }

        fleet.operate("backup create").await.expect(0);
        for number in 1..=3 {
            fleet.destroy(number).await;
        }
        let refused = output_of(&mut fleet.command(1, "restore --restore-id test --members 2")).await.expect(2);
        told(&refused.err, &["has 3 members, not 2"]);
        let restore = async |number| output_of(&mut fleet.command(number, "restore --restore-id test")).await.expect(0);
        tokio::join!(restore(1), restore(2), restore(3));

        // n1 loses its restored disk too, and must not found a cluster while the members with data are down.
        fs::remove_dir_all(fleet.home.path().join("n1")).unwrap();
        fleet.start(1);
        fleet.home.until_logged(1, "a new cluster waits for n2").await;
        fleet.start(2);
        fleet.start(3);
        assert_eq!(fleet.ask(1, "GET key").await, "kept");

        fleet.set_members(&[1], " --yes").await.fails(2, &["2 replicas need 2 members"]);
        fleet.set_members(&[1, 2], "").await.fails(2, &["remove n3", "--yes"]);
        fleet.kill(3).await;
        fleet.set_members(&[1, 2], " --yes").await.fails(1, &["n3 cannot hand over data"]);
        fleet.set_members(&[1, 2], " --yes --remove-only").await.fails(1, &["n3 cannot hand over data"]);
        assert_eq!(fleet.set_members(&[1, 2, 3], " --remove-only").await.expect(0).json()["changed"], false);
        fleet.start(3);
        until_caught_up(&fleet.home.node(3).http).await;
        assert_eq!(members(&fleet.set_members(&[1, 2], " --yes").await.expect(0).json()), ["n1", "n2"]);
        assert_eq!(fleet.ask(2, "DEL key").await, ":1");

        // An orchestrator keeps the volume of a removed node, and uses it again when the cluster grows.
        fleet.home.until_logged(3, "this node is not a member").await;
        fleet.kill(3).await;
        fleet.start(3);
        assert_eq!(members(&fleet.set_members(&[1, 2, 3], "").await.expect(0).json()), ["n1", "n2", "n3"]);
        assert_eq!(fleet.ask(3, "TW.WITH READ all -- GET key").await, "(nil)");
    });
}

#[test]
fn a_node_whose_layout_contradicts_the_cluster_in_join_never_starts() {
    run_test(LONGEST, async {
        let mut fleet = Fleet::new().await;
        (1..=3).for_each(|number| fleet.start(number));
        until_caught_up(&fleet.home.node(1).http).await;
        fleet.destroy(2).await;
        for _ in 0..2 {
            let refused = output_of(&mut fleet.command(2, "node --set layout.partitions=32")).await;
            assert!(refused.code != 0 && refused.err.contains("[layout] differs"), "{refused:?}");
        }
    });
}
