//! A round-robin database, in the manner of RRDtool: averages for an hour, a day, a week and a year.
//!
//! Each row has the number of its time slot, so nothing needs to be cleared, and a wrong clock
//! overwrites only the rows that it writes.
//!
//! ```text
//! "PGHIST1\n" length:u32 sha256[32] subject*
//! subject = length:u8 name width:u8 count:u16 (position:u16 slot:u32 samples:u16 value:f32*)*
//! ```

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::record::Reader;

/// The size of the history file.
pub const FILE_BYTES: usize = 2 << 20;

/// Maximum number of subjects: the node, the cluster, storages and guests. They fit into the file.
pub const SUBJECTS_MAX: usize = 400;

const MAGIC: &[u8; 8] = b"PGHIST1\n";

/// A subject that has had no sample for this many seconds can be replaced with a new one.
const REPLACEABLE_AFTER_S: u64 = 3600;

/// A span of history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Range {
    /// 60 averages of a minute.
    #[default]
    Hour,
    /// 72 averages of 20 minutes.
    Day,
    /// 84 averages of 2 hours.
    Week,
    /// 73 averages of 5 days.
    Year,
}

impl Range {
    /// All ranges, shortest first.
    pub const ALL: [Self; 4] = [Self::Hour, Self::Day, Self::Week, Self::Year];

    /// Returns the name used in the API.
    pub fn as_str(self) -> &'static str {
        ["hour", "day", "week", "year"][self as usize]
    }

    /// Returns the seconds that one average covers.
    pub fn step_s(self) -> u64 {
        [60, 1200, 7200, 432_000][self as usize]
    }

    /// Returns the number of averages.
    pub fn points(self) -> usize {
        [60, 72, 84, 73][self as usize]
    }

    /// Returns the time at which the range begins if it ends with `now_s`.
    pub fn start_s(self, now_s: u64) -> u64 {
        (now_s / self.step_s() + 1).saturating_sub(self.points() as u64) * self.step_s()
    }

    /// Returns the position of a slot's row among the rows of all ranges.
    fn position(self, slot: u32) -> usize {
        let before: usize = Self::ALL[..self as usize].iter().map(|range| range.points()).sum();
        before + slot as usize % self.points()
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Row {
    /// The number of its time slot, counted from 1970.
    slot: u32,
    samples: u16,
}

/// The history of one subject, which has a fixed number of values per sample.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    width: usize,
    rows: Vec<Row>,
    /// The averages of each row. NaN stands for a missing one.
    values: Vec<f32>,
}

impl Series {
    /// Creates a series that keeps the ranges up to `longest`.
    pub fn new(width: usize, longest: Range) -> Self {
        let rows = longest.position(0) + longest.points();
        Self { width, rows: vec![Row::default(); rows], values: vec![f32::NAN; rows * width] }
    }

    /// Adds a sample to the average of its slot in each range.
    pub fn add(&mut self, time_s: u64, sample: &[Option<f64>]) {
        for range in Range::ALL {
            let slot = (time_s / range.step_s()) as u32;
            let position = range.position(slot);
            // A series that lacks this range also lacks all longer ones.
            let Some(row) = self.rows.get_mut(position) else { return };
            let averages = &mut self.values[position * self.width..][..self.width];
            if row.slot != slot {
                *row = Row { slot, samples: 0 };
                averages.fill(f32::NAN);
            }
            row.samples = row.samples.saturating_add(1);
            for (average, value) in averages.iter_mut().zip(sample) {
                let Some(value) = *value else { continue };
                let before = if average.is_nan() { value } else { f64::from(*average) };
                *average = (before + (value - before) / f64::from(row.samples)) as f32;
            }
        }
    }

    /// Returns the averages of one value, oldest first. A slot without samples is `None`.
    pub fn averages(&self, column: usize, range: Range, now_s: u64) -> Vec<Option<f64>> {
        let first = (range.start_s(now_s) / range.step_s()) as u32;
        (0..range.points() as u32)
            .map(|offset| self.average(column, range, first.wrapping_add(offset)))
            .collect()
    }

    fn average(&self, column: usize, range: Range, slot: u32) -> Option<f64> {
        let position = range.position(slot);
        let row = self.rows.get(position)?;
        if row.slot != slot || row.samples == 0 || column >= self.width {
            return None;
        }
        let value = f64::from(self.values[position * self.width + column]);
        value.is_finite().then_some(value)
    }

    fn last_sample_s(&self) -> u64 {
        let minutes = self.rows[..Range::Hour.points()].iter().map(|row| row.slot).max();
        u64::from(minutes.unwrap_or_default()) * Range::Hour.step_s()
    }
}

/// The series that a node keeps, by the name of their subject.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct History(BTreeMap<String, Series>);

/// The history file is damaged, or from a newer version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is damaged, or from a newer version")]
pub struct HistoryFileError;

impl History {
    /// Adds a sample. At capacity, a new subject replaces the one that has been gone longest.
    pub fn add(&mut self, subject: &str, time_s: u64, sample: &[Option<f64>]) {
        if !self.0.contains_key(subject) && subject.len() <= u8::MAX.into() {
            let by_age = self.0.iter().map(|(name, series)| (series.last_sample_s(), name));
            if self.0.len() >= SUBJECTS_MAX
                && let Some((last_s, name)) = by_age.min()
            {
                if time_s.abs_diff(last_s) < REPLACEABLE_AFTER_S {
                    return;
                }
                self.0.remove(&name.clone());
            }
            self.0.insert(subject.to_owned(), Series::new(sample.len(), Range::Year));
        }
        if let Some(series) = self.0.get_mut(subject) {
            series.add(time_s, sample);
        }
    }

    /// Deletes the series of a subject.
    pub fn remove(&mut self, subject: &str) {
        self.0.remove(subject);
    }

