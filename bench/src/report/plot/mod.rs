//! Renders stacked panels with a shared x axis as inline SVG.
//!
//! A plotting library is not used because the page's style sheet must choose the colours (light, dark and print),
//! positions need sub-pixel precision, and lines and spans need tooltips without scripts.

mod path;
mod scale;
mod thin;

use std::fmt::Write;

use maud::{Html, html};

use path::{band, line, number};
pub use scale::Scale;
pub use thin::{Group, groups};

use crate::report::format;

/// Left margin in SVG units, which are CSS pixels at the natural size.
const LEFT: f64 = 68.0;
const RIGHT: f64 = 14.0;
/// Space above each panel for its title.
const NAME_HEIGHT: f64 = 24.0;
/// Space below the last panel for the tick labels and the axis title.
const FOOT_HEIGHT: f64 = 40.0;
const LANE_HEIGHT: f64 = 21.0;
/// Maximum rows of span labels. Further overlapping spans are drawn without a label.
const LANES_MOST: usize = 5;
/// A generous estimate of the average character width, because text is not measured.
const LETTER_WIDTH: f64 = 6.3;
const SPAN_NAME_LETTERS: usize = 44;

/// One SVG image with one or more panels.
pub struct Plot {
    pub width: f64,
    /// Accessible description of the plot.
    pub about: String,
    pub across: Axis,
    pub panels: Vec<Panel>,
    /// Intervals that are shaded across all panels and labelled above them.
    pub spans: Vec<Span>,
    /// Invisible vertical strips with tooltips.
    pub hints: Vec<Hint>,
}

pub struct Axis {
    pub name: String,
    pub scale: Scale,
    pub say: fn(f64) -> String,
}

pub struct Panel {
    pub name: String,
    pub height: f64,
    pub scale: Scale,
    pub say: fn(f64) -> String,
    pub series: Vec<Series>,
}

pub struct Series {
    pub name: String,
    pub look: Look,
    pub marks: Marks,
}

/// A series' colour and dash pattern, as indices into the style sheet's classes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Look {
    pub color: usize,
    pub dash: usize,
}

/// Number of colours in the style sheet.
pub const COLORS: usize = 7;
pub const DASHES: usize = 3;

pub enum Marks {
    /// A line through these points, with a gap at any point that the scale cannot place.
    Line(Vec<(f64, f64)>),
    /// An area given as (x, low, high) points.
    Band(Vec<(f64, f64, f64)>),
    /// Bars from zero, given as (start x, end x, height).
    Bars(Vec<(f64, f64, f64)>),
    /// Estimates with error bars, joined by a line.
    Estimates(Vec<Estimate>),
    /// Single points given as (x, y, tooltip).
    Points(Vec<(f64, f64, String)>),
}

pub struct Estimate {
    pub at: f64,
    pub value: f64,
    pub low: f64,
    pub high: f64,
    pub hint: String,
}

pub struct Span {
    pub from: f64,
    pub to: f64,
    pub name: String,
    /// The colour of the run that the span belongs to, if the runs differ.
    pub color: Option<usize>,
}

pub struct Hint {
    pub from: f64,
    pub to: f64,
    pub text: String,
}

impl Panel {
    /// Returns a panel of counts from zero to `most`.
    pub fn of_counts(name: &str, height: f64, most: f64, series: Vec<Series>) -> Self {
        Self { name: name.to_owned(), height, scale: Scale::from_zero(most), say: format::rough, series }
    }
}

impl Look {
    /// Returns the style of the series at index `at`, cycling through colours first and then dash patterns.
    pub fn of(at: usize) -> Self {
        Self { color: at % COLORS, dash: at / COLORS % DASHES }
    }

    pub fn class(self) -> String {
        format!("c{} d{}", self.color, self.dash)
    }
}

/// The vertical layout of a plot.
struct Layout<'a> {
    plot: &'a Plot,
    /// The y coordinate at which the first panel's title begins.
    top: f64,
    bottom: f64,
}

impl Plot {
    /// Returns a plot without spans or tooltips.
    pub fn new(width: f64, about: &str, across: Axis, panels: Vec<Panel>) -> Self {
        Self { width, about: about.to_owned(), across, panels, spans: Vec::new(), hints: Vec::new() }
    }

    pub fn draw(&self) -> Html {
        let lanes = lanes(self);
        let lanes_height = lanes.iter().flatten().max().map_or(0.0, |last| (*last + 1) as f64 * LANE_HEIGHT + 2.0);
        let panels: f64 = self.panels.iter().map(|panel| panel.height + NAME_HEIGHT).sum();
        let height = lanes_height + panels + FOOT_HEIGHT;
        let layout = Layout { plot: self, top: lanes_height, bottom: lanes_height + panels };
        let view = format!("0 0 {} {}", number(self.width), number(height));
        html! {
            svg viewBox=(view) role="img" aria-label=(self.about) xmlns="http://www.w3.org/2000/svg" {
                (layout.foot())
                @for (panel, top) in layout.tops() { (layout.panel(panel, top)) }
                (layout.names_of_spans(&lanes))
                (layout.hints())
            }
        }
    }

