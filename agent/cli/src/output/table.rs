//! Text tables with aligned columns.

use std::fmt;

use unicode_width::UnicodeWidthStr as _;

use super::text::to_single_line;

/// Number of spaces between columns.
const GAP: usize = 2;

/// A plain-text table. Each column is as wide as its widest cell, and the last column is not
/// padded.
#[derive(Debug, Default)]
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
    indent: usize,
}

impl Table {
    /// Creates a table with these headings, or without a heading row if the list is empty.
    pub(crate) fn new(headings: &[&str]) -> Self {
        let mut table = Self::default();
        if !headings.is_empty() {
            table.add_row(headings.iter().copied());
        }
        table
    }

    /// Indents the table.
    pub(crate) fn indented(mut self, columns: usize) -> Self {
        self.indent = columns;
        self
    }

    /// Appends a column. The first cell is its heading.
    pub(crate) fn add_column<'c>(&mut self, cells: impl IntoIterator<Item = &'c str>) {
        for (row, cell) in self.rows.iter_mut().zip(cells) {
            row.push(to_single_line(cell));
        }
    }

    /// Adds a row. Line breaks in a cell become spaces.
    pub(crate) fn add_row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        self.rows.push(cells.into_iter().map(|text| to_single_line(text.as_ref())).collect());
    }

    /// Adds a row with a label and its value.
    pub(crate) fn add_field(&mut self, label: &str, value: &str) {
        self.add_row([label, value]);
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let mut widths = vec![0; columns];
        for row in &self.rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.width().max(*width);
            }
        }

        for row in &self.rows {
            let mut line = " ".repeat(self.indent);
            for (cell, width) in row.iter().zip(&widths) {
                line.push_str(cell);
                line.push_str(&" ".repeat(width - cell.width() + GAP));
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_without_trailing_spaces() {
        let mut table = Table::new(&["NAME", "STATE", "MESSAGE"]);
        table.add_row(["café-1", "alive", ""]);
        table.add_row(["b", "suspect", "no answer\nfor 2s"]);
        let expected = "\
NAME    STATE    MESSAGE
café-1  alive
b       suspect  no answer for 2s
";
        assert_eq!(table.to_string(), expected);
    }

    #[test]
    fn wide_and_combining_characters_stay_aligned() {
        let mut table = Table::new(&["NAME", "STATE"]);
        table.add_row(["台北-1", "alive"]);
        table.add_row(["e\u{301}", "down"]);
        assert_eq!(table.to_string(), "NAME    STATE\n台北-1  alive\ne\u{301}       down\n");
    }
}
