//! Tables. On a narrow screen each row becomes a list of labelled values.

use askama::Template;
use kindred_core::id::hex;
use kindred_process::output::{thousands, timestamp};

use super::Tone;
use super::charts::length;
use crate::limits::ROWS_MAX;

/// A value in a table or in a list of facts.
#[derive(Default, Template)]
#[template(path = "cell.html")]
pub(crate) struct Cell {
    pub(crate) label: &'static str,
    pub(crate) is_numeric: bool,
    /// CSS class of the text.
    style: &'static str,
    tone: Tone,
    text: String,
    /// A second, less prominent line.
    note: String,
    href: String,
    /// Length of a bar under the text.
    meter: String,
}

impl Cell {
    pub(crate) fn text(text: impl ToString) -> Self {
        let text = text.to_string();
        Self { text: if text.is_empty() || text == "-" { "–".to_owned() } else { text }, ..Self::default() }
    }

    pub(crate) fn number(number: u64) -> Self {
        Self::text(thousands(number))
    }

    pub(crate) fn name(text: impl ToString) -> Self {
        Self { style: "name", ..Self::text(text) }
    }

    /// A node's name, which is not wrapped at its hyphens.
    pub(crate) fn node(name: &str) -> Self {
        Self { style: "node", ..Self::text(name) }
    }

    pub(crate) fn code(text: impl ToString) -> Self {
        Self { style: "code", ..Self::text(text) }
    }

    pub(crate) fn id(bytes: &[u8]) -> Self {
        Self::code(hex(bytes))
    }

    pub(crate) fn time(wall_ms: u64) -> Self {
        Self { style: "time", ..Self::text(timestamp(wall_ms)) }
    }

    pub(crate) fn badge(tone: Tone, text: impl ToString) -> Self {
        Self { style: "badge", tone, ..Self::text(text) }
    }

    pub(crate) fn lines(lines: &[String]) -> Self {
        Self { style: "code lines", ..Self::text(lines.join("\n")) }
    }

    fn is_blank(&self) -> bool {
        self.text == "–" && self.note.is_empty()
    }

    pub(crate) fn note(self, note: impl ToString) -> Self {
        Self { note: note.to_string(), ..self }
    }

    pub(crate) fn link(self, href: String) -> Self {
        Self { href, ..self }
    }

    pub(crate) fn meter(self, tone: Tone, share: f64) -> Self {
        Self { tone, meter: length(share), ..self }
    }

    /// A label that starts with `>` marks a right-aligned column.
    pub(super) fn labelled(self, label: &'static str) -> Self {
        Self { label: label.trim_start_matches('>'), is_numeric: label.starts_with('>'), ..self }
    }
}

#[derive(Template)]
#[template(path = "table.html")]
pub(crate) struct Table {
    name: &'static str,
    columns: Vec<Cell>,
    rows: Vec<Vec<Cell>>,
    omitted: usize,
    /// Replaces a table that has no rows.
    empty: &'static str,
}

impl Table {
    /// Keeps the first [`ROWS_MAX`] rows, and says how many more there are.
    pub(crate) fn new<const N: usize>(
        name: &'static str,
        labels: [&'static str; N],
        rows: impl IntoIterator<Item = [Cell; N]>,
    ) -> Self {
        let mut all = rows.into_iter().fuse();
        let label = |row: [Cell; N]| -> Vec<Cell> {
            row.into_iter().zip(labels).map(|(cell, label)| cell.labelled(label)).collect()
        };
        let rows = all.by_ref().take(ROWS_MAX).map(label).collect();
        let columns = labels.map(|label| Cell::default().labelled(label)).into();
        Self { name, columns, rows, omitted: all.count(), empty: "None." }
    }

    pub(crate) fn or_empty(self, empty: &'static str) -> Self {
        Self { empty, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_tables_are_cut_and_say_so() {
        let html = Table::new("Rows", ["Number"], (0..1_000).map(|number| [Cell::number(number)])).to_string();
        assert_eq!(html.matches("<td").count(), ROWS_MAX);
        assert!(html.contains(&format!("{} more", 1_000 - ROWS_MAX)), "{html}");
    }

    #[test]
    fn every_part_of_a_cell_is_escaped() {
        let markup = "\"'><script>";
        let html = Table::new("Rows", ["Name"], [[Cell::name(markup).note(markup).link(markup.into())]]).to_string();
        assert_eq!((html.matches("script").count(), html.matches("<script").count()), (3, 0), "{html}");
        assert!(!html.contains("\"'"), "{html}");
    }
}
