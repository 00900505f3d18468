//! A log of JSON lines in a series of files, bounded by size and age. Everything here blocks.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use peerage_types::time::{TimeJump, age_without_jump_ms};
use serde::Serialize;
use serde::de::DeserializeOwned;

const SEGMENT_BYTES_MAX: u64 = 256 * 1024;

/// A file is also closed after a day, so that old entries expire on a quiet node.
const SEGMENT_MS_MAX: u64 = 86_400_000;

/// The files `NAME.TIME` in a directory. `TIME` is when the file was begun, in Unix milliseconds.
#[derive(Debug)]
pub(super) struct Segments {
    folder: PathBuf,
    name: &'static str,
    bytes_max: u64,
    age_ms_max: u64,
    /// The time and size of each file, oldest first.
    files: Vec<(u64, u64)>,
}

impl Segments {
    pub(super) fn open(
        folder: &Path,
        name: &'static str,
        bytes_max: u64,
        age_ms_max: u64,
        now_ms: u64,
    ) -> io::Result<Self> {
        let mut files = Vec::from_iter(
            fs::read_dir(folder)?.flatten().filter_map(|entry| segment_time_and_size(&entry, name)),
        );
        files.sort_unstable();
        let mut segments = Self { folder: folder.to_owned(), name, bytes_max, age_ms_max, files };
        segments.prune(now_ms);
        Ok(segments)
    }

    /// Appends entries. Each starts with a line feed, so one that a crash has cut off spoils no other.
    pub(super) fn append(
        &mut self,
        entries: impl Iterator<Item = impl Serialize>,
        now_ms: u64,
    ) -> io::Result<()> {
        let mut bytes = Vec::new();
        let capacity = SEGMENT_BYTES_MAX.min(self.bytes_max / 8);
        let mut entries = entries.peekable();
        while entries.peek().is_some() {
            let last = self.files.last().copied();
            // A file that is dated in the future stays open, since its successor would be too.
            let current = last.filter(|(time_ms, size)| {
                *size < capacity && now_ms.saturating_sub(*time_ms) < SEGMENT_MS_MAX
            });
            let (time_ms, size) = match (current, last) {
                (Some(current), _) => current,
                (None, Some((last_ms, _))) => (now_ms.max(last_ms + 1), 0),
                (None, None) => (now_ms, 0),
            };

            bytes.clear();
            while let Some(entry) = entries.next_if(|_| size + (bytes.len() as u64) < capacity) {
                bytes.push(b'\n');
                serde_json::to_writer(&mut bytes, &entry)?;
            }
            let mut file = OpenOptions::new()
                .append(true)
                .create(true)
                .create_new(current.is_none())
                .mode(0o600)
                .open(self.path(time_ms))?;
            if current.is_some() {
                self.files.pop();
            }
            self.files.push((time_ms, size + bytes.len() as u64));
            self.prune(now_ms);
            file.write_all(&bytes)?;
        }
        Ok(())
    }

    /// Syncs the two newest files, since an append can fill one and begin the next.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.paths().iter().take(2).flat_map(fs::File::open).try_for_each(|file| file.sync_data())
    }

    /// Returns the files, newest first.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        self.files.iter().rev().map(|(time_ms, _)| self.path(*time_ms)).collect()
    }

    /// Deletes the oldest files. In case the clock is wrong, age alone never deletes the newest, and
    /// does not include a jump.
    fn prune(&mut self, now_ms: u64) {
        let times_ms: Vec<u64> =
            self.files.iter().map(|(time_ms, _)| *time_ms).chain([now_ms]).collect();
        let jump = TimeJump::find(&times_ms);
        while let [(oldest_ms, _), _, ..] = self.files[..] {
            let age_ms = age_without_jump_ms(oldest_ms, now_ms, jump);
            // A file's last entry can be up to `SEGMENT_MS_MAX` younger than the file.
            let is_expired = age_ms > self.age_ms_max + SEGMENT_MS_MAX;
            let total_bytes: u64 = self.files.iter().map(|(_, size)| size).sum();
            if !is_expired && total_bytes <= self.bytes_max {
                return;
            }
            let _ = fs::remove_file(self.path(oldest_ms));
            self.files.remove(0);
        }
    }

    fn path(&self, time_ms: u64) -> PathBuf {
        self.folder.join(format!("{}.{time_ms}", self.name))
    }
}

