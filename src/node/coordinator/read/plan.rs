//! Decides whether a request reads other replicas, and how much its result depends on their replies.

/// The reason for which a request reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::node::coordinator) enum Purpose {
    /// A write that needs no stored value.
    Write,
    /// A write whose timestamp or reply must follow every write that a majority has acknowledged.
    Order,
    /// A write that has found an unsuitable local value, such as a string that is not a number, and checks it against
    /// the other replicas.
    Recheck,
    /// A write that looks for a live entry whose expiry it can adopt.
    Anchor,
    /// A write that depends on the stored value, or on the writes of its session.
    PreRead,
    Read,
}

/// The numbers of owners in a partition, in a request's read quorum, and in its smallest write quorum.
#[derive(Clone, Copy, Debug)]
pub(in crate::node::coordinator) struct Counts {
    pub owners: usize,
    pub read: usize,
    pub write: usize,
}

/// How a request reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::node::coordinator) struct ReadPlan {
    pub asks_others: bool,
    /// True if the request asks for an earlier attempt, of which any owner may know, whatever the consistency level.
    pub finds_prior_attempt: bool,
    /// True if the request continues even if too few replicas answer.
    pub is_best_effort: bool,
    /// True if the search for an earlier attempt intersects every write quorum at the request's level, and every
    /// majority.
    pub meets_all_writes: bool,
}

impl ReadPlan {
    /// `is_fresh` is true for a first attempt. `counts` is called only for a write that asks other replicas.
    #[inline]
    pub fn new(purpose: Purpose, is_fresh: bool, counts: impl FnOnce() -> Counts) -> Self {
        let finds_prior_attempt = !is_fresh && purpose != Purpose::Read;
        let asks_others = purpose != Purpose::Write || finds_prior_attempt;
        let counts = (asks_others && purpose != Purpose::Read).then(counts);
        let meets_level = counts.is_some_and(|it| it.read + it.write > it.owners);
        let meets_majorities = counts.is_some_and(|it| it.read + it.owners / 2 + 1 > it.owners);
        let is_best_effort = match purpose {
            Purpose::Read | Purpose::PreRead | Purpose::Order => false,
            Purpose::Anchor if !finds_prior_attempt => true,
            Purpose::Write | Purpose::Recheck | Purpose::Anchor => !meets_level,
        };
        let meets_all_writes = finds_prior_attempt && meets_level && meets_majorities;
        Self { asks_others, finds_prior_attempt, is_best_effort, meets_all_writes }
    }
}

#[cfg(test)]
mod tests {
    use super::Purpose::*;
    use super::*;

    #[test]
    fn a_retry_waits_for_replies_only_if_they_would_show_the_first_attempt() {
        // The purpose, the first attempt and the quorums of three owners; then the plan's fields, in order.
        for (purpose, is_fresh, (read, write), expected) in [
            (Read, true, (2, 2), [true, false, false, false]),
            (Read, false, (2, 2), [true, false, false, false]),
            (Write, true, (2, 2), [false, false, true, false]),
            (Write, false, (2, 2), [true, true, false, true]),
            (Write, false, (1, 1), [true, true, true, false]),
            (Write, false, (1, 3), [true, true, false, false]),
            (Order, true, (2, 2), [true, false, false, false]),
            (Recheck, true, (2, 2), [true, false, false, false]),
            (Recheck, true, (1, 2), [true, false, true, false]),
            (Anchor, true, (2, 2), [true, false, true, false]),
            (Anchor, false, (2, 2), [true, true, false, true]),
            (PreRead, true, (1, 1), [true, false, false, false]),
            (PreRead, false, (3, 1), [true, true, false, true]),
        ] {
            let plan = ReadPlan::new(purpose, is_fresh, || Counts { owners: 3, read, write });
            let actual = [plan.asks_others, plan.finds_prior_attempt, plan.is_best_effort, plan.meets_all_writes];
            assert_eq!(actual, expected, "{purpose:?}, {is_fresh}, {read}, {write}");
        }
    }
}
