//! The validity of a certificate as a node's status reports it, and the rule for warnings about its expiry.

use std::collections::BTreeMap;
use std::ops::Range;

use super::status::{CERTIFICATE_DAYS, CERTIFICATE_DAYS_TOLD};

pub(crate) const CERTIFICATE_LEFT: &str = "certificate_left_seconds";
pub(crate) const CERTIFICATE_LIFETIME: &str = "certificate_lifetime_seconds";

const DAY_S: u64 = 86_400;

/// The remaining and the total validity of the certificate that ends first in its chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Validity {
    left_s: u64,
    lifetime_s: u64,
}

impl Validity {
    /// Returns the validity at `wall_ms` of a certificate that is valid during `period_s`. Both are Unix times.
    pub(crate) fn at(period_s: Range<i64>, wall_ms: u64) -> Self {
        let since = |start_s: i64| period_s.end.saturating_sub(start_s).try_into().unwrap_or(0);
        Self { left_s: since((wall_ms / 1_000).cast_signed()), lifetime_s: since(period_s.start) }
    }

    /// Returns the validity of a certificate whose lifetime is unknown, and is therefore taken to be long.
    pub(crate) fn of_days(days_left: u64) -> Self {
        Self { left_s: days_left.saturating_mul(DAY_S), lifetime_s: u64::MAX }
    }

    /// Reads the counters of a node's status. Earlier releases report only the days that are left.
    pub(crate) fn reported(counters: &BTreeMap<String, u64>) -> Option<Self> {
        match (counters.get(CERTIFICATE_LEFT), counters.get(CERTIFICATE_LIFETIME)) {
            (Some(&left_s), Some(&lifetime_s)) => Some(Self { left_s, lifetime_s }),
            _ => counters.get(CERTIFICATE_DAYS).copied().map(Self::of_days),
        }
    }

    pub(crate) fn counters(self) -> [(String, u64); 2] {
        [(CERTIFICATE_LEFT.to_owned(), self.left_s), (CERTIFICATE_LIFETIME.to_owned(), self.lifetime_s)]
    }

    pub(crate) fn days_left(self) -> u64 {
        self.left_s / DAY_S
    }

    /// Returns true in the last quarter of the lifetime, but for at most 30 days. Automatic issuers usually renew when a
    /// third is left. The alert `TidewaterCertificateExpiring` has the same rule.
    pub(crate) fn is_expiring(self) -> bool {
        self.left_s < (self.lifetime_s / 4).clamp(1, CERTIFICATE_DAYS_TOLD * DAY_S)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_period_follows_the_lifetime() {
        for (lifetime_h, warned_h) in [(24, 6), (7 * 24, 42), (825 * 24, 30 * 24)] {
            let with_left = |left_h: i64| Validity::at(0..lifetime_h * 3_600, (lifetime_h - left_h) as u64 * 3_600_000);
            let warnings = [lifetime_h, warned_h, warned_h - 1, -1].map(|left_h| with_left(left_h).is_expiring());
            assert_eq!(warnings, [false, false, true, true], "{lifetime_h} hours");
            assert_eq!(Validity::reported(&with_left(5).counters().into()), Some(with_left(5)));
        }
        assert!(Validity::of_days(29).is_expiring() && !Validity::of_days(30).is_expiring());
    }
}
