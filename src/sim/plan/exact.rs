//! The families whose Redis clients compare their replies with those of one Redis (`sim::redis::order`). They have the calm
//! cluster of the family `tail`, and at most one outage.

use super::tail::{AFTERMATH_US, DETECTION_US, OUTAGE_US, Outage, Shape, faults_of};
use super::{NetworkConditions, Plan};
use crate::sim::random::Random;
use crate::sim::redis::ORDER;

/// The letter of a plan whose transactions and scripts must be whole or absent.
pub(crate) const WHOLE: u8 = b'&';
/// The letter of a plan whose clients each have their own keys, and must get Redis's replies.
pub(crate) const LONE: u8 = b'!';
/// The letter of a plan whose clients write only on the majority side of a cut.
pub(crate) const HEALS: u8 = b'+';
/// The letter of a plan without faults, whose large values must cause no takeover.
pub(crate) const LARGE: u8 = b'#';
/// The letter of a plan whose links have limited bandwidth and ordered streams.
const LIMITED: u8 = b'~';
/// The letters of all these families.
pub(crate) const EXACT: &[u8] = &[WHOLE, LONE, HEALS, LARGE];

impl Plan {
    /// Returns true if the plan has a realistic failure detector, and the world adds no fault of its own, such as a slow fsync.
    pub(crate) fn is_calm(&self) -> bool {
        self.is_timed() || self.kinds.iter().any(|kind| EXACT.contains(kind))
    }

    pub(crate) fn has_limited_links(&self) -> bool {
        self.kinds.contains(&LIMITED)
    }

    pub(super) fn of_bandwidth(self, draw: &mut Random) -> Self {
        Self {
            kinds: &[LARGE, LIMITED, ORDER],
            faults: Vec::new(),
            weather: NetworkConditions::FAIR,
            hurt_us: 2_500_000,
            // A message can wait for seconds in its stream.
            settle_us: 5_000_000,
            ..self.of_tail(draw)
        }
    }

    pub(super) fn of_whole_units(self, draw: &mut Random) -> Self {
        use Shape::{Deaf, Freeze, Isolation, Kill, Link, Mute, Restart};
        self.with_one_outage(draw, &[WHOLE, LIMITED], |draw, peer| {
            let shape = *draw.pick(&[Kill, Kill, Kill, Restart, Freeze, Isolation, Mute, Deaf, Link(peer)]);
            (shape, *draw.pick(&[2_000_000, 3_600_000]))
        })
    }

    pub(super) fn of_lone_clients(self, draw: &mut Random) -> Self {
        use Shape::{Isolation, Mute, Restart};
        let noticed_us = DETECTION_US + 1_200_000;
        let outages = [(Restart, 500_000), (Restart, noticed_us), (Isolation, noticed_us), (Mute, noticed_us)];
        self.with_one_outage(draw, &[LONE, LIMITED], |draw, _| *draw.pick(&outages))
    }

    pub(super) fn of_heals(self, draw: &mut Random) -> Self {
        self.with_one_outage(draw, &[HEALS, LIMITED], |draw, _| {
            (*draw.pick(&[Shape::Isolation, Shape::Mute]), *draw.pick(&[2_600_000, DETECTION_US + 2_000_000]))
        })
    }

    /// `choose` returns the shape and the length of the outage, given a peer of the failing node. Half of the plans have
    /// only the first of the `kinds`.
    fn with_one_outage(
        self,
        draw: &mut Random,
        kinds: &'static [u8; 2],
        choose: impl FnOnce(&mut Random, usize) -> (Shape, u64),
    ) -> Self {
        let calm = self.of_tail(draw);
        let node = draw.below(calm.nodes as u64) as usize;
        let peer = (node + draw.between(1, calm.nodes as u64 - 1) as usize) % calm.nodes;
        let (shape, for_us) = choose(draw, peer);
        let from_us = OUTAGE_US + draw.below(100_000);
        let outage = Outage { shape, node, from_us, until_us: from_us + for_us };
        let weather = NetworkConditions { delay_max_us: *draw.pick(&[600, 600, 5_000]), ..NetworkConditions::FAIR };
        let faults = faults_of(outage, calm.nodes, draw);
        let kinds = &kinds[..draw.between(1, 2) as usize];
        Self { kinds, weather, faults, hurt_us: outage.until_us + AFTERMATH_US, ..calm }
    }
}
