//! The state and the queues that connect the control and admin tasks to the rest of the node.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};

use crate::data::id::NodeId;
use crate::host::backup::BackupPort;
use crate::host::clock;
use crate::host::locks::lock;
use crate::host::options::NodeConfig;
use crate::net::link::Link;
use crate::node::control::ControlState;
use crate::node::handover::Progress;
use crate::ring::layout::Layout;
use crate::ring::record::{Command, CommandError, Record};
use crate::ring::view::View;
use crate::wire::admin::{AdminReply, AdminRequest};
use crate::wire::client::ServerFrame;
use crate::wire::codec;
use crate::wire::control::ControlMessage;
use crate::wire::frame::Class;

/// The most control messages that may wait. Further ones are dropped, and their senders repeat them.
const MESSAGES_MAX: usize = 1_024;
/// The most admin requests that may wait. Further ones are refused.
const REQUESTS_MAX: usize = 64;
/// A frontend's command waits for its turn, and then for the other members, in at most this many pauses each.
const PAUSES_MAX: usize = 100;
const PAUSE: Duration = Duration::from_millis(20);

/// The stored cluster record and this node's progress in any layout change, as the control task last published them.
#[derive(Clone)]
pub(in crate::host) struct Snapshot {
    /// The cluster record. While the cluster has its first layout, the members' addresses are replaced by those in the
    /// configured layout or, without one, in the layout that the cluster is changing to or from.
    pub record: Arc<Record>,
    /// The view of `record`, with every member down.
    pub view: Arc<View>,
    /// True if this node has finished the current phase of a layout change.
    pub is_done: bool,
    pub is_retired: bool,
    /// The monotonic time at which this process adopted `record`, and the bulk-transfer bytes it had received by then.
    pub began_us: u64,
    pub page_bytes_before: u64,
}

impl Snapshot {
    /// Builds the snapshot of a new record. This builds placement tables, which is slow. `configured` is the layout in
    /// the configuration file, if there is one.
    pub(super) fn new(state: &ControlState, configured: Option<&Layout>, page_bytes_before: u64) -> Self {
        let record = state.record.clone().with_current_addresses(configured);
        let (view, record) = (Arc::new(View::of_record(&record)), Arc::new(record));
        Self {
            record,
            view,
            is_done: false,
            is_retired: state.is_retired,
            began_us: clock::mono_us(),
            page_bytes_before,
        }
    }
}

/// The client that waits for the reply to an admin request.
pub(super) struct AdminCaller {
    pub link: Link,
    ticket: u64,
}

impl AdminCaller {
    pub(super) fn reply(self, reply: AdminReply) {
        let frame = codec::encode_message(&ServerFrame::Admin { ticket: self.ticket, reply });
        if let Err(error) = self.link.send(Class::Foreground, &frame) {
            tracing::debug!(client = self.link.peer().name(), %error, "the reply to an admin request was not sent");
        }
    }
}

/// The sender of a command, which waits for its outcome.
pub(super) enum Submitter {
    Admin(AdminCaller),
    /// A frontend of this node, which has checked and audited its client.
    Frontend(oneshot::Sender<Result<(), CommandError>>),
}

impl Submitter {
    pub(super) fn reply(self, outcome: Result<(), CommandError>) {
        match self {
            Self::Admin(caller) => caller.reply(outcome.map_or_else(AdminReply::Refused, |()| AdminReply::Done)),
            Self::Frontend(sender) => drop(sender.send(outcome)),
        }
    }
}

/// The receiving ends of a [`ControlPort`]'s queues.
pub(in crate::host) struct ControlInputs {
    pub(super) messages: mpsc::Receiver<(NodeId, ControlMessage)>,
    pub(super) requests: mpsc::Receiver<(AdminCaller, AdminRequest)>,
    pub(super) commands: mpsc::Receiver<(Submitter, Command)>,
}

