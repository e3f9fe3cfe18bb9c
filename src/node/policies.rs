//! Completes a client's request with the options that it leaves open.
//!
//! A request's own options come first, then those of its key's policy, and then the node's defaults. Every frontend calls
//! [`apply`] just before it submits a request. The node's own requests do not, so no policy weakens them.

use std::cmp::Ordering::{Equal, Greater, Less};

use crate::data::choices::{Choice, Choices, Rule};
use crate::data::consistency::{Consistency, Level};
use crate::data::op::Request;
use crate::data::terms::Terms;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::view::View;

/// The sources of a request's options, apart from its key's policy.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sources {
    /// The options that the request names itself. The request and its terms have their values already.
    pub own: Choices,
    /// The setting `consistency.fallback`.
    pub fallback: Option<Level>,
    pub planted: InjectedBug,
}

/// Gives a request the levels, the maximum age and the fallback level that apply to it. A serial request takes only the
/// options for writes, which can ask for more than a majority.
pub(crate) fn apply(view: &View, request: &mut Request, terms: &mut Terms, sources: Sources) {
    let policy = match sources.planted {
        InjectedBug::ShortestPrefixWins => view.policies().iter().rfind(|policy| policy.covers(&request.key)),
        _ => view.policy_of(&request.key),
    };
    terms.policy = policy.cloned();
    let rule = policy.map(|policy| policy.rule);
    let chosen = if let Some(Rule::Levels(chosen)) = rule { chosen } else { Choices::default() };
    let own =
        if sources.planted == InjectedBug::PoliciesOverrideRequests { chosen.or(sources.own) } else { sources.own };
    if terms.is_serial().unwrap_or(rule == Some(Rule::Serial)) {
        if chosen.names_replicas() {
            request.consistency = combine(own, Choices { read: None, ..chosen }, request, view.layout.replicas);
        }
        return;
    }
    // A request that sets its own consistency options inherits no fallback level. It must set that level itself.
    let inherited = match own.names_replicas() || terms.max_age_ms.is_some() {
        true => Choice::Off,
        false => chosen.fallback.or(sources.fallback.into()),
    };
    terms.fallback = own.fallback.or(inherited).value();
    if chosen.names_replicas() {
        request.consistency = combine(own, chosen, request, view.layout.replicas);
    }
    let takes_age = request.is_read() && terms.max_age_ms.is_none() && own.read.is_none() && own.owners_only.is_none();
    if takes_age {
        terms.max_age_ms = own.max_age_ms.or(chosen.max_age_ms).value().map(u64::from);
    }
}

