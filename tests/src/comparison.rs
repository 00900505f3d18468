//! One table for two sides: what was measured on peerage and on a rival, and how they compare.

use std::fmt;

use crate::figures::quantile;

/// What our side is called in a comparison.
pub const OURS: &str = "peerage";

/// How a figure is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// A time, measured in seconds.
    Seconds,
    /// A size, measured in bytes.
    Bytes,
    /// A flow, measured in bytes per second.
    BytesPerSecond,
    /// A flow, measured in packets per second.
    PacketsPerSecond,
    /// A share, measured in percent.
    Percent,
    /// A count.
    Times,
    /// Work that is done, measured in events per second.
    PerSecond,
}

/// What was measured on one side at one size, row by row.
#[derive(Debug)]
pub struct Figures {
    of: String,
    rows: Vec<(String, Unit, Vec<f64>)>,
}

impl Figures {
    /// No figures yet; `of` tells whose they are.
    pub fn new(of: String) -> Self {
        Self { of, rows: Vec::new() }
    }

    /// Adds at least one figure to a row, and shows it at once.
    pub fn add(&mut self, row: &str, unit: Unit, measured: Vec<f64>) {
        eprintln!("{}: {row}: {}", self.of, spread(unit, &measured));
        match self.rows.iter_mut().find(|(name, ..)| name == row) {
            Some((.., earlier)) => earlier.extend(measured),
            None => self.rows.push((row.to_owned(), unit, measured)),
        }
    }
}

/// A side's figures at one size.
#[derive(Debug)]
struct Part {
    side: String,
    nodes: usize,
    figures: Figures,
}

/// The figures of both sides at all sizes. It shows as a table in Markdown.
#[derive(Debug)]
pub struct Comparison {
    rival: &'static str,
    parts: Vec<Part>,
}

impl Comparison {
    /// A comparison with this rival, without figures yet.
    pub fn with(rival: &'static str) -> Self {
        Self { rival, parts: Vec::new() }
    }

    /// Adds what was measured of a side at one size.
    pub fn add(&mut self, side: &str, nodes: usize, figures: Figures) {
        self.parts.push(Part { side: side.to_owned(), nodes, figures });
    }

    /// What a side measured of a row at one size.
    fn measured(&self, side: &str, nodes: usize, row: &str) -> Option<&[f64]> {
        let part = self.parts.iter().find(|part| part.side == side && part.nodes == nodes)?;
        let found = part.figures.rows.iter().find(|(name, ..)| name == row)?;
        Some(&found.2)
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names: Vec<(&str, Unit)> = Vec::new();
        for (name, unit, _) in self.parts.iter().flat_map(|part| &part.figures.rows) {
            if !names.iter().any(|(known, _)| known == name) {
                names.push((name, *unit));
            }
        }
        let mut sizes: Vec<_> = self.parts.iter().map(|part| part.nodes).collect();
        sizes.dedup();
        let rival = self.rival;
        writeln!(f, "| | N | {OURS} | {rival} | {OURS} is ahead by |")?;
        writeln!(f, "|---|---:|---:|---:|---:|")?;
        for (name, unit) in names {
            for &nodes in &sizes {
                let cell = |side| self.measured(side, nodes, name);
                let (ours, theirs) = (cell(OURS), cell(rival));
                let text = |cell: Option<&[f64]>| cell.map_or("-".to_owned(), |c| spread(unit, c));
                let ratio = ours.zip(theirs).and_then(|(ours, theirs)| ratio(unit, ours, theirs));
                writeln!(
                    f,
                    "| {name} | {nodes} | {} | {} | {} |",
                    text(ours),
                    text(theirs),
                    ratio.unwrap_or("-".to_owned())
                )?;
            }
        }
        Ok(())
    }
}

/// The median, with the least and the most where there are several.
fn spread(unit: Unit, measured: &[f64]) -> String {
    let at = |share| unit.write(quantile(measured, share));
    match measured.len() {
        1 => at(0.5),
        _ => format!("{} ({} to {})", at(0.5), at(0.0), at(1.0)),
    }
}

/// How many times our median is better than theirs; `None` where one of them is zero.
fn ratio(unit: Unit, ours: &[f64], theirs: &[f64]) -> Option<String> {
    let (ours, theirs) = (quantile(ours, 0.5), quantile(theirs, 0.5));
    let (more, less) = match unit {
        // Of work that is done more is better, of all else less.
        Unit::PerSecond => (ours, theirs),
        _ => (theirs, ours),
    };
    (more > 0.0 && less > 0.0).then(|| match more / less {
        ratio if ratio < 1.0 => format!("{ratio:.2} x"),
        ratio if ratio < 10.0 => format!("{ratio:.1} x"),
        ratio => format!("{ratio:.0} x"),
    })
}

impl Unit {
    fn write(self, figure: f64) -> String {
        match self {
            Self::Seconds if figure < 0.01 => format!("{:.1} ms", figure * 1e3),
            Self::Seconds if figure < 1.0 => format!("{:.0} ms", figure * 1e3),
            Self::Seconds => format!("{figure:.1} s"),
            Self::Bytes => format!("{:.1} MB", figure / 1e6),
            Self::BytesPerSecond => format!("{figure:.0} B/s"),
            Self::PacketsPerSecond => format!("{figure:.1}/s"),
            Self::Percent => format!("{figure:.2} %"),
            Self::Times => format!("{figure:.0}"),
            Self::PerSecond => format!("{figure:.0}/s"),
        }
    }
}