/// The interface of the control and admin tasks. No method blocks.
pub(in crate::host) struct ControlPort {
    messages: mpsc::Sender<(NodeId, ControlMessage)>,
    requests: mpsc::Sender<(AdminCaller, AdminRequest)>,
    commands: mpsc::Sender<(Submitter, Command)>,
    /// The latest epoch with which the shards of all members that are up are known to work.
    pub(super) common_epoch: AtomicU64,
    /// The number of damaged partitions that this node deleted when it started.
    pub(in crate::host) partitions_repaired: AtomicU64,
    /// The peers that get this node's epoch at the next tick. Only recently linked peers are added, so it stays small.
    to_greet: Mutex<BTreeSet<NodeId>>,
    /// Each lane's progress as of its latest commit.
    progress: Vec<Mutex<Progress>>,
    page_bytes: AtomicU64,
    is_listening: AtomicBool,
    is_founding: AtomicBool,
    snapshot: watch::Sender<Snapshot>,
    backups: BackupPort,
}

impl ControlPort {
    pub(in crate::host) fn new(config: &NodeConfig, state: &ControlState, lanes: usize) -> (Arc<Self>, ControlInputs) {
        let (message_sender, messages) = mpsc::channel(MESSAGES_MAX);
        let (request_sender, requests) = mpsc::channel(REQUESTS_MAX);
        // The control plane works on one command at a time, so a longer queue would only delay the refusal.
        let (command_sender, commands) = mpsc::channel(1);
        let port = Self {
            messages: message_sender,
            requests: request_sender,
            commands: command_sender,
            common_epoch: AtomicU64::new(0),
            partitions_repaired: AtomicU64::new(0),
            to_greet: Mutex::default(),
            progress: (0..lanes).map(|_| Mutex::default()).collect(),
            page_bytes: AtomicU64::new(0),
            is_listening: AtomicBool::new(false),
            is_founding: AtomicBool::new(false),
            snapshot: watch::Sender::new(Snapshot::new(state, config.first_layout(), 0)),
            backups: BackupPort::default(),
        };
        (Arc::new(port), ControlInputs { messages, requests, commands })
    }

    pub(in crate::host) fn backups(&self) -> &BackupPort {
        &self.backups
    }

    /// Queues a peer's control message.
    pub(in crate::host) fn receive(&self, from: NodeId, message: ControlMessage) {
        drop(self.messages.try_send((from, message)));
    }

    /// Queues an admin request. The reply is sent on `link`.
    pub(in crate::host) fn ask(&self, link: &Link, ticket: u64, request: AdminRequest) {
        if let Err(refused) = self.requests.try_send((AdminCaller { link: link.clone(), ticket }, request)) {
            refused.into_inner().0.reply(AdminReply::Refused(CommandError::Busy));
        }
    }

    /// Queues a command for the control task.
    pub(super) fn submit(&self, submitter: Submitter, command: Command) {
        match self.commands.try_send((submitter, command)) {
            Ok(()) => {}
            Err(TrySendError::Full((submitter, _))) => submitter.reply(Err(CommandError::Busy)),
            // The control task ends when the store stops.
            Err(TrySendError::Closed((submitter, _))) => submitter.reply(Err(CommandError::NotAVoter)),
        }
    }

