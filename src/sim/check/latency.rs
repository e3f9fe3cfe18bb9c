//! Checks what the one outage of a timed plan costs each command. `docs/design/simulator.md` has the table of the bounds.
//!
//! 1. A command at a healthy node succeeds within the bound of its class. The higher bounds apply only at the start and at the
//!    end of the outage, so a node that discovers it twice breaks this rule.
//! 2. A node that is cut off settles for a fallback level in time, and answers at quorum soon after its return.
//! 3. One cut link, or a pause under 500 ms, leaves the first owner as the only coordinator of its commands.
//! 4. A healthy cluster retries no forward and has no takeover, even if it is distant or stalls as a whole.
//!
//! A pop, transaction or script may fail if it began before its node could know that the first owner was gone.

use crate::data::op::Key;
use crate::sim::exemption::Exemption;
use crate::sim::plan::NetworkConditions;
use crate::sim::plan::tail::{Outage, Shape};
use crate::sim::world::World;

const HEALTHY_US: u64 = 50_000;
const DISCOVERY_US: u64 = 150_000;
const ELECTION_US: u64 = 250_000;
const TAKEOVER_US: u64 = 600_000;
/// A command that begins this long after its node's return must succeed within [`HEALTHY_US`].
pub(crate) const RETURNED_US: u64 = 200_000;
/// The time for which a slow node may delay the commands of others.
const YIELDED_US: u64 = 3_000_000;
/// An idle shard discovers nothing. Within this time of the outage's start, the clients write through every shard in use.
pub(crate) const NOTICED_US: u64 = 300_000;
/// The time after an outage in which its node may take its keys back.
const HANDBACK_US: u64 = 1_000_000;
/// Every bound grows by this many round trips: those of a patience, a relay, an election, and the command itself.
const ROUND_TRIPS: u64 = 12;
/// A unit needs this many if its owner declines both bundles: one each for the probe and the lock, and three for each bundle
/// and for each of its two commands.
const UNIT_ROUND_TRIPS: u64 = 14;

/// A group of commands with the same bounds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Class {
    /// Any owner can coordinate it.
    Plain,
    /// A push, removal or conditional write.
    FirstOwner,
    Pop,
    /// A transaction or script.
    Unit,
    Serial,
    /// A plain command with a fallback level, at an owner of its key.
    Fallback,
    /// A write of the Rust client, which may go on to another node.
    Native,
}

impl Class {
    fn needs_first_owner(self) -> bool {
        matches!(self, Self::FirstOwner | Self::Pop | Self::Unit)
    }
}

/// A command as its client has seen it.
pub(crate) struct Sample {
    pub class: Class,
    pub command: String,
    pub key: Key,
    /// The node to which the client sent it first.
    pub node: usize,
    pub begun_us: u64,
    pub ended_us: u64,
    /// The name of the coordinator in the receipt, or else the error or the wrong reply.
    pub result: Result<Option<String>, String>,
}

/// Checks a command that has just ended.
pub(crate) fn check(world: &mut World, sample: &Sample) {
    let Some(outage) = world.plan.outage() else { return };
    let distance_us = world.plan.weather.delay_min_us.saturating_sub(NetworkConditions::FAIR.delay_min_us);
    let extra_us = 2 * distance_us * ROUND_TRIPS;
    let Some(bound) = sample.bound(&outage, extra_us) else { return };
    world.count(&format!("sim_timed_{:?}", sample.class).to_lowercase(), 1);
    let round_trips = match (sample.class, outage.shape) {
        // A relay doubles the round trip of each of a unit's steps.
        (Class::Unit, Shape::Link(_)) => 2 * ROUND_TRIPS,
        (Class::Unit, _) => UNIT_ROUND_TRIPS,
        _ => ROUND_TRIPS,
    };
    let finding =
        sample.failure(world, &outage, extra_us).or_else(|| sample.delay(bound, 2 * distance_us * round_trips));
    if let Some(finding) = finding.or_else(|| sample.overreaction(world, &outage)) {
        let message = sample.describe(world, &outage, &finding);
        world.violate("latency", message);
    }
}

