//! Lets the simulator decline shortcuts at random, so that the general path behind each of them keeps running under faults.

use crate::data::id::mix64;

/// A faster way to do work for which a general path exists. Declining one is always correct.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shortcut {
    /// A read or pre-read joins its batch's round.
    Round,
    /// A write is replicated together with the others of its batch.
    BatchedWrite,
    /// A transaction or script runs as one call in its lane.
    UnitCall,
    /// A read is answered from encoded rows or from an index.
    DirectAnswer,
    /// A write's reply travels inside its delta.
    CarriedReply,
    /// A batch's log entries share one record.
    LogRecord,
    /// A plain `SET` runs without the state of a whole request.
    LightWrite,
}

/// The rates, in sixteenths, from which a seed picks one for each shortcut. Half of the seeds never decline it.
const DECLINE_RATES: [u64; 8] = [0, 0, 0, 0, 1, 4, 8, 16];

/// Decides whether a shard takes a shortcut. The default, which every real node has, takes all of them.
#[derive(Default)]
pub(crate) struct Shortcuts {
    seed: Option<u64>,
    draws: u64,
}

impl Shortcuts {
    /// Shards with the same `seed` decline at the same rates. `stream` decides at which moments.
    pub fn declining(seed: u64, stream: u64) -> Self {
        Self { seed: Some(seed), draws: stream }
    }

    /// Always declines the shortcut `declined`, and takes all others.
    #[cfg(test)]
    pub fn without(declined: Shortcut) -> Self {
        use Shortcut::*;
        let fits = |seed: &u64| {
            let rate = |shortcut| if shortcut as u64 == declined as u64 { 16 } else { 0 };
            [Round, BatchedWrite, UnitCall, DirectAnswer, CarriedReply, LogRecord, LightWrite]
                .into_iter()
                .all(|shortcut| decline_rate(*seed, shortcut) == rate(shortcut))
        };
        Self { seed: (0..).find(fits), draws: 0 }
    }

    /// Returns false if the caller must use the general path this time.
    #[inline]
    pub fn allows(&mut self, shortcut: Shortcut) -> bool {
        let Some(seed) = self.seed else { return true };
        self.draws = self.draws.wrapping_add(1);
        mix64(self.draws) % 16 >= decline_rate(seed, shortcut)
    }

    /// Returns true if the shards of this `seed` decline bundles that a real node would run. Their units then take several steps.
    pub fn declines_bundles(seed: u64) -> bool {
        [Shortcut::Round, Shortcut::UnitCall].into_iter().any(|shortcut| decline_rate(seed, shortcut) > 0)
    }
}

fn decline_rate(seed: u64, shortcut: Shortcut) -> u64 {
    DECLINE_RATES[mix64(seed ^ shortcut as u64) as usize % DECLINE_RATES.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_declines_a_shortcut_never_sometimes_or_always() {
        let taken = |mut shortcuts: Shortcuts| (0..200).filter(|_| shortcuts.allows(Shortcut::UnitCall)).count();
        assert_eq!(taken(Shortcuts::default()), 200);
        let counts: Vec<usize> = (0..100).map(|seed| taken(Shortcuts::declining(seed, 7))).collect();
        assert!(counts.contains(&0) && counts.contains(&200) && counts.iter().any(|count| (1..200).contains(count)));
    }
}