    /// Carries out a frontend's command. Many instances of an application may send the same one as they start.
    pub(in crate::host) async fn run(&self, command: Command) -> Result<(), CommandError> {
        for pauses_left in (0..PAUSES_MAX).rev() {
            if self.snapshot().record.reflects(&command) {
                break;
            }
            let (sender, outcome) = oneshot::channel();
            self.submit(Submitter::Frontend(sender), command.clone());
            match outcome.await.unwrap_or(Err(CommandError::Undecided)) {
                Ok(()) => break,
                Err(CommandError::Busy) if pauses_left > 0 => tokio::time::sleep(PAUSE).await,
                Err(error) => return Err(error),
            }
        }
        // The client's next command may go to any member.
        let record = self.snapshot().record;
        for _ in 0..PAUSES_MAX {
            if !record.is_stable() || self.common_epoch.load(Ordering::SeqCst) >= record.epoch {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Schedules sending this node's epoch (revision of the cluster record) to a peer that has just connected or whose
    /// message a shard rejected. The node with the older record then receives the newer one.
    pub(in crate::host) fn greet(&self, peer: NodeId) {
        lock(&self.to_greet).insert(peer);
    }

    pub(super) fn take_peers_to_greet(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut lock(&self.to_greet))
    }

    /// Records a lane's progress in the layout change. The batch that made the progress must already be committed.
    pub(in crate::host) fn set_progress(&self, lane: usize, progress: Progress) {
        *lock(&self.progress[lane]) = progress;
    }

    /// Returns the sum of the lanes' progress in `epoch`. A lane that is in another epoch is not done.
    pub(in crate::host) fn progress(&self, epoch: u64) -> Progress {
        Progress::of_node(epoch, self.progress.iter().map(|lane| lock(lane).clone()))
    }

    /// Counts a received page of a bulk transfer.
    pub(in crate::host) fn count_page(&self, bytes: usize) {
        self.page_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the total size of the bulk-transfer pages that this process has received.
    pub(in crate::host) fn page_bytes(&self) -> u64 {
        self.page_bytes.load(Ordering::Relaxed)
    }

    /// Returns true while this node, as the only member of its record, waits for former members to dial it.
    pub(in crate::host) fn is_listening(&self) -> bool {
        self.is_listening.load(Ordering::SeqCst)
    }

    pub(super) fn set_listening(&self, is_listening: bool) {
        self.is_listening.store(is_listening, Ordering::SeqCst);
    }

    /// Returns true while this node waits for the members of its new cluster to meet.
    pub(in crate::host) fn is_founding(&self) -> bool {
        self.is_founding.load(Ordering::SeqCst)
    }

    pub(super) fn set_founding(&self, is_founding: bool) {
        self.is_founding.store(is_founding, Ordering::SeqCst);
    }

    pub(in crate::host) fn snapshot(&self) -> Snapshot {
        self.snapshot.borrow().clone()
    }

    /// Returns a receiver that is notified of each new record.
    pub(in crate::host) fn snapshots(&self) -> watch::Receiver<Snapshot> {
        self.snapshot.subscribe()
    }

    pub(super) fn publish(&self, snapshot: Snapshot) {
        self.snapshot.send_replace(snapshot);
    }

    /// Updates [`Snapshot::is_done`] without notifying the receivers.
    pub(super) fn set_done(&self, is_done: bool) {
        self.snapshot.send_if_modified(|snapshot| {
            snapshot.is_done = is_done;
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::options::TlsConfig;
    use crate::ring::record::tests::layout;

    #[test]
    fn configured_addresses_count_only_while_the_first_layout_serves_reads() {
        let first = layout(2, &["a", "b"]);
        let mut configured = first.clone();
        configured.members[1].quic = "moved:1".into();
        let record = Record::first(first.clone());
        assert_eq!(record.clone().with_current_addresses(Some(&configured)).layout, configured);
        let later = Record { layout: first.successor(), ..record };
        assert_eq!(later.clone().with_current_addresses(Some(&configured)), later);
    }

    #[test]
    fn a_node_is_done_only_when_every_lane_has_finished_the_epoch() {
        let config = NodeConfig::new("c".into(), "a".into(), "data".into(), TlsConfig::default(), layout(1, &["a"]));
        let (port, _) = ControlPort::new(&config, &ControlState::new(Record::first(config.layout.clone())), 2);
        let done = |epoch| Progress { epoch, is_done: true, partitions: 3, ..Progress::default() };
        port.set_progress(0, done(4));
        port.set_progress(1, done(3));
        assert_eq!(port.progress(4), Progress { is_done: false, ..done(4) });
        port.set_progress(1, done(4));
        assert_eq!(port.progress(4), Progress { partitions: 6, ..done(4) });
    }
}
