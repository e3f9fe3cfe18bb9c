//! Tests of admin requests and of joining, with nodes that run in this process.

use std::net::UdpSocket;
use std::time::Duration;

use tempfile::TempDir;

use crate::data::id::NodeId;
use crate::data::op::{Condition, Key, Op, Reply, Request, RequestError, SetExpiry};
use crate::host::options::{HostSettings, NodeConfig, TlsConfig};
use crate::host::{Host, HostError};
use crate::net::admin::AdminClient;
use crate::net::tests::{NOW_MS, authority, identity};
use crate::net::tls::{ClusterAuthority, Identity, Role};
use crate::ring::layout::{Layout, Member};
use crate::ring::record::{Command, CommandError, LATEST_VERSION};
use crate::wire::admin::{AdminReply, AdminRequest, ControlStatus};
use crate::wire::backup::{BackupReply, BackupRequest, BackupStep, PruneOptions};

const WAIT_MAX: Duration = Duration::from_secs(60);

struct Site {
    folder: TempDir,
    authority: ClusterAuthority,
    admin: AdminClient,
}

impl Site {
    fn new() -> Self {
        let authority = authority("shop");
        let issued = authority.issue_admin("admin", &[], 36_500, 1_000_000_000_000).unwrap();
        let admin = Identity::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem, NOW_MS);
        Self {
            folder: tempfile::tempdir().unwrap(),
            admin: AdminClient::new(admin.unwrap(), WAIT_MAX).unwrap(),
            authority,
        }
    }

    /// Configures a node with its own certificate files, in the data directory `data`.
    fn config(&self, name: &str, data: &str, layout: Layout) -> NodeConfig {
        let issued = self.authority.issue(name, Role::Node, &[], 36_500, 1_000_000_000_000).unwrap();
        let write = |extension: &str, pem: &str| {
            let path = self.folder.path().join(format!("{data}.{extension}"));
            std::fs::write(&path, pem).unwrap();
            path
        };
        let tls = TlsConfig {
            authority: write("ca", self.authority.certificate_pem()),
            certificate: write("crt", &issued.certificate_pem),
            key: write("key", &issued.key_pem),
            refused: Vec::new(),
        };
        let mut config = NodeConfig::new("shop".into(), name.into(), self.folder.path().join(data), tls, layout);
        config.quic.listen = address(&config).parse().unwrap();
        (config.resp.open, config.lanes, config.exchange_interval_ms) = (true, 2, 100);
        config
    }

    /// Configures a node that is to join.
    fn joiner(&self, name: &str, data: &str) -> NodeConfig {
        self.config(name, data, Layout { partitions: 0, ..layout(&[name]) })
    }

    async fn call(&self, node: &NodeConfig, request: AdminRequest) -> AdminReply {
        self.admin.call(address(node), request, WAIT_MAX).await.unwrap()
    }

    /// Repeats a command until it is carried out, because liveness takes a moment to settle.
    async fn run(&self, node: &NodeConfig, command: Command) {
        let done = async {
            while self.call(node, AdminRequest::Run(command.clone())).await != AdminReply::Done {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(WAIT_MAX, done).await.unwrap_or_else(|_| panic!("{command:?} was never carried out"));
    }

    async fn until(&self, node: &NodeConfig, is_met: impl Fn(&ControlStatus) -> bool) -> ControlStatus {
        let met = async {
            loop {
                match self.call(node, AdminRequest::Status).await {
                    AdminReply::Status(status) if is_met(&status) => return *status,
                    _ => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        };
        tokio::time::timeout(WAIT_MAX, met).await.unwrap_or_else(|_| panic!("{} never got there", node.name))
    }
}

/// Returns a first layout in which every member owns every key, on loopback ports that are free now.
fn layout(names: &[&str]) -> Layout {
    let sockets: Vec<UdpSocket> = names.iter().map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
    let member = |(name, socket): (&&str, &UdpSocket)| {
        let (id, quic) = (NodeId::from_name(name), socket.local_addr().unwrap().to_string());
        let (resp, http) = (format!("{name}:1"), format!("{name}:2"));
        Member { id, name: name.to_string(), zone: "a".into(), weight: 1, quic, resp, http }
    };
    Layout::first(names.len() as u8, 8, names.iter().zip(&sockets).map(member).collect()).unwrap()
}

fn address(node: &NodeConfig) -> &str {
    &node.member().unwrap().quic
}

async fn join(node: &NodeConfig, seed: &NodeConfig) -> Result<Host, HostError> {
    let settings = HostSettings { join: vec![address(seed).to_owned()], ..HostSettings::default() };
    Host::start_with(
        node,
        &settings,
        std::sync::Arc::new(crate::host::launcher::Embedded),
        tokio::time::sleep(WAIT_MAX),
    )
    .await
}

async fn set(node: &Host) -> Result<(), RequestError> {
    let op =
        Op::Set { value: vec![7; 1_000].into(), expiry: SetExpiry::Never, condition: Condition::Always, old: false };
    node.handle().submit(Request { timeout_us: 30_000_000, ..Request::new(Key::new("k"), op) }).await.result.map(drop)
}

async fn until_set(node: &Host) {
    let written = async {
        while set(node).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(WAIT_MAX, written).await.expect("a quorum forms");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_commands_need_an_admin_and_backup_steps_need_a_member() {
    let site = Site::new();
    let config = site.config("n1", "n1", layout(&["n1"]));
    let n1 = Host::start(&config).await.unwrap();
    let dial = |name, role| AdminClient::new(identity(&site.authority, name, role), WAIT_MAX).unwrap();
    let (client, stranger, member) = (dial("n1", Role::Client), dial("n2", Role::Node), dial("n1", Role::Node));
    for (request, allowed) in [
        (BackupRequest::Locate, "admin"),
        (BackupRequest::Create, "admin"),
        (BackupRequest::Job { id: "x".into() }, "admin"),
        (BackupRequest::List, "admin"),
        (BackupRequest::Prune(PruneOptions::default()), "admin"),
        (BackupRequest::Step { id: "x".into(), step: BackupStep::Poll }, "member"),
    ] {
        for (who, caller) in [("admin", &site.admin), ("client", &client), ("stranger", &stranger), ("member", &member)]
        {
            match caller.call(address(&config), AdminRequest::Backup(request.clone()), WAIT_MAX).await.unwrap() {
                AdminReply::Backup(BackupReply::Failed(why)) if who == allowed => {
                    assert!(why.contains("no backup target"))
                }
                reply => assert!(reply == AdminReply::NotAdmin && who != allowed, "{who}: {request:?}: {reply:?}"),
            }
        }
    }
    n1.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_admin_stages_and_runs_and_any_client_reads() {
    let site = Site::new();
    let config = site.config("n1", "n1", layout(&["n1"]));
    let n1 = Host::start(&config).await.unwrap();
    set(&n1).await.unwrap();
    let client = AdminClient::new(identity(&site.authority, "app", Role::Client), WAIT_MAX).unwrap();
    let as_client = async |request| client.call(address(&config), request, WAIT_MAX).await.unwrap();
    let stage = |hash| AdminRequest::Stage { hash, layout: config.layout.successor() };
    assert_eq!(as_client(stage(1)).await, AdminReply::NotAdmin);
    assert_eq!(as_client(AdminRequest::Run(Command::Finalize { version: LATEST_VERSION })).await, AdminReply::NotAdmin);
    let AdminReply::Sizes(sizes) = as_client(AdminRequest::Sizes).await else { panic!("no sizes") };
    assert_eq!((sizes.len(), sizes.iter().filter(|(_, bytes)| *bytes >= 1_000).count()), (8, 1), "{sizes:?}");

    for hash in 0..=16 {
        assert_eq!(site.call(&config, stage(hash)).await, AdminReply::Done);
    }
    assert_eq!(as_client(AdminRequest::Staged { hash: 0 }).await, AdminReply::Staged(None), "the oldest was replaced");
    assert_eq!(as_client(AdminRequest::Staged { hash: 1 }).await, AdminReply::Staged(Some(config.layout.successor())));
    let empty = AdminRequest::Stage { hash: 1, layout: Layout { members: Vec::new(), ..config.layout.successor() } };
    assert!(matches!(site.call(&config, empty).await, AdminReply::Refused(CommandError::Invalid(_))));

    assert_eq!(
        site.call(&config, AdminRequest::Run(Command::Finalize { version: LATEST_VERSION })).await,
        AdminReply::Done
    );
    assert_eq!(site.until(&config, |_| true).await.record.version, LATEST_VERSION);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_takes_over_and_restarts_without_its_seed() {
    let site = Site::new();
    let (first, second) = (site.config("n1", "n1", layout(&["n1"])), site.joiner("n2", "n2"));
    let n1 = Host::start(&first).await.unwrap();
    set(&n1).await.unwrap();
    let twin = join(&site.joiner("n1", "twin"), &first).await.err().expect("its name is taken").to_string();
    assert!(twin.contains("a member called n1 is already running"), "{twin}");

    let n2 = join(&second, &first).await.unwrap();
    assert!(matches!(set(&n2).await, Err(RequestError::OutOfService { .. })));
    let member = site.until(&second, |status| status.record.epoch > 0).await.member;
    site.run(&first, Command::Apply(Layout { members: vec![member], ..first.layout.successor() })).await;
    let is_over = |status: &ControlStatus| status.record.layout.version == 2 && status.record.is_stable();
    assert!(site.until(&second, is_over).await.bytes_received >= 1_000);
    let left = site.until(&first, is_over).await;
    assert!(left.has_outdated_layout && !left.is_retired);
    assert_eq!(set(&n1).await, Ok(()), "the removed node passes the request on");

    n1.stop().await.unwrap();
    n2.stop().await.unwrap();
    let n2 = join(&second, &first).await.unwrap();
    let read = n2.handle().submit(Request::new(Key::new("k"), Op::Exists)).await.result;
    assert_eq!(read, Ok(Reply::Bool(true)));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_node_retires_until_its_data_directory_is_emptied() {
    let (site, layout) = (Site::new(), layout(&["n1", "n2", "n3"]));
    let [first, second, third] = ["n1", "n2", "n3"].map(|name| site.config(name, name, layout.clone()));
    let (_n1, _n2, n3) = tokio::try_join!(Host::start(&first), Host::start(&second), Host::start(&third)).unwrap();
    site.until(&first, |status| status.record.epoch > 0).await;
    until_set(&n3).await;
    n3.stop().await.unwrap();
    site.run(&first, Command::Evict { node: third.id(), accept_data_loss: false }).await;
    site.until(&first, |status| status.record.is_stable()).await;

    let n3 = Host::start(&third).await.unwrap();
    site.until(&third, |status| status.is_retired).await;
    assert_eq!(n3.handle().fenced().as_deref(), Some(super::RETIRED));
    assert!(matches!(set(&n3).await, Err(RequestError::StoreFailed { .. })));

    // The emptied node still has the outdated `[layout]`, here with a new port, because `n3` holds the old one.
    let mut moved = layout.clone();
    moved.members[2].quic = self::layout(&["n3"]).members.remove(0).quic;
    let emptied = site.config("n3", "emptied", moved);
    let _waiting = Host::start(&emptied).await.unwrap();
    let status = site.until(&emptied, |status| status.record.layout.version == 2).await;
    assert!(!status.is_retired && !status.record.is_active(third.id()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_failed_store_enforces_a_deletion_but_does_not_confirm_it() {
    use crate::host::access::{ChangeError, Origin, Protocol};

    let (site, first) = (Site::new(), layout(&["n1", "n2"]));
    let configs = ["n1", "n2"].map(|name| site.config(name, name, first.clone()));
    let (n1, n2) = tokio::join!(Host::start(&configs[0]), Host::start(&configs[1]));
    let (n1, n2) = (n1.unwrap(), n2.unwrap());
    site.until(&configs[0], |status| status.record.epoch > 0).await;
    let access = n1.handle().access();
    let root = access.anonymous(Origin { protocol: Protocol::Resp, address: None }).unwrap();
    assert_eq!(access.set_user(&root, b"ada", &["on".into()]).await, Ok(()));
    assert!(n2.handle().access().users().contains_key("ada"));
    n2.shared.store.fence("the disk is gone");
    let deleted = access.delete_users(&root, &["ada".into()]).await;
    assert_eq!(deleted, Err(ChangeError::Unconfirmed { stored: 1, members: 2 }));
    assert!(!n2.handle().access().users().contains_key("ada"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_founds_its_cluster_and_takes_a_corrected_layout_while_it_is_empty() {
    let site = Site::new();
    for partitions in [8, 4] {
        let config = site.config("n1", "n1", Layout { partitions, ..layout(&["n1"]) });
        let n1 = Host::start(&config).await.unwrap();
        assert_eq!(site.until(&config, |status| status.record.epoch > 0).await.record.layout.partitions, partitions);
        n1.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_takes_the_record_from_a_member_and_not_from_a_removed_seed() {
    let (site, both) = (Site::new(), Layout { replicas: 1, ..layout(&["n1", "n2"]) });
    let [first, second] = ["n1", "n2"].map(|name| site.config(name, name, both.clone()));
    let (n1, n2) = tokio::try_join!(Host::start(&first), Host::start(&second)).unwrap();
    let alone = Layout { members: both.members[..1].to_vec(), ..both.successor() };
    site.run(&first, Command::Apply(alone.clone())).await;
    site.until(&second, |status| !status.record.is_active(second.id())).await;
    // The removed node misses the next layout.
    n2.shared.store.fence("the disk is gone");
    n2.shared.peers.set_members([]);
    site.run(&first, Command::Apply(alone.successor())).await;

    let config = site.joiner("n3", "n3");
    let (seeds, own) = ([address(&second).to_owned()], identity(&site.authority, "n3", Role::Node));
    let settings = HostSettings { join: seeds.to_vec(), ..HostSettings::default() };
    let fetch = || super::seeds::find_record(&config, &settings, &own, &crate::host::launcher::Embedded);
    assert_eq!(fetch().await.unwrap().layout.version, 3);
    n1.stop().await.unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(3), fetch()).await.is_err(), "no member confirms layout 2");
}
