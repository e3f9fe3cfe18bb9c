//! A node as its supervisor sees it: signals, certificate reloads, health probes, the watchdog and restores.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use tidewater::internal::cli::connect;
use tidewater::{Client, ClientOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixDatagram};
use tokio::process::Child;
use tokio_rustls::client::TlsStream;

use crate::common::{Cluster, Output, WAIT_MAX, command, output_of, run_test, send_signal, until};

const LONGEST: Duration = Duration::from_secs(90);

/// Node 1 of a cluster, run as a child of the test, which plays the service manager.
struct Supervised {
    process: Child,
    notifications: UnixDatagram,
    log: PathBuf,
}

impl Supervised {
    /// Starts the node with extra environment variables and waits until it is ready.
    async fn start(cluster: &Cluster, variables: &[(&str, &str)]) -> Self {
        let node = Self::spawn(cluster, variables);
        node.notified("READY=1").await;
        node
    }

    fn spawn(cluster: &Cluster, variables: &[(&str, &str)]) -> Self {
        let (socket, log) = (cluster.path().join("notify"), cluster.path().join("supervised.log"));
        let notifications = UnixDatagram::bind(&socket).unwrap();
        let mut node = command(["node", "--config"]);
        node.arg(&cluster.node(1).config).env("NOTIFY_SOCKET", &socket).env_remove("WATCHDOG_PID");
        node.envs(variables.iter().copied()).stderr(fs::File::create(&log).unwrap());
        Self { process: node.spawn().unwrap(), notifications, log }
    }

    /// Waits for a notification that starts with `prefix`, skipping others, and returns it.
    async fn notified(&self, prefix: &str) -> String {
        let mut buffer = [0; 4096];
        loop {
            let received = tokio::time::timeout(WAIT_MAX, self.notifications.recv(&mut buffer)).await;
            let length = received.unwrap_or_else(|_| panic!("no {prefix}:\n{}", self.log())).unwrap();
            if buffer[..length].starts_with(prefix.as_bytes()) {
                return String::from_utf8_lossy(&buffer[..length]).into_owned();
            }
        }
    }

