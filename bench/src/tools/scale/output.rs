//! Presents the costs of growing clusters: a table on the terminal, and the report's files.

use std::path::Path;

use maud::{Html, html};
use serde_json::json;

use super::{Cost, Size};
use crate::cluster::Outcome;
use crate::report::figures::{Drawing, Figure, HALF_WIDTH};
use crate::report::format;
use crate::report::page::frame;
use crate::report::plot::{Axis, Look, Marks, Panel, Plot, Scale, Series};
use crate::results::Made;
use crate::tools::files::{provenance, save};

/// The unit and the value of each part of a cost.
type Measure = (&'static str, fn(Cost) -> f64);
const MEASURES: [Measure; 2] = [("CPU µs", |cost| cost.cpu_us), ("packets", |cost| cost.packets)];

/// A named cost, with its value in each cluster.
type Line = (String, Vec<Cost>);

pub(super) fn write(made: &Made, sizes: &[Size], folder: &Path) -> Outcome<()> {
    let idle = [("Idle".to_owned(), sizes.iter().map(|size| size.idle).collect())];
    let of_command = |(at, (name, _)): (usize, &(&str, Cost))| {
        ((*name).to_owned(), sizes.iter().map(|size| size.commands[at].1).collect())
    };
    let commands: Vec<Line> = sizes[0].commands.iter().enumerate().map(of_command).collect();
    print_row("Nodes", sizes.iter().map(|size| size.nodes.into()));
    print_row("Start, seconds", sizes.iter().map(|size| size.start_s));
    for (name, costs) in idle.iter().chain(&commands) {
        MEASURES.iter().for_each(|(unit, of)| print_row(&format!("{name}, {unit}"), costs.iter().copied().map(of)));
    }
    let page = html! {
        h1 { "Cost by cluster size" }
        (provenance(made))
        section { h2 { "One idle node, per second" } (figure(sizes, &idle, "A flat line means that the cost does not depend on the size.")) }
        section {
            h2 { "One request, over all nodes" }
            (figure(sizes, &commands, "The idle cost is subtracted. PUBLISH has one subscriber, and DEL includes its garbage collection."))
        }
    };
    save(folder, "results.json", format!("{:#}", json!({ "made": made, "sizes": sizes })))?;
    save(folder, "report.html", frame("Cost by cluster size", page))?;
    println!("\nreport      {}", folder.join("report.html").display());
    Ok(())
}

fn print_row(name: &str, values: impl Iterator<Item = f64>) {
    println!("{name:20}{}", values.map(|value| format!("{value:>10.1}")).collect::<String>());
}

fn figure(sizes: &[Size], lines: &[Line], note: &str) -> Html {
    let nodes = || sizes.iter().map(|size| f64::from(size.nodes));
    let plot = |(unit, of): Measure| {
        let mut series = Vec::new();
        for (at, (name, costs)) in lines.iter().enumerate() {
            let points = || nodes().zip(costs.iter().copied().map(of));
            let dots =
                points().map(|(nodes, value)| (nodes, value, format!("{name} on {nodes} nodes: {value:.1} {unit}")));
            let marks = [Marks::Line(points().collect()), Marks::Points(dots.collect())];
            series.extend(marks.map(|marks| Series { name: name.clone(), look: Look::of(at), marks }));
        }
        let scale = Scale::from_zero(lines.iter().flat_map(|(_, costs)| costs).copied().map(of).fold(0.0, f64::max));
        let panel = Panel { name: unit.into(), height: 200.0, scale, say: format::short, series };
        let scale = Scale::from_zero(nodes().fold(0.0, f64::max));
        let across = Axis { name: "Nodes".into(), scale, say: format::short };
        Drawing::Half(Plot::new(HALF_WIDTH, &format!("{unit} by the number of nodes"), across, vec![panel]))
    };
    let legend = lines.iter().enumerate().map(|(at, (name, _))| (Look::of(at), name.clone())).collect();
    Figure { legend, note: note.into(), drawings: MEASURES.map(plot).into() }.draw(None)
}
