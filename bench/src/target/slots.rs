//! The slot map from `CLUSTER SLOTS`, shared by all RESP workers. A server without slots accepts every key.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use redis_protocol::resp2::types::RangeFrame;
use tokio::time::timeout;

use super::wire::{Login, Wire};

const SLOTS: usize = 16_384;
/// Minimum interval between refreshes of the slot map.
const REFRESH_EVERY: Duration = Duration::from_millis(250);
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// An unreachable node is not dialled again for this long.
const AWAY_FOR: Duration = Duration::from_millis(200);
/// Maximum number of node addresses in the map.
const NODES_MAX: usize = 1_000;

/// The known nodes and each slot's owner. A node's index never changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Map {
    pub nodes: Vec<String>,
    /// Index into `nodes` for each slot. Empty if any node accepts any key.
    owners: Vec<u16>,
}

impl Map {
    pub fn owner(&self, slot: u16) -> Option<usize> {
        self.owners.get(usize::from(slot)).map(|at| usize::from(*at))
    }

    /// Number of nodes that own a slot, or 1 if the servers have no slots.
    fn owner_count(&self) -> usize {
        self.owners.iter().collect::<BTreeSet<_>>().len().max(1)
    }

    fn place(&mut self, address: String) -> u16 {
        let found = self.nodes.iter().position(|known| *known == address);
        let at = found.unwrap_or_else(|| {
            if self.nodes.len() < NODES_MAX {
                self.nodes.push(address);
            }
            self.nodes.len() - 1
        });
        at as u16
    }
}

/// The routing state shared by all RESP workers.
pub struct Shared {
    began: Instant,
    map: RwLock<Arc<Map>>,
    version: AtomicU32,
    refreshed_ms: AtomicU64,
    /// Any node accepts any key, so a worker can use another node while the owner is unreachable.
    pub any_answers: bool,
    /// The map is never refreshed.
    is_pinned: bool,
    pub(super) login: Login,
    away_until_ms: Vec<AtomicU64>,
}

