//! The client's retry policy: which node to try next, for how long, and whether a retry is allowed. All functions are
//! pure.

use std::time::Duration;

use crate::data::op::RequestError;

/// The state of one member as a candidate for the next attempt of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Hop {
    /// The member's position among the key's owners, or `None` if it is not an owner or the request has no key.
    pub owner: Option<usize>,
    /// The member is in a different zone than the client.
    pub far: bool,
    /// The cluster reports the member as up.
    pub up: bool,
    /// The member recently replied to this client. This overrides the cluster's report that it is down (`up`), which
    /// may come from a node that is itself partitioned.
    pub answers: bool,
    /// The member recently failed to reply to this client and is in its backoff period.
    pub resting: bool,
    /// The member replies, but is partitioned from other owners, is out of service, or rejects writes because of its
    /// clock.
    pub isolated: bool,
    /// The number of times that this request has failed at the member.
    pub failures: u32,
}

impl Hop {
    fn is_up(&self) -> bool {
        self.up || self.answers
    }

    /// Returns true if the member is likely not to reply at all.
    pub fn may_be_silent(&self) -> bool {
        !self.answers && (!self.up || self.resting)
    }
}

/// Returns true if `error` suggests that the node that returned it is on the minority side of a network partition: it
/// can reach, or got replies from, at most half of the owners. Timeouts count, as the first symptom of a partition.
/// Reaching a majority but not every owner does not count, because every node would report the same error.
pub fn is_isolated(error: &RequestError, replicas: u8) -> bool {
    match error {
        RequestError::Unavailable { reachable: reached, .. } => !is_most(usize::from(*reached), replicas),
        RequestError::Timeout { needed: 2.., got, .. } => !is_most(usize::from(*got), replicas),
        _ => false,
    }
}

/// Returns true if an error shows that the node called `name` itself has failed or is stopping, as opposed to another
/// node that it contacted.
pub fn is_out_of_service(error: &RequestError, name: &str) -> bool {
    match error {
        RequestError::StoreFailed { node, .. }
        | RequestError::Stopping { node }
        | RequestError::OutOfService { node, .. }
        | RequestError::Disconnected { node, .. } => node == name,
        _ => false,
    }
}

/// Returns true if `owners` is a majority of `replicas`.
pub fn is_most(owners: usize, replicas: u8) -> bool {
    owners * 2 > usize::from(replicas)
}

/// Returns the index of the member to try next, or `None` if there are no members.
///
/// Members are ranked by fewest failures of this request, then not isolated, then in the client's zone, then owning the
/// key. `spread` breaks ties, to balance load. A member that is down or in backoff is charged two failures instead of
/// being excluded, because that information may be stale. An isolated member ranks above a failed one, because it can
/// still serve requests that need no other node.
pub fn next_hop(hops: &[Hop], spread: u64) -> Option<usize> {
    let owners = hops.iter().filter(|hop| hop.owner.is_some()).count();
    // An owner that yields leaves a gap among the positions.
    let rank = |position: usize| hops.iter().filter(|hop| hop.owner.is_some_and(|other| other < position)).count();
    let turned = |position: usize, among: usize| match among as u64 {
        0 => 0,
        among => (position as u64).wrapping_add(spread) % among,
    };
    (0..hops.len()).min_by_key(|&at| {
        let hop = hops[at];
        let doubtful = !hop.is_up() || hop.resting;
        let turn = match hop.owner {
            Some(position) => turned(rank(position), owners),
            None => turned(at, hops.len()),
        };
        let failures = hop.failures.saturating_add(2 * u32::from(doubtful));
        (failures, hop.isolated, hop.far, hop.owner.is_none(), turn, at)
    })
}

/// Returns the delay before retry number `attempt`, counted from 1: uniformly distributed between zero and `base *
/// 2^(attempt - 1)`, capped at `cap` ("full jitter"). `random` is 64 random bits.
///
/// See M. Brooker, "Exponential Backoff And Jitter", AWS Architecture Blog, 2015.
pub fn backoff(attempt: u32, base: Duration, cap: Duration, random: u64) -> Duration {
    let doubled = base.saturating_mul(1_u32.checked_shl(attempt.saturating_sub(1)).unwrap_or(u32::MAX));
    let most_us = u64::try_from(doubled.min(cap).as_micros()).unwrap_or(u64::MAX);
    Duration::from_micros(random % most_us.saturating_add(1))
}

