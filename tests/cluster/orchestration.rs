//! What an orchestrator relies on: the rollout probe, one configuration for every node, and `layout members`.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tokio::process::Child;

use crate::commands::told;
use crate::harness::{Cluster, Output, Resp, WAIT_MAX, command, free_ports, http_get, output_of, until, within};
use crate::layout::members;
use crate::observability::start_with;

const LONGEST: Duration = Duration::from_secs(180);
const CATCH_UP_MAX: Duration = Duration::from_secs(60);

async fn until_caught_up(http: &str) {
    until(&format!("{http} has caught up"), CATCH_UP_MAX, async || {
        http_get(http, "/caught-up").await.is_some_and(|(code, _)| code == 200)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollout_that_replaces_every_disk_and_waits_for_the_probe_keeps_every_key() {
    within(LONGEST, async {
        let mut cluster = start_with(3, "sync_rate = \"1MiB\"").await;
        let (mut resp, mut state) = (cluster.resp(1).await, 1_u64);
        for key in 0..80 {
            let noise = |_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 56) as u8
            };
            let (key, value) = (key.to_string(), (0..32 << 10).map(noise).collect::<Vec<u8>>());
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
        until("n1 names the absent member", WAIT_MAX, async || {
            let response = http_get(&cluster.node(1).http, "/caught-up").await;
            response.is_some_and(|(code, body)| code == 503 && body.contains("n1 waits for n3"))
        })
        .await;
        assert_eq!(http_get(&cluster.node(1).http, "/ready").await.unwrap().0, 200);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_is_found_in_its_directory_and_names_the_member_that_it_waits_for() {
    within(LONGEST, async {
        let mut cluster = Cluster::make(3).await;
        cluster.edit_settings(1, "[http]\n", "[http]\nhosts = ['test']\n");
        cluster.restart(1).await;
        cluster.restart(3).await;
        cluster.until_seen_up(1, &["n3"]).await;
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
        let (mut resp, mut errors) = (cluster.resp(1).await, Vec::new());
        until("n1 has the access rules", WAIT_MAX, async || !resp.line("GET key").await.starts_with('-')).await;
        for line in ["LPUSH list a", "SELECT 1", "EVAL return(1) 1 key", "TW.WITH SERIAL yes -- GET key"] {
            errors.push(resp.line(line).await);
        }
        errors.push(http_get(&cluster.node(1).http, "/v1/kv/key?serial=yes").await.expect("n1 answers").1);
        errors.push(run("backup create").await.err);
        for text in errors {
            assert!(text.contains("new cluster waits for a member") && !text.contains("finalize"), "{text}");
        }
    })
    .await;
}

/// Nodes that share one configuration file, whose `[layout]` lists n1 and n2. Only their names and ports differ.
struct Fleet {
    /// Provides the directory and the authority. Its own node never runs.
    home: Cluster,
    config: PathBuf,
    first_port: u16,
    nodes: [Option<Child>; 3],
}

impl Fleet {
    async fn new() -> Self {
        let home = Cluster::make(1).await;
        for number in 1..=3 {
            home.operate(&format!("tls issue --dir data/tls --out . --name n{number} --role node")).await.expect(0);
        }
        let fleet =
            Self { config: home.path().join("node.toml"), home, first_port: free_ports(3), nodes: [None, None, None] };
        let entry = |number| {
            let (address, http) = (fleet.address(number), fleet.http(number));
            format!("{{ name = 'n{number}', quic = '{address}', resp = '{address}', http = '{http}' }}")
        };
        let text = format!(
            "cluster = 'dev'\nthreads = 1\njoin = {:?}\ntls.authority = 'ca.crt'\nbackup.target = 'backups'\n\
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
        format!("127.0.0.1:{}", self.first_port + number - 1)
    }

    fn http(&self, number: u16) -> String {
        self.address(number + 3)
    }

    /// Returns the command line `line` with the settings of one node.
    fn command(&self, number: u16, line: &str) -> tokio::process::Command {
        let (address, http) = (self.address(number), self.http(number));
        let settings = format!(
            "name=n{number} data=n{number} tls.certificate=n{number}.crt tls.key=n{number}.key member.zone=z{number} \
             quic.listen={address} resp.listen={address} http.listen={http}"
        );
        let mut command = command(line.split(' ').chain(settings.split(' ').flat_map(|setting| ["--set", setting])));
        command.env("TIDEWATER_CONFIG", &self.config).current_dir(self.home.path());
        command
    }

    fn start(&mut self, number: u16) {
        let log = fs::File::create(self.home.path().join(format!("n{number}.log"))).unwrap();
        self.nodes[usize::from(number) - 1] = Some(self.command(number, "node").stderr(log).spawn().unwrap());
    }

    async fn kill(&mut self, number: u16) {
        self.nodes[usize::from(number) - 1].take().expect("it runs").kill().await.unwrap();
    }

    async fn destroy(&mut self, number: u16) {
        self.kill(number).await;
        fs::remove_dir_all(self.home.path().join(format!("n{number}"))).unwrap();
    }

    async fn until_logged(&self, number: u16, text: &str) {
        let log = self.home.path().join(format!("n{number}.log"));
        until(text, WAIT_MAX, async || fs::read_to_string(&log).unwrap().contains(text)).await;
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
        until_caught_up(&self.http(number)).await;
        Resp::connect(&self.address(number)).await.line(line).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_file_founds_grows_restores_repairs_and_shrinks_a_cluster() {
    within(LONGEST, async {
        let mut fleet = Fleet::new().await;
        fleet.start(1);
        fleet.start(2);
        // The third address may belong to the only member of an existing cluster.
        fleet.until_logged(1, &format!("a new cluster waits for {}:", fleet.address(3))).await;
        fleet.start(3);
        let grown = fleet.set_members(&[1, 2, 3], " --adopt-zones").await.expect(0).json();
        assert!(members(&grown) == ["n1", "n2", "n3"] && grown["changed"] == true, "{grown}");
        assert_eq!([&grown["nodes"][0]["zone"], &grown["nodes"][2]["zone"]], ["z1", "z3"]);
        assert_eq!(fleet.set_members(&[3, 2, 1], "").await.expect(0).json()["changed"], false);
        assert_eq!(fleet.ask(3, "TW.WITH WRITE all -- SET key kept").await, "+OK");
        assert!(!fleet.operate("status").await.expect(0).out.contains("outdated"));
        for number in 1..=2 {
            until_caught_up(&fleet.http(number)).await;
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
        fleet.until_logged(1, "a new cluster waits for n2").await;
        fleet.start(2);
        fleet.start(3);
        assert_eq!(fleet.ask(1, "GET key").await, "kept");

        told(&fleet.set_members(&[1], " --yes").await.expect(2).err, &["2 replicas need 2 members"]);
        told(&fleet.set_members(&[1, 2], "").await.expect(2).err, &["remove n3", "--yes"]);
        fleet.kill(3).await;
        told(&fleet.set_members(&[1, 2], " --yes").await.expect(1).err, &["n3 cannot hand over data"]);
        fleet.start(3);
        until_caught_up(&fleet.http(3)).await;
        assert_eq!(members(&fleet.set_members(&[1, 2], " --yes").await.expect(0).json()), ["n1", "n2"]);
        assert_eq!(fleet.ask(2, "DEL key").await, ":1");

        // An orchestrator keeps the volume of a removed node, and uses it again when the cluster grows.
        fleet.until_logged(3, "this node is not a member").await;
        fleet.kill(3).await;
        fleet.start(3);
        assert_eq!(members(&fleet.set_members(&[1, 2, 3], "").await.expect(0).json()), ["n1", "n2", "n3"]);
        assert_eq!(fleet.ask(3, "TW.WITH READ all -- GET key").await, "(nil)");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_layout_contradicts_the_cluster_in_join_never_starts() {
    within(LONGEST, async {
        let mut fleet = Fleet::new().await;
        (1..=3).for_each(|number| fleet.start(number));
        until_caught_up(&fleet.http(1)).await;
        fleet.destroy(2).await;
        for _ in 0..2 {
            let refused = output_of(&mut fleet.command(2, "node --set layout.partitions=32")).await;
            assert!(refused.code != 0 && refused.err.contains("[layout] differs"), "{refused:?}");
        }
    })
    .await;
}
