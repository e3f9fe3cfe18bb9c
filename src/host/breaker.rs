//! Exponential backoff and a circuit breaker. Both are pure: time and randomness are passed in.

/// Exponential backoff. The upper bound of the wait starts at `first_ms` and doubles up to `most_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pub first_ms: u64,
    pub most_ms: u64,
}

impl Backoff {
    /// Returns the wait in milliseconds after `failures` consecutive failures, given 64 `random` bits. The wait is
    /// uniform between 0 and the current bound ("full jitter"), so that callers that failed together do not retry
    /// together.
    pub fn wait_ms(&self, failures: u32, random: u64) -> u64 {
        let doubled = self.first_ms.saturating_mul(1 << failures.saturating_sub(1).min(32));
        let bound = doubled.min(self.most_ms);
        ((u128::from(random) * (u128::from(bound) + 1)) >> 64) as u64
    }
}

/// The state of a circuit breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Circuit {
    /// All attempts are allowed.
    Closed,
    /// Attempts are rejected after too many consecutive failures.
    Open,
    /// One trial attempt is allowed; its outcome closes or reopens the circuit.
    HalfOpen,
}

/// A circuit breaker. After `threshold` consecutive failures it rejects attempts immediately, then allows one trial
/// after a backoff.
#[derive(Clone, Debug)]
pub struct Breaker {
    threshold: u32,
    backoff: Backoff,
    failures: u32,
    circuit: Circuit,
    /// The monotonic time of the next trial, unless the circuit is closed. A half-open circuit allows another trial
    /// then, in case the outcome of the first is never reported.
    until_us: u64,
}

impl Breaker {
    pub fn new(threshold: u32, backoff: Backoff) -> Self {
        Self { threshold: threshold.max(1), backoff, failures: 0, circuit: Circuit::Closed, until_us: 0 }
    }

    /// Returns true if an attempt may be made now. Unless the circuit is closed, that attempt is the single trial.
    pub fn admit(&mut self, now_us: u64) -> bool {
        let is_trial = self.circuit != Circuit::Closed && now_us >= self.until_us;
        if is_trial {
            (self.circuit, self.until_us) = (Circuit::HalfOpen, now_us.saturating_add(self.backoff.most_ms * 1000));
        }
        is_trial || self.circuit == Circuit::Closed
    }

    /// Records a success and closes the circuit.
    pub fn succeed(&mut self) {
        self.failures = 0;
        self.circuit = Circuit::Closed;
    }

    /// Records a failure and opens the circuit if the threshold is reached.
    pub fn fail(&mut self, now_us: u64, random: u64) {
        self.failures = self.failures.saturating_add(1);
        if self.failures >= self.threshold {
            let wait_ms = self.backoff.wait_ms(self.failures, random);
            (self.circuit, self.until_us) = (Circuit::Open, now_us.saturating_add(wait_ms * 1000));
        }
    }

    /// The number of consecutive failures.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    pub fn circuit(&self) -> Circuit {
        self.circuit
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BACKOFF: Backoff = Backoff { first_ms: 50, most_ms: 2_000 };

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn waits_double_up_to_a_bound(failures in 1_u32..100, random in any::<u64>()) {
            let bound = 50_u64.saturating_mul(1 << (failures - 1).min(20)).min(2_000);
            prop_assert!(BACKOFF.wait_ms(failures, random) <= bound);
            prop_assert_eq!(BACKOFF.wait_ms(failures, u64::MAX), bound);
            prop_assert_eq!(BACKOFF.wait_ms(failures, 0), 0);
        }
    }

    #[test]
    fn the_circuit_opens_allows_one_trial_and_closes() {
        let mut breaker = Breaker::new(3, BACKOFF);
        for _ in 0..2 {
            breaker.fail(0, u64::MAX);
            assert!(breaker.admit(0), "two failures are no reason yet");
        }
        breaker.fail(0, u64::MAX);
        assert_eq!(breaker.circuit(), Circuit::Open);
        assert!(!breaker.admit(199_999));
        assert!(breaker.admit(200_000), "the wait of the third failure is over");
        assert_eq!(breaker.circuit(), Circuit::HalfOpen);
        assert!(!breaker.admit(200_001), "one trial at a time");
        breaker.fail(300_000, u64::MAX);
        assert!(!breaker.admit(699_999), "the next wait is longer");
        assert!(breaker.admit(700_000));
        breaker.succeed();
        assert_eq!((breaker.circuit(), breaker.failures()), (Circuit::Closed, 0));
    }

    #[test]
    fn a_trial_that_never_reports_does_not_block_later_ones() {
        let mut breaker = Breaker::new(1, BACKOFF);
        breaker.fail(0, u64::MAX);
        assert!(breaker.admit(50_000));
        assert!(!breaker.admit(50_001));
        assert!(breaker.admit(2_050_000));
    }
}
