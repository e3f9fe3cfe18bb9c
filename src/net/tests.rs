//! Tests with real endpoints on loopback: delivery, authentication and injected faults. Every wait is bounded.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::endpoint::{Arrival, Endpoint, NetError};
use super::fault::{FaultControl, FaultSocket, Rule};
use super::link::{CloseCode, EndedBy, Link, LinkEnd, Route, SendError, Sink};
use super::options::NetOptions;
use super::resolve::Resolver;
use super::tls::{ClusterAuthority, Identity, PeerIdentity, Protocol, Role, TlsError};
use crate::ring::record::LATEST_VERSION;
use crate::wire::frame::Class;

pub(crate) const NOW_MS: u64 = 1_790_000_000_000;

/// An authority valid for a century, because rustls checks certificates against the machine's clock.
pub(crate) fn authority(cluster: &str) -> ClusterAuthority {
    ClusterAuthority::create(cluster, 36_500, 1_000_000_000_000).unwrap()
}

pub(crate) fn identity(authority: &ClusterAuthority, name: &str, role: Role) -> Identity {
    let issued = authority.issue(name, role, &[], 36_500, 1_000_000_000_000).unwrap();
    Identity::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem, NOW_MS).unwrap()
}

fn bind(authority: &ClusterAuthority, name: &str, options: NetOptions) -> (Endpoint, String) {
    bind_as(identity(authority, name, Role::Node), options)
}

fn bind_as(identity: Identity, options: NetOptions) -> (Endpoint, String) {
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let endpoint = Endpoint::bind(any, identity, options).unwrap();
    let addr = endpoint.local_addr().unwrap().to_string();
    (endpoint, addr)
}

/// Binds a node whose packets are subject to the rules of `control`.
fn bind_faulty(authority: &ClusterAuthority, name: &str, control: Arc<FaultControl>) -> (Endpoint, String) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let addr = socket.local_addr().unwrap().to_string();
    let faulty = FaultSocket::wrap(socket, 1 << 20, control).unwrap();
    (Endpoint::bind_with_socket(faulty, identity(authority, name, Role::Node), NetOptions::default()).unwrap(), addr)
}

/// Binds the nodes `a` and `b` of one cluster, and returns them with the address of `b`.
fn two_nodes() -> (Endpoint, Endpoint, String) {
    let authority = authority("shop");
    let [(a, _), (b, addr)] = ["a", "b"].map(|name| bind(&authority, name, NetOptions::default()));
    (a, b, addr)
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(20), future).await.expect("within twenty seconds")
}

enum Event {
    Frames(Class, Vec<Bytes>),
    Datagram(Bytes),
    Closed(LinkEnd),
}

/// A sink that forwards every event to a channel.
struct Recorder(mpsc::UnboundedSender<Event>);

impl Recorder {
    fn new() -> (Arc<Self>, mpsc::UnboundedReceiver<Event>) {
        let (sender, events) = mpsc::unbounded_channel();
        (Arc::new(Self(sender)), events)
    }
}

impl Sink for Recorder {
    fn on_frames(&self, _: &Link, class: Class, frames: Vec<Bytes>) {
        let _ = self.0.send(Event::Frames(class, frames));
    }

    fn on_datagram(&self, _: &Link, datagram: Bytes) {
        let _ = self.0.send(Event::Datagram(datagram));
    }

    fn on_closed(&self, _: &Link, end: &LinkEnd) {
        let _ = self.0.send(Event::Closed(end.clone()));
    }
}

/// A link between two endpoints, with the events of each side's sink.
struct Pair {
    dialled: Link,
    dialler_events: mpsc::UnboundedReceiver<Event>,
    accepted: Link,
    acceptor_events: mpsc::UnboundedReceiver<Event>,
}

async fn pair(dialler: &Endpoint, acceptor: &Endpoint, addr: &str, name: &str) -> Pair {
    let (dialler_sink, dialler_events) = Recorder::new();
    let (acceptor_sink, acceptor_events) = Recorder::new();
    let accept = async { acceptor.accept().await.expect("open").welcome(acceptor_sink) };
    let (dialled, accepted) = soon(async { tokio::join!(dialler.dial(addr, name, dialler_sink), accept) }).await;
    Pair { dialled: dialled.unwrap(), dialler_events, accepted, acceptor_events }
}

