//! Members whose addresses are unusual: names with only IPv6 addresses, and a name that two machines use.

use std::fs;
use std::time::Duration;

use tokio::process::Command;

use crate::cluster::layout::{assert_keys_are_kept, start};
use crate::common::{
    Cluster, PROGRAM, Resp, WAIT_MAX, command, free_ports, output_within, run_test, told, until, until_page,
};

const LONGEST: Duration = Duration::from_secs(150);

#[test]
fn a_replaced_machine_that_wakes_up_or_restarts_serves_nothing_and_its_successor_keeps_serving() {
    run_test(LONGEST, async {
        let mut cluster = start(3).await;
        // This copy never meets the successor, so only the members can report the replacement to it.
        let (store, unaware) = (cluster.node(3).store.clone(), cluster.path().join("unaware"));
        cluster.stop(3).await;
        cluster.copy_store(3, &unaware);
        cluster.restart(3).await;
        cluster.until_all_see_each_other().await;
        cluster.pause(3);
        let (old, port) = (cluster.node(3), free_ports(1));
        let former = old.quic.clone();
        let [address, http] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
        let plan = cluster.plan(&format!("set n3 --quic {address} --resp {address} --http {http} --timeout 2s")).await;
        cluster.run(&format!("layout apply {plan}")).await.expect(0);
        let settings = fs::read_to_string(&old.config).unwrap().replace(&old.quic, &address).replace(&old.http, &http);
        let settings = settings.replace("\"store\"", "\"successor\"");
        cluster.write("data/n3/successor.toml", format!("join = '{}'\n{settings}", cluster.node(1).quic));
        let mut successor = command(["node", "--config", "data/n3/successor.toml"]);
        let log = fs::File::create(cluster.path().join("successor.log")).unwrap();
        let mut successor = successor.current_dir(cluster.path()).stderr(log).spawn().unwrap();
        until_page(&http, "/caught-up", 200, "", 3 * WAIT_MAX).await;

        let mut resp = Resp::connect(&address).await;
        for restarts in [false, true] {
            if restarts {
                cluster.restart(3).await;
            } else {
                cluster.resume(3);
            }
            until("the old node stops serving", 2 * WAIT_MAX, async || {
                assert_eq!(resp.line("TW.WITH WRITE all TIMEOUT 10000 -- SET new value").await, "+OK");
                cluster.page(3, "/ready").await.1.contains("this machine has been replaced")
            })
            .await;
            assert_ne!(cluster.resp(3).await.line("TW.WITH WRITE one -- SET old value").await, "+OK");
            assert_eq!(cluster.page(3, "/live").await.0, 200, "a restart does not help");
            until_page(&http, "/metrics", 200, &format!("duplicate_node{{address=\"{former}\"}} 1"), WAIT_MAX).await;
            let report = cluster.operate(&format!("doctor --connect {address}")).await.expect(1).out;
            told(&report, &[&format!("a second node called n3 runs at {former}"), "ok    links"]);
            cluster.kill(3).await;
        }
        assert_keys_are_kept(&cluster).await;
        successor.kill().await.unwrap();

        // The members first have links to the dead successor. After their restart, they have only their stored evidence.
        for members_restart in [false, true] {
            if members_restart {
                for number in [1, 2] {
                    cluster.kill(number).await;
                }
                assert_starts_as_replaced(&mut cluster).await;
                for number in [1, 2] {
                    cluster.restart(number).await;
                }
            }
            fs::remove_dir_all(&store).unwrap();
            assert!(Command::new("cp").arg("-a").args([&unaware, &store]).status().await.unwrap().success());
            assert_starts_as_replaced(&mut cluster).await;
        }

        // The old store serves again once it runs at the layout's address.
        cluster.edit_settings(3, &former, &address);
        cluster.restart(3).await;
        assert_keys_are_kept(&cluster).await;
    });
}

/// Starts n3, checks that it refuses its very first write and gives the reason, and kills it.
async fn assert_starts_as_replaced(cluster: &mut Cluster) {
    cluster.restart(3).await;
    assert_ne!(cluster.resp(3).await.line("TW.WITH WRITE one -- SET old value").await, "+OK");
    told(&cluster.page(3, "/ready").await.1, &["this machine has been replaced"]);
    cluster.kill(3).await;
}

/// Returns a shell that runs `script` with its own network, mounts and processes. They all end with the shell.
fn isolated(script: &str) -> Command {
    let mut shell = Command::new("unshare");
    shell.args(["--map-root-user", "--mount", "--net", "--pid", "--kill-child", "sh", "-ec"]);
    shell.arg(format!("ip link set lo up; echo 1 > /proc/sys/net/ipv6/bindv6only; {script}")).kill_on_drop(true);
    shell
}

#[test]
fn names_with_ipv6_addresses_form_a_cluster_without_listen_settings() {
    run_test(LONGEST, async {
        if !isolated("true").output().await.is_ok_and(|output| output.status.success()) {
            return crate::common::skip("this machine has no private IPv6 network");
        }
        let cluster = Cluster::make(3).await;
        cluster.write("hosts", "::1 n1.test n2.test n3.test\n127.0.0.1 n3.test\n");
        let member = |n| {
            format!(
                "{{ name = 'n{n}', quic = 'n{n}.test:900{n}', resp = 'n{n}.test:700{n}', http = 'n{n}.test:800{n}' }}"
            )
        };
        let members = [1, 2, 3].map(member).join(", ");
        for n in 1..=3 {
            let settings = format!(
                "cluster = 'dev'\nname = 'n{n}'\ndata = 'store'\nthreads = 1\nresp.open = true\njoin = 'n1.test:9001'\n\
                 tls = {{ authority = 'ca.crt', certificate = 'n{n}.crt', key = 'n{n}.key' }}\n\
                 layout = {{ partitions = 16, members = [{members}] }}\n"
            );
            fs::write(&cluster.node(n).config, settings).unwrap();
        }
        let mut shell = isolated(
            "mount --bind hosts /etc/hosts
             for n in 1 2 3; do \"$0\" node --config data/n$n/node.toml & done
             \"$0\" status --connect n1.test:9001 --tls-dir data/tls --wait in-sync --timeout 60s
             \"$0\" doctor --connect 127.0.0.1:9003 --tls-dir data/tls --timeout 10s",
        );
        let output = output_within(LONGEST, shell.arg(PROGRAM).current_dir(cluster.path())).await.expect(0);
        told(&output.out, &["3 nodes answered on the QUIC, Redis and HTTP ports", "ok    links", "ok    encryption"]);
        told(&output.err, &["[::]:7001", "0.0.0.0:7003"]);
    });
}