impl Shared {
    fn without_slots(addresses: &[String], any_answers: bool) -> Self {
        let map = Map { nodes: addresses.to_vec(), owners: Vec::new() };
        Self {
            began: Instant::now(),
            map: RwLock::new(Arc::new(map)),
            version: AtomicU32::new(1),
            refreshed_ms: AtomicU64::new(0),
            any_answers,
            is_pinned: false,
            login: Login::default(),
            away_until_ms: (0..NODES_MAX).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Routes every key to one Tidewater node, even while that node is down.
    pub fn pinned(address: &str) -> Self {
        Self { is_pinned: true, ..Self::without_slots(&[address.to_owned()], true) }
    }

    /// Returns a route with the same login that never leaves these Tidewater nodes.
    pub(crate) fn confined_to(&self, addresses: &[String]) -> Self {
        Self { is_pinned: true, login: self.login.clone(), ..Self::without_slots(addresses, true) }
    }

    /// Fetches the slot map from the first address that replies. Rejects several unclustered Redis servers, because a
    /// write to one would be missing on the others.
    pub async fn open(addresses: &[String], any_answers: bool) -> io::Result<Self> {
        Self::open_as(addresses, any_answers, Login::default()).await
    }

    pub(crate) async fn open_as(addresses: &[String], any_answers: bool, login: Login) -> io::Result<Self> {
        let shared = Self { login, ..Self::without_slots(addresses, any_answers) };
        shared.ask().await?;
        if !any_answers && addresses.len() > 1 && shared.read().owners.is_empty() {
            let message = format!("{}: not a cluster: name one server", addresses.join(","));
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        Ok(shared)
    }

    /// Returns the map and updates `version` if the map has changed since that version.
    pub fn newer(&self, version: &mut u32) -> Option<Arc<Map>> {
        let now = self.version.load(Ordering::Acquire);
        if now == *version {
            return None;
        }
        *version = now;
        Some(self.read())
    }

    /// Number of nodes to which each worker needs a connection.
    pub fn owner_count(&self) -> usize {
        self.read().owner_count()
    }

    fn read(&self) -> Arc<Map> {
        self.map.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    fn put(&self, map: Map) {
        let mut held = self.map.write().unwrap_or_else(std::sync::PoisonError::into_inner);
        if **held != map {
            *held = Arc::new(map);
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Records a slot's new owner after a redirection, and returns that node's index.
    pub fn moved(&self, slot: u16, address: &str) -> usize {
        let mut map = (*self.read()).clone();
        let at = map.place(address.to_owned());
        if let Some(owner) = map.owners.get_mut(usize::from(slot)) {
            *owner = at;
        }
        self.put(map);
        usize::from(at)
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    pub fn set_away(&self, node: usize) {
        if let Some(until) = self.away_until_ms.get(node) {
            until.store(self.now_ms() + AWAY_FOR.as_millis() as u64, Ordering::Relaxed);
        }
    }

    pub fn is_away(&self, node: usize) -> bool {
        self.away_until_ms.get(node).is_some_and(|until| until.load(Ordering::Relaxed) > self.now_ms())
    }

    /// Fetches the slot map again, unless another worker has just done so.
    pub async fn refresh(&self) {
        let (now, last) = (self.now_ms(), self.refreshed_ms.load(Ordering::Relaxed));
        let due = !self.is_pinned && now >= last + REFRESH_EVERY.as_millis() as u64;
        if due && self.refreshed_ms.compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            // On failure the old map stays, and the next failed request triggers another refresh.
            let _ = self.ask().await;
        }
    }

    async fn ask(&self) -> io::Result<()> {
        let known = self.read();
        let mut last = io::Error::new(io::ErrorKind::InvalidInput, "there is no address to ask");
        for address in &known.nodes {
            match timeout(DIAL_TIMEOUT, self.ask_one(address, &known)).await {
                Ok(Ok(map)) => {
                    self.put(map);
                    return Ok(());
                }
                Ok(Err(error)) => last = io::Error::new(error.kind(), format!("{address}: {error}")),
                Err(_) => last = io::Error::new(io::ErrorKind::TimedOut, format!("{address} does not answer")),
            }
        }
        Err(last)
    }

    async fn ask_one(&self, address: &str, known: &Map) -> io::Result<Map> {
        let mut wire = Wire::open_as(address, &self.login).await?;
        let reply = wire.ask(&[b"CLUSTER", b"SLOTS"]).await?;
        Ok(match reply {
            RangeFrame::Array(entries) if !entries.is_empty() => {
                let mut map = Map { nodes: known.nodes.clone(), owners: vec![0; SLOTS] };
                for entry in &entries {
                    let (first, last, owner) = slots(&wire, entry, address)
                        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "malformed CLUSTER SLOTS reply"))?;
                    let at = map.place(owner);
                    map.owners[first..=last].fill(at);
                }
                map
            }
            // The server is standalone or has not joined a cluster yet.
            _ => Map { nodes: known.nodes.clone(), owners: Vec::new() },
        })
    }
}

/// Parses an entry of `CLUSTER SLOTS` into (first slot, last slot, owner's address).
fn slots(wire: &Wire, entry: &RangeFrame, asked: &str) -> Option<(usize, usize, String)> {
    let RangeFrame::Array(parts) = entry else { return None };
    let [RangeFrame::Integer(first), RangeFrame::Integer(last), RangeFrame::Array(owner), ..] = &parts[..] else {
        return None;
    };
    let (first, last) = (usize::try_from(*first).ok()?, usize::try_from(*last).ok()?);
    let [host, RangeFrame::Integer(port), ..] = &owner[..] else { return None };
    let host = match host {
        RangeFrame::BulkString(range) if range.0 < range.1 => wire.text(*range),
        // The server does not know its own host, so use the one that was dialled.
        _ => asked.rsplit_once(':')?.0.to_owned(),
    };
    (first <= last && last < SLOTS).then(|| (first, last, format!("{host}:{port}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::target::wire::tests::scripted;

    #[tokio::test]
    async fn slots_are_learned_and_moved() {
        const REPLY: &str =
            "*2\r\n*3\r\n:0\r\n:99\r\n*2\r\n$3\r\n1.1\r\n:7\r\n*3\r\n:100\r\n:16383\r\n*2\r\n$-1\r\n:8\r\n";
        let address = scripted(&[&[REPLY]]).await.0;
        let shared = Shared::open(std::slice::from_ref(&address), false).await.expect("a server");
        let mut version = 0;
        let map = shared.newer(&mut version).expect("the first");
        assert_eq!(map.nodes, [address, "1.1:7".into(), "127.0.0.1:8".into()]);
        assert_eq!(
            (map.owner(0), map.owner(99), map.owner(100), map.owner(16_383)),
            (Some(1), Some(1), Some(2), Some(2))
        );
        assert!(shared.newer(&mut version).is_none());
        assert_eq!(shared.moved(99, "1.1:9"), 3);
        let map = shared.newer(&mut version).expect("a newer");
        assert_eq!((map.owner(98), map.owner(99)), (Some(1), Some(3)));
        assert_eq!(shared.owner_count(), 3, "a node without slots needs no connection");
    }

    #[tokio::test]
    async fn a_server_without_slots_answers_every_key() {
        let address = scripted(&[&["-ERR This instance has cluster support disabled\r\n"]]).await.0;
        let shared = Shared::open(&[address], false).await.expect("a server");
        assert_eq!((shared.newer(&mut 0).expect("the first").owner(5), shared.owner_count()), (None, 1));
        const NO_CLUSTER: &[&str] = &["-ERR there is no cluster\r\n"];
        let two = [scripted(&[NO_CLUSTER; 2]).await.0, scripted(&[&["*0\r\n"]]).await.0];
        let refused = Shared::open(&two, false).await.err().expect("they know nothing of each other").to_string();
        assert!(refused.contains("name one server"), "{refused}");
        assert!(Shared::open(&two, true).await.is_ok(), "any of Tidewater's nodes answers");
        let nonsense = scripted(&[&["*1\r\n:5\r\n"]]).await.0;
        assert!(Shared::open(&[nonsense], false).await.is_err());
    }
}
