//! Keeps R + W > N true while an absent member may serve a partition by an earlier layout.
//!
//! For example, n1 is cut off while a partition moves from n1, n2, n3 to n2, n3, n4. It still answers reads at level `one`, so a
//! write to n2, n3 and n4 has not reached `all`. Only a level that absent members cannot meet alone, and whose counterpart they
//! cannot meet either, is unaffected: that is a majority.

use super::context::RequestContext;
use super::owners;
use super::quorum::Quorum;
use super::request::InFlightRequest;
use crate::data::consistency::{Consistency, Level};
use crate::data::id::NodeId;
use crate::data::op::RequestError;
use crate::node::injected_bugs::InjectedBug;

impl InFlightRequest {
    /// Returns the absent members that this request's levels would have to include.
    fn absent_holders(&self, cx: &RequestContext) -> Vec<NodeId> {
        let (view, Consistency { read, write, .. }) = (cx.view, self.request.consistency);
        let includes = |level: Level, node: NodeId| {
            let consistency = Consistency { read: level, ..self.request.consistency };
            let quorum = Quorum::read(&consistency, owners(view, self.partition), self.zone(cx));
            match level {
                Level::All | Level::EachQuorum => true,
                Level::LocalQuorum => [self.zone(cx), quorum.local_zone()].contains(&view.zone_of(node)),
                _ => usize::from(quorum.needed()) > view.owner_count() / 2 + 1,
            }
        };
        let is_included = |node: &NodeId| {
            (self.needs.is_read() || self.needs.has_pre_read()) && includes(read, *node)
                || !self.needs.is_read() && includes(write, *node)
        };
        let heeds = cx.options.planted != InjectedBug::AbsentHoldersUncounted;
        view.absent_holders(self.partition).filter(|node| heeds && is_included(node)).collect()
    }

    fn absent_names(&self, cx: &RequestContext) -> Vec<String> {
        let name = |node| format!("{} (absent during a layout change)", cx.view.name_of(node));
        self.absent_holders(cx).into_iter().map(name).collect()
    }

    /// Fails if the request is strict, and its level would have to include an absent member.
    pub(super) fn check_absent_holders(&self, cx: &RequestContext) -> Result<(), RequestError> {
        let missing = self.absent_names(cx);
        if missing.is_empty() || !self.request.consistency.owners_only || !self.is_command() {
            return Ok(());
        }
        let reachable = cx.view.owners(self.partition).filter(|node| cx.view.is_present(*node)).count() as u8;
        Err(RequestError::Unavailable { needed: reachable + 1, reachable, missing })
    }

    /// Marks the receipt of a request that has succeeded as degraded, if its level would have to include an absent member.
    /// A strict request fails instead, which concerns one that began before the member's partitions were listed.
    pub(super) fn count_absent_holders(&mut self, cx: &RequestContext) -> Result<(), RequestError> {
        let missing = self.absent_names(cx);
        if missing.is_empty() || !self.is_command() {
            return Ok(());
        }
        let got = self.receipt.owners() as u8;
        self.receipt.needed = self.receipt.needed.max(got + 1);
        match self.request.consistency.owners_only {
            true => Err(RequestError::Timeout { needed: got + 1, got, missing, mutation: !self.needs.is_read() }),
            false => Ok(()),
        }
    }
}