/// Merges three sources of options, in order of precedence: the request's `own` options, those of its `policy`, and the
/// defaults in `request.consistency`.
///
/// An option can contradict the write level of another source, such as a node's `DURABLE quorum` and a policy's
/// `WRITE one`. The option of the source with lower precedence is then adjusted just enough to resolve the conflict,
/// and nothing else changes.
fn combine(own: Choices, policy: Choices, request: &Request, replicas: u8) -> Consistency {
    let mut all = own.or(policy).consistency(request.consistency);
    let source = |names: fn(&Choices) -> bool| [own, policy].iter().position(names).unwrap_or(2);
    let order = |names| source(names).cmp(&source(|choices| choices.write.is_some()));
    if let Some(durable) = all.durable.filter(|durable| durable.needed(replicas) > all.write.needed(replicas)) {
        match order(|choices| choices.durable != Choice::Open) {
            Less => all.write = durable,
            Greater => all.durable = Some(if all.write == Level::Any { Level::Count(1) } else { all.write }),
            Equal => {}
        }
    }
    if all.zones > all.write.needed(replicas) {
        match order(|choices| choices.zones.is_some()) {
            Less => all.write = Level::Count(all.zones),
            Greater => all.zones = all.write.needed(replicas),
            Equal => {}
        }
    }
    if all.owners_only && all.write == Level::Any {
        match order(|choices| choices.owners_only.is_some()) {
            Greater if !request.is_read() => all.owners_only = false,
            Less | Greater => all.write = Level::Count(1),
            Equal => {}
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Namespace;
    use crate::data::op::{Key, Op};
    use crate::ring::policy::Policy;
    use crate::ring::record::Record;
    use crate::ring::record::tests::finalized;

    const ONE: Level = Level::Count(1);

    fn view() -> View {
        let (none, keys) = (Choices::default(), |prefix| Policy::new(Namespace(0), prefix));
        let levels = [
            (keys("cache:"), Choices { read: Some(ONE), write: Some(ONE), ..none }),
            (keys("cache:paid:"), Choices { write: Some(Level::All), fallback: Choice::Off, ..none }),
            (keys("feed:"), Choices { max_age_ms: Choice::On(500), fallback: Choice::On(Level::Any), ..none }),
        ];
        let record = finalized(3, &["a", "b", "c"]);
        View::of_record(&Record { levels: levels.into(), policies: [keys("lock:")].into(), ..record })
    }

    /// Returns the consistency, maximum age and fallback of a `GET` at a node whose fallback is `one`.
    fn applied(key: &'static str, own: Choices, default: Consistency) -> (Consistency, Option<u64>, Option<Level>) {
        let mut request = Request { consistency: own.consistency(default), ..Request::new(Key::new(key), Op::Get) };
        let mut terms = Terms::default();
        apply(&view(), &mut request, &mut terms, Sources { own, fallback: Some(ONE), ..Sources::default() });
        (request.consistency, terms.max_age_ms, terms.fallback)
    }

    #[test]
    fn own_options_come_before_the_longest_policy_and_that_before_the_node() {
        let (none, usual) = (Choices::default(), Consistency::default());
        let quorum = Choices { read: Some(Level::Quorum), ..none };
        for (key, own, expected) in [
            ("other", none, (usual, None, Some(ONE))),
            ("cache:a", none, (Consistency::ONE, None, Some(ONE))),
            ("cache:a", quorum, (Consistency { write: ONE, ..usual }, None, None)),
            ("cache:paid:a", none, (Consistency { write: Level::All, ..usual }, None, None)),
            ("feed:a", none, (usual, Some(500), Some(Level::Any))),
            ("feed:a", Choices { max_age_ms: Choice::Off, ..none }, (usual, None, Some(Level::Any))),
            ("feed:a", Choices { fallback: Choice::On(ONE), ..quorum }, (usual, None, Some(ONE))),
            ("other", Choices { fallback: Choice::Off, ..none }, (usual, None, None)),
            ("lock:a", Choices { fallback: Choice::On(ONE), ..none }, (usual, None, None)),
        ] {
            assert_eq!(applied(key, own, usual), expected, "{key}, {own:?}");
        }
    }

    #[test]
    fn in_a_contradiction_only_the_option_of_the_later_source_gives_way() {
        let (none, usual) = (Choices::default(), Consistency::default());
        let durable = Consistency { durable: Some(Level::Quorum), ..usual };
        assert_eq!(applied("cache:a", none, durable).0, Consistency { durable: Some(ONE), ..Consistency::ONE });
        let own = Choices { durable: Choice::On(Level::Quorum), ..none };
        assert_eq!(applied("cache:a", own, usual).0, Consistency { read: ONE, ..durable });

        let all = Level::All;
        let strict = Consistency { read: all, write: all, durable: Some(all), zones: 3, owners_only: true };
        let combined = |write, op| {
            let own = Choices { write: Some(write), ..none };
            combine(own, Choices::exactly(strict), &Request::new(Key::new("k"), op), 3)
        };
        let least = Consistency { write: ONE, durable: Some(ONE), zones: 1, ..strict };
        assert_eq!(combined(ONE, Op::Delete), least);
        assert_eq!(combined(Level::Any, Op::Get), least, "an option for writes weakens no read");
        assert_eq!(combined(Level::Any, Op::Delete), Consistency { write: Level::Any, owners_only: false, ..least });
    }

    #[test]
    fn a_serial_write_keeps_the_write_level_of_its_policy() {
        let mut request = Request::new(Key::new("cache:paid:a"), Op::Delete);
        let mut terms = Terms { serial: Some(true), ..Terms::default() };
        apply(&view(), &mut request, &mut terms, Sources { fallback: Some(ONE), ..Sources::default() });
        assert_eq!((request.consistency.write, terms.fallback), (Level::All, None));
    }
}
