//! The flags of `tidewater dev`, and the cases of `docs/command-line.md` that its examples do not show.

use tidewater::internal::devcluster::process::{ReadyFile, Signal};

use crate::common::{Cluster, Dev, Resp, WAIT_MAX, command, free_ports, output_of, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_and_added_nodes_keep_the_flags_of_dev() {
    let (folder, first) = (tempfile::tempdir().expect("a folder"), free_ports(2));
    let data = folder.path().join("data");
    let run = async |line: &str| output_of(command(line.split(' ')).arg("--data").arg(&data)).await;
    let process = |number: u16| ReadyFile::read(&data.join(format!("n{number}/store"))).expect("the node runs");
    let flags_of = |number: u16| {
        let line = std::fs::read_to_string(format!("/proc/{}/cmdline", process(number).pid)).expect("readable");
        line.split_terminator('\0').skip(4).collect::<Vec<_>>().join(" ")
    };
    let create = format!("dev --nodes 1 --resp-port {first} --quic-port {first} --http-port {}", first + 1);
    for (wrong, cause) in [("memroy=1GiB", "memroy"), ("memory=much", "much"), ("name=a", "for each node")] {
        assert!(run(&format!("{create} --set {wrong}")).await.expect(2).err.contains(cause), "{wrong}");
    }
    // Few partitions make the resize quick.
    let settings = std::fs::read_to_string(data.join("n1/node.toml")).expect("created");
    std::fs::write(data.join("n1/node.toml"), settings.replace("[layout]\n", "[layout]\npartitions = 16\n"))
        .expect("written");

    let mut dev = Dev::start(&data, 1, first, &["--allow-faults", "--set", "resp.allow_flush=false"]).await;
    let mut resp = Resp::connect(&format!("127.0.0.1:{first}")).await;
    assert_eq!(resp.line("ZADD z 1 a").await, ":1", "the cluster is new despite the failed attempts");
    assert!(resp.line("FLUSHALL").await.contains("resp.allow_flush"));
    process(1).signal(Signal::Kill).expect("ours");
    dev.says("Start it again").await;
    run("dev --restart 1 --set memory=300MiB").await.expect(0);
    assert_eq!(flags_of(1), "--allow-faults --set=resp.allow_flush=false --set=memory=300MiB");
    run("dev --add-node").await.expect(0);
    assert_eq!(flags_of(2), "--allow-faults --set=resp.allow_flush=false");
    assert_eq!(dev.stop().await, Some(0));
    drop(dev);

    let mut dev = Dev::start(&data, 1, first, &[]).await;
    process(2).signal(Signal::Kill).expect("ours");
    dev.says("Start it again").await;
    run("dev --restart 2").await.expect(0);
    assert_eq!([flags_of(1), flags_of(2)], ["", ""]);
    assert_eq!(dev.stop().await, Some(0));
}

#[tokio::test]
async fn keys_and_sorted_sets_handle_pages_databases_and_bad_input() {
    let cluster = Cluster::start_resizable(1, false).await;
    cluster.until_founded().await;
    let mut resp = cluster.resp(1).await;
    until("the node takes writes", WAIT_MAX, async || cluster.operate("zadd z --db 3 -- -inf a").await.code == 0).await;
    // One hash tag puts more than a page of keys into one partition.
    let pairs: Vec<String> = (0..1_100).map(|number| format!("{{t}}\n{number} v")).collect();
    for chunk in pairs.chunks(100) {
        assert_eq!(resp.line(&format!("MSET {}", chunk.join(" "))).await, "+OK");
    }
    for (line, count) in
        [("keys", 1_100), ("keys --limit 40", 40), ("keys *99", 11), ("keys --db 3", 1), ("keys --db 3 --type hash", 0)]
    {
        assert_eq!(cluster.operate(line).await.expect(0).out.lines().count(), count, "{line}");
    }
    for wrong in ["zadd z 1 b 2", "zadd z b 1", "zadd z nan b", "zrange z --min low", "keys --type graph"] {
        cluster.operate(&format!("{wrong} --db 3")).await.expect(2);
    }
    assert_eq!(cluster.operate("zcard z --db 3").await.expect(0).out, "1\n");
    assert_eq!(cluster.operate("zscore z a --db 3 --output json").await.expect(0).json()["value"], "-inf");
    cluster.operate("zrange z").await.expect(4);
}
