//! Gives the requests of other workloads a fallback level and policies with levels, in plans with the letter `F`.
//!
//! The client works out what each request must get from the table below, without the node's code. The history then records the
//! weakest consistency at which any attempt may run, so that every checker holds the request to that.

use std::collections::BTreeMap;

use super::level_load::PlannedRequest;
use super::load;
use super::plan::Plan;
use super::random::Random;
use crate::data::choices::{Choice, Choices};
use crate::data::collect::CollectTree;
use crate::data::consistency::{Consistency, Level};
use crate::data::id::Namespace;
use crate::ring::policy::Policy;

/// The letters of the keys that a client uses when it draws `F`.
pub(crate) const OWN_KEYS: &[u8] = b"crsh";
/// The letters of the keys whose checkers allow any consistency.
const ELIGIBLE: &[u8] = b"cdtrsfmhiuvxzwpgyVGABQY";

const ONE: Level = Level::Count(1);

/// The policies, in the order in which they apply.
fn table() -> [(&'static str, Choices); 5] {
    let none = Choices::default();
    [
        ("r0", Choices { read: Some(Level::All), owners_only: Some(true), ..none }),
        ("r", Choices { write: Some(ONE), fallback: Choice::On(ONE), ..none }),
        ("c", Choices { write: Some(Level::All), fallback: Choice::On(ONE), ..none }),
        ("s", Choices { read: Some(ONE), write: Some(ONE), ..none }),
        ("B", Choices { max_age_ms: Choice::On(500), fallback: Choice::On(Level::Any), ..none }),
    ]
}

pub(crate) fn is_on(plan: &Plan) -> bool {
    plan.kinds.contains(&b'F')
}

/// Returns the policies of a cluster that starts at the latest version.
pub(crate) fn policies(plan: &Plan) -> BTreeMap<Policy, Choices> {
    let all = table().into_iter().filter(|_| is_on(plan));
    all.map(|(prefix, choices)| (Policy::new(Namespace::default(), prefix), choices)).collect_tree()
}

/// The options that a simulated client sends with a request, and those that must apply after the key's policy is added.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wish {
    pub own: Choices,
    pub own_max_age_ms: Option<u64>,
    /// The consistency of a reply that is not degraded.
    pub expected: Consistency,
    pub fallback: Option<Level>,
}

/// Draws the options that a request names, and changes `step` to the least that the request is promised. Returns `None` for a
/// request that bypasses the policies, as a node's own requests do.
pub(crate) fn draw_wish(
    random: &mut Random,
    plan: &Plan,
    has_policies: bool,
    step: &mut PlannedRequest,
) -> Option<Wish> {
    if step.terms.serial.is_some() || !ELIGIBLE.contains(&step.key.bytes[0]) || random.chance(200_000) {
        return None;
    }
    let mut own = match random.below(5) {
        0 | 1 => Choices::exactly(load::consistency(random, plan.replicas, plan.zones)),
        2 => Choices { write: Some(*random.pick(&[Level::Quorum, Level::All])), ..Choices::default() },
        _ => Choices::default(),
    };
    let fallbacks = [ONE, ONE, ONE, Level::Any, Level::Quorum].map(Choice::On);
    own.fallback =
        if random.chance(600_000) { *random.pick(&fallbacks) } else { *random.pick(&[Choice::Open, Choice::Off]) };
    let own_max_age_ms = step.terms.max_age_ms.filter(|_| random.chance(500_000));

    let covering =
        table().into_iter().find(|(prefix, _)| has_policies && step.key.bytes.starts_with(prefix.as_bytes()));
    let policy = covering.map(|(_, choices)| choices).unwrap_or_default();
    let expected = own.consistency(policy.consistency(Consistency::default()));
    let says_nothing = !own.names_replicas() && own_max_age_ms.is_none();
    let fallback = if own.fallback == Choice::Open && says_nothing { policy.fallback } else { own.fallback }.value();
    let policy_age_ms = policy.max_age_ms.value().filter(|_| step.op.is_read() && own.read.is_none());

    step.terms.max_age_ms = own_max_age_ms.or(policy_age_ms.map(u64::from));
    // A local quorum can be weaker than the fallback `quorum`, so only `one` is sure to be below both.
    let is_local = [Some(expected.read), Some(expected.write), expected.durable].contains(&Some(Level::LocalQuorum));
    let least = fallback.map(|level| if is_local && level == Level::Quorum { ONE } else { level });
    step.consistency = least.map_or(expected, |level| expected.lowered(level, plan.replicas));
    Some(Wish { own, own_max_age_ms, expected, fallback })
}
