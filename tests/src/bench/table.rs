//! A benchmark result table, with a row per measurement and a column per cluster size.

use std::fmt;

/// Results by row and cluster size. Rows are displayed in insertion order.
#[derive(Debug)]
pub struct Table {
    sizes: Vec<usize>,
    rows: Vec<(String, Vec<String>)>,
}

impl Table {
    /// Creates a table without rows, with one column for each cluster size (number of nodes) in
    /// `sizes`.
    pub fn new(sizes: &[usize]) -> Self {
        Self { sizes: sizes.to_vec(), rows: Vec::new() }
    }

    /// Sets the result of the measurement `row` for a cluster of `size` nodes, appending the row if
    /// it is new. The value is discarded if the table has no column for `size`.
    pub fn set_cell(&mut self, row: &str, size: usize, value: String) {
        let at = self.rows.iter().position(|(name, _)| name == row).unwrap_or_else(|| {
            self.rows.push((row.to_owned(), vec!["-".to_owned(); self.sizes.len()]));
            self.rows.len() - 1
        });
        if let Some(column) = self.sizes.iter().position(|&known| known == size) {
            self.rows[at].1[column] = value;
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let heads = self.sizes.iter().map(|size| format!("N = {size}")).collect();
        let rows: Vec<_> =
            [("".to_owned(), heads)].into_iter().chain(self.rows.iter().cloned()).collect();
        let width = |column: usize| rows.iter().map(|(_, cells)| cells[column].len()).max();
        let first = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
        for (at, (name, cells)) in rows.iter().enumerate() {
            write!(f, "| {name:<first$} |")?;
            for (column, cell) in cells.iter().enumerate() {
                write!(f, " {cell:>width$} |", width = width(column).unwrap_or(0))?;
            }
            writeln!(f)?;
            if at == 0 {
                writeln!(f, "| --- |{}", " ---: |".repeat(self.sizes.len()))?;
            }
        }
        Ok(())
    }
}
