//! Collects the times, and prints the worst.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_tests::bench::stats::quantile;

/// The time within which every read should answer, in milliseconds.
const READ_GOAL_MS: f64 = 200.0;

/// Below this time in the large cluster, in milliseconds, a ratio is mostly noise.
const GROWTH_MIN_MS: f64 = 20.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Read,
    Change,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Column {
    Usual,
    Large,
    /// The large cluster, while one of its hosts is down.
    NodeDown,
}

#[derive(Debug)]
struct Row {
    kind: Kind,
    /// The samples of each [`Column`], in milliseconds.
    samples: [Vec<f64>; 3],
    /// The result of a run that failed while all hosts were up.
    failure: Option<String>,
}

impl Row {
    fn median(&self, column: Column) -> Option<f64> {
        let samples = &self.samples[column as usize];
        (!samples.is_empty()).then(|| quantile(samples, 0.5))
    }

    fn slowest(&self) -> f64 {
        let medians = [Column::Usual, Column::Large, Column::NodeDown].map(|at| self.median(at));
        medians.into_iter().flatten().fold(0.0, f64::max)
    }

    fn growth(&self) -> Option<f64> {
        Some(self.median(Column::Large)? / self.median(Column::Usual)?)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Timings {
    rows: BTreeMap<String, Row>,
    pub(crate) untimed_commands: Vec<String>,
}

/// Takes the results of one run in one cluster.
pub(crate) struct Sink<'a> {
    timings: &'a mut Timings,
    column: Column,
    is_counted: bool,
}

impl Sink<'_> {
    pub(crate) fn record(&mut self, kind: Kind, name: &str, took: Duration, failure: Option<&str>) {
        let empty = Row { kind, samples: Default::default(), failure: None };
        let row = self.timings.rows.entry(name.to_owned()).or_insert(empty);
        // A prompt error is the right answer for what is on a host that is down.
        if failure.is_some() && self.column != Column::NodeDown {
            row.failure = failure.map(str::to_owned);
        } else if self.is_counted {
            row.samples[self.column as usize].push(took.as_secs_f64() * 1000.0);
        }
    }
}

impl Timings {
    pub(crate) fn sink(&mut self, column: Column, is_counted: bool) -> Sink<'_> {
        Sink { timings: self, column, is_counted }
    }

    pub(crate) fn print(&self, count: usize) {
        for (title, kind) in [("Slowest reads", Kind::Read), ("Slowest changes", Kind::Change)] {
            self.print_worst(title, count, |row| (row.kind == kind).then(|| row.slowest()));
        }
        self.print_worst("Worst growth", count, |row| {
            row.growth().filter(|_| row.median(Column::Large) >= Some(GROWTH_MIN_MS))
        });

        let reads = Vec::from_iter(self.rows.values().filter(|row| row.kind == Kind::Read));
        let slow = reads.iter().filter(|row| row.slowest() > READ_GOAL_MS).count();
        println!("\n{slow} of {} reads take more than {READ_GOAL_MS} ms.", reads.len());
        println!("{} changes were timed.", self.rows.len() - reads.len());
        println!("Commands that are not timed: {}.", self.untimed_commands.join(", "));
        for (name, row) in &self.rows {
            if let Some(failure) = &row.failure {
                println!("Failed: {name}: {failure}");
            }
        }
    }

    /// Prints the rows with the highest `score`.
    fn print_worst(&self, title: &str, count: usize, score: impl Fn(&Row) -> Option<f64>) {
        let scored = self.rows.iter().filter_map(|(name, row)| Some((score(row)?, name, row)));
        let mut scored = Vec::from_iter(scored);
        scored.sort_by(|first, second| second.0.total_cmp(&first.0));

        println!("\n| {title} | Usual, ms | Tenfold, ms | With a node down, ms | Growth |");
        println!("| --- | ---: | ---: | ---: | ---: |");
        for (_, name, row) in scored.into_iter().take(count) {
            let cells = row.samples.each_ref().map(|samples| format_cell(samples));
            let growth = row.growth().map_or("-".into(), |growth| format!("{growth:.1}"));
            println!("| `{name}` | {} | {growth} |", cells.join(" | "));
        }
    }
}

fn format_cell(samples: &[f64]) -> String {
    if samples.is_empty() {
        return "-".into();
    }
    let [least, median, most] = [0.0, 0.5, 1.0].map(|share| quantile(samples, share));
    format!("{median:.0} ({least:.0} to {most:.0})")
}