    /// Converts a value on the shared axis to an x coordinate.
    fn x(&self, value: f64) -> Option<f64> {
        self.across.scale.place(value).map(|at| LEFT + at * (self.width - LEFT - RIGHT))
    }
}

impl Layout<'_> {
    /// Yields each panel with the y coordinate of the top of its plot area.
    fn tops(&self) -> impl Iterator<Item = (&Panel, f64)> {
        let mut top = self.top;
        self.plot.panels.iter().map(move |panel| {
            let plot_top = top + NAME_HEIGHT;
            top = plot_top + panel.height;
            (panel, plot_top)
        })
    }

    fn panel(&self, panel: &Panel, top: f64) -> Html {
        let (right, bottom) = (self.plot.width - RIGHT, top + panel.height);
        let y = |value: f64| panel.scale.place(value).map(|at| top + panel.height * (1.0 - at));
        let ticks = panel.scale.ticks((panel.height / 30.0) as usize, panel.say);
        html! {
            g {
                text class="name" x=(number(LEFT)) y=(number(top - 8.0)) { (panel.name) }
                @for tick in &ticks {
                    @if let Some(at) = y(tick.value) {
                        (rule(if tick.label.is_empty() { "fine" } else { "grid" }, (LEFT, at), (right, at)))
                        @if !tick.label.is_empty() {
                            text class="tick end" x=(number(LEFT - 7.0)) y=(number(at + 4.0)) { (tick.label) }
                        }
                    }
                }
                @for (at, _) in self.across() { (rule("grid", (at, top), (at, bottom))) }
                @for span in &self.plot.spans {
                    @if let (Some(from), Some(to)) = (self.plot.x(span.from), self.plot.x(span.to)) {
                        rect class=(shade(span)) x=(number(from)) y=(number(top)) width=(number((to - from).max(1.0)))
                            height=(number(panel.height)) {}
                    }
                }
                (rule("base", (LEFT, bottom), (right, bottom)))
                @for series in &panel.series { (self.series(series, &y)) }
            }
        }
    }

    fn series(&self, series: &Series, y: &dyn Fn(f64) -> Option<f64>) -> Html {
        let class = series.look.class();
        let place = |x: f64, value: f64| Some((self.plot.x(x)?, y(value)?));
        match &series.marks {
            Marks::Line(points) => {
                let path = line(points.iter().map(|(x, value)| place(*x, *value)));
                html! { path class={ "line " (class) } d=(path) { title { (series.name) } } }
            }
            Marks::Band(points) => {
                let path = band(points.iter().map(|(x, low, high)| Some((self.plot.x(*x)?, y(*low)?, y(*high)?))));
                html! { path class={ "band " (class) } d=(path) {} }
            }
            Marks::Bars(bars) => {
                let mut path = String::new();
                for (from, to, value) in bars.iter().filter(|(_, _, value)| *value > 0.0) {
                    let (Some(from), Some(to), Some(base), Some(top)) =
                        (self.plot.x(*from), self.plot.x(*to), y(0.0), y(*value))
                    else {
                        continue;
                    };
                    // Enforce a minimum size, so that one error among thousands stays visible.
                    let (top, to) = (top.min(base - 1.0), to.max(from + 0.8));
                    let (from, to) = (number(from), number(to));
                    let _ = write!(path, "M{from} {}V{}H{to}V{}Z", number(base), number(top), number(base));
                }
                html! { path class={ "bars " (class) } d=(path) {} }
            }
            Marks::Estimates(estimates) => html! {
                @let path = line(estimates.iter().map(|one| place(one.at, one.value)));
                path class={ "line " (class) } d=(path) { title { (series.name) } }
                @for one in estimates {
                    @if let (Some((x, at)), Some(low), Some(high)) = (place(one.at, one.value), y(one.low), y(one.high)) {
                        g class=(class) {
                            (rule("whisker", (x, low), (x, high)))
                            (dot(if one.value > 0.0 { "dot" } else { "dot hollow" }, (x, at), &one.hint))
                        }
                    }
                }
            },
            Marks::Points(points) => html! {
                @for (x, value, hint) in points {
                    @if let Some((x, at)) = place(*x, *value) {
                        (dot(&format!("dot {class}"), (x, at), hint))
                    }
                }
            },
        }
    }

    /// Returns the x coordinate and text of each label on the shared axis.
    fn across(&self) -> Vec<(f64, String)> {
        let axis = &self.plot.across;
        let ticks = axis.scale.ticks(((self.plot.width - LEFT - RIGHT) / 60.0) as usize, axis.say);
        let written = ticks.into_iter().filter(|tick| !tick.label.is_empty());
        written.filter_map(|tick| Some((self.plot.x(tick.value)?, tick.label))).collect()
    }

    fn foot(&self) -> Html {
        let middle = LEFT + (self.plot.width - LEFT - RIGHT) / 2.0;
        html! {
            @for (at, label) in self.across() {
                // A centred last label would extend beyond the image.
                @let near_end = at > self.plot.width - RIGHT - 14.0;
                @let at = if near_end { self.plot.width - 2.0 } else { at };
                @let class = if near_end { "tick end" } else { "tick mid" };
                text class=(class) x=(number(at)) y=(number(self.bottom + 16.0)) { (label) }
            }
            text class="tick mid" x=(number(middle)) y=(number(self.bottom + 33.0)) { (self.plot.across.name) }
        }
    }

    fn names_of_spans(&self, lanes: &[Option<usize>]) -> Html {
        html! {
            @for (span, lane) in self.plot.spans.iter().zip(lanes) {
                @if let (Some(lane), Some(from), Some(to)) = (*lane, self.plot.x(span.from), self.plot.x(span.to)) {
                    @let top = lane as f64 * LANE_HEIGHT;
                    @let (at, at_end) = name_place(self.plot, span, from);
                    text class=(if at_end { "lane end" } else { "lane" }) x=(number(at)) y=(number(top + 12.0)) {
                        (format::cut(&span.name, SPAN_NAME_LETTERS)) title { (span.name) }
                    }
                    rect class=(lane_bar(span)) x=(number(from)) y=(number(top + 16.0))
                        width=(number((to - from).max(2.0))) height="3" { title { (span.name) } }
                }
            }
        }
    }

    fn hints(&self) -> Html {
        let top = self.top + NAME_HEIGHT;
        let height = number(self.bottom - top);
        html! {
            @for hint in &self.plot.hints {
                @if let (Some(from), Some(to)) = (self.plot.x(hint.from), self.plot.x(hint.to)) {
                    rect class="hint" x=(number(from)) y=(number(top)) width=(number(to - from)) height=(height) {
                        title { (hint.text) }
                    }
                }
            }
        }
    }
}

