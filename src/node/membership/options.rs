//! Tuning settings of the SWIM failure detector, with their allowed ranges.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

/// Tuning settings of the SWIM failure detector. All nodes of a cluster should use the same values.
///
/// All members see a crash after about `probe_period_ms` (until the next ping) + `probe_period_ms` (without a reply) +
/// `suspect_ms` + a few `gossip_period_ms`. With the defaults that is 2 to 3 seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwimOptions {
    /// Interval between pings, each to the next member in turn. It must be at least twice `probe_rtt_ms`, so that an
    /// indirect probe fits in the rest of the period. A lower value detects crashes sooner and sends more packets.
    pub probe_period_ms: u64,
    /// How long to wait for the reply to a direct ping before asking other members to probe. Use a high percentile of
    /// the round-trip time, including scheduling delay on busy machines.
    pub probe_rtt_ms: u64,
    /// How long a suspected member has to refute the suspicion before it is declared down. Use a small multiple of
    /// `probe_period_ms`, and raise it if busy nodes are wrongly declared down. A cluster of more than ten members
    /// multiplies it by the decimal logarithm of their number.
    pub suspect_ms: u64,
    /// Number of members asked to probe a peer that did not answer a direct ping. More probes tolerate more packet loss
    /// and one-way partitions; 3 is usually enough.
    pub indirect_probes: usize,
    /// Interval at which pending membership updates are gossiped in their own datagrams, in addition to being
    /// piggybacked on pings.
    pub gossip_period_ms: u64,
    /// Number of members that receive each gossip datagram.
    pub gossip_fanout: usize,
    /// Number of times a node retransmits each membership update. About 4 * log10(members) is enough without packet
    /// loss.
    pub transmissions: u8,
    /// Interval at which a node announces itself to members that it believes are down, so that a healed partition or a
    /// restarted node rejoins automatically. Each interval varies randomly by up to an eighth in either direction.
    pub announce_period_ms: u64,
    /// Maximum size of a datagram, sent or received. It must be equal on all nodes and fit the transport: a QUIC
    /// datagram holds about 1,150 bytes before path MTU discovery.
    pub packet_bytes: usize,
}

impl Default for SwimOptions {
    fn default() -> Self {
        Self {
            probe_period_ms: 500,
            probe_rtt_ms: 200,
            suspect_ms: 1_200,
            indirect_probes: 3,
            gossip_period_ms: 200,
            gossip_fanout: 3,
            transmissions: 10,
            announce_period_ms: 1_000,
            packet_bytes: 1_100,
        }
    }
}

/// An invalid failure-detector setting, with the allowed values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SwimOptionsError {
    #[error("{field} is {given}; the allowed range is {least} to {most}")]
    OutOfRange { field: &'static str, given: u64, least: u64, most: u64 },
    #[error(
        "probe_period_ms is {period_ms}, less than twice probe_rtt_ms ({rtt_ms}); raise the period or lower the round trip"
    )]
    PeriodBelowTwoRoundTrips { period_ms: u64, rtt_ms: u64 },
}

/// The allowed range of each setting, as (field name, minimum, maximum).
const PROBE_PERIOD_MS: (&str, u64, u64) = ("probe_period_ms", 20, 60_000);
const PROBE_RTT_MS: (&str, u64, u64) = ("probe_rtt_ms", 5, 30_000);
const SUSPECT_MS: (&str, u64, u64) = ("suspect_ms", 20, 600_000);
const INDIRECT_PROBES: (&str, u64, u64) = ("indirect_probes", 1, 32);
const GOSSIP_PERIOD_MS: (&str, u64, u64) = ("gossip_period_ms", 10, 60_000);
const GOSSIP_FANOUT: (&str, u64, u64) = ("gossip_fanout", 1, 32);
const TRANSMISSIONS: (&str, u64, u64) = ("transmissions", 1, 100);
const ANNOUNCE_PERIOD_MS: (&str, u64, u64) = ("announce_period_ms", 50, 600_000);
const PACKET_BYTES: (&str, u64, u64) = ("packet_bytes", 256, 16_384);

impl SwimOptions {
    /// Checks that every setting is in range. Call it when reading configuration:
    /// [`Membership::new`](super::Membership::new) does not fail but clamps invalid values.
    pub fn check(&self) -> Result<(), SwimOptionsError> {
        for ((field, least, most), given) in self.fields() {
            if given < least || given > most {
                return Err(SwimOptionsError::OutOfRange { field, given, least, most });
            }
        }
        if self.probe_period_ms < 2 * self.probe_rtt_ms {
            return Err(SwimOptionsError::PeriodBelowTwoRoundTrips {
                period_ms: self.probe_period_ms,
                rtt_ms: self.probe_rtt_ms,
            });
        }
        Ok(())
    }

