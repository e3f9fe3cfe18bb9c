//! The reasons for which a checker may waive one of the store's guarantees.
//!
//! A checker may excuse only what the users' manual excuses, or what no protocol could avoid. It does so through
//! [`World::exempts`], so that a batch of seeds can report how often each exemption was used.

use std::cell::RefCell;
use std::collections::BTreeSet;

use super::history::Call;
use super::world::World;
use crate::data::id::hash64;

/// The justification of an exemption.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Basis {
    /// A page of the users' manual, and the heading of the section that states the limit.
    Manual(&'static str, &'static str),
    /// The reason why no protocol could do better.
    Unavoidable(&'static str),
}

/// Defines the enum, its names and its justifications from one list, so that they cannot disagree.
macro_rules! exemptions {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $basis:ident $arguments:tt;)+) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub(crate) enum Exemption { $($(#[$doc])* $variant),+ }

        impl Exemption {
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name),+ }
            }

            pub fn basis(self) -> Basis {
                match self { $(Self::$variant => Basis::$basis $arguments),+ }
            }
        }
    };
}

exemptions! {
    /// A write or removal is gone.
    AllCopiesLost = "all_copies_lost", Unavoidable("every disk that held the write has lost it");
    /// Two quorums need not intersect, because a node that held the key lost data between them.
    CopyLost = "copy_lost", Manual("exceptions.md", "An acknowledged write is lost");
    /// A removal found an entry gone, and the earlier removal was then lost.
    EarlierRemovalLost = "earlier_removal_lost", Manual("exceptions.md", "A deleted value returns");
    /// A removal need not have read an earlier write, because their levels do not intersect.
    UnseenWrite = "unseen_write", Manual("data-types.md", "Removals");
    /// An owner that has missed an earlier write still returns a removed entry.
    LaggingOwner = "lagging_owner", Manual("data-types.md", "Removals");
    /// A write ran twice, and another request saw only the attempt that was not acknowledged, or came between the two.
    RepeatedWrite = "repeated_write", Manual("consistency.md", "Retries");
    /// The operation ID of an increment was lost with a disk.
    IncrementCountedTwice = "increment_counted_twice", Manual("consistency.md", "Retries");
    /// A full sync has given an owner the ID of a retried write, but only a part of its effect.
    RetryWithFewCopies = "retry_with_few_copies", Manual("consistency.md", "Retries");
    /// A retry fails because the reply to the first attempt is out of reach.
    FirstReplyMissing = "first_reply_missing", Manual("consistency.md", "Retries");
    /// A read may count the increments twice that its receipt reports as `doubted`.
    DoubtedIncrements = "doubted_increments", Manual("data-types.md", "Counters");
    /// Earlier increments stay on top of a `SET` that too few owners stored.
    WeakReset = "weak_reset", Manual("data-types.md", "Counters");
    /// One change of a TTL lets an entry expire, and a concurrent one does not.
    ConcurrentExpiry = "concurrent_expiry", Manual("data-types.md", "Expiry");
    /// An entry expires with the TTL of a deleted key, at a level that need not reach an owner that knows better.
    UnseenDeletion = "unseen_deletion", Manual("data-types.md", "Expiry");
    /// An entry expires with an emptied key's TTL that no removal has closed, because several nodes have added to the key at once.
    InheritedExpiry = "inherited_expiry", Manual("data-types.md", "Expiry");
    /// A node's total outlives an expiry as a whole, because its last increment came later.
    SurvivingTotal = "surviving_total", Manual("data-types.md", "Expiry");
    /// A rate limiter's key never expires.
    LimiterWithoutTtl = "limiter_without_ttl", Unavoidable("a client that misses the reply 1, or whose EXPIRE fails, sets no TTL");
    /// A rate limiter's key never expires, because an addition followed the expiry while the `EXPIRE` was in flight or across a network partition.
    SurvivorWithoutTtl = "survivor_without_ttl", Manual("data-types.md", "Expiry");
    /// A set stays beside one of two concurrent strings.
    SeveralTypes = "several_types", Manual("data-types.md", "Keys with several types");
    /// A `PFADD` keeps the elements of a block that a concurrent `DEL` removes.
    RewrittenSketch = "rewritten_sketch", Manual("data-types.md", "HyperLogLogs");
    /// A pop took an element, and its client was told of an unknown outcome, or got no reply.
    PopReplyLost = "pop_reply_lost", Manual("data-types.md", "Lists");
    /// Two coordinators hand out one element.
    PoppedTwice = "popped_twice", Manual("data-types.md", "Lists");
    /// The length of a long list is wrong.
    EstimatedLength = "estimated_length", Manual("data-types.md", "Lists");
    /// An entry arrives behind one with a higher ID, through a second coordinator or at a weak read level.
    LateEntry = "late_entry", Manual("streams.md", "Guarantees");
    /// Two coordinators deliver one entry to a consumer group.
    DeliveredTwice = "delivered_twice", Manual("streams.md", "Guarantees");
    /// A range omits a member whose score is changing.
    InexactRange = "inexact_range", Manual("data-types.md", "Sorted sets");
    /// A session reads stale data of a key that its token no longer remembers exactly.
    FoldedToken = "folded_token", Manual("consistency.md", "Sessions");
    /// A transaction or script that is not serial fails, is not isolated, or is applied in part after several faults.
    DefaultUnit = "default_unit", Manual("transactions-and-scripts.md", "Default transactions and scripts");
    /// A restore undoes the serial writes after its backup.
    Restore = "restore", Manual("backup.md", "Contents of a backup");
    /// A write fails while an owner receives a full sync, and no fallback node exists.
    FullSync = "full_sync", Manual("consistency.md", "Availability in a network partition");
    /// A node that owns no copy refuses a pop, because it finds no owner that can run it.
    PopWithoutOwner = "pop_without_owner", Manual("consistency.md", "Availability in a network partition");
    /// A rule that depends on time meets a clock whose error exceeds the times in question.
    WrongClock = "wrong_clock", Manual("failures.md", "Clocks");
    /// A node acts against a vote, a promise, a cluster record or a hand-off that it no longer knows.
    ForgottenState = "forgotten_state", Unavoidable("a node cannot act on state that it has lost with its disk");
    /// An evicted node that is cut off answers a request that needs one replica, because it has not learned the key's serial policy.
    EvictedNode = "evicted_node", Manual("exceptions.md", "A node starts from old state");
    /// Garbage collection proceeds without a fenced member.
    FencedMember = "fenced_member", Manual("failures.md", "Deletes and long absences");
    /// A sweep during an outage removes a value that the returning owner has just received.
    ExpiredOnArrival = "expired_on_arrival", Unavoidable("a node cannot extend a value that expired before it could arrive");
    /// The simulator withholds the loss of a disk that could destroy a vote of the cluster.
    VotesAtRisk = "votes_at_risk", Manual("consistency.md", "Serial");
}