    fn signal(&self, signal: libc::c_int) {
        send_signal(self.process.id().expect("the node is running"), signal);
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

/// Opens a RESP connection over TLS that trusts only the authority in `dir`.
async fn resp_tls(address: &str, dir: &Path) -> io::Result<TlsStream<TcpStream>> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(dir.join("ca.crt")).unwrap()).unwrap();
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let (name, stream) = (ServerName::try_from("localhost").unwrap(), TcpStream::connect(address).await?);
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

async fn ping(stream: &mut TlsStream<TcpStream>) {
    stream.write_all(b"PING\r\n").await.unwrap();
    stream.flush().await.unwrap();
    let mut reply = [0; 7];
    stream.read_exact(&mut reply).await.unwrap();
    assert_eq!(&reply, b"+PONG\r\n");
}

/// Returns whether new QUIC and RESP connections succeed with the certificates in `dir`.
async fn accepts(cluster: &Cluster, dir: &Path) -> (bool, bool) {
    let options = ClientOptions::new(cluster.local.addresses(), connect::identity(dir).unwrap());
    (Client::connect(options).await.is_ok(), resp_tls(&cluster.node(1).resp, dir).await.is_ok())
}

async fn probe(cluster: &Cluster, number: u16) -> Output {
    output_of(command(["node", "--probe", "--config"]).arg(&cluster.node(number).config)).await
}

#[test]
fn sighup_reloads_good_certificates_keeps_the_old_ones_on_error_and_never_stops_the_node() {
    run_test(LONGEST, async {
        let cluster = Cluster::make(1).await;
        let mut node = Supervised::start(&cluster, &[("TIDEWATER_RESP__TLS", "true")]).await;
        let (old, new) = (cluster.local.tls_dir(), cluster.path().join("new"));
        cluster.run("tls init --dir new --cluster dev").await.expect(0);
        cluster.run("tls issue --dir new --name client --role client").await.expect(0);
        cluster.run("tls issue --dir new --name n2 --role node --host localhost").await.expect(0);
        cluster.run("tls issue --dir new --name n1 --role node --host localhost --days 40").await.expect(0);
        let (old_client, mut old_resp) = (cluster.client().await, resp_tls(&cluster.node(1).resp, &old).await.unwrap());
        let install = |files: [&str; 3]| {
            for (from, to) in files.into_iter().zip(["ca.crt", "n1.crt", "n1.key"]) {
                fs::copy(new.join(from), cluster.node(1).config.with_file_name(to)).unwrap();
            }
            node.signal(libc::SIGHUP);
        };

        for (files, reason) in [
            (["ca.crt", "n1.crt", "n2.key"], "does not belong to the certificate"),
            (["ca.crt", "n1.key", "n1.key"], "contains no certificate"),
            (["ca.crt", "n2.crt", "n2.key"], "it is for node n2 of dev, but this is node n1"),
        ] {
            install(files);
            let status = node.notified("STATUS=").await;
            assert!(status.contains("reload failed") && status.contains(reason), "{status}");
            until("the reason is logged", WAIT_MAX, async || node.log().contains(reason)).await;
            assert_eq!(accepts(&cluster, &old).await, (true, true), "after: {reason}");
        }

        install(["ca.crt", "n1.crt", "n1.key"]);
        node.notified("STATUS=certificates reloaded").await;
        assert_eq!(accepts(&cluster, &new).await, (true, true));
        assert_eq!(accepts(&cluster, &old).await, (false, false));
        assert!((39..=40).contains(&cluster.metric(1, "certificate_days_left").await));
        ping(&mut old_resp).await;

        cluster.run("tls issue --dir new --name n1 --role node --force --days 70").await.expect(0);
        for file in ["n1.crt", "n1.key"] {
            fs::copy(new.join(file), cluster.node(1).config.with_file_name(file)).unwrap();
        }
        until("the files are reloaded without a signal", WAIT_MAX, async || {
            cluster.metric(1, "certificate_days_left").await > 40
        })
        .await;
        old_client.within(WAIT_MAX).set("key", "value").await.expect("an open link survives the reload");

        node.signal(libc::SIGTERM);
        node.notified("STOPPING=1").await;
        assert!(node.process.wait().await.unwrap().success(), "{}", node.log());
    });
}

#[test]
fn a_node_serves_but_is_not_ready_during_its_shutdown_delay() {
    run_test(LONGEST, async {
        let cluster = Cluster::make(1).await;
        let variables = [("TIDEWATER_SHUTDOWN_DELAY", "10m"), ("TIDEWATER_NEW_CLUSTER", "1")];
        let mut node = Supervised::start(&cluster, &variables).await;
        until("it has caught up", WAIT_MAX, async || cluster.page(1, "/caught-up").await.0 == 200).await;
        node.signal(libc::SIGTERM);
        until("it is not ready", WAIT_MAX, async || cluster.page(1, "/ready").await.0 == 503).await;
        assert_eq!((cluster.page(1, "/caught-up").await.0, cluster.page(1, "/live").await.0), (503, 200));
        assert_eq!(cluster.resp(1).await.line("SET key value").await, "+OK");
        node.signal(libc::SIGTERM);
        assert!(node.process.wait().await.unwrap().success(), "{}", node.log());
    });
}

#[test]
fn an_idle_node_feeds_the_watchdog_and_still_stops_cleanly() {
    run_test(LONGEST, async {
        let cluster = Cluster::make(1).await;
        let mut node = Supervised::start(&cluster, &[("WATCHDOG_USEC", "400000"), ("TIDEWATER_LANES", "3")]).await;
        for _ in 0..3 {
            node.notified("WATCHDOG=1").await;
        }
        node.signal(libc::SIGTERM);
        assert!(node.process.wait().await.unwrap().success(), "{}", node.log());
        assert!(cluster.node(1).store.join("clean").exists(), "no clean shutdown mark:\n{}", node.log());
    });
}

#[test]
fn a_cut_off_node_is_ready_but_not_at_quorum() {
    run_test(LONGEST, async {
        let cluster = Cluster::start_with_faults(3).await;
        let quorum = async |number| cluster.page(number, "/ready?level=quorum").await.0;
        until("n1 reaches a quorum", WAIT_MAX, async || quorum(1).await == 200).await;
        until("n1 has caught up", WAIT_MAX, async || cluster.metric(1, "caught_up").await == 1).await;
        cluster.run("faults cut n1 n2,n3 --for 80s").await.expect(0);
        until("only n1 lacks a quorum", WAIT_MAX, async || (quorum(1).await, quorum(2).await) == (503, 200)).await;
        for path in ["/live", "/health", "/ready", "/ready?level=one", "/caught-up"] {
            assert_eq!(cluster.page(1, path).await.0, 200, "{path}");
        }
        cluster.run("faults heal").await.expect(0);
        until("n1 reaches a quorum again", WAIT_MAX, async || quorum(1).await == 200).await;
    });
}

#[test]
fn the_retry_prefixes_setting_reaches_the_resp_listener() {
    run_test(LONGEST, async {
        for (setting, expected) in [("false", "-NOREPLICAS "), ("true", "-CLUSTERDOWN NOREPLICAS ")] {
            // Only one of the three nodes runs.
            let cluster = Cluster::make(3).await;
            let _node = Supervised::start(&cluster, &[("TIDEWATER_RESP__RETRY_PREFIXES", setting)]).await;
            let mut resp = cluster.resp(1).await;
            until(expected, WAIT_MAX, async || resp.line("SET key value").await.starts_with(expected)).await;
        }
    });
}

#[test]
fn the_probe_fails_for_a_process_that_exists_but_does_not_respond() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        probe(&cluster, 1).await.expect(0);
        cluster.pause(1);
        probe(&cluster, 1).await.fails(1, &["not ready: no response from"]);
        cluster.resume(1);
        until("the probe passes again", WAIT_MAX, async || probe(&cluster, 1).await.code == 0).await;
    });
}