/// Returns the number of members, other than `chosen`, that appear healthy and have not failed this request.
pub fn others_to_try(hops: &[Hop], chosen: Option<usize>) -> usize {
    let is_candidate = |hop: &Hop| hop.is_up() && !hop.resting && !hop.isolated && hop.failures == 0;
    hops.iter().enumerate().filter(|(at, hop)| Some(*at) != chosen && is_candidate(hop)).count()
}

/// Returns true if retrying after a failure at member `failed` is a plain failover, which adds no load to the cluster:
/// that member is unresponsive, or replies but is cut off or out of service, and another member is healthy.
///
/// It is not a failover if all members are slow, since none then appears healthy. Nor is it if the member still answers
/// other requests: it has probably worked on this one too, so a retry would add to an overload.
pub fn is_way_round(hops: &[Hop], failed: usize) -> bool {
    let hop = hops[failed];
    (!hop.answers || hop.isolated) && others_to_try(hops, Some(failed)) > 0
}

/// The maximum number of untried members for which a call reserves a share of its time. With three owners per key, the
/// current attempt and these two cover every owner.
const OTHERS_MAX: usize = 2;

/// Returns the time limit of attempt number `attempt`, counted from 0.
///
/// The limit is `first`, doubled for each attempt, plus the time to send `payload_bytes` at 1 MB/s. An abandoned
/// attempt keeps sending, so a premature retry would compete with it for bandwidth.
///
/// If `left` is under 1.5 times that limit, the limit becomes `left`. It is then capped at an equal share of `left`
/// between this member and up to two of the `others` (healthy members not yet tried), so that two dead nodes cannot
/// fail a call that a third could serve. With a large payload, the cap allows for only one other member, as a third of
/// the time may be too short to send it.
pub fn allowance(attempt: u32, first: Duration, payload_bytes: usize, left: Duration, others: usize) -> Duration {
    let sending = Duration::from_micros(payload_bytes as u64);
    let wanted = first.saturating_mul(1_u32.checked_shl(attempt).unwrap_or(u32::MAX)).saturating_add(sending);
    let all = if left < wanted.saturating_add(wanted / 2) { left } else { wanted };
    let others_max = if sending > first { 1 } else { OTHERS_MAX };
    all.min(left / (1 + others.min(others_max) as u32))
}

/// A token bucket that limits retries, so that clients add about 10% to the load of a struggling cluster instead of
/// multiplying it.
///
/// Each first attempt adds a tenth of a token, and ten tokens accrue per second. Each retry costs one token, unless it
/// is a plain failover ([`is_way_round`]).
#[derive(Clone, Copy, Debug)]
pub struct RetryBudget {
    tenths: u64,
    tenths_max: u64,
    refilled_ms: u64,
}

const TENTHS_PER_RETRY: u64 = 10;
const MS_PER_TENTH: u64 = 10;

impl RetryBudget {
    /// Creates a full bucket of `burst` tokens. Here and in [`take`](Self::take), `now_ms` is any monotonic time in
    /// milliseconds.
    pub fn new(burst: u32, now_ms: u64) -> Self {
        let tenths = u64::from(burst.max(1)) * TENTHS_PER_RETRY;
        Self { tenths, tenths_max: tenths, refilled_ms: now_ms }
    }

    /// Adds a tenth of a retry token to the bucket. Called once per call, when its request is sent for the first time.
    pub fn handle_first_try(&mut self) {
        self.tenths = (self.tenths + 1).min(self.tenths_max);
    }

