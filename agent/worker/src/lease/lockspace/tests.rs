use std::path::PathBuf;

use peerage_guest::vm::failover::WantedState;
use serde_json::Value;
use tempfile::TempDir;

use super::*;

const GOLDEN_SETTINGS: &str = include_str!("../../golden/lockspace-1.json");
const GOLDEN_RECORD: &str = include_str!("../../golden/lease-1.json");

/// A storage with the golden lockspace, and the golden record as the first of one VM.
struct Storage {
    lockspace: Lockspace,
    id: VmId,
    root: TempDir,
}

impl Storage {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let id = VmId::from_random(1);
        let files = root.path().join(DIR);
        fs::create_dir(&files).unwrap();
        fs::write(files.join(SETTINGS), GOLDEN_SETTINGS).unwrap();
        fs::write(files.join(format!("{id}.1.json")), GOLDEN_RECORD).unwrap();

        let path = root.path().canonicalize().unwrap().display().to_string();
        let dir = StorageDir { storage: Some("nas".to_owned()), root: path, mount_point: None };
        Self { lockspace: Lockspace::open(&dir).unwrap().unwrap(), id, root }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(DIR).join(name)
    }

    fn read(&self) -> LeaseRecord {
        self.lockspace.read_record(&self.id).unwrap().unwrap()
    }

    fn write(&self, record: &LeaseRecord) -> bool {
        self.lockspace.write_record(&self.id, record).unwrap()
    }
}

#[test]
fn golden_files_are_read_whole() {
    let storage = Storage::new();
    assert_eq!(storage.lockspace.timeouts, Timeouts::DEFAULT);
    for (sequence, golden) in [(1, GOLDEN_RECORD), (3, include_str!("../../golden/lease-2.json"))] {
        let path = |sequence: u64| storage.path(&format!("{}.{sequence}.json", storage.id));
        fs::write(path(sequence), golden).unwrap();
        assert!(storage.write(&storage.read().successor()));

        let written = fs::read_to_string(path(sequence + 1)).unwrap();
        assert_eq!(written.parse::<Value>().unwrap(), golden.parse::<Value>().unwrap());
    }
}

#[test]
fn only_one_of_two_successors_is_written() {
    let storage = Storage::new();
    let first = storage.read();
    let winner = first.with_wanted(WantedState::Stopped);

    assert!(storage.write(&winner));
    assert!(!storage.write(&first.withdrawn()));
    assert!(storage.write(&winner), "NFS may repeat a request");
    assert_eq!(storage.read(), winner);
}

#[test]
fn late_write_of_a_deleted_version_does_not_count() {
    let storage = Storage::new();
    let late = storage.read().withdrawn();
    for _ in 0..4 {
        assert!(storage.write(&storage.read().successor()));
    }
    let current = storage.read();
    assert_eq!(storage.lockspace.files_of(&storage.id).unwrap().sequences, [4, 5]);

    assert!(!storage.write(&late));
    assert_eq!(storage.read(), current);
}

#[test]
fn damaged_or_newer_files_are_errors_and_not_absent() {
    let storage = Storage::new();
    let newer = |text: &str| text.replace("\"format\": 1", "\"format\": 99");
    for text in ["{".to_owned(), newer(GOLDEN_RECORD)] {
        fs::write(storage.path(&format!("{}.2.json", storage.id)), text).unwrap();
        let error = storage.lockspace.read_record(&storage.id).unwrap_err();
        assert!(error.message.contains("is damaged, or from a newer version"), "{error}");
    }

    // The name becomes an argument of sanlock.
    for text in [newer(GOLDEN_SETTINGS), GOLDEN_SETTINGS.replace("66ff", ":1:/")] {
        fs::write(storage.path(SETTINGS), text).unwrap();
        assert!(Lockspace::open(&storage.lockspace.dir).is_err());
    }
}
