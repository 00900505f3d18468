//! A table that compares the benchmark results of peerage and other systems.

use std::fmt;

use super::stats::quantile;

/// The label of peerage in a comparison.
pub const OURS: &str = "peerage";

/// The start of the heading of a column with ratios. The other system's name follows.
pub const ADVANTAGE: &str = "Advantage over";

/// The unit of a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// A duration in seconds.
    Seconds,
    /// A size in bytes.
    Bytes,
    /// A rate in bytes per second.
    BytesPerSecond,
    /// A rate in packets per second.
    PacketsPerSecond,
    /// A percentage.
    Percent,
    /// A count.
    Count,
    /// Throughput in operations per second.
    PerSecond,
}

/// The benchmark results of one system at one cluster size, with the samples for each table row.
#[derive(Debug)]
pub struct BenchResults {
    label: String,
    rows: Vec<(String, Unit, Vec<f64>)>,
}

impl BenchResults {
    /// Creates an empty result set. `label` identifies it in the progress output.
    pub fn new(label: String) -> Self {
        Self { label, rows: Vec::new() }
    }

    /// Adds one or more samples to a row and prints them immediately.
    pub fn add_samples(&mut self, row: &str, unit: Unit, samples: Vec<f64>) {
        eprintln!("{}: {row}: {}", self.label, format_median_and_range(unit, &samples));
        match self.rows.iter_mut().find(|(name, ..)| name == row) {
            Some((.., earlier)) => earlier.extend(samples),
            None => self.rows.push((row.to_owned(), unit, samples)),
        }
    }
}

/// The results of one system, with its name and the cluster size.
#[derive(Debug)]
struct Part {
    system: String,
    nodes: usize,
    results: BenchResults,
}

/// The results of all systems at all sizes. Displays as a Markdown table.
#[derive(Debug)]
pub struct Comparison {
    rivals: &'static [&'static str],
    parts: Vec<Part>,
}

impl Comparison {
    /// Creates an empty comparison between peerage and the systems named in `rivals`.
    pub fn against(rivals: &'static [&'static str]) -> Self {
        Self { rivals, parts: Vec::new() }
    }

    /// Adds the results of one system at one cluster size.
    pub fn add_results(&mut self, system: &str, nodes: usize, results: BenchResults) {
        self.parts.push(Part { system: system.to_owned(), nodes, results });
    }

    /// Returns a system's samples for a row at one cluster size.
    fn samples(&self, system: &str, nodes: usize, row: &str) -> Option<&[f64]> {
        let part = self.parts.iter().find(|part| part.system == system && part.nodes == nodes)?;
        let found = part.results.rows.iter().find(|(name, ..)| name == row)?;
        Some(&found.2)
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names: Vec<(&str, Unit)> = Vec::new();
        for (name, unit, _) in self.parts.iter().flat_map(|part| &part.results.rows) {
            if !names.iter().any(|(known, _)| known == name) {
                names.push((name, *unit));
            }
        }
        let mut sizes: Vec<_> = self.parts.iter().map(|part| part.nodes).collect();
        sizes.dedup();
        let heads = self.rivals.iter().map(|rival| format!(" {rival} | {ADVANTAGE} {rival} |"));
        writeln!(f, "| | N | {OURS} |{}", heads.collect::<String>())?;
        writeln!(f, "| --- |{}", " ---: |".repeat(2 + 2 * self.rivals.len()))?;
        for (name, unit) in names {
            let text = |cell: Option<&[f64]>| {
                cell.map_or("-".to_owned(), |it| format_median_and_range(unit, it))
            };
            for &nodes in &sizes {
                let ours = self.samples(OURS, nodes, name);
                write!(f, "| {name} | {nodes} | {} |", text(ours))?;
                for rival in self.rivals {
                    let theirs = self.samples(rival, nodes, name);
                    let ratio = ours
                        .zip(theirs)
                        .and_then(|(ours, theirs)| format_advantage(unit, ours, theirs));
                    write!(f, " {} | {} |", text(theirs), ratio.as_deref().unwrap_or("-"))?;
                }
                writeln!(f)?;
            }
        }
        Ok(())
    }
}

/// Formats the median, with the minimum and maximum if there are several samples.
fn format_median_and_range(unit: Unit, samples: &[f64]) -> String {
    let at = |share| unit.format(quantile(samples, share));
    match samples.len() {
        1 => at(0.5),
        _ => format!("{} ({} to {})", at(0.5), at(0.0), at(1.0)),
    }
}

/// Formats the factor by which peerage's median is better than the other system's. Returns `None`
/// if either median is zero.
fn format_advantage(unit: Unit, ours: &[f64], theirs: &[f64]) -> Option<String> {
    let (ours, theirs) = (quantile(ours, 0.5), quantile(theirs, 0.5));
    let (more, less) = match unit {
        // Higher is better for throughput, lower for everything else.
        Unit::PerSecond => (ours, theirs),
        _ => (theirs, ours),
    };
    (more > 0.0 && less > 0.0).then(|| match more / less {
        ratio if ratio < 1.0 => format!("{ratio:.2}×"),
        ratio if ratio < 10.0 => format!("{ratio:.1}×"),
        ratio => format!("{ratio:.0}×"),
    })
}

impl Unit {
    fn format(self, figure: f64) -> String {
        match self {
            Self::Seconds if figure < 0.01 => format!("{:.1} ms", figure * 1e3),
            Self::Seconds if figure < 1.0 => format!("{:.0} ms", figure * 1e3),
            Self::Seconds if figure < 10.0 => format!("{figure:.2} s"),
            Self::Seconds => format!("{figure:.1} s"),
            Self::Bytes => format!("{:.1} MB", figure / 1e6),
            Self::BytesPerSecond => format!("{figure:.0} B/s"),
            Self::PacketsPerSecond => format!("{figure:.1}/s"),
            Self::Percent => format!("{figure:.2} %"),
            Self::Count => format!("{figure:.0}"),
            Self::PerSecond => format!("{figure:.0}/s"),
        }
    }
}