    /// Takes a token for a retry. If none is available, returns the milliseconds until one will have accrued.
    pub fn take(&mut self, now_ms: u64) -> Result<(), u64> {
        let brought = now_ms.saturating_sub(self.refilled_ms) / MS_PER_TENTH;
        self.tenths = self.tenths.saturating_add(brought).min(self.tenths_max);
        self.refilled_ms += brought * MS_PER_TENTH;
        if self.tenths < TENTHS_PER_RETRY {
            return Err((TENTHS_PER_RETRY - self.tenths) * MS_PER_TENTH);
        }
        self.tenths -= TENTHS_PER_RETRY;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn up(owner: Option<usize>) -> Hop {
        Hop { owner, up: true, ..Hop::default() }
    }

    #[test]
    fn an_owner_that_is_up_comes_first() {
        let hops = [up(None), up(Some(1)), Hop { up: false, ..up(Some(0)) }];
        for spread in 0..5 {
            assert_eq!(next_hop(&hops, spread), Some(1));
        }
        assert_eq!(next_hop(&[], 7), None);
    }

    #[test]
    fn after_a_failure_other_owners_come_before_non_owners() {
        let mut hops = [up(Some(0)), up(Some(1)), up(None)];
        let first = next_hop(&hops, 0).expect("a hop");
        hops[first].failures = 1;
        let second = next_hop(&hops, 0).expect("a hop");
        assert!(second != first && second < 2);
        hops[second].failures = 1;
        assert_eq!(next_hop(&hops, 0), Some(2));
    }

    #[test]
    fn members_reported_down_are_tried_after_the_others_fail() {
        let mut hops = [up(Some(0)), Hop { up: false, ..up(Some(1)) }, Hop { resting: true, ..up(Some(2)) }];
        let mut tried = Vec::new();
        for _ in 0..6 {
            let hop = next_hop(&hops, 0).expect("a hop");
            hops[hop].failures += 1;
            tried.push(hop);
        }
        assert_eq!(&tried[..2], [0, 0]);
        assert!(tried.contains(&1) && tried.contains(&2), "{tried:?}");
    }

    #[test]
    fn nodes_of_the_clients_zone_come_first() {
        let far = |hop: Hop| Hop { far: true, ..hop };
        let mut hops = [far(up(Some(0))), up(None), up(Some(1)), far(up(None))];
        for expected in [2, 1, 0, 3] {
            assert_eq!(next_hop(&hops, 0), Some(expected));
            hops[expected].failures = 1;
        }
    }

    #[test]
    fn owners_share_the_work() {
        let hops = [up(Some(0)), up(Some(1)), up(Some(2)), up(None)];
        let mut counts = [0; 4];
        for spread in 0..300 {
            counts[next_hop(&hops, spread).expect("a hop")] += 1;
        }
        assert_eq!(counts, [100, 100, 100, 0]);
    }

    #[test]
    fn the_other_owners_share_the_work_of_one_that_yields() {
        let hops = [up(Some(0)), up(None), up(Some(2))];
        assert_eq!([0, 1].map(|spread| next_hop(&hops, spread)), [Some(0), Some(2)]);
    }

    #[test]
    fn backoff_is_capped_and_jittered() {
        let (base, cap) = (Duration::from_millis(10), Duration::from_secs(1));
        assert_eq!(backoff(1, base, cap, u64::MAX % 10_001), backoff(1, base, cap, u64::MAX));
        for attempt in 1..100 {
            for random in [0, 1, 9_999, u64::MAX / 3, u64::MAX] {
                assert!(backoff(attempt, base, cap, random) <= cap);
            }
        }
        assert!(backoff(1, base, cap, u64::MAX) <= base);
        assert_eq!(backoff(3, base, cap, 40_000), Duration::from_millis(40));
    }

    #[test]
    fn attempts_get_longer_and_the_last_gets_the_remaining_time() {
        let first = Duration::from_secs(1);
        assert_eq!(allowance(0, first, 0, Duration::from_secs(20), 0), first);
        assert_eq!(allowance(2, first, 0, Duration::from_secs(20), 0), Duration::from_secs(4));
        assert_eq!(allowance(0, first, 0, Duration::from_millis(1_400), 0), Duration::from_millis(1_400));
        assert_eq!(allowance(60, first, 0, Duration::from_secs(3), 0), Duration::from_secs(3));
        assert_eq!(allowance(0, Duration::MAX, 0, Duration::MAX, 0), Duration::MAX);
        assert_eq!(allowance(0, first, 0, Duration::from_secs(20), 9), first);
        assert_eq!(allowance(0, first, 0, Duration::from_millis(1_500), 2), Duration::from_millis(500));
        assert_eq!(allowance(1, first, 0, Duration::from_millis(1_000), 1), Duration::from_millis(500));
        assert_eq!(allowance(0, first, 0, Duration::from_millis(1_500), 9), Duration::from_millis(500));
    }

    #[test]
    fn a_large_payload_is_given_time_to_be_sent() {
        let (first, eight_mib) = (Duration::from_millis(400), 8_usize << 20);
        let sending = Duration::from_micros(eight_mib as u64);
        assert_eq!(allowance(0, first, eight_mib, Duration::from_secs(60), 2), first + sending);
        assert_eq!(allowance(1, first, eight_mib, Duration::from_secs(60), 1), first * 2 + sending);
        // With the default timeout of 2 s. Sending 8 MiB at 100 Mbit/s takes 0.7 s.
        assert_eq!(allowance(0, first, eight_mib, Duration::from_secs(2), 2), Duration::from_secs(1));
        assert_eq!(allowance(1, first, eight_mib, Duration::from_secs(1), 0), Duration::from_secs(1));
        assert_eq!(allowance(0, first, 1_000, Duration::from_secs(2), 2), Duration::from_millis(401));
    }

    #[test]
    fn only_healthy_members_count_as_alternatives() {
        let hops = [up(Some(0)), Hop { failures: 1, ..up(None) }, Hop { up: false, ..up(None) }, up(None)];
        assert_eq!(others_to_try(&hops, Some(0)), 1);
        assert_eq!(others_to_try(&hops, Some(1)), 2);
        assert_eq!(others_to_try(&hops, None), 2);
        assert_eq!(others_to_try(&[Hop { resting: true, ..up(None) }], None), 0);
    }

    #[test]
    fn failover_is_free_only_while_other_members_are_healthy() {
        let well = Hop { answers: true, ..up(None) };
        let failed = |hop: Hop| Hop { failures: 1, ..hop };
        let silent = Hop { resting: true, ..up(None) };
        assert!(is_way_round(&[failed(silent), well, well], 0), "the member is unreachable");
        assert!(is_way_round(&[well, failed(Hop { isolated: true, ..well }), silent], 1), "the member is partitioned");
        assert!(!is_way_round(&[failed(silent), silent, silent], 0), "all are too slow");
        assert!(!is_way_round(&[failed(well), well, well], 0), "it answers others in time");
    }

    #[test]
    fn only_an_error_about_the_node_itself_marks_it_out_of_service() {
        let failed =
            |node: &str| RequestError::StoreFailed { node: node.into(), cause: "broken".into(), mutation: false };
        assert!(is_out_of_service(&failed("n1"), "n1") && !is_out_of_service(&failed("n2"), "n1"));
        assert!(is_out_of_service(&RequestError::Stopping { node: "n1".into() }, "n1"));
        assert!(!is_out_of_service(&RequestError::overloaded("n1"), "n1"));
    }

    #[test]
    fn sustained_retries_are_a_tenth_of_first_attempts() {
        let mut budget = RetryBudget::new(5, 0);
        let burst = (0..100).filter(|_| budget.take(0).is_ok()).count();
        assert_eq!(burst, 5);
        assert_eq!(budget.take(0), Err(100));
        for _ in 0..30 {
            budget.handle_first_try();
        }
        assert_eq!((0..100).filter(|_| budget.take(0).is_ok()).count(), 3);
        assert_eq!((0..100).filter(|_| budget.take(200).is_ok()).count(), 2, "ten tokens accrue per second");
        assert_eq!(
            (0..100).filter(|_| budget.take(1_000_000).is_ok()).count(),
            5,
            "and no more than the burst is kept"
        );
    }
}