    /// Returns these settings with each value clamped to its allowed range.
    pub(super) fn clamped(&self) -> Self {
        let within = |(_, least, most): (&str, u64, u64), given: u64| given.clamp(least, most);
        let probe_rtt_ms = within(PROBE_RTT_MS, self.probe_rtt_ms);
        Self {
            probe_period_ms: within(PROBE_PERIOD_MS, self.probe_period_ms).max(2 * probe_rtt_ms),
            probe_rtt_ms,
            suspect_ms: within(SUSPECT_MS, self.suspect_ms),
            indirect_probes: within(INDIRECT_PROBES, self.indirect_probes as u64) as usize,
            gossip_period_ms: within(GOSSIP_PERIOD_MS, self.gossip_period_ms),
            gossip_fanout: within(GOSSIP_FANOUT, self.gossip_fanout as u64) as usize,
            transmissions: within(TRANSMISSIONS, u64::from(self.transmissions)) as u8,
            announce_period_ms: within(ANNOUNCE_PERIOD_MS, self.announce_period_ms),
            packet_bytes: within(PACKET_BYTES, self.packet_bytes as u64) as usize,
        }
    }

    /// Returns the settings for a cluster of this size. A suspicion and its refutation travel by gossip, whose number of
    /// steps grows with the logarithm of the size.
    pub(super) fn for_members(&self, members: usize) -> Self {
        let factor = (members as f64).log10().max(1.0);
        Self { suspect_ms: (self.suspect_ms as f64 * factor).round() as u64, ..self.clone() }
    }

    /// Converts the settings to a `foca` configuration. Foca's periodic announcements are disabled because they stop
    /// when all peers are down, which is when they are needed most.
    pub(super) fn to_foca(&self) -> foca::Config {
        let count = |number: usize| NonZeroUsize::new(number).unwrap_or(NonZeroUsize::MIN);
        foca::Config {
            probe_period: Duration::from_millis(self.probe_period_ms),
            probe_rtt: Duration::from_millis(self.probe_rtt_ms),
            num_indirect_probes: count(self.indirect_probes),
            max_transmissions: NonZeroU8::new(self.transmissions).unwrap_or(NonZeroU8::MIN),
            suspect_to_down_after: Duration::from_millis(self.suspect_ms),
            // Keep down members forever: they return under a newer identity, and the layout bounds the list.
            remove_down_after: None,
            max_packet_size: count(self.packet_bytes),
            notify_down_members: true,
            periodic_announce: None,
            periodic_announce_to_down_members: None,
            periodic_gossip: Some(foca::PeriodicParams {
                frequency: Duration::from_millis(self.gossip_period_ms),
                num_members: count(self.gossip_fanout),
            }),
        }
    }

    fn fields(&self) -> [((&'static str, u64, u64), u64); 9] {
        [
            (PROBE_PERIOD_MS, self.probe_period_ms),
            (PROBE_RTT_MS, self.probe_rtt_ms),
            (SUSPECT_MS, self.suspect_ms),
            (INDIRECT_PROBES, self.indirect_probes as u64),
            (GOSSIP_PERIOD_MS, self.gossip_period_ms),
            (GOSSIP_FANOUT, self.gossip_fanout as u64),
            (TRANSMISSIONS, u64::from(self.transmissions)),
            (ANNOUNCE_PERIOD_MS, self.announce_period_ms),
            (PACKET_BYTES, self.packet_bytes as u64),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspicion_lasts_longer_in_a_large_cluster() {
        let times = [1, 3, 10, 100, 1_000].map(|members| SwimOptions::default().for_members(members).suspect_ms);
        assert_eq!(times, [1_200, 1_200, 1_200, 2_400, 3_600]);
    }

    #[test]
    fn defaults_are_valid_and_invalid_settings_are_reported_and_clamped() {
        SwimOptions::default().check().unwrap();
        assert_eq!(SwimOptions::default().clamped(), SwimOptions::default());

        let nonsense = SwimOptions { probe_rtt_ms: 0, packet_bytes: 1, ..SwimOptions::default() };
        assert_eq!(
            nonsense.check(),
            Err(SwimOptionsError::OutOfRange { field: "probe_rtt_ms", given: 0, least: 5, most: 30_000 })
        );
        nonsense.clamped().check().unwrap();

        let tight = SwimOptions { probe_period_ms: 300, probe_rtt_ms: 200, ..SwimOptions::default() };
        assert_eq!(tight.check(), Err(SwimOptionsError::PeriodBelowTwoRoundTrips { period_ms: 300, rtt_ms: 200 }));
        tight.clamped().check().unwrap();
    }
}
