use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::sync::atomic::{AtomicU16, Ordering};

use super::*;
use crate::devcluster::process::ProcessId;
use crate::devcluster::restart;

/// A fake node: writes the ready file and exits on SIGTERM.
const FAKE_NODE: &str = r#"#!/bin/sh
store=$(dirname "$3")/store
mkdir -p "$store"
stat=$(cat /proc/$$/stat)
set -- $stat
trap 'rm -f "$store/node.pid"; exit 0' TERM
echo "opening"
echo "$1 ${22}" > "$store/node.pid"
while :; do sleep 0.05; done
"#;
const LONGEST: Duration = Duration::from_secs(30);

fn program(folder: &Path, text: &str) -> PathBuf {
    use std::io::Write;
    let path = folder.join("program");
    // A separate process writes the file. Another test's child could inherit a descriptor of this process, and a
    // file that is open for writing cannot be executed.
    let mut command = std::process::Command::new("sh");
    command.arg("-c").arg("cat > \"$0\"").arg(&path).stdin(Stdio::piped());
    let mut writer = command.spawn().expect("sh runs");
    writer.stdin.take().expect("it is piped").write_all(text.as_bytes()).expect("written");
    assert!(writer.wait().expect("it ends").success());
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("it is ours");
    path
}

fn spec(nodes: u16) -> ClusterSpec {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let bound = |port: u16| {
        let address = (Ipv4Addr::LOCALHOST, port);
        TcpListener::bind(address).is_err() || UdpSocket::bind(address).is_err()
    };
    let first = 21_000 + (std::process::id() % 110) as u16 * 100;
    let base = loop {
        let base = first + NEXT.fetch_add(1, Ordering::Relaxed) % 400 * 9;
        if !(base..base + 9).any(bound) {
            break base;
        }
    };
    ClusterSpec {
        nodes: Some(nodes),
        resp_port: Some(base),
        quic_port: Some(base),
        http_port: Some(base + nodes),
        ..ClusterSpec::default()
    }
}

