//! Decides whether one owner's answer about the consumers of a group holds for all owners that were asked.

use crate::data::mutation::Delta;
use crate::data::object::Object;
use crate::data::path::Component;
use crate::node::types::walk::OwnerReply;
use crate::wire::indexed::holdings::Holdings;

/// An owner's answer, with that owner's expiry rows.
#[derive(Debug)]
pub(super) struct Surveyed {
    pub holdings: Holdings,
    expiries: Object,
}

impl Surveyed {
    /// Returns the answer on which all owners agree.
    pub fn agreed(holdings: Holdings) -> Self {
        Self { holdings, expiries: Object::default() }
    }

    /// Returns the answer of an owner that has all pending entries and removals of the others. Leaves only the replies' expiry rows.
    pub fn among(mut replies: Vec<OwnerReply>, hinted: &[Delta]) -> Option<Self> {
        let answers: Option<Vec<Holdings>> = replies.iter().map(|reply| reply.2?.holdings().cloned()).collect();
        replies.iter_mut().for_each(|(rows, ..)| rows.retain(|path, _| path.component == Component::Deadline));
        let mut answers = answers.filter(|_| hinted.is_empty())?;
        let has_all = |at: &usize| {
            let mut others = answers.iter().zip(&replies);
            others.all(|(other, (_, context, _))| other.digest == answers[*at].digest || replies[*at].1.covers(context))
        };
        let at = answers.iter().position(|answer| answer.is_unfinished).or_else(|| (0..answers.len()).find(has_all))?;
        Some(Self { holdings: answers.swap_remove(at), expiries: Object { rows: replies[at].0.clone() } })
    }

    /// Returns true if the answer counts no expired entry. The `merged` rows lack an expiry that another owner has collected.
    pub fn is_live(&self, merged: &Object, wall_ms: u64) -> bool {
        let is_alive =
            |generation| [merged, &self.expiries].iter().all(|rules| rules.is_alive(generation, None, wall_ms));
        self.holdings.generations.iter().copied().all(is_alive)
    }
}
