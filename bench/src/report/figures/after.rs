//! The convergence plot and the receipt bars.

use std::cmp::Reverse;

use maud::{Html, html};

use super::{Drawing, Figure, HALF_WIDTH};
use crate::report::plot::{Axis, COLORS, DASHES, Look, Marks, Panel, Plot, Scale, Series};
use crate::report::{facts, format};
use crate::results::{Receipts, Results};

/// Maximum recoveries in one plot. The table and `healing.csv` have the rest.
const HEALINGS_MOST: usize = 14;
/// Maximum points per recovery.
const POINTS_MOST: usize = 600;
/// A bar segment narrower than this fraction gets no label.
const WRITTEN_SHARE: f64 = 0.07;

/// Plots the replication backlog against the time since the faults ended.
pub fn healing(results: &[Results], labels: &[String]) -> Option<Figure> {
    let mut legend = Vec::new();
    let mut series = Vec::new();
    let (mut last_s, mut most) = (1.0_f64, 0.0_f64);
    let mut left = 0;
    for (run, one) in results.iter().enumerate() {
        for (at, healing) in one.healings.iter().enumerate().filter(|(_, healing)| !healing.behind.is_empty()) {
            if legend.len() == HEALINGS_MOST {
                left += 1;
                continue;
            }
            let look = if results.len() == 1 { Look::of(at) } else { Look { color: run % COLORS, dash: at % DASHES } };
            let level = match healing.level_after_s {
                Some(level_s) => format!("converged after {}", format::seconds(level_s)),
                None => "not converged".to_owned(),
            };
            let whose = if results.len() == 1 { String::new() } else { format!("{}, ", labels[run]) };
            let name = format!("{whose}healed at {}: {level}", format::seconds(healing.healed_at_s));
            let every = healing.behind.len().div_ceil(POINTS_MOST);
            let worst = |part: &[(f64, u64)]| part.iter().copied().max_by_key(|(_, behind)| *behind);
            let mut points: Vec<(f64, f64)> =
                healing.behind.chunks(every).filter_map(worst).map(|(s, behind)| (s, behind as f64)).collect();
            points.retain(|(s, _)| s.is_finite());
            last_s = points
                .iter()
                .map(|(s, _)| *s)
                .chain(healing.level_after_s.filter(|s| s.is_finite()))
                .fold(last_s, f64::max);
            most = points.iter().map(|(_, behind)| *behind).fold(most, f64::max);
            series.push(Series { name: name.clone(), look, marks: Marks::Line(points) });
            if let Some(level_s) = healing.level_after_s {
                series.push(Series {
                    name: String::new(),
                    look,
                    marks: Marks::Points(vec![(level_s, 0.0, name.clone())]),
                });
            }
            legend.push((look, name));
        }
    }
    if legend.is_empty() {
        return None;
    }
    let scale = Scale::Linear { from: 0.0, to: last_s * 1.02 };
    let across = Axis { name: "seconds since healed".to_owned(), scale, say: format::short };
    let panel = Panel::of_counts("replication backlog, in mutations", 190.0, most, series);
    let plot = Plot::new(HALF_WIDTH, "Replication backlog after the faults ended", across, vec![panel]);
    // A single line has no legend, so name it in the note.
    let mut note = String::from("Dots: converged.");
    if let [(_, name)] = &legend[..] {
        note = format!("The line: {name}. {note}");
    }
    if left > 0 {
        note += &format!(" {} more are in the table.", format::count(left));
    }
    Some(Figure { legend, note, drawings: vec![Drawing::Half(plot)] })
}