async fn next_end(events: &mut mpsc::UnboundedReceiver<Event>) -> LinkEnd {
    soon(async {
        loop {
            if let Event::Closed(end) = events.recv().await.expect("the sink reports the end") {
                return end;
            }
        }
    })
    .await
}

/// Sends a frame, retrying while the queue is full.
async fn send(link: &Link, class: Class, frame: &Bytes) {
    while let Err(error) = link.send(class, frame) {
        assert_eq!(error, SendError::Full);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

fn numbered(number: u32, len: usize) -> Bytes {
    let mut frame = vec![number as u8; len.max(4)];
    frame[..4].copy_from_slice(&number.to_le_bytes());
    frame.into()
}

async fn exchange_frames(link: &Link, events: &mut mpsc::UnboundedReceiver<Event>, count: u32) {
    let sender = link.clone();
    let sending = tokio::spawn(async move {
        for number in 0..count {
            for class in Class::ALL {
                send(&sender, class, &numbered(number, 20 + number as usize % 300)).await;
            }
        }
    });
    let mut next = [0; Class::COUNT];
    soon(async {
        while next.iter().any(|at| *at < count) {
            let Event::Frames(class, frames) = events.recv().await.expect("open") else { continue };
            for frame in frames {
                let number = next[class.index()];
                assert_eq!(frame, numbered(number, 20 + number as usize % 300));
                next[class.index()] += 1;
            }
        }
    })
    .await;
    sending.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_of_each_class_arrive_whole_and_in_order_both_ways() {
    let (a, b, addr) = two_nodes();
    let mut pair = pair(&a, &b, &addr, "b").await;
    assert_eq!(pair.dialled.peer(), &PeerIdentity::Node("b".into()));
    assert_eq!(pair.accepted.peer(), &PeerIdentity::Node("a".into()));
    tokio::join!(
        exchange_frames(&pair.dialled, &mut pair.acceptor_events, 10_000),
        exchange_frames(&pair.accepted, &mut pair.dialler_events, 10_000)
    );
    let counts = pair.dialled.counts();
    assert_eq!((counts.frames_sent, counts.frames_received), (30_000, 30_000));
    assert_eq!(a.stats().counts().frames_sent, 30_000);
    pair.dialled.close(CloseCode::Done, "that was all");
    let end = next_end(&mut pair.acceptor_events).await;
    assert_eq!((end.by, end.code, end.text.as_str()), (EndedBy::Peer, Some(0), "that was all"));
    assert_eq!(next_end(&mut pair.dialler_events).await.by, EndedBy::Us);
    assert_eq!(pair.dialled.send(Class::Foreground, &numbered(0, 4)), Err(SendError::Closed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_big_frame_does_not_hold_up_small_ones_of_another_class() {
    let (a, b, addr) = two_nodes();
    let mut pair = pair(&a, &b, &addr, "b").await;
    let big = numbered(7, 8 << 20);
    for _ in 0..3 {
        send(&pair.dialled, Class::Transfer, &big).await;
    }
    for number in 0..100 {
        pair.dialled.send(Class::Foreground, &numbered(number, 100)).unwrap();
    }
    let (mut small, mut bigs) = (0, 0);
    soon(async {
        while small < 100 || bigs < 3 {
            match pair.acceptor_events.recv().await.unwrap() {
                Event::Frames(Class::Transfer, frames) => {
                    assert!(frames.iter().all(|frame| *frame == big));
                    bigs += frames.len();
                    assert!(bigs < 3 || small == 100, "the small ones came after 24 MiB of another class");
                }
                Event::Frames(_, frames) => small += frames.len(),
                _ => {}
            }
        }
    })
    .await;
    let too_big = Bytes::from(vec![1; (16 << 20) + 1]);
    assert!(matches!(pair.dialled.send(Class::Foreground, &too_big), Err(SendError::Unframeable(_))));
    assert!(matches!(pair.dialled.send(Class::Foreground, &Bytes::new()), Err(SendError::Unframeable(_))));
}

#[tokio::test]
async fn a_stuck_class_fills_its_own_queue_and_no_other() {
    /// A sink that blocks on its first background frame until it is released.
    struct Stuck(Mutex<std::sync::mpsc::Receiver<()>>, mpsc::UnboundedSender<()>);
    impl Sink for Stuck {
        fn on_frames(&self, _: &Link, class: Class, _: Vec<Bytes>) {
            match class {
                Class::Background => {
                    let _ = tokio::task::block_in_place(|| self.0.lock().unwrap().recv());
                }
                _ => self.1.send(()).unwrap(),
            }
        }
        fn on_datagram(&self, _: &Link, _: Bytes) {}
        fn on_closed(&self, _: &Link, _: &LinkEnd) {}
    }
    // The blocked reader gets a runtime of its own, like a separate process.
    let other = tokio::runtime::Builder::new_multi_thread().worker_threads(3).enable_all().build().unwrap();
    let authority = authority("shop");
    let options = NetOptions { queue_bytes_max: 64 << 10, stream_window_bytes: 64 << 10, ..NetOptions::default() };
    let (a, _) = bind(&authority, "a", options.clone());
    let (release, released) = std::sync::mpsc::channel();
    let (got, mut foreground) = mpsc::unbounded_channel();
    let sink = Arc::new(Stuck(Mutex::new(released), got));
    let (addr, address) = tokio::sync::oneshot::channel();
    let serving = other.spawn(async move {
        let (b, local) = bind(&authority, "b", options);
        addr.send(local).unwrap();
        let _link = b.accept().await.unwrap().welcome(sink);
        std::future::pending::<()>().await;
    });
    let (quiet, _events) = Recorder::new();
    let link = soon(a.dial(&address.await.unwrap(), "b", quiet)).await.unwrap();
    let frame = numbered(1, 1000);
    let full = soon(async {
        for sent in 0.. {
            if let Err(error) = link.send(Class::Background, &frame) {
                // Once the peer stops reading, the queue stays full.
                tokio::time::sleep(Duration::from_millis(100)).await;
                if link.send(Class::Background, &frame).is_err() {
                    return (sent, error);
                }
            }
            tokio::task::yield_now().await;
        }
        unreachable!("the queue has a bound")
    })
    .await;
    assert_eq!(full.1, SendError::Full);
    assert!(full.0 < 2000, "bounded by queue and windows, not {} frames", full.0);
    assert!(link.waiting(Class::Background).0 <= (64 << 10) + 1004);
    assert!(a.stats().counts().queue_full > 0);
    link.send(Class::Foreground, &frame).unwrap();
    soon(foreground.recv()).await.expect("foreground gets through");
    drop(release);
    serving.abort();
    other.shutdown_background();
}

#[tokio::test]
async fn datagrams_arrive_and_too_large_ones_are_refused() {
    let authority = authority("shop");
    let (a, _) = bind(&authority, "a", NetOptions::default());
    let (b, addr) = bind(&authority, "B_1-x", NetOptions::default());
    let mut pair = pair(&a, &b, &addr, "B_1-x").await;
    assert!(pair.dialled.datagram_bytes_max() > 1_100);
    pair.dialled.send_datagram(Bytes::from_static(b"ping")).unwrap();
    let Some(Event::Datagram(datagram)) = soon(pair.acceptor_events.recv()).await else { panic!("a datagram") };
    assert_eq!(datagram, "ping");
    let large = Bytes::from(vec![0; 40_000]);
    assert!(matches!(pair.dialled.send_datagram(large), Err(SendError::DatagramTooLarge { len: 40_000, .. })));
}

#[tokio::test]
async fn foreign_certificates_are_refused_both_ways_with_a_reason() {
    let (ours, theirs) = (authority("shop"), authority("shop"));
    let (a, _) = bind(&ours, "a", NetOptions::default());
    let (b, addr) = bind(&ours, "b", NetOptions::default());
    let (foreign, foreign_addr) = bind(&theirs, "c", NetOptions::default());
    let (sink, _events) = Recorder::new();

    // The dialler rejects an acceptor from another authority.
    let error = soon(a.dial(&foreign_addr, "c", sink.clone())).await.unwrap_err();
    assert!(matches!(&error, NetError::NotTrusted { why, .. } if why.contains("another authority")), "{error}");
    // To test the acceptor's check, use a dialler that trusts b but that b does not trust.
    let issued = theirs.issue("d", Role::Node, &[], 36_500, 1_000_000_000_000).unwrap();
    let both = format!("{}{}", ours.certificate_pem(), theirs.certificate_pem());
    let spy = Identity::from_pem(&both, &issued.certificate_pem, &issued.key_pem, NOW_MS).unwrap();
    let spy = Endpoint::client(spy, NetOptions::default()).unwrap();
    let error = soon(spy.dial(&addr, "b", sink.clone())).await.unwrap_err();
    assert!(matches!(&error, NetError::Refused { why, .. } if why.contains("another authority")), "{error}");

    // The right authority, the wrong name.
    let error = soon(a.dial(&addr, "z", sink.clone())).await.unwrap_err();
    assert!(
        matches!(&error, NetError::NotTrusted { expected, why, .. } if expected == "z" && why.contains("b.node.shop")),
        "{error}"
    );
    let error = soon(a.dial(&addr, "B", sink.clone())).await.unwrap_err();
    assert!(matches!(&error, NetError::NotTrusted { .. }), "{error}");
    assert_eq!(a.stats().counts().dials_failed, 3);
    // b counts the handshakes that a aborted and the spy's; the foreign node counts a's.
    soon(async {
        while b.stats().counts().handshakes_failed < 2 || foreign.stats().counts().handshakes_failed < 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_stolen_certificate_opens_no_link() {
    let authority = authority("shop");
    let [stolen, new] = [(); 2].map(|()| identity(&authority, "ops", Role::Client));
    let thief = identity(&authority, "c", Role::Node);
    let refused = [stolen.fingerprint(), thief.fingerprint()];
    let b = identity(&authority, "b", Role::Node).refusing(&refused).unwrap();
    let (b, addr) = bind_as(b, NetOptions::default());
    let (sink, _events) = Recorder::new();
    for stolen in [stolen, thief.clone()] {
        let endpoint = Endpoint::client(stolen, NetOptions::default()).unwrap();
        let error = soon(endpoint.dial(&addr, "b", sink.clone())).await.unwrap_err();
        assert!(matches!(&error, NetError::Refused { why, .. } if why.contains("tls.refused")), "{error}");
    }
    let client = Endpoint::client(new, NetOptions::default()).unwrap();
    pair(&client, &b, &addr, "b").await;

    // A stolen certificate is also refused when its holder is the acceptor.
    let (_c, addr) = bind_as(thief.clone(), NetOptions::default());
    let error = soon(b.dial(&addr, "c", sink)).await.unwrap_err();
    assert!(matches!(error, NetError::Tls(TlsError::Refused { .. })), "{error}");
    assert!(
        matches!(thief.refusing(&refused), Err(TlsError::Refused { .. })),
        "a node's own refused certificate is an error"
    );
}

#[tokio::test]
async fn an_authority_is_replaced_node_by_node() {
    let (old, new) = (authority("shop"), authority("shop"));
    let both = format!("{}{}", old.certificate_pem(), new.certificate_pem());
    let node = |issuer: &ClusterAuthority, trusted: &str, name: &str| {
        let issued = issuer.issue(name, Role::Node, &[], 36_500, 1_000_000_000_000).unwrap();
        let identity = Identity::from_pem(trusted, &issued.certificate_pem, &issued.key_pem, NOW_MS).unwrap();
        bind_as(identity, NetOptions::default())
    };
    // All nodes trust both authorities, then get new certificates, then drop the old authority.
    let steps = [(&old, old.certificate_pem()), (&old, &both[..]), (&new, &both), (&new, new.certificate_pem())];
    for step in steps.windows(2) {
        let (a, a_addr) = node(step[0].0, step[0].1, "a");
        let (b, b_addr) = node(step[1].0, step[1].1, "b");
        pair(&a, &b, &b_addr, "b").await;
        pair(&b, &a, &a_addr, "a").await;
    }
}

#[tokio::test]
async fn a_renewal_applies_to_new_links_in_both_directions_and_keeps_old_ones() {
    let (old, new) = (authority("shop"), authority("shop"));
    let (a, a_addr) = bind(&old, "a", NetOptions::default());
    let (b, b_addr) = bind(&old, "b", NetOptions::default());
    let (c, c_addr) = bind(&new, "c", NetOptions::default());
    let mut before = pair(&a, &b, &b_addr, "b").await;
    assert!(soon(c.dial(&a_addr, "a", Recorder::new().0)).await.is_err());

    a.identity().renew(&identity(&new, "a", Role::Node)).unwrap();
    pair(&a, &c, &c_addr, "c").await;
    pair(&c, &a, &a_addr, "a").await;
    assert!(soon(b.dial(&a_addr, "a", Recorder::new().0)).await.is_err(), "the old authority is no longer used");
    exchange_frames(&before.dialled, &mut before.acceptor_events, 10).await;
}

#[tokio::test]
async fn a_client_certificate_cannot_act_as_a_node() {
    let authority = authority("shop");
    let (b, addr) = bind(&authority, "b", NetOptions::default());
    let client = Endpoint::client(identity(&authority, "n1", Role::Client), NetOptions::default()).unwrap();
    let link = pair(&client, &b, &addr, "b").await;
    assert_eq!(link.accepted.peer(), &PeerIdentity::Client("n1".into()), "even if a node has the same name");

    // A client certificate cannot be used by a server: neither its name nor its key usage fits.
    let (_poser, at) = bind_as(identity(&authority, "n1", Role::Client), NetOptions::default());
    let (sink, _events) = Recorder::new();
    let error = soon(b.dial(&at, "n1", sink)).await.unwrap_err();
    assert!(matches!(&error, NetError::NotTrusted { .. }), "{error}");
}

#[tokio::test]
async fn a_refused_dialler_receives_the_reason() {
    let (a, b, addr) = two_nodes();
    let (sink, _events) = Recorder::new();
    let refuse = async {
        let arrival: Arrival = b.accept().await.unwrap();
        assert_eq!(arrival.peer().name(), "a");
        arrival.refuse(CloseCode::NotMember, "a is not a member");
    };
    let (dialled, ()) = soon(async { tokio::join!(a.dial(&addr, "b", sink), refuse) }).await;
    let error = dialled.unwrap_err();
    assert!(matches!(&error, NetError::Refused { why, .. } if why == "a is not a member"), "{error}");
}

#[tokio::test]
async fn nodes_with_different_layouts_are_not_linked() {
    let authority = authority("shop");
    let placed =
        |name, layout| bind_as(identity(&authority, name, Role::Node).with_layout(layout), NetOptions::default()).0;
    let (a, b, stray) = (placed("a", 7), placed("b", 7), placed("c", 8));
    let addr = b.local_addr().unwrap().to_string();
    let (sink, _events) = Recorder::new();
    for (one, other) in [(&stray, &b), (&b, &stray)] {
        let name = other.identity().bearer().name().to_owned();
        let error = soon(one.dial(&other.local_addr().unwrap().to_string(), &name, sink.clone())).await.unwrap_err();
        assert!(matches!(error, NetError::Tls(TlsError::OtherLayout { .. })), "{error}");
        assert!(error.to_string().contains("node b") && error.to_string().contains("node c"), "{error}");
    }
    pair(&a, &b, &addr, "b").await;
}

/// Pretends that a next release exists, which speaks this release's protocol and a newer one.
#[tokio::test]
async fn each_pair_negotiates_its_newest_protocol_and_finalization_shuts_out_older_peers() {
    const NEXT: u16 = LATEST_VERSION + 1;
    let authority = authority("shop");
    let speaker = |name, role, newest| identity(&authority, name, role).speaking(LATEST_VERSION..=newest);
    let node = |name, newest| bind_as(speaker(name, Role::Node, newest).with_layout(7), NetOptions::default());
    let client = |newest| Endpoint::client(speaker("app", Role::Client, newest), NetOptions::default()).unwrap();
    let ((a, _), (b, addr), (old, old_addr)) = (node("a", NEXT), node("b", NEXT), node("old", LATEST_VERSION));
    let negotiated = async |from: &Endpoint, to: &Endpoint, addr: &str| {
        let link = pair(from, to, addr, to.identity().bearer().name()).await;
        assert_eq!(link.dialled.protocol(), link.accepted.protocol());
        link.accepted.protocol()
    };
    assert_eq!(negotiated(&old, &b, &addr).await, Protocol::Peer(LATEST_VERSION));
    assert_eq!(negotiated(&b, &old, &old_addr).await, Protocol::Peer(LATEST_VERSION));
    assert_eq!(negotiated(&client(NEXT), &old, &old_addr).await, Protocol::Client(LATEST_VERSION));

    b.identity().refuse_peers_below(NEXT);
    assert_eq!(negotiated(&a, &b, &addr).await, Protocol::Peer(NEXT));
    assert_eq!(negotiated(&client(NEXT), &b, &addr).await, Protocol::Client(NEXT));
    assert_eq!(negotiated(&client(LATEST_VERSION), &b, &addr).await, Protocol::Client(LATEST_VERSION));
    let (sink, _events) = Recorder::new();
    for refused in [soon(old.dial(&addr, "b", sink.clone())).await, soon(b.dial(&old_addr, "old", sink)).await] {
        assert!(refused.expect_err("the older version is over").to_string().contains("the cluster's version"));
    }
}

#[tokio::test]
async fn a_dial_without_a_common_protocol_says_how_to_upgrade() {
    let authority = authority("shop");
    let (_node, addr) = bind(&authority, "a", NetOptions::default());
    let outdated = identity(&authority, "app", Role::Client).speaking(5..=10);
    let (client, (sink, _events)) = (Endpoint::client(outdated, NetOptions::default()).unwrap(), Recorder::new());
    let error = soon(client.dial_any(&addr, sink)).await.unwrap_err();
    assert!(matches!(error, NetError::OtherProtocol { .. }), "{error}");
}

#[tokio::test]
async fn two_nodes_are_of_other_clusters_only_if_both_have_an_id_and_the_ids_differ() {
    let authority = authority("shop");
    let bind = |name, id: Option<u64>| {
        let identity = identity(&authority, name, Role::Node).with_layout(7);
        assert!(id.is_none_or(|id| identity.set_cluster_id(id)));
        bind_as(identity, NetOptions::default())
    };
    for (dialling, accepting, expected) in [
        (Some(1), Some(1), Protocol::Peer(LATEST_VERSION)),
        (None, Some(1), Protocol::Peer(LATEST_VERSION)),
        (Some(1), None, Protocol::Peer(LATEST_VERSION)),
        (Some(1), Some(2), Protocol::OtherCluster(LATEST_VERSION)),
        (Some(0), Some(2), Protocol::OtherCluster(LATEST_VERSION)),
    ] {
        let ((a, _), (b, addr)) = (bind("a", dialling), bind("b", accepting));
        let link = pair(&a, &b, &addr, "b").await;
        assert_eq!([link.dialled.protocol(), link.accepted.protocol()], [expected; 2], "{dialling:?} {accepting:?}");
    }
}

#[tokio::test]
async fn bulk_frames_have_their_own_stream_on_peer_links() {
    let authority = authority("shop");
    let options = NetOptions { queue_frames_max: 16, ..NetOptions::default() };
    let node = |name| bind_as(identity(&authority, name, Role::Node).with_layout(7), options.clone());
    let ((a, _), (b, addr)) = (node("a"), node("b"));
    let mut link = pair(&a, &b, &addr, "b").await;
    // The runtime has one thread, so the writer empties no queue between these two calls.
    assert_eq!(link.dialled.send_all_on(Route::Bulk, &vec![Bytes::from("page"); 17]), (16, Err(SendError::Full)));
    assert_eq!(link.dialled.send(Class::Background, &"report".into()), Ok(()));
    let mut left = 17;
    while left > 0 {
        let Some(Event::Frames(Class::Background, frames)) = soon(link.acceptor_events.recv()).await else {
            panic!("bulk frames arrive as background frames")
        };
        left -= frames.len();
    }
}

#[tokio::test]
async fn abandoned_handshakes_do_not_block_other_peers() {
    let authority = authority("shop");
    let (b, addr) = bind(&authority, "b", NetOptions { handshakes_max: 2, ..NetOptions::default() });
    let (sink, _events) = Recorder::new();
    let mut deaf = tokio::task::JoinSet::new();
    for name in ["x", "y", "z"] {
        // This dialler receives no replies, as if it had spoofed its source address.
        let control = FaultControl::new(1);
        control.set_default_rule(Rule { cut_in: true, ..Rule::default() });
        let (endpoint, _) = bind_faulty(&authority, name, control);
        let (addr, sink) = (addr.clone(), sink.clone());
        deaf.spawn(async move { endpoint.dial(&addr, "b", sink).await });
    }
    tokio::time::sleep(Duration::from_millis(300)).await;
    let (a, _) = bind(&authority, "a", NetOptions::default());
    pair(&a, &b, &addr, "b").await;
    assert_eq!(b.stats().counts().handshakes_refused, 0);
}

#[tokio::test]
async fn timeout_port_in_use_and_bad_address_have_distinct_errors() {
    let authority = authority("shop");
    let options = NetOptions { dial_timeout_ms: 200, ..NetOptions::default() };
    let (a, addr) = bind(&authority, "a", options);
    let (sink, _events) = Recorder::new();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let at = silent.local_addr().unwrap().to_string();
    let error = soon(a.dial(&at, "b", sink.clone())).await.unwrap_err();
    assert!(matches!(error, NetError::Silent { timeout_ms: 200, .. }), "{error}");
    let error = soon(a.dial("no port", "b", sink)).await.unwrap_err();
    assert!(matches!(error, NetError::Resolve { .. }), "{error}");
    let taken: SocketAddr = addr.parse().unwrap();
    let error = Endpoint::bind(taken, identity(&authority, "b", Role::Node), NetOptions::default()).unwrap_err();
    assert!(error.to_string().contains(&addr), "{error}");
}

/// Opens a dial-only endpoint on loopback that looks names up with `resolver`.
fn dialler(authority: &ClusterAuthority, resolver: Resolver, options: NetOptions) -> Endpoint {
    let socket = super::socket::wrap(UdpSocket::bind("127.0.0.1:0").unwrap(), 64 << 10).unwrap();
    Endpoint::open(socket, None, identity(authority, "a", Role::Node), options, resolver).unwrap()
}

#[tokio::test]
async fn a_slow_or_silent_name_server_does_not_fail_dials() {
    let authority = authority("shop");
    let (b, _) = bind(&authority, "b", NetOptions::default());
    let (address, answered) = (b.local_addr().unwrap(), AtomicBool::new(false));
    let options = NetOptions { dial_timeout_ms: 1_500, ..NetOptions::default() };
    let lookup_time = Duration::from_millis(options.dial_timeout_ms + 200);
    // The first lookup takes longer than the dial timeout, and later ones never finish.
    let resolver = Resolver::new(move |_| {
        let is_silent = answered.swap(true, Ordering::Relaxed);
        async move {
            if is_silent {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(lookup_time).await;
            Ok(vec![address])
        }
    });
    let a = dialler(&authority, resolver, options);
    for _ in 0..3 {
        pair(&a, &b, "b.invalid:9001", "b").await;
    }
    assert_eq!(a.stats().counts().dials_failed, 0);
}

#[tokio::test]
async fn a_lookup_timeout_blames_the_name_server_and_not_the_peer() {
    let mut resolver = Resolver::new(|_| std::future::pending());
    resolver.first_answer_wait = Duration::from_millis(10);
    let a = dialler(&authority("shop"), resolver, NetOptions::default());
    let error = soon(a.dial("b.invalid:9001", "b", Recorder::new().0)).await.unwrap_err();
    assert_eq!(error.to_string(), "cannot resolve b.invalid:9001: no name server answered within 10 ms");
}

#[tokio::test]
async fn a_corrupt_frame_closes_its_link_and_no_other() {
    let authority = authority("shop");
    let (b, addr) = bind(&authority, "b", NetOptions::default());
    let (a, _) = bind(&authority, "a", NetOptions::default());
    let mut good = pair(&a, &b, &addr, "b").await;

    // To b, a frame above its size limit is as malformed as garbage.
    let lavish = NetOptions { frame_bytes_max: 64 << 20, queue_bytes_max: 64 << 20, ..NetOptions::default() };
    let (c, _) = bind(&authority, "c", lavish);
    let mut bad = pair(&c, &b, &addr, "b").await;
    bad.dialled.send(Class::Background, &numbered(1, 10)).unwrap();
    bad.dialled.send(Class::Background, &numbered(2, 17 << 20)).unwrap();
    let end = next_end(&mut bad.dialler_events).await;
    assert_eq!((end.by, end.code), (EndedBy::Peer, Some(CloseCode::BadFrame as u64)));
    assert!(end.text.contains("bound"), "{}", end.text);
    let Some(Event::Frames(_, frames)) = soon(bad.acceptor_events.recv()).await else {
        panic!("the good frame before")
    };
    assert_eq!(frames, [numbered(1, 10)]);
    assert_eq!(b.stats().counts().bad_frames, 1);

    good.dialled.send(Class::Foreground, &numbered(3, 10)).unwrap();
    let Some(Event::Frames(_, frames)) = soon(good.acceptor_events.recv()).await else { panic!("undisturbed") };
    assert_eq!(frames, [numbered(3, 10)]);
}

/// Binds the address of a process that has just died, retrying until the port is free.
pub(crate) async fn bind_again(addr: SocketAddr) -> UdpSocket {
    soon(async {
        loop {
            match UdpSocket::bind(addr) {
                Ok(socket) => return socket,
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    })
    .await
}

#[tokio::test]
async fn a_restarted_peer_is_noticed_at_the_next_packet() {
    let authority = authority("shop");
    let (a, _) = bind(&authority, "a", NetOptions::default());
    let b_identity = identity(&authority, "b", Role::Node);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let addr = socket.local_addr().unwrap();
    // b runs on its own runtime, which is shut down without closing its links.
    let process = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let control = FaultControl::new(1);
    let (b_control, first_identity) = (control.clone(), b_identity.clone());
    process.spawn(async move {
        let faulty = FaultSocket::wrap(socket, 1 << 20, b_control).unwrap();
        let b = Endpoint::bind_with_socket(faulty, first_identity, NetOptions::default()).unwrap();
        let (sink, _events) = Recorder::new();
        let _link = b.accept().await.unwrap().welcome(sink);
        std::future::pending::<()>().await;
    });
    let (sink, mut events) = Recorder::new();
    let link = soon(a.dial(&addr.to_string(), "b", sink)).await.unwrap();
    control.set_default_rule(Rule { cut_out: true, cut_in: true, ..Rule::default() });
    process.shutdown_background();
    let _again = Endpoint::bind_socket(bind_again(addr).await, b_identity, NetOptions::default()).unwrap();
    link.send(Class::Foreground, &numbered(1, 100)).unwrap();
    let end = timeout(Duration::from_secs(4), link.closed()).await.expect("long before the idle timeout");
    assert!(end.text.contains("restarted"), "{end:?}");
    assert_eq!(next_end(&mut events).await, end);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_get_through_loss_duplication_and_disorder() {
    let authority = authority("shop");
    let (a, _) = bind(&authority, "a", NetOptions::default());
    let control = FaultControl::new(42);
    let (b, addr) = bind_faulty(&authority, "b", control.clone());
    let mut pair = pair(&a, &b, &addr, "b").await;
    control.set_default_rule(Rule { loss_ppm: 50_000, duplicate_ppm: 50_000, jitter_us: 1_000, ..Rule::default() });
    tokio::join!(
        exchange_frames(&pair.dialled, &mut pair.acceptor_events, 2_000),
        exchange_frames(&pair.accepted, &mut pair.dialler_events, 2_000)
    );
    let counts = control.counts();
    assert!(counts.lost > 0 && counts.duplicated > 0 && counts.delayed > 0, "{counts:?}");
    control.heal();
    pair.dialled.send(Class::Foreground, &numbered(1, 10)).unwrap();
    soon(pair.acceptor_events.recv()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fault_rule_affects_only_its_peer() {
    let authority = authority("shop");
    let (a, a_addr) = bind(&authority, "a", NetOptions::default());
    let (c, _) = bind(&authority, "c", NetOptions::default());
    let control = FaultControl::new(7);
    let (b, addr) = bind_faulty(&authority, "b", control.clone());
    let mut cut = pair(&a, &b, &addr, "b").await;
    let mut other = pair(&c, &b, &addr, "b").await;
    let rule = Rule { cut_out: true, cut_in: true, ..Rule::default() };
    control.set_peers([(a_addr.parse().unwrap(), rule)]);
    for class in [Class::Foreground, Class::Background] {
        cut.dialled.send(class, &numbered(1, 100)).unwrap();
        other.dialled.send(class, &numbered(1, 100)).unwrap();
    }
    soon(other.acceptor_events.recv()).await.unwrap();
    assert!(timeout(Duration::from_millis(300), cut.acceptor_events.recv()).await.is_err(), "it is cut off");
    assert!(control.counts().cut > 0);
    control.set_peers([]);
    soon(cut.acceptor_events.recv()).await.unwrap();
}

#[tokio::test]
async fn closing_an_endpoint_ends_its_links_at_both_ends() {
    let (a, b, addr) = two_nodes();
    let mut pair = pair(&a, &b, &addr, "b").await;
    soon(b.close(CloseCode::Shutdown, "going home", 1_000)).await;
    let end = next_end(&mut pair.dialler_events).await;
    assert_eq!((end.code, end.text.as_str()), (Some(CloseCode::Shutdown as u64), "going home"));
    assert_eq!(next_end(&mut pair.acceptor_events).await.by, EndedBy::Us);
    assert!(soon(b.accept()).await.is_none());
}