impl Sample {
    /// Returns the bound on a local network, and the name of its rule. `extra_us` is the allowance for distance.
    fn bound(&self, outage: &Outage, extra_us: u64) -> Option<(u64, &'static str)> {
        let Outage { shape, from_us, until_us, .. } = *outage;
        if shape == Shape::Healthy || self.ended_us < from_us {
            return Some((HEALTHY_US, "a healthy cluster"));
        }
        let is_settling = self.class == Class::Fallback && outage.cuts_off();
        if !outage.spares(self.node) && self.class != Class::Native && !is_settling {
            let has_returned = self.begun_us >= until_us + RETURNED_US + extra_us && shape != Shape::Slow;
            if !has_returned || self.class == Class::Plain {
                return has_returned.then_some((HEALTHY_US, "a returned node"));
            }
        }
        let change_us = if self.class == Class::Serial { ELECTION_US } else { DISCOVERY_US };
        let rest_us = until_us.saturating_sub(self.begun_us);
        let first_us = match shape {
            Shape::Slow if self.begun_us < from_us + YIELDED_US => {
                return Some((YIELDED_US, "a node that has not yielded yet"));
            }
            Shape::Stall => rest_us + change_us,
            _ if !self.class.needs_first_owner() => change_us,
            Shape::ShortPause => rest_us + change_us,
            Shape::Kill | Shape::Link(_) => change_us,
            _ => TAKEOVER_US,
        };
        Some(if self.begun_us < from_us + NOTICED_US + first_us + extra_us {
            (first_us, "the start of the fault")
        } else if self.ended_us < until_us {
            (HEALTHY_US, "a fault that the node should know already")
        } else if shape == Shape::Kill && self.class != Class::Serial {
            (HEALTHY_US, "a restart")
        } else if self.begun_us < until_us + HANDBACK_US {
            (change_us, "the end of the fault")
        } else {
            (HEALTHY_US, "a healthy cluster")
        })
    }

    fn delay(&self, (bound_us, rule): (u64, &str), extra_us: u64) -> Option<String> {
        let bound_us = bound_us + extra_us;
        (self.ended_us - self.begun_us > bound_us)
            .then(|| format!("exceeds the bound of {} ms for {rule}", bound_us / 1_000))
    }

    fn failure(&self, world: &World, outage: &Outage, extra_us: u64) -> Option<String> {
        let reply = self.result.as_ref().err()?;
        let is_unanswered = outage.removes_node()
            && world.placement().owners(world.partition_of(&self.key)).next() == Some(world.nodes[outage.node].id)
            && self.ended_us >= outage.from_us
            && self.begun_us < outage.from_us + NOTICED_US + DISCOVERY_US + extra_us;
        let is_exempt = match self.class {
            Class::Pop => world.exempts_event(Exemption::PopReplyLost, self.begun_us, is_unanswered),
            Class::Unit => world.exempts_event(Exemption::DefaultUnit, self.begun_us, is_unanswered),
            _ => false,
        };
        (!is_exempt).then(|| format!("got {reply}"))
    }

    /// Checks rules 3 and 4.
    fn overreaction(&self, world: &World, outage: &Outage) -> Option<String> {
        let forbidden: &[&str] = match outage.shape {
            Shape::Healthy | Shape::Stall => &["takeovers_total", "forward_retries_total", "serial_resends_total"],
            Shape::ShortPause | Shape::Link(_) => &["takeovers_total"],
            _ => return None,
        };
        if let Ok(Some(coordinator)) = &self.result
            && self.class.needs_first_owner()
            && self.owners(world).first() != Some(&coordinator.as_str())
        {
            return Some("ran at a second coordinator".into());
        }
        for (at, node) in world.nodes.iter().enumerate() {
            for status in node.statuses() {
                if let Some(name) = forbidden.iter().find(|name| status.stats.get(name) > 0) {
                    return Some(format!("is the first to end since n{at} has needlessly raised {name}"));
                }
            }
        }
        None
    }

