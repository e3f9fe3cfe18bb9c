//! The rules of sessions: what a token demands of a request, and what the reply adds to the token.
//!
//! `coordinator::confirm::bounds` applies these rules, and `docs/design/sessions.md` explains them.

use super::anti_entropy::AntiEntropy;
use super::replica::{Overlay, Replica};
use crate::data::context::{Context, Interval};
use crate::data::id::{Incarnation, NodeId, Partition};
use crate::data::op::Key;
use crate::data::terms::TermsError;
use crate::data::token::{Dots, KeyGroup, Routes, SessionToken};
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::serial::Place;

/// Refuses a token of another cluster, and one whose time is more than `ahead_max_ms` after `wall_ms`.
pub(crate) fn check(token: &SessionToken, view: &View, wall_ms: u64, ahead_max_ms: u64) -> Result<(), TermsError> {
    if !token.is_from(view.origin()) {
        let cause = "it comes from another cluster, or from before a restore; start a new session";
        return Err(TermsError::BadSession(cause.into()));
    }
    match token.time_ms().saturating_sub(wall_ms) {
        ahead_ms if ahead_ms > ahead_max_ms => Err(TermsError::BadSession(format!(
            "its time is {ahead_ms} ms in the future, and clock_ahead_max allows {ahead_max_ms} ms; check the nodes' clocks"
        ))),
        _ => Ok(()),
    }
}

/// Returns the token after a serial command, which has seen all positions up to its own.
pub(crate) fn after_serial(mut token: SessionToken, view: &View, partition: Partition, place: Place) -> SessionToken {
    let positions = Interval { incarnation: Incarnation::SERIAL, first: 1, last: place.position };
    token.advance(view.origin(), view.epoch(), place.time_ms);
    token.add(KeyGroup::whole(partition), Dots::from_iter([positions]), 0, view.epoch());
    token
}

/// Returns the routes that end at `owner` while all nodes are up. Bit 0 stands for clients that send each request to
/// its first owner. The other bits stand for the clients of the first 63 members: a member serves a session itself, or
/// else asks the first owner in its zone, or else the first owner.
pub(crate) fn routes(view: &View, partition: Partition, owner: NodeId) -> Routes {
    let first = view.owners(partition).next();
    let end = |member: NodeId| match view.is_owner(partition, member) {
        true => Some(member),
        false => view.owners(partition).find(|node| view.zone_of(*node) == view.zone_of(member)).or(first),
    };
    let ends = std::iter::once(first).chain(view.layout.members.iter().map(|member| end(member.id)));
    ends.zip(0..Routes::BITS).map(|(end, bit)| Routes::from(end == Some(owner)) << bit).sum()
}

/// What a session's request needs from other nodes, because the local replica does not satisfy its token.
pub(crate) struct Demand {
    /// The number of owners that must reply and must not be bootstrapping. One such owner has the stable dots, which
    /// tokens omit. A majority also has the writes below the floor.
    pub owners: usize,
    /// The token's dots that the local replica lacks.
    pub dots: Dots,
}

/// One shard's knowledge of the dots that the holders of its partitions have applied.
pub(crate) struct Holders<'a> {
    pub me: NodeId,
    pub view: &'a View,
    pub replica: &'a Replica,
    pub reports: &'a AntiEntropy,
}

impl Holders<'_> {
    /// Returns the causal context of each holder, or `None` where it is not known.
    fn contexts(&self, partition: Partition) -> impl Iterator<Item = Option<&Context>> {
        self.view.holders(partition).map(move |node| match node == self.me {
            true => self.own(partition),
            false => self.reports.told_by(node, partition),
        })
    }

    fn own(&self, partition: Partition) -> Option<&Context> {
        self.replica.loaded(partition).map(|state| &state.seen)
    }

    fn is_stable(&self, partition: Partition, dots: &Dots) -> bool {
        self.contexts(partition).all(|context| context.is_some_and(|context| dots.is_within(context)))
    }

    /// Returns those of `dots` that some holder may lack.
    fn unstable(&self, partition: Partition, dots: Dots) -> Dots {
        let mut unstable = Dots::default();
        for context in self.contexts(partition) {
            let Some(context) = context else { return dots };
            unstable.join(&dots.without(context));
        }
        unstable
    }

    /// Extends a token by a request for `key` that has `read` and `written` these dots, and is answered at `wall_ms`.
    pub fn extend(
        &self,
        overlay: &Overlay,
        token: &mut SessionToken,
        (partition, key): (Partition, &Key),
        (read, written): (Dots, Dots),
        wall_ms: u64,
    ) -> Result<(), StoreError> {
        let epoch = self.view.epoch();
        let read = Replica::dots_of_key(overlay, partition, key, self.unstable(partition, read))?;
        // Other partitions are worth examining only if their entries compete for space.
        let grows = !read.is_empty() || !written.is_empty();
        token.advance(self.view.origin(), epoch, wall_ms);
        token.drop_stable(|at, dots| (grows || at == partition) && self.is_stable(at, dots));
        for dots in [read, written].into_iter().filter(|dots| !dots.is_empty()) {
            let is_here = self.own(partition).is_some_and(|own| dots.is_within(own));
            let routes = if is_here { routes(self.view, partition, self.me) } else { 0 };
            token.add(KeyGroup::of(partition, key), dots, routes, epoch);
        }
        Ok(())
    }

    /// Records in a token that another coordinator has extended which of the partition's entries this owner has too.
    pub fn confirm(&self, token: &mut SessionToken, partition: Partition) {
        if let Some(own) = self.own(partition).filter(|_| self.view.is_owner(partition, self.me)) {
            let routes = routes(self.view, partition, self.me);
            token.add_routes(partition, routes, self.view.epoch(), |dots| dots.is_within(own));
        }
    }
}
