//! Where the workers of a run are, and which guarantees they ask for.

use super::contended::Contended;
use crate::check::freshness::Guarantees;
use crate::topology::Home;

/// The default of `--in-flight`. It lets 500 requests a second of one kind and home wait for the default timeout.
pub(crate) const IN_FLIGHT_DEFAULT: u32 = 1_024;

pub(crate) struct Clients {
    /// The workers are dealt to these homes in turn. Without homes, every worker reaches every node.
    pub homes: Vec<Home>,
    pub guarantees: Guarantees,
    /// The most requests of one kind and one home that an open loop keeps in flight.
    pub in_flight_max: usize,
    /// The state of a workload that replaces the ledger and the preload.
    pub contended: Option<Contended>,
}

impl Default for Clients {
    fn default() -> Self {
        Self {
            homes: Vec::new(),
            guarantees: Guarantees::default(),
            in_flight_max: IN_FLIGHT_DEFAULT as usize,
            contended: None,
        }
    }
}

impl Clients {
    pub fn home_count(&self) -> usize {
        self.homes.len().max(1)
    }

    /// Returns the home of the worker, or of a thread's open-loop request, with this number.
    pub fn home_of(&self, number: usize) -> usize {
        number % self.home_count()
    }

    pub fn side_of(&self, worker: usize) -> usize {
        self.homes.get(self.home_of(worker)).map_or(0, |home| home.side)
    }

    /// Names a side by its homes, such as "z2,z3".
    pub fn side_name(&self, side: usize) -> String {
        let names: Vec<_> = self.homes.iter().filter(|home| home.side == side).map(|home| home.name.as_str()).collect();
        if names.is_empty() { "all".to_owned() } else { names.join(",") }
    }
}