    /// Encodes the series of one subject, for another node.
    pub fn export(&self, subject: &str) -> Option<Vec<u8>> {
        Some(Self([(subject.to_owned(), self.0.get(subject)?.clone())].into()).encode())
    }

    /// Replaces the series of a subject with an exported one, if that is valid and there is room.
    pub fn import(&mut self, subject: &str, bytes: &[u8], width: usize) {
        let series = Self::decode(bytes).ok().and_then(|mut history| history.0.remove(subject));
        let fits = self.0.len() < SUBJECTS_MAX || self.0.contains_key(subject);
        if let Some(series) = series.filter(|series| fits && series.width == width) {
            self.0.insert(subject.to_owned(), series);
        }
    }

    /// Returns the series of a subject.
    pub fn series(&self, subject: &str) -> Option<&Series> {
        self.0.get(subject)
    }

    /// Encodes the start of the file. The rest of its [`FILE_BYTES`] are zeros.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        for (name, series) in &self.0 {
            let rows =
                Vec::from_iter(series.rows.iter().enumerate().filter(|(_, row)| row.samples > 0));
            body.push(name.len() as u8);
            body.extend(name.as_bytes());
            body.push(series.width as u8);
            body.extend((rows.len() as u16).to_le_bytes());
            for (position, row) in rows {
                body.extend((position as u16).to_le_bytes());
                body.extend(row.slot.to_le_bytes());
                body.extend(row.samples.to_le_bytes());
                for value in &series.values[position * series.width..][..series.width] {
                    body.extend(value.to_le_bytes());
                }
            }
        }
        [&MAGIC[..], &(body.len() as u32).to_le_bytes(), &Sha256::digest(&body), &body].concat()
    }

    /// Decodes a file.
    pub fn decode(bytes: &[u8]) -> Result<Self, HistoryFileError> {
        Self::try_decode(bytes).ok_or(HistoryFileError)
    }

    fn try_decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes.strip_prefix(MAGIC)?);
        let length = reader.u32()?;
        let digest = reader.array::<32>()?;
        let body = reader.take(length as usize)?;
        if Sha256::digest(body)[..] != digest {
            return None;
        }

        let mut reader = Reader(body);
        let mut subjects = BTreeMap::new();
        while !reader.0.is_empty() && subjects.len() < SUBJECTS_MAX {
            let length = reader.u8()?;
            let name = str::from_utf8(reader.take(length.into())?).ok()?.to_owned();
            let mut series = Series::new(reader.u8()?.into(), Range::Year);
            for _ in 0..reader.u16()? {
                let position = usize::from(reader.u16()?);
                *series.rows.get_mut(position)? =
                    Row { slot: reader.u32()?, samples: reader.u16()? };
                for value in &mut series.values[position * series.width..][..series.width] {
                    *value = f32::from_le_bytes(reader.array()?);
                }
            }
            subjects.insert(name, series);
        }
        Some(Self(subjects))
    }
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    /// A time at which a slot of every range begins.
    const START: u64 = 4_000 * 432_000;

    fn latest(history: &History, range: Range, now_s: u64, count: usize) -> Vec<Option<f64>> {
        history.series("node").unwrap().averages(0, range, now_s).split_off(range.points() - count)
    }

    #[test]
    fn ranges_average_their_samples_and_keep_gaps() {
        let mut history = History::default();
        for (after_s, value) in [(0, 1.0), (30, 3.0), (120, 8.0)] {
            history.add("node", START + after_s, &[Some(value), None]);
        }
        assert_eq!(
            latest(&history, Range::Hour, START + 120, 4),
            [None, Some(2.0), None, Some(8.0)]
        );
        assert_eq!(latest(&history, Range::Year, START + 120, 2), [None, Some(4.0)]);
        assert_eq!(latest(&history, Range::Hour, START + 3600 + 120, 60), [None; 60]);
        assert_eq!(history.series("node").unwrap().averages(1, Range::Day, START), [None; 72]);
    }

    #[test]
    fn wrong_clock_costs_only_the_rows_that_it_wrote() {
        let mut history = History::default();
        for (time_s, value) in [(START, 1.0), (START * 2 + 600, 9.0), (START + 60, 2.0)] {
            history.add("node", time_s, &[Some(value)]);
        }
        assert_eq!(latest(&history, Range::Hour, START + 60, 2), [Some(1.0), Some(2.0)]);
    }

    #[test]
    fn file_matches_its_golden_bytes_and_damage_is_detected() {
        let mut history = History::default();
        history.add("node", START, &[Some(0.5), Some(4096.0)]);
        let mut bytes = history.encode();
        assert_eq!(HEXLOWER.encode(&bytes), include_str!("history.golden").trim());
        bytes.resize(1_000, 0);
        assert_eq!(latest(&History::decode(&bytes).unwrap(), Range::Week, START, 1), [Some(0.5)]);
        bytes[60] ^= 1;
        assert_eq!(History::decode(&bytes), Err(HistoryFileError));
    }

    #[test]
    fn full_history_fits_the_file_and_replaces_only_subjects_that_are_gone() {
        let mut full = Series::new(2, Range::Year);
        full.rows.fill(Row { slot: (START / 60) as u32, samples: 1 });
        let mut history =
            History((0..SUBJECTS_MAX).map(|n| (format!("{n:0255}"), full.clone())).collect());
        assert!(history.encode().len() + 3 * full.rows.len() * 64 < FILE_BYTES);
        history.add("node", START + 60, &[Some(1.0)]);
        assert!(history.series("node").is_none());
        history.add("node", START + 7200, &[Some(1.0)]);
        assert!(history.series("node").is_some() && history.0.len() == SUBJECTS_MAX);
    }
}
