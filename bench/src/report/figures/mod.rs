//! Builds the report's plots from the results. Each figure has a note on how to read it, and empty figures are omitted.

mod after;
mod latency;
mod staleness;
mod time;

use maud::{Html, html};

pub use after::{healing, receipts};
pub use latency::latency;
pub use staleness::staleness;
pub use time::over_time;

use super::plot::{Look, Plot};

/// Width of a plot that shares its row with another on a wide screen.
pub const HALF_WIDTH: f64 = 500.0;
/// Width of a full-row plot on a wide screen. `NARROW_WIDTH` is for narrow screens and print.
pub const WIDE_WIDTH: f64 = 1120.0;
pub const NARROW_WIDTH: f64 = 700.0;

/// The SVG namespace, which makes a plot valid when it is copied out of the page.
const SVG: &str = "http://www.w3.org/2000/svg";

/// Plots that share one legend and one note.
pub struct Figure {
    pub legend: Vec<(Look, String)>,
    pub note: String,
    pub drawings: Vec<Drawing>,
}

pub enum Drawing {
    /// A full-row plot in two widths, so that its text stays the same size on any screen.
    Full {
        wide: Plot,
        narrow: Plot,
    },
    Half(Plot),
}

impl Figure {
    /// Returns true if the last row has a free half for a small table.
    pub fn has_room(&self) -> bool {
        self.drawings.iter().filter(|drawing| matches!(drawing, Drawing::Half(_))).count() % 2 == 1
    }

    /// Renders the figure, with `beside` in the free half of the last row.
    pub fn draw(&self, beside: Option<&Html>) -> Html {
        html! {
            div class="plots" {
                @if self.legend.len() > 1 {
                    ul class="legend" {
                        @for (look, name) in &self.legend {
                            li {
                                svg class="swatch" viewBox="0 0 26 10" aria-hidden="true" xmlns=(SVG) {
                                    path class={ "line " (look.class()) } d="M1 5H25" {}
                                }
                                (name)
                            }
                        }
                    }
                }
                div class="drawings" {
                    @for drawing in &self.drawings {
                        @match drawing {
                            Drawing::Full { wide, narrow } => {
                                figure class="wide" { (wide.draw()) }
                                figure class="narrow" { (narrow.draw()) }
                            }
                            Drawing::Half(plot) => figure class="half" { (plot.draw()) },
                        }
                    }
                    @if let Some(beside) = beside { div { (beside) } }
                }
            }
            p class="note" { (self.note) }
        }
    }
}

/// Returns a legend with one entry per run.
fn legend_of_runs(labels: &[String]) -> Vec<(Look, String)> {
    labels.iter().enumerate().map(|(run, label)| (Look::of(run), label.clone())).collect()
}
