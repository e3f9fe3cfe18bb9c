//! A table that can be shown in a terminal, in Markdown and in HTML.

use maud::{Html, html};

/// Maximum rows of a table on a page.
const ROWS_MOST: usize = 60;

pub struct Table<Head = &'static str> {
    pub heads: Vec<Head>,
    /// This many columns hold text and are aligned left. The others hold numbers.
    pub names: usize,
    pub rows: Vec<Vec<String>>,
}

impl<Head: AsRef<str>> Table<Head> {
    fn lines(&self) -> impl Iterator<Item = Vec<&str>> {
        let heads = self.heads.iter().map(Head::as_ref).collect();
        std::iter::once(heads).chain(self.rows.iter().map(|row| row.iter().map(String::as_str).collect()))
    }

    pub fn text(&self) -> String {
        let width = |at: usize| self.lines().filter_map(|row| Some(row.get(at)?.chars().count())).max().unwrap_or(0);
        let widths: Vec<_> = (0..self.heads.len()).map(width).collect();
        let cell = |(at, (cell, width)): (usize, (&str, &usize))| {
            if at < self.names { format!("{cell:<width$}  ") } else { format!("{cell:>width$}  ") }
        };
        let lines = self.lines().map(|row| row.into_iter().zip(&widths).enumerate().map(cell).collect::<String>());
        lines.map(|line| line.trim_end().to_owned() + "\n").collect()
    }

    pub fn markdown(&self) -> String {
        let cell = |cell: &str| format!("| {} ", cell.replace('|', "\\|").replace('<', "&lt;"));
        let mut lines: Vec<String> = self.lines().map(|row| row.into_iter().map(cell).collect()).collect();
        lines.insert(1, (0..self.heads.len()).map(|at| if at < self.names { "|---" } else { "|--:" }).collect());
        lines.join("|\n") + "|\n"
    }

    pub fn html(&self) -> Html {
        let Self { heads, names, rows } = self;
        let class = |at: usize| if at < *names { "" } else { "number" };
        html! {
            div class="scroll" {
                table {
                    thead {
                        tr { @for (at, head) in heads.iter().enumerate() { th scope="col" class=(class(at)) { (head.as_ref()) } } }
                    }
                    tbody {
                        @for row in rows.iter().take(ROWS_MOST) {
                            tr { @for (at, cell) in row.iter().enumerate() { td class=(class(at)) { (cell) } } }
                        }
                    }
                }
            }
            @if rows.len() > ROWS_MOST { p class="note" { "And " (rows.len() - ROWS_MOST) " more, in results.json." } }
        }
    }
}
