//! Every measurement of a cluster's first minutes, for graphs that would otherwise be almost empty.

use std::collections::BTreeMap;

use peerage_api::monitor::resources::UsageHistory;
use peerage_monitor_proto::resources::{Figure, Figures};
use peerage_types::id::DataCenterId;

/// The seconds that one value stands for, which is how often an open page measures.
const STEP_S: u64 = 2;

/// After this many seconds, the averages of a minute take over.
const SPAN_S: u64 = 600;

/// The totals of the cluster, with their times.
#[derive(Default)]
pub(super) struct FirstMinutes {
    cluster: Option<DataCenterId>,
    samples: Vec<(u64, Figures)>,
}

impl FirstMinutes {
    /// Adds a sample, unless the first minutes are over.
    pub(super) fn add(&mut self, cluster: DataCenterId, time_s: u64, total: Figures) {
        if self.cluster.replace(cluster) != Some(cluster) {
            self.samples.clear();
        }
        if self.is_open(cluster, time_s) && self.samples.last().is_none_or(|last| last.0 < time_s) {
            self.samples.push((time_s, total));
        }
    }

    /// Returns whether a sample at this time would be kept.
    pub(super) fn is_open(&self, cluster: DataCenterId, time_s: u64) -> bool {
        let first = self.samples.first().filter(|_| self.cluster == Some(cluster));
        first.is_none_or(|(start_s, _)| (*start_s..start_s + SPAN_S).contains(&time_s))
    }

    /// Returns the values so far, or `None` if there are none or the first minutes are over.
    pub(super) fn history(&self, cluster: DataCenterId, now_s: u64) -> Option<UsageHistory> {
        let ((start_s, _), (end_s, _)) = self.samples.first().zip(self.samples.last())?;
        if self.cluster != Some(cluster) || !self.is_open(cluster, now_s) {
            return None;
        }
        // A sample is the average since the one before it.
        let mut points = Vec::new();
        for step in 0..=(end_s - start_s).div_ceil(STEP_S).max(1) {
            let time_s = (start_s + step * STEP_S).min(*end_s);
            points.push(&self.samples[self.samples.partition_point(|sample| sample.0 < time_s)].1);
        }
        let mut series = BTreeMap::new();
        for &figure in Figure::ALL {
            let values = points.iter().map(|point| point[figure]).collect();
            series.insert(figure.as_str().to_owned(), values);
        }
        Some(UsageHistory { start_s: *start_s, step_s: STEP_S, series, partial: false })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn graph_has_no_gaps_and_ends_after_the_first_minutes() {
        let cluster = DataCenterId([1; 16]);
        let mut first = FirstMinutes::default();
        assert!(first.history(cluster, 100).is_none());
        for (time_s, cpus) in [(100, 1.0), (105, 2.0), (100 + SPAN_S, 3.0)] {
            let mut figures = Figures::default();
            figures[Figure::Cpus] = Some(cpus);
            first.add(cluster, time_s, figures);
        }
        let history = first.history(cluster, 106).unwrap();
        assert_eq!(history.series["cpus"], [1.0, 2.0, 2.0, 2.0].map(Some));
        assert!(first.history(cluster, 100 + SPAN_S).is_none());
        assert!(first.history(DataCenterId([2; 16]), 106).is_none());
    }
}