impl Exemption {
    /// Returns the name of the coverage counter.
    pub fn counter(self) -> String {
        format!("exempt_{}", self.name())
    }
}

/// The exemptions that a run has used, each with a number that identifies the excused operation or event.
#[derive(Default)]
pub(super) struct Uses(RefCell<BTreeSet<(Exemption, u64)>>);

impl Uses {
    pub fn take(&self) -> impl Iterator<Item = Exemption> + use<> {
        self.0.take().into_iter().map(|(exemption, _)| exemption)
    }
}

impl World {
    /// Returns `applies`. If it is true, the run counts the exemption once for `call`, however many rules it waives.
    pub(crate) fn exempts(&self, exemption: Exemption, call: &Call, applies: bool) -> bool {
        applies && self.exempts_event(exemption, hash64(&call.op_id().0), true)
    }

    /// Like [`Self::exempts`], for an event that is no call, and that `number` identifies.
    pub(crate) fn exempts_event(&self, exemption: Exemption, number: u64, applies: bool) -> bool {
        if applies {
            self.exemptions.0.borrow_mut().insert((exemption, number));
        }
        applies
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    macro_rules! pages {
        ($($name:literal),+) => { [$(($name, include_str!(concat!("../../docs/", $name)))),+] };
    }

    #[test]
    fn every_exemption_names_a_section_of_the_manual_or_a_reason() {
        let pages = pages!(
            "backup.md",
            "consistency.md",
            "data-types.md",
            "exceptions.md",
            "failures.md",
            "redis-compatibility.md",
            "streams.md",
            "transactions-and-scripts.md"
        );
        for exemption in Exemption::ALL {
            match exemption.basis() {
                Basis::Manual(page, heading) => {
                    let (_, text) = pages.iter().find(|(name, _)| *name == page).expect("a page of the manual");
                    let mut headings = text.lines().filter_map(|line| line.strip_prefix("##"));
                    assert!(
                        headings.any(|line| line.trim_start_matches(['#', ' ']) == heading),
                        "{exemption:?} cites {heading:?}, which {page} lacks"
                    );
                    assert_ne!(heading, "Known defects", "{exemption:?} excuses a defect");
                }
                Basis::Unavoidable(reason) => assert!(!reason.is_empty(), "{exemption:?} gives no reason"),
            }
        }
    }
}