fn rule(class: &str, from: (f64, f64), to: (f64, f64)) -> Html {
    html! { line class=(class) x1=(number(from.0)) y1=(number(from.1)) x2=(number(to.0)) y2=(number(to.1)) {} }
}

fn dot(class: &str, at: (f64, f64), hint: &str) -> Html {
    html! { circle class=(class) cx=(number(at.0)) cy=(number(at.1)) r="3.2" { title { (hint) } } }
}

fn shade(span: &Span) -> String {
    span.color.map_or_else(|| "shade".to_owned(), |color| format!("shade c{color}"))
}

fn lane_bar(span: &Span) -> String {
    span.color.map_or_else(|| "lane-bar".to_owned(), |color| format!("lane-bar c{color}"))
}

fn name_width(span: &Span) -> f64 {
    span.name.chars().count().min(SPAN_NAME_LETTERS) as f64 * LETTER_WIDTH
}

/// Returns the x coordinate of a span's label, and whether it is right-aligned at the plot's edge in order to fit.
fn name_place(plot: &Plot, span: &Span, from: f64) -> (f64, bool) {
    let right = plot.width - RIGHT;
    if from + name_width(span) > right { (right, true) } else { (from, false) }
}

/// Assigns each span a label row in which it overlaps no other span or label, or `None` if all rows are taken.
fn lanes(plot: &Plot) -> Vec<Option<usize>> {
    let mut taken: Vec<Vec<(f64, f64)>> = Vec::new();
    let lane_of = |span: &Span| {
        let (from, to) = (plot.x(span.from)?, plot.x(span.to)?);
        let (at, at_end) = name_place(plot, span, from);
        let name = if at_end { (at - name_width(span), at) } else { (at, at + name_width(span)) };
        let (from, to) = (from.min(name.0), to.max(name.1) + 8.0);
        let is_free = |lane: &Vec<(f64, f64)>| lane.iter().all(|(begin, end)| to <= *begin || from >= *end);
        let lane = taken.iter().position(is_free).unwrap_or(taken.len());
        if lane >= LANES_MOST {
            return None;
        }
        if lane == taken.len() {
            taken.push(Vec::new());
        }
        taken[lane].push((from, to));
        Some(lane)
    };
    plot.spans.iter().map(lane_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_that_meet_get_lanes_of_their_own() {
        let span = |from: f64, to: f64, name: &str| Span { from, to, name: name.to_owned(), color: None };
        let plot = Plot {
            width: 1000.0,
            about: String::new(),
            across: Axis { name: String::new(), scale: Scale::Linear { from: 0.0, to: 100.0 }, say: format::seconds },
            panels: Vec::new(),
            spans: vec![
                span(0.0, 10.0, "kill"),
                span(50.0, 60.0, "a"),
                span(2.0, 3.0, "cut"),
                span(99.0, 100.0, "a long name"),
            ],
            hints: Vec::new(),
        };
        assert_eq!(lanes(&plot), [Some(0), Some(0), Some(1), Some(0)]);
        let many = Plot { spans: (0..9).map(|_| span(1.0, 2.0, "many")).collect(), ..plot };
        assert_eq!(lanes(&many).iter().flatten().count(), LANES_MOST, "spans without a row get no label");
    }
}
