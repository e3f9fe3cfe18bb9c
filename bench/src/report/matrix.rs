//! A picture of a table: each number is a bar with its value. The SVG has its own colours, so it also works as a file.

use maud::{Html, html};

use super::format;
pub use super::plot::Scale;

const MARGIN: usize = 16;
const SIDE_X: usize = 104;
const BARS_X: usize = 216;
const COLUMN_WIDTH: usize = 100;
const BAR_WIDTH: f64 = 92.0;
const ROW_HEIGHT: usize = 20;
const GROUP_GAP: usize = 12;
const HEAD_HEIGHT: usize = 78;
/// Blue, orange and green, light enough for dark text.
const COLORS: [&str; 3] = ["#9ccbec", "#f7b98a", "#97d8c0"];
const QUIET: &str = "#5c6670";

pub struct Matrix {
    pub title: String,
    /// Lines below the bars.
    pub notes: Vec<String>,
    pub columns: Vec<Column>,
    pub groups: Vec<Group>,
}

pub struct Column {
    /// The heading, of at most two lines.
    pub name: &'static str,
    pub scale: Scale,
    pub say: fn(f64) -> String,
    pub color: usize,
}

pub struct Group {
    pub name: String,
    /// Each row's name, and its value in each column.
    pub rows: Vec<(String, Vec<Option<f64>>)>,
}

impl Matrix {
    pub fn svg(&self) -> Html {
        let top_of = |at: usize| {
            HEAD_HEIGHT + self.groups[..at].iter().map(|group| group.rows.len() * ROW_HEIGHT + GROUP_GAP).sum::<usize>()
        };
        let (width, bottom) = (BARS_X + self.columns.len() * COLUMN_WIDTH + MARGIN / 2, top_of(self.groups.len()));
        let height = bottom + self.notes.len() * ROW_HEIGHT + MARGIN;
        html! {
            svg xmlns="http://www.w3.org/2000/svg" class="matrix" width=(width) height=(height)
                viewBox={ "0 0 " (width) " " (height) } role="img" aria-label=(self.title)
                font-family="system-ui, Helvetica, Arial, sans-serif" font-size="13" fill="#1b1f24" {
                rect width=(width) height=(height) rx="6" fill="#ffffff" {}
                text x=(MARGIN) y="28" font-size="16" font-weight="600" { (format::cut(&self.title, width / 10)) }
                @for (at, column) in self.columns.iter().enumerate() {
                    @for (line, name) in column.name.lines().rev().enumerate() {
                        text x=(BARS_X + at * COLUMN_WIDTH + 4) y=(HEAD_HEIGHT - 8 - line * 15) fill=(QUIET) { (name) }
                    }
                }
                @for (at, group) in self.groups.iter().enumerate() {
                    @let top = top_of(at) + GROUP_GAP / 2;
                    path d={ "M" (MARGIN) " " (top_of(at)) "H" (width - MARGIN) } stroke="#d9dee3" {}
                    text x=(MARGIN) y=(top + 15) font-weight="600" { (group.name) }
                    @for (row, (name, values)) in group.rows.iter().enumerate() {
                        (self.row(name, values, top + row * ROW_HEIGHT))
                    }
                }
                @for (at, note) in self.notes.iter().enumerate() {
                    text x=(MARGIN) y=(bottom + (at + 1) * ROW_HEIGHT) font-size="12" fill=(QUIET) {
                        (format::cut(note, width * 2 / 13))
                    }
                }
            }
        }
    }

    fn row(&self, name: &str, values: &[Option<f64>], top: usize) -> Html {
        html! {
            text x=(SIDE_X) y=(top + 15) fill=(QUIET) { (format::cut(name, 15)) }
            @for (at, (column, value)) in self.columns.iter().zip(values).enumerate() {
                @let x = BARS_X + at * COLUMN_WIDTH;
                rect x=(x) y=(top + 1) width=(BAR_WIDTH) height=(ROW_HEIGHT - 2) fill="#f1f4f6" {}
                @if let Some(share) = value.and_then(|value| column.scale.place(value)) {
                    rect x=(x) y=(top + 1) width=((BAR_WIDTH * share.clamp(0.0, 1.0)).ceil()) height=(ROW_HEIGHT - 2)
                        fill=(COLORS[column.color % COLORS.len()]) {}
                }
                text x=(x + 4) y=(top + 15) { (value.map_or_else(|| format::NONE.to_owned(), column.say)) }
            }
        }
    }
}
