//! Holds back the output of background work until an fsync covers it, so that the lane need not wait for that fsync.

use std::collections::VecDeque;

use crate::data::id::NodeId;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::Traffic;
use crate::node::shard::Progress;
use crate::wire::control::HandoverMessage;
use crate::wire::message::PeerMessage;

/// Everything that one committed slice of background work tells other nodes and the control plane.
pub(crate) struct Output {
    pub sends: Vec<(NodeId, Traffic, PeerMessage)>,
    pub handovers: Vec<(NodeId, HandoverMessage)>,
    pub progress: Progress,
}

/// The outputs that wait for an fsync, in the order of their commits.
///
/// An output also waits if it merely follows one that needs an fsync, because it may rely on the same write. For
/// example, the later questions of a GC round rely on this node's own promise.
pub(crate) struct Parked<T> {
    /// Each output, with true if it needs an fsync itself.
    outputs: VecDeque<(T, bool)>,
    /// While an fsync runs, the number of outputs that were committed before it began.
    covered: Option<usize>,
    pub planted: InjectedBug,
}

impl<T> Default for Parked<T> {
    fn default() -> Self {
        Self { outputs: VecDeque::new(), covered: None, planted: InjectedBug::None }
    }
}

impl<T> Parked<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.outputs.is_empty()
    }

    /// Parks the output of a committed slice, or returns it if it may be sent at once.
    pub(crate) fn offer(&mut self, output: T, needs_sync: bool) -> Option<T> {
        if !needs_sync && self.outputs.is_empty() {
            return Some(output);
        }
        self.outputs.push_back((output, needs_sync));
        None
    }

    /// Returns true if the caller must start an fsync now, and call [`Parked::end_sync`] when it has succeeded.
    pub(crate) fn begin_sync(&mut self) -> bool {
        let begins = self.covered.is_none() && !self.outputs.is_empty();
        if begins {
            self.covered = Some(self.outputs.len());
        }
        begins
    }

    /// Returns the outputs that may be sent, now that the fsync is complete.
    pub(crate) fn end_sync(&mut self) -> Vec<T> {
        let covered = self.covered.take().unwrap_or(0);
        let is_free = |(_, needs_sync): &&(T, bool)| !needs_sync || self.planted == InjectedBug::ParkedReplyEarly;
        let free = self.outputs.iter().skip(covered).take_while(is_free).count();
        self.outputs.drain(..covered + free).map(|(output, _)| output).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_output_follows_an_fsync_that_began_after_its_commit() {
        let mut parked = Parked::default();
        assert_eq!((parked.offer(0, false), parked.begin_sync()), (Some(0), false));
        assert_eq!((parked.offer(1, true), parked.begin_sync()), (None, true));
        assert_eq!([parked.offer(2, false), parked.offer(3, true), parked.offer(4, false)], [None; 3]);
        assert_eq!((parked.begin_sync(), parked.end_sync()), (false, vec![1, 2]));
        assert_eq!((parked.begin_sync(), parked.end_sync()), (true, vec![3, 4]));
    }
}
