//! Counts, by name, the Redis commands that a node has refused because Tidewater does not have them. Some client
//! libraries hide such errors from the application, so `tidewater doctor` reports them.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::lock;
use crate::wire::counters::UNKNOWN_COMMAND;

/// The most names that are counted separately. Further ones count as [`UNKNOWN_COMMAND`].
const NAMES_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct UnsupportedCommands(Mutex<BTreeMap<String, u64>>);

impl UnsupportedCommands {
    /// Counts one refusal. `name` must come from the program, never from a client, because it becomes a metric label.
    pub(crate) fn count(&self, name: String) {
        let mut counts = lock(&self.0);
        let has_place = counts.len() < NAMES_MAX || counts.contains_key(&name);
        *counts.entry(if has_place { name } else { UNKNOWN_COMMAND.to_owned() }).or_default() += 1;
    }

    /// Returns the number of refusals of each command since the node started.
    pub(crate) fn counts(&self) -> BTreeMap<String, u64> {
        lock(&self.0).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_names_is_limited() {
        let commands = UnsupportedCommands::default();
        for number in (0..NAMES_MAX + 10).chain([0]) {
            commands.count(number.to_string());
        }
        let counts = commands.counts();
        assert_eq!((counts.len(), counts["0"], counts[UNKNOWN_COMMAND]), (NAMES_MAX + 1, 2, 10));
    }
}