/// Renders stacked bars of how many owners and fallback nodes backed the replies.
pub fn receipts(results: &[Results], labels: &[String]) -> Option<Html> {
    let kinds = kinds(results);
    if kinds.is_empty() {
        return None;
    }
    let most_owners = kinds.iter().map(|(owners, _)| *owners).max().unwrap_or(0);
    let groups = facts::receipt_pairs(results);
    Some(html! {
        ul class="legend" {
            @for kind in &kinds { li { span class={ "block " (color(*kind, most_owners)) } {} (describe(*kind)) } }
        }
        table class="bars-table" {
            tbody {
                @for pair in groups {
                    @for (run, one) in results.iter().enumerate() {
                        @let all: Vec<&Receipts> = of_pair(one, pair).collect();
                        @let total: u64 = all.iter().map(|one| one.count).sum();
                        @if total > 0 {
                            tr {
                                th scope="row" {
                                    (facts::pair_name(pair))
                                    @if results.len() > 1 { span class="quiet" { " " (labels[run]) } }
                                }
                                td class="bar-cell" { (bar(&all, total, &kinds, most_owners)) }
                                td class="number" { (format::count(total)) }
                            }
                        }
                    }
                }
            }
        }
    })
}

fn of_pair<'a>(run: &'a Results, pair: (&'a str, &'a str)) -> impl Iterator<Item = &'a Receipts> {
    run.receipts.iter().filter(move |one| (one.operation.as_str(), one.level.as_str()) == pair && one.count > 0)
}

/// Returns the distinct (owners, fallback nodes) combinations, largest total first.
fn kinds(results: &[Results]) -> Vec<(u32, u32)> {
    let receipts = results.iter().flat_map(|run| &run.receipts).filter(|one| one.count > 0);
    let mut kinds: Vec<(u32, u32)> = receipts.map(|one| (one.owners, one.stand_ins)).collect();
    kinds.sort_by_key(|(owners, stand_ins)| Reverse((owners + stand_ins, *owners)));
    kinds.dedup();
    kinds
}

fn describe((owners, stand_ins): (u32, u32)) -> String {
    let owners = format::plural(u64::from(owners), "owner", "owners");
    match stand_ins {
        0 => owners,
        number => format!("{owners} + {}", format::plural(u64::from(number), "fallback node", "fallback nodes")),
    }
}

/// Returns the CSS class: blue for owners only, orange with fallback nodes, and paler for fewer owners.
fn color((owners, stand_ins): (u32, u32), most_owners: u32) -> String {
    let paler = most_owners.saturating_sub(owners).min(3);
    format!("{}{paler}", if stand_ins == 0 { "own" } else { "help" })
}

/// Formats a short segment label that never rounds up to 100 %. The tooltip has the exact value.
fn whole_percent(share: f64) -> String {
    let percent = (share * 100.0).round();
    format!("{} %", if share < 1.0 { percent.min(99.0) } else { percent })
}

fn bar(all: &[&Receipts], total: u64, kinds: &[(u32, u32)], most_owners: u32) -> Html {
    let mut from = 0.0;
    let mut parts = Vec::new();
    for kind in kinds {
        let count: u64 = all.iter().filter(|one| (one.owners, one.stand_ins) == *kind).map(|one| one.count).sum();
        if count == 0 {
            continue;
        }
        let share = count as f64 / total as f64;
        parts.push((*kind, from, share, count));
        from += share;
    }
    html! {
        svg class="bar" role="img" xmlns="http://www.w3.org/2000/svg" width="100%" height="22" {
            @for (kind, from, share, count) in &parts {
                rect class=(color(*kind, most_owners)) x=(format!("{:.3}%", from * 100.0)) y="1" height="20"
                    width=(format!("{:.3}%", share * 100.0)) {
                    title { (describe(*kind)) ": " (format::count(*count)) " (" (format::percent(*share)) ")" }
                }
            }
            @for (kind, from, share, _) in &parts {
                @if *share >= WRITTEN_SHARE {
                    @let middle = format!("{:.3}%", (from + share / 2.0) * 100.0);
                    text class={ "in-bar on-" (color(*kind, most_owners)) } x=(middle) y="15.5" {
                        (whole_percent(*share))
                    }
                }
            }
        }
    }
}
