//! Computes each member's fair share of the Q × N ownership slots (Q partitions with N owners each).
//!
//! Shares follow the weights, within two limits. A member owns a partition at most once, so its share is at most Q. And
//! each partition's owners spread as evenly as possible over the zones, which bounds a zone's share from both sides
//! ([`Spread`]).
//!
//! The algorithm is water-filling: shares rise in proportion to the weights until all slots are used, and a share that
//! reaches a limit stays there. It uses only integers, so that every machine gets the same result.

/// The fixed-point scale of a member's fair share of the partitions: one partition equals this many units.
pub(super) const UNIT: u64 = 1 << 16;

/// The allowed distribution of one partition's `owners` over the zones.
///
/// Owners are dealt like cards: each round gives one to every zone that still has an unused member. Zone `z` gets
/// `low[z]` owners before the last round. That round has only `extra` owners left, so only `extra` zones reach
/// `high[z]`. For example, 3 owners over 2 large zones give `low = [1, 1]`, `high = [2, 2]` and `extra = 1`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Spread {
    pub owners: usize,
    pub low: Vec<usize>,
    pub high: Vec<usize>,
    pub extra: usize,
}

impl Spread {
    /// Computes how a partition's owners spread over the zones. `zones` gives each member's zone, below `zone_count`.
    /// With fewer members than `replicas`, all members are owners.
    pub fn new(zones: &[u16], zone_count: usize, replicas: usize) -> Self {
        let mut sizes = vec![0_usize; zone_count];
        for zone in zones {
            sizes[usize::from(*zone)] += 1;
        }
        let owners = replicas.min(zones.len());
        let dealt = |rounds: usize| sizes.iter().map(|size| *size.min(&rounds)).collect::<Vec<usize>>();
        let rounds = (0..=owners).find(|rounds| dealt(*rounds).iter().sum::<usize>() >= owners);
        let rounds = rounds.expect("with one round per owner even a single zone has dealt all its members");
        let (low, high) = (dealt(rounds.saturating_sub(1)), dealt(rounds));
        let extra = owners - low.iter().sum::<usize>();
        Self { owners, low, high, extra }
    }

    /// Fills `picked` with the first candidates in `walk` that satisfy this distribution of owners over zones. `zones`
    /// gives each member's zone.
    pub fn pick(&self, walk: impl IntoIterator<Item = u16>, zones: &[u16], picked: &mut Vec<u16>) {
        picked.clear();
        let mut counts = vec![0; self.low.len()];
        let mut extra = self.extra;
        for member in walk {
            if picked.len() == self.owners {
                return;
            }
            let zone = usize::from(zones[usize::from(member)]);
            if counts[zone] >= self.low[zone] {
                if extra == 0 || counts[zone] >= self.high[zone] {
                    continue;
                }
                extra -= 1;
            }
            counts[zone] += 1;
            picked.push(member);
        }
    }

    /// Returns true if `owners` still satisfies this distribution over zones when `coming` replaces `going`, or is
    /// added if `going` is `None`. `zones` gives each member's zone.
    pub fn allows(&self, owners: &[u16], going: Option<u16>, coming: u16, zones: &[u16]) -> bool {
        let mut counts = vec![0; self.low.len()];
        for owner in owners.iter().filter(|owner| Some(**owner) != going).chain([&coming]) {
            counts[usize::from(zones[usize::from(*owner)])] += 1;
        }
        let over = counts.iter().zip(&self.low).map(|(count, low)| usize::saturating_sub(*count, *low)).sum::<usize>();
        over <= self.extra && counts.iter().zip(&self.high).all(|(count, high)| count <= high)
    }
}

/// Returns the number of partitions that each member should own, in [`UNIT`]s. Apart from rounding, these shares sum to
/// `partitions * spread.owners`.
pub(super) fn shares(weights: &[u32], zones: &[u16], spread: &Spread, partitions: u16) -> Vec<u64> {
    let mut by_zone: Vec<Vec<u32>> = vec![Vec::new(); spread.low.len()];
    for (weight, zone) in weights.iter().zip(zones) {
        by_zone[usize::from(*zone)].push(*weight);
    }
    let slots = |count: usize| u128::from(partitions) * count as u128 * FINE;
    let of_zone = |zone: usize, level: u128| filled(&by_zone[zone], level, partitions);
    let zone_at =
        |zone: usize, level: u128| of_zone(zone, level).clamp(slots(spread.low[zone]), slots(spread.high[zone]));
    let level = lowest(partitions, |level| {
        (0..by_zone.len()).map(|zone| zone_at(zone, level)).sum::<u128>() >= slots(spread.owners)
    });
    // A zone that is clamped at one of its limits has its own water level.
    let levels: Vec<u128> = (0..by_zone.len())
        .map(|zone| {
            let target = zone_at(zone, level);
            lowest(partitions, |level| of_zone(zone, level) >= target)
        })
        .collect();
    let share = |(weight, zone): (&u32, &u16)| {
        let fine = filled(&[*weight], levels[usize::from(*zone)], partitions);
        u64::try_from((fine + ROUND / 2) / ROUND).expect("at most Q times UNIT")
    };
    weights.iter().zip(zones).map(share).collect()
}