    fn owners<'a>(&self, world: &'a World) -> Vec<&'a str> {
        let view = world.placement();
        view.owners(world.partition_of(&self.key)).map(|owner| view.name_of(owner)).collect()
    }

    /// Gives points in time in microseconds, as the trace does.
    fn describe(&self, world: &World, outage: &Outage, finding: &str) -> String {
        let Self { class, command, node, begun_us, ended_us, .. } = self;
        let ms = |us: u64| format!("{}.{} ms", us / 1_000, us % 1_000 / 100);
        let moment = match *begun_us {
            _ if outage.shape == Shape::Healthy => String::new(),
            at_us if at_us < outage.from_us => format!(" ({} before the fault)", ms(outage.from_us - at_us)),
            at_us if at_us < outage.until_us => format!(" ({} into the fault)", ms(at_us - outage.from_us)),
            at_us => format!(" ({} after the fault)", ms(at_us - outage.until_us)),
        };
        let coordinator = self.result.as_ref().ok().and_then(Option::as_deref).unwrap_or("unknown");
        format!(
            "{outage}: `{command}` ({class:?}) at n{node} {finding}. It took {}, from {begun_us}{moment} to \
             {ended_us} us. Coordinator {coordinator}, owners {} of {:?}, {} nodes, round trip up to {}",
            ms(ended_us - begun_us),
            self.owners(world).join(" "),
            world.partition_of(&self.key),
            world.nodes.len(),
            ms(2 * world.plan.weather.delay_max_us),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::injected_bugs::InjectedBug;
    use crate::sim::plan::{Aim, Fault, Kind, Plan};
    use crate::sim::random::Random;
    use crate::sim::trace::Trace;

    fn sample(class: Class, node: usize, begun_ms: u64, took_ms: u64) -> Sample {
        let (begun_us, ended_us) = (begun_ms * 1_000, (begun_ms + took_ms) * 1_000);
        Sample { class, command: "LPOP k".into(), key: Key::new("k"), node, begun_us, ended_us, result: Ok(None) }
    }

    /// Returns the violation of a command while n0 has a fault from 5 s on.
    fn finding(kind: Kind, sample: &Sample) -> Option<String> {
        finding_in(world_with(kind, 0), sample)
    }

    fn world_with(kind: Kind, node: usize) -> World {
        let faults = vec![Fault { at_us: 5_000_000, kind, node, other: 1, for_us: 4_000_000, draw: 0 }];
        let plan = Plan { faults, weather: NetworkConditions::FAIR, ..Plan::draw(&Random::new(0), 0, Aim::Tail) };
        World::start_all(0, plan, Trace::new(false, false), InjectedBug::None, false)
    }

    fn finding_in(mut world: World, sample: &Sample) -> Option<String> {
        check(&mut world, sample);
        world.violation.take().map(|violation| violation.message)
    }

    #[test]
    fn each_bound_is_exact() {
        for (kind, class, node, begun_ms, bound_ms) in [
            (Kind::Pause, Class::Plain, 1, 5_000, 150),
            (Kind::Kill, Class::Pop, 1, 5_000, 150),
            (Kind::Cut, Class::Unit, 0, 5_000, 150),
            (Kind::Cut, Class::Unit, 1, 6_000, 50),
            (Kind::Isolate, Class::FirstOwner, 1, 5_000, 600),
            (Kind::Isolate, Class::FirstOwner, 1, 6_000, 50),
            (Kind::Pause, Class::Serial, 1, 5_000, 250),
            (Kind::Slow, Class::Serial, 1, 8_000, 50),
            (Kind::Isolate, Class::Fallback, 0, 5_000, 150),
            (Kind::Pause, Class::Native, 0, 5_000, 150),
            (Kind::Isolate, Class::Plain, 0, 9_200, 50),
        ] {
            assert_eq!(finding(kind, &sample(class, node, begun_ms, bound_ms)), None);
            assert!(finding(kind, &sample(class, node, begun_ms, bound_ms + 1)).is_some(), "{kind:?} {class:?}");
        }
    }

    #[test]
    fn a_bound_grows_by_the_round_trips_of_its_class() {
        for (class, bound_ms) in [(Class::Plain, 1_250), (Class::Unit, 1_450)] {
            let is_late = |took_ms| {
                let mut world = world_with(Kind::Pause, 0);
                world.plan.weather.delay_min_us += 50_000;
                finding_in(world, &sample(class, 1, 1_000, took_ms)).is_some()
            };
            assert!(!is_late(bound_ms) && is_late(bound_ms + 1), "{class:?}");
        }
    }

    #[test]
    fn an_error_is_excused_only_for_an_early_pop_or_unit_whose_owner_is_gone() {
        let world = world_with(Kind::Pause, 0);
        let owners = world.placement().owners(world.partition_of(&Key::new("k")));
        let owners: Vec<usize> = owners.filter_map(|owner| world.number_of(owner)).collect();
        let failed =
            |class, begun_ms| Sample { result: Err("TIMEOUT".into()), ..sample(class, owners[1], begun_ms, 10) };
        assert!(finding_in(world_with(Kind::Pause, owners[2]), &failed(Class::Pop, 5_000)).is_some());
        let finding = |kind, sample: &Sample| finding_in(world_with(kind, owners[0]), sample);
        assert_eq!(finding(Kind::Pause, &failed(Class::Pop, 5_000)), None);
        assert!(finding(Kind::Pause, &failed(Class::Pop, 6_000)).is_some());
        assert!(finding(Kind::Cut, &failed(Class::Pop, 5_000)).is_some());
        assert!(finding(Kind::Pause, &failed(Class::Serial, 5_000)).is_some());
    }

    #[test]
    fn a_message_names_the_fault_the_command_and_the_times() {
        let message = finding(Kind::Pause, &sample(Class::Pop, 1, 5_020, 700)).unwrap();
        let start = "n0 frozen from 5000000 to 9000000 us: `LPOP k` (Pop) at n1 exceeds the bound of 600 ms for the \
            start of the fault. It took 700.0 ms, from 5020000 (20.0 ms into the fault) to 5720000 us.";
        assert!(message.starts_with(start), "{message}");
    }
}