/// Returns the time in milliseconds and the size in bytes of a file named `NAME.TIME`.
fn segment_time_and_size(entry: &fs::DirEntry, name: &str) -> Option<(u64, u64)> {
    let time_ms =
        entry.file_name().to_str()?.strip_prefix(name)?.strip_prefix('.')?.parse().ok()?;
    Some((time_ms, entry.metadata().ok().filter(fs::Metadata::is_file)?.len()))
}

/// Passes the entries to `visit`, newest first, until it returns false. Damaged lines are skipped.
pub(super) fn scan<T: DeserializeOwned>(paths: &[PathBuf], mut visit: impl FnMut(T) -> bool) {
    scan_with_file_times(paths, |entry, _| visit(entry));
}

/// Like [`scan`], and also passes the time at which the entry's file was begun.
pub(super) fn scan_with_file_times<T: DeserializeOwned>(
    paths: &[PathBuf],
    mut visit: impl FnMut(T, u64) -> bool,
) {
    for path in paths {
        let Ok(bytes) = fs::read(path) else { continue };
        let file_ms = path.extension().and_then(|time| time.to_str()?.parse().ok()).unwrap_or(0);
        let mut entries = bytes.rsplit(|byte| *byte == b'\n').flat_map(serde_json::from_slice);
        if !entries.all(|entry| visit(entry, file_ms)) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(segments: &Segments) -> Vec<u32> {
        let mut all = Vec::new();
        scan(&segments.paths(), |[entry]: [u32; 1]| {
            all.push(entry);
            true
        });
        all
    }

    #[test]
    fn oldest_entries_are_dropped_by_size_and_by_age() {
        let folder = tempfile::tempdir().unwrap();
        let mut segments = Segments::open(folder.path(), "log", 8_000, SEGMENT_MS_MAX, 0).unwrap();
        segments.append((0..10_000).map(|number| [number]), 1).unwrap();
        let kept = entries(&segments);
        assert!(
            kept.len() > 900 && kept.iter().copied().eq((10_000 - kept.len() as u32..10_000).rev())
        );
        assert!(
            segments.paths().iter().map(|path| fs::metadata(path).unwrap().len()).sum::<u64>()
                <= 8_000
        );
        segments.append([[7]].into_iter(), 3 * SEGMENT_MS_MAX).unwrap();
        assert_eq!(
            (entries(&segments), fs::read_dir(folder.path()).unwrap().count()),
            (vec![7], 1)
        );
    }

    #[test]
    fn torn_line_spoils_no_other() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("log.1"), "\n[1]\n[2").unwrap();
        let mut segments = Segments::open(folder.path(), "log", 8_000, SEGMENT_MS_MAX, 2).unwrap();
        segments.append([[3]].into_iter(), 2).unwrap();
        assert_eq!(entries(&segments), [3, 1]);
    }

    #[test]
    fn clock_that_was_ahead_costs_no_entry_and_one_file() {
        let folder = tempfile::tempdir().unwrap();
        let mut segments =
            Segments::open(folder.path(), "log", 8_000, 90 * SEGMENT_MS_MAX, 0).unwrap();
        for day in [1, 2, 367, 3, 4] {
            segments.append([[day]].into_iter(), day * SEGMENT_MS_MAX).unwrap();
        }
        assert_eq!(entries(&segments), [4, 3, 367, 2, 1]);
        assert_eq!(segments.paths().len(), 3);
    }
}