/// The fixed-point scale of the water-filling level. The level is a member's number of partitions per unit of weight.
const FINE: u128 = 1 << 40;
const ROUND: u128 = FINE / UNIT as u128;

/// Returns the sum of the shares of members with these weights. Each member's share is `level` times its weight, capped
/// at `partitions`. `level` and the result are scaled by [`FINE`].
fn filled(weights: &[u32], level: u128, partitions: u16) -> u128 {
    let full = u128::from(partitions) * FINE;
    weights.iter().map(|weight| full.min(level * u128::from(*weight))).sum()
}

/// Binary-searches for the lowest level (partitions per unit of weight, scaled by [`FINE`]) for which `enough` returns
/// true. If there is none, returns the level at which every member owns all partitions.
fn lowest(partitions: u16, enough: impl Fn(u128) -> bool) -> u128 {
    let (mut low, mut high) = (0, u128::from(partitions) * FINE);
    while low < high {
        let middle = (low + high) / 2;
        if enough(middle) { high = middle } else { low = middle + 1 }
    }
    low
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fair(weights: &[u32], zones: &[u16], replicas: usize, partitions: u16) -> Vec<f64> {
        let zone_count = usize::from(zones.iter().max().unwrap() + 1);
        let spread = Spread::new(zones, zone_count, replicas);
        let shares = shares(weights, zones, &spread, partitions);
        shares.into_iter().map(|share| (share as f64 / UNIT as f64 * 100.0).round() / 100.0).collect()
    }

    #[test]
    fn shares_follow_the_weights_up_to_every_partition() {
        assert_eq!(fair(&[1, 1, 1], &[0, 0, 0], 3, 1_024), [1_024.0; 3]);
        assert_eq!(fair(&[7; 4], &[0; 4], 3, 1_024), [768.0; 4]);
        assert_eq!(fair(&[1, 2, 3], &[0; 3], 1, 600), [100.0, 200.0, 300.0]);
        assert_eq!(fair(&[10, 1, 1], &[0; 3], 2, 1_000), [1_000.0, 500.0, 500.0], "the heavy one owns each once");
        assert_eq!(fair(&[1_000, 1], &[0; 2], 1, 1_001), [1_000.0, 1.0]);
        assert_eq!(fair(&[5], &[0], 3, 16), [16.0]);
    }

    #[test]
    fn zones_bound_the_shares() {
        // One of three zones has a single member, which must own every partition. The other members share the rest.
        assert_eq!(fair(&[1; 5], &[0, 1, 1, 2, 2], 3, 1_000), [1_000.0, 500.0, 500.0, 500.0, 500.0]);
        // With two zones and three owners, each zone has one or two. The weights decide how often it has two.
        assert_eq!(fair(&[1; 6], &[0, 0, 0, 1, 1, 1], 3, 1_000), [500.0; 6]);
        assert_eq!(fair(&[1; 6], &[0, 0, 1, 1, 1, 1], 3, 1_200), [600.0; 6]);
        assert_eq!(fair(&[1; 10], &[0, 0, 1, 1, 1, 1, 1, 1, 1, 1], 3, 1_200), {
            let mut shares = [300.0; 10];
            shares[..2].fill(600.0);
            shares
        });
    }

    #[test]
    fn owners_are_dealt_to_the_zones_in_rounds() {
        let spread = Spread::new(&[0, 1, 1, 1, 2, 2], 3, 5);
        assert_eq!(spread, Spread { owners: 5, low: vec![1, 1, 1], high: vec![1, 2, 2], extra: 2 });
        let spread = Spread::new(&[0, 0, 0], 1, 2);
        assert_eq!(spread, Spread { owners: 2, low: vec![1], high: vec![2], extra: 1 });
        assert_eq!(Spread::new(&[0, 1], 2, 3).owners, 2);
    }

    #[test]
    fn a_pick_keeps_to_the_walk_as_far_as_the_zones_allow() {
        let zones = [0, 0, 1, 1, 2, 2];
        let mut picked = Vec::new();
        Spread::new(&zones, 3, 3).pick([0, 1, 2, 3, 4, 5], &zones, &mut picked);
        assert_eq!(picked, [0, 2, 4]);
        Spread::new(&zones, 3, 4).pick([1, 0, 3, 2, 4, 5], &zones, &mut picked);
        assert_eq!(picked, [1, 0, 3, 4], "each zone once and one more");
        assert!(Spread::new(&zones, 3, 4).allows(&picked, Some(0), 5, &zones));
        assert!(!Spread::new(&zones, 3, 4).allows(&picked, Some(4), 2, &zones), "one zone would have none");
    }
}