async fn until_event(cluster: &mut LocalCluster) -> LocalEvent {
    let wait = async {
        loop {
            if let Some(event) = cluster.poll().pop() {
                return event;
            }
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(LONGEST, wait).await.expect("a process event")
}

#[tokio::test]
async fn nodes_start_exit_restart_and_stop() {
    let folder = tempfile::tempdir().expect("a folder");
    let program = program(folder.path(), FAKE_NODE);
    let data = folder.path().join("data");
    let mut cluster = LocalCluster::open(&data, &spec(3), program.clone()).expect("made");
    cluster.start_all(LONGEST).await.expect("started");
    assert!(cluster.nodes().iter().all(LocalNode::is_open));

    cluster.signal(2, Signal::Kill).expect("signalled");
    let event = until_event(&mut cluster).await;
    let LocalEvent::Ended { number: 2, how, log_tail, .. } = event else { panic!("{event:?}") };
    assert!(how.contains("SIGKILL"), "{how}");
    assert_eq!(log_tail, ["opening"]);
    assert_eq!(cluster.nodes()[1].pid(), None);

    let pid = restart(&data, 2, &program, &NodeFlags { allow_faults: false, overrides: Vec::new() }, LONGEST)
        .await
        .expect("started beside");
    assert_eq!(until_event(&mut cluster).await, LocalEvent::Back { name: "n2".into(), pid });
    let again = restart(&data, 2, &program, &NodeFlags { allow_faults: false, overrides: Vec::new() }, LONGEST)
        .await
        .expect_err("it runs")
        .to_string();
    assert!(again.contains("is already running"), "{again}");

    let processes: Vec<ProcessId> = cluster.nodes().iter().filter_map(LocalNode::process).collect();
    assert_eq!(processes.len(), 3);
    assert_eq!(cluster.stop_all(LONGEST).await, Vec::<String>::new());
    assert!(!processes.into_iter().any(ProcessId::is_alive));
}

#[tokio::test]
async fn node_that_ignores_sigterm_is_killed() {
    let folder = tempfile::tempdir().expect("a folder");
    let program =
        program(folder.path(), &FAKE_NODE.replace("trap '", "trap '' TERM; trap '").replace("exit 0' TERM", "' HUP"));
    let mut cluster = LocalCluster::open(&folder.path().join("data"), &spec(1), program).expect("made");
    cluster.start_all(LONGEST).await.expect("started");
    assert_eq!(cluster.stop_all(Duration::from_millis(300)).await, ["n1"]);
    assert!(!cluster.is_running());
}

#[tokio::test]
async fn start_failure_reports_the_log_tail() {
    let folder = tempfile::tempdir().expect("a folder");
    let program = program(folder.path(), "#!/bin/sh\necho 'the disk is made of cheese' >&2\nexit 2\n");
    let data = folder.path().join("data");
    let mut cluster = LocalCluster::open(&data, &spec(2), program.clone()).expect("made");
    let error = cluster.start_all(LONGEST).await.expect_err("it cannot").to_string();
    assert!(error.contains("could not start (ended with exit code 2)"), "{error}");
    assert!(error.contains("the disk is made of cheese"), "{error}");
    let error = restart(&data, 1, &program, &NodeFlags { allow_faults: false, overrides: Vec::new() }, LONGEST)
        .await
        .expect_err("it cannot")
        .to_string();
    assert!(error.contains("made of cheese"), "{error}");
    let error = restart(&data, 7, &program, &NodeFlags { allow_faults: false, overrides: Vec::new() }, LONGEST)
        .await
        .expect_err("there is none")
        .to_string();
    assert!(error.contains("has 1 to 2"), "{error}");
}

#[tokio::test]
async fn port_in_use_error_names_the_flag() {
    let folder = tempfile::tempdir().expect("a folder");
    let program = program(folder.path(), FAKE_NODE);
    for (flag, is_udp) in [("--resp-port", false), ("--quic-port", true)] {
        let spec = spec(2);
        let port = if is_udp { spec.quic_port } else { spec.resp_port }.expect("it is set") + 1;
        let tcp = (!is_udp).then(|| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("free"));
        let udp = is_udp.then(|| UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).expect("free"));
        let mut cluster = LocalCluster::open(&folder.path().join(flag), &spec, program.clone()).expect("made");
        let error = cluster.start_all(LONGEST).await.expect_err("it is taken").to_string();
        assert!(
            error.contains(&format!("port {port} (")) && error.contains("of n2)") && error.contains(flag),
            "{error}"
        );
        assert!(!cluster.is_running(), "nothing was started");
        drop((tcp, udp));
    }
}

#[tokio::test]
async fn reopening_keeps_the_stored_plan_and_user_edits() {
    let folder = tempfile::tempdir().expect("a folder");
    let data = folder.path().join("data");
    let program = PathBuf::from("/bin/false");
    let first = spec(3);
    let cluster = LocalCluster::open(&data, &first, program.clone()).expect("made");
    let held = LocalCluster::open(&data, &first, program.clone()).expect_err("it is watched").to_string();
    assert!(held.contains("another `tidewater dev`"), "{held}");
    drop(cluster);
    let text = fs::read_to_string(data.join("n1/node.toml")).expect("there");
    fs::write(data.join("n1/node.toml"), text.replace("256MiB", "512MiB")).expect("ours");
    drop(LocalCluster::open(&data, &ClusterSpec::default(), program.clone()).expect("the same"));
    drop(LocalCluster::open(&data, &first, program.clone()).expect("the same"));
    assert!(
        fs::read_to_string(data.join("n1/node.toml")).expect("there").contains("512MiB"),
        "the user's edits are kept"
    );
    let other = ClusterSpec { nodes: Some(5), ..ClusterSpec::default() };
    let refused = LocalCluster::open(&data, &other, program.clone()).expect_err("another number").to_string();
    assert!(refused.contains("was made with --nodes 3"), "{refused}");

    let foreign = folder.path().join("home");
    fs::create_dir(&foreign).expect("made");
    fs::write(foreign.join("letter.txt"), "dear").expect("written");
    let refused = LocalCluster::open(&foreign, &first, program).expect_err("not ours").to_string();
    assert!(refused.contains("is not empty"), "{refused}");
    assert_eq!(fs::read_dir(&foreign).expect("there").count(), 1);
}

#[tokio::test]
async fn the_supervisor_follows_the_roster() {
    let folder = tempfile::tempdir().expect("a folder");
    let (data, program) = (folder.path().join("data"), program(folder.path(), FAKE_NODE));
    let mut cluster = LocalCluster::open(&data, &spec(2), program.clone()).expect("made");
    cluster.start_all(LONGEST).await.expect("started");
    fs::remove_file(data.join("tls/admin.crt")).expect("issued with the cluster");

    let added = crate::devcluster::Resizer::open(&data).expect("opened").create_node().expect("created");
    assert!(data.join("tls/admin.crt").exists(), "a directory of the first release gets an admin certificate");
    let pid =
        restart(&data, added.number, &program, &NodeFlags { allow_faults: false, overrides: Vec::new() }, LONGEST)
            .await
            .expect("started beside");
    assert_eq!(until_event(&mut cluster).await, LocalEvent::Back { name: "n3".into(), pid });

    let mut roster = Roster::load(&data, &cluster.plan).expect("stored");
    roster.nodes.remove(0);
    roster.store(&data).expect("stored");
    cluster.signal(1, Signal::Terminate).expect("signalled");
    while cluster.nodes().len() == 3 {
        assert_eq!(cluster.poll(), [], "the exit of a removed node is expected");
        tokio::time::sleep(POLL).await;
    }
    assert_eq!(cluster.stop_all(LONGEST).await, Vec::<String>::new());
    drop(cluster);
    let reopened = LocalCluster::open(&data, &ClusterSpec::default(), program).expect("opened");
    assert_eq!(reopened.nodes().iter().map(|node| node.number).collect::<Vec<_>>(), [2, 3]);
}
