//! The table of anomalies for each state of the cluster.

use super::format;
use super::table::Table;
use crate::results::{Anomaly, Health};

pub(super) const NOTE: &str = "An anomaly counts for the worst state during the request that showed it. Its cause may be earlier, and \
     the nodes observe a fault some seconds after it has begun.";

/// Returns the table, or `None` if no anomaly was counted by state.
pub(super) fn table(anomalies: &[Anomaly]) -> Option<Table> {
    let row = |anomaly: &Anomaly| -> Option<Vec<String>> {
        let states = anomaly.by_state?;
        let counts = [states.calm, states.hurt, states.healing, states.final_check, anomaly.violations];
        Some(std::iter::once(anomaly.name.clone()).chain(counts.map(format::count)).collect())
    };
    let rows: Vec<Vec<String>> = anomalies.iter().filter_map(row).collect();
    let heads =
        vec!["anomaly", Health::Calm.name(), Health::Hurt.name(), Health::Healing.name(), "final check", "forbidden"];
    (!rows.is_empty()).then_some(Table { heads, names: 1, rows })
}