#[test]
fn a_store_marked_as_damaged_is_live_but_neither_healthy_nor_ready() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start(1).await;
        cluster.stop(1).await;
        fs::write(cluster.node(1).store.join("store/DAMAGED"), "block checksum mismatch").unwrap();
        let node = Supervised::start(&cluster, &[("WATCHDOG_USEC", "400000")]).await;
        for (path, expected) in [("/live", 200), ("/health", 503), ("/ready", 503)] {
            assert_eq!(cluster.page(1, path).await.0, expected, "{path}");
        }
        probe(&cluster, 1).await.fails(1, &["\"restart_helps\":false"]);
        // A restart loop would only hide the reason.
        node.notified("WATCHDOG=1").await;
    });
}

#[test]
fn a_certificate_that_outlives_its_authority_is_reported() {
    run_test(LONGEST, async {
        let cluster = Cluster::make(1).await;
        cluster.run("tls init --dir ca --cluster shop --days 20").await.expect(0);
        let short = cluster.run("tls issue --dir ca --name n1 --role node --days 10").await.expect(0);
        assert!(!short.out.contains("Warning"), "{}", short.out);
        for line in ["tls issue --dir ca --name n2 --role node", "tls show --dir ca"] {
            let out = cluster.run(line).await.expect(0).out;
            assert!(out.contains("before the certificate of node n2") && !out.contains("of node n1"), "{out}");
        }
    });
}

#[test]
fn an_old_copy_of_a_data_directory_catches_up_and_rolls_nothing_back() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start(3).await;
        let (store, copy) = (cluster.node(3).store.clone(), cluster.path().join("copy"));
        let write_through_n3 = async |cluster: &Cluster, commands: &[&str]| {
            cluster.until_all_see_each_other().await;
            let lines = commands.iter().map(|command| format!("TW.WITH WRITE all TIMEOUT 10000 -- {command}"));
            cluster.resp(3).await.run_all(&lines.collect::<Vec<_>>()).await;
        };
        write_through_n3(&cluster, &["SET changed old", "SET deleted old", "INCR count"]).await;
        cluster.stop(3).await;
        cluster.copy_store(3, &copy);
        cluster.restart(3).await;
        write_through_n3(&cluster, &["SET changed new", "DEL deleted", "INCR count"]).await;
        cluster.stop(3).await;
        fs::remove_dir_all(&store).unwrap();
        fs::rename(&copy, &store).unwrap();
        cluster.restart(3).await;
        write_through_n3(&cluster, &["INCR count"]).await;

        cluster.until_in_sync(&cluster.client().await).await;
        for number in 1..=3 {
            let mut resp = cluster.resp(number).await;
            for (key, expected) in [("changed", "new"), ("deleted", "(nil)"), ("count", "3")] {
                assert_eq!(resp.line(&format!("TW.WITH READ one -- GET {key}")).await, expected, "{key} on n{number}");
            }
        }
    });
}

#[test]
fn the_unit_and_the_image_use_reload_restart_watchdog_and_probe() {
    let unit = include_str!("../../deploy/tidewater.service");
    let value = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    assert_eq!(value("Type"), Some("notify"));
    assert_eq!(value("Restart"), Some("always"));
    assert_eq!(value("RestartPreventExitStatus"), Some(tidewater::internal::cli::EXIT_USAGE.to_string().as_str()));
    assert_eq!(value("ExecReload"), Some("/bin/kill -HUP $MAINPID"));
    assert!(value("WatchdogSec").unwrap().parse::<u32>().unwrap() > 30, "the node reports a hung disk after 30 s");
    let check = include_str!("../../deploy/Dockerfile").lines().find(|line| line.starts_with("HEALTHCHECK"));
    assert!(check.unwrap().ends_with(r#"["tidewater", "node", "--probe"]"#));
}

#[test]
fn a_founder_extends_its_start_for_as_long_as_it_waits() {
    run_test(LONGEST, async {
        let cluster = Cluster::make(2).await;
        let join = format!("join = {:?}", cluster.local.addresses());
        let mut cluster = cluster.with("", &join);
        let node = Supervised::spawn(&cluster, &[]);
        for _ in 0..2 {
            let message = node.notified("STATUS=starting: a new cluster waits for n2").await;
            assert!(message.ends_with("\nEXTEND_TIMEOUT_USEC=300000000"), "{message}");
        }
        cluster.restart(2).await;
        node.notified("STATUS=running").await;
        node.notified("READY=1").await;
    });
}
