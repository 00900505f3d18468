//! Tests of the storage backends and of the store on top of them. The in-memory disk and the
//! journal share the same tests.

use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, mpsc};
use std::time::Duration;

use peerage_crdt::gc::watermark::ClosedWriter;
use peerage_crdt::{
    Actor, Change, Dot, Edit, GcCertificate, GcProposal, GcWatermark, Limits, Replica,
    SignedChange, SignedHead, StoreOp, VersionVector, Writer,
};
use peerage_types::codec;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use serde_bytes::{ByteArray, ByteBuf};

use crate::header::Header;
use crate::journal::COMPACT_BYTES_MIN;
use crate::{
    Damage, DataDir, Disk, Failure, Folder, Journal, MemoryDisk, RecoveredState, Report, Store,
    StoreError, VALUE_BYTES_MAX, Write,
};

// ---- Tests that run on both storage backends.

#[test]
fn committed_data_survives_a_crash() {
    run_on_each_backend(|reopen| {
        let mut disk = reopen();
        disk.commit(&[
            put_change_op(2, 1),
            put_change_op(1, 2),
            put_change_op(1, 1),
            set_version_op(1, 2),
        ])
        .unwrap();
        disk.commit(&[set_meta_op("boot", b"1"), set_meta_op("name", b"pve1")]).unwrap();
        disk.commit(&[set_meta_op("boot", b"2"), Write::MetaDelete { name: "name" }]).unwrap();
        disk.commit(&[forget_change_op(1, 1), set_version_op(1, 1), set_version_op(2, 1)]).unwrap();
        drop(disk);
        let image = reopen().load().unwrap();
        assert_eq!(image.changes, vec![change_bytes(1, 2), change_bytes(2, 1)]);
        assert_eq!(
            image.seen,
            vec![(test_writer(1), 1), (test_writer(2), 1)],
            "the last one holds"
        );
        assert_eq!(image.meta.into_iter().collect::<Vec<_>>(), vec![("boot".into(), b"2".into())]);
        assert!(image.damage.is_none());
    });
}

#[test]
fn writes_in_a_commit_apply_in_order() {
    run_on_each_backend(|reopen| {
        let mut disk = reopen();
        disk.commit(&[
            put_change_op(1, 1),
            forget_change_op(1, 1),
            forget_change_op(1, 2),
            put_change_op(1, 2),
        ])
        .unwrap();
        disk.commit(&[set_meta_op("a", b"1"), Write::ClearReplica, put_change_op(3, 1)]).unwrap();
        drop(disk);
        let image = reopen().load().unwrap();
        assert_eq!(image.changes, vec![change_bytes(3, 1)]);
        assert_eq!(image.meta["a"], b"1", "clearing the replica leaves what is under names");
    });
}

#[test]
fn gc_watermark_survives_a_crash() {
    run_on_each_backend(|reopen| {
        let mut disk = reopen();
        disk.commit(&[put_change_op(9, 4), set_version_op(9, 2), set_version_op(1, 1)]).unwrap();
        disk.commit(&[Write::Replica(StoreOp::Cut(Arc::new(sample_gc_round(0))))]).unwrap();
        disk.compact().unwrap();
        disk.commit(&[Write::Replica(StoreOp::Cut(Arc::new(sample_gc_round(1))))]).unwrap();
        drop(disk);
        let image = reopen().load().unwrap();
        assert_eq!(
            image.floor,
            GcWatermark::default().with_round(&sample_gc_round(0)).with_round(&sample_gc_round(1))
        );
        assert_eq!(image.seen, vec![(test_writer(1), 1)], "a closed writer needs no number");
        let mut disk = reopen();
        disk.commit(&[Write::ClearReplica]).unwrap();
        assert_eq!(disk.load().unwrap().floor, GcWatermark::default());
    });
}

#[test]
fn oversized_commit_is_rejected_atomically() {
    run_on_each_backend(|reopen| {
        let mut disk = reopen();
        let large = Write::Meta { name: "a", value: vec![0; VALUE_BYTES_MAX + 1] };
        let refused = disk.commit(&[put_change_op(1, 1), large]).unwrap_err();
        assert!(matches!(refused, StoreError::TooLarge { .. }), "{refused}");
        disk.commit(&[set_meta_op("a", &vec![7; VALUE_BYTES_MAX])]).unwrap();
        drop(disk);
        let image = reopen().load().unwrap();
        assert!(image.changes.is_empty());
        assert_eq!(image.meta["a"].len(), VALUE_BYTES_MAX);
    });
}

#[test]
fn copy_is_an_equivalent_journal() {
    run_on_each_backend(|reopen| {
        let mut disk = reopen();
        disk.commit(&[
            put_change_op(1, 1),
            put_change_op(1, 2),
            set_version_op(1, 2),
            set_meta_op("boot", b"1"),
        ])
        .unwrap();
        disk.commit(&[forget_change_op(1, 1)]).unwrap();
        let dir = tempfile::tempdir().unwrap();
        disk.copy_to(&dir.path().join("journal")).unwrap();
        assert_eq!(open_or_create_journal(dir.path()).load().unwrap(), disk.load().unwrap());
    });
}

fn run_on_each_backend(test: impl Fn(&dyn Fn() -> Box<dyn Disk>)) {
    let memory = MemoryDisk::default();
    test(&|| Box::new(memory.clone()));
    let dir = tempfile::tempdir().unwrap();
    test(&|| Box::new(open_or_create_journal(dir.path())));
}

// ---- Tests of the journal file.

#[test]
fn commit_torn_at_any_byte_is_dropped_entirely() {
    let (dir, path, mut disk) = new_journal();
    disk.commit(&[put_change_op(1, 1), put_change_op(1, 2)]).unwrap();
    let whole = fs::metadata(&path).unwrap().len();
    disk.commit(&[put_change_op(2, 1), put_change_op(2, 2), set_meta_op("a", b"1")]).unwrap();
    drop(disk);
    let bytes = fs::read(&path).unwrap();
    for cut in whole as usize..bytes.len() {
        fs::write(&path, &bytes[..cut]).unwrap();
        let mut disk = open_or_create_journal(dir.path());
        let image = disk.load().unwrap();
        assert_eq!(image.changes, vec![change_bytes(1, 1), change_bytes(1, 2)], "cut at {cut}");
        assert!(image.damage.is_none() && image.meta.is_empty());
        disk.commit(&[put_change_op(3, 1)]).unwrap();
        drop(disk);
        assert_eq!(open_or_create_journal(dir.path()).load().unwrap().changes.len(), 3);
    }
}

#[test]
fn last_commit_with_a_missing_page_is_dropped() {
    let (dir, path, mut disk) = new_journal();
    disk.commit(&[put_change_op(1, 1)]).unwrap();
    let whole = fs::metadata(&path).unwrap().len() as usize;
    let large = Write::Meta { name: "large", value: vec![9; 40_000] };
    disk.commit(&[put_change_op(2, 1), large, put_change_op(2, 2)]).unwrap();
    drop(disk);
    let bytes = fs::read(&path).unwrap();
    for page in (0..bytes.len()).step_by(4096) {
        let from = page.max(whole);
        let to = (page + 4096).min(bytes.len());
        let mut torn = bytes.clone();
        torn[from..to].fill(0);
        fs::write(&path, &torn).unwrap();
        let mut disk = open_or_create_journal(dir.path());
        let image = disk.load().unwrap();
        assert_eq!(image.changes, vec![change_bytes(1, 1)], "without the page at {page}");
        assert!(image.meta.is_empty() && image.damage.is_none());
    }
}

#[test]
fn corrupt_record_is_reported_and_left_out_of_version_vector() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = open_or_create_journal(dir.path());
    let value = change_bytes(1, 2);
    disk.commit(&[
        put_change_op(1, 1),
        put_change_op(1, 2),
        put_change_op(2, 1),
        set_meta_op("name", b"a name"),
    ])
    .unwrap();
    disk.commit(&[set_version_op(1, 9), set_version_op(2, 9)]).unwrap();
    assert!(disk.check().unwrap().damage.is_none());
    flip_bit_in_file(&dir.path().join("journal"), &value);
    flip_bit_in_file(&dir.path().join("journal"), b"a name");
    let expected = Damage {
        changes: vec![test_change_id(1, 2)],
        meta: vec!["name".into()],
        ..Damage::default()
    };
    assert_eq!(disk.check().unwrap().damage, expected, "the self-check finds it");
    drop(disk);
    let mut disk = open_or_create_journal(dir.path());
    let image = disk.load().unwrap();
    assert_eq!(image.damage, expected);
    assert_eq!(image.changes, vec![change_bytes(1, 1), change_bytes(2, 1)]);
    assert_eq!(image.seen, vec![(test_writer(1), 1), (test_writer(2), 9)]);
    assert!(image.meta.is_empty());
    // Committing a lost change again repairs it. Lost metadata stays reported until
    // `Write::Repaired` is committed.
    disk.commit(&[put_change_op(1, 2)]).unwrap();
    assert_eq!(disk.load().unwrap().damage.changes, vec![]);
    disk.tidy().unwrap();
    let lost = Damage { meta: vec!["name".into()], ..Damage::default() };
    assert_eq!(
        disk.load().unwrap().damage,
        lost,
        "lost metadata is still reported after a rewrite"
    );
    disk.commit(&[Write::Repaired]).unwrap();
    assert!(disk.load().unwrap().damage.is_none());
    assert!(dir.path().join("journal.damaged").exists());
}

/// The garbage-collection watermark claims that this node has every change below it. A disk that
/// lost a change must therefore drop the watermark.
#[test]
fn lost_change_invalidates_the_gc_watermark() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = open_or_create_journal(dir.path());
    let agreed = Write::Replica(StoreOp::Cut(Arc::new(sample_gc_round(0))));
    disk.commit(&[put_change_op(1, 1), put_change_op(9, 2), agreed]).unwrap();
    disk.commit(&[set_meta_op("boot", b"1")]).unwrap();
    flip_bit_in_file(&dir.path().join("journal"), &change_bytes(9, 2));
    assert_eq!(disk.load().unwrap().floor, GcWatermark::default());
    disk.commit(&[Write::Repaired]).unwrap();
    disk.commit(&[put_change_op(9, 2)]).unwrap();
    assert_eq!(disk.load().unwrap().floor, GcWatermark::default(), "it has to resync first");
}

#[test]
fn unidentified_damage_empties_the_version_vector() {
    let (dir, path, mut disk) = new_journal();
    disk.commit(&[put_change_op(1, 1), set_version_op(1, 9)]).unwrap();
    let from = fs::metadata(&path).unwrap().len();
    let seq = 2;
    disk.commit(&[put_change_op(1, seq)]).unwrap();
    disk.commit(&[put_change_op(1, 3)]).unwrap();
    drop(disk);
    // Corrupt the record header of the second commit.
    fs::File::options().write(true).open(&path).unwrap().write_all_at(&[0xff; 8], from).unwrap();
    let image = open_or_create_journal(dir.path()).load().unwrap();
    assert_eq!(image.changes, vec![change_bytes(1, 1), change_bytes(1, 3)]);
    assert_eq!((image.seen, image.damage.unnamed), (vec![], 1));
}

#[test]
fn foreign_file_is_rejected_and_not_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("journal");
    fs::write(&path, b"something else").unwrap();
    let refused = Journal::open(Arc::new(Folder::open(dir.path()).unwrap())).unwrap_err();
    assert!(matches!(refused, StoreError::Unfit { .. }), "{refused}");
    assert_eq!(fs::read(&path).unwrap(), b"something else");
}

#[test]
fn unsupported_format_error_gives_version_and_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("journal");
    drop(open_or_create_journal(dir.path()));
    let ours = fs::read(&path).unwrap();
    for (format, parts) in [
        (0, ["journal has format 0", "older version", "reset --identity --data-dir"]),
        (
            2,
            [
                "journal has data format 2",
                "reads formats up to 1",
                "install the newer version again",
            ],
        ),
    ] {
        fs::write(&path, Header::with_format(format, &ours)).unwrap();
        let folder = Arc::new(Folder::open(dir.path()).unwrap());
        let message = Journal::open(folder).unwrap_err().to_string();
        assert!(parts.iter().all(|part| message.contains(part)), "{message}");
    }
}

/// The golden file holds the bytes of a journal of format 1, as hex.
#[test]
fn journal_format_matches_golden_file() {
    let golden = include_str!("../golden/journal-v1.hex").split_whitespace().collect::<String>();
    let golden = data_encoding::HEXLOWER.decode(golden.as_bytes()).unwrap();
    let (dir, path, mut disk) = new_journal();
    for commit in golden_commits() {
        disk.commit(&commit).unwrap();
    }
    drop(disk);
    let written = fs::read(&path).unwrap();
    assert!(written == golden, "now: {}", data_encoding::HEXLOWER.encode(&written));
    fs::write(&path, &golden).unwrap();
    let expected = RecoveredState {
        changes: vec![change_bytes(2, 1), change_bytes(3, 1)],
        seen: vec![(test_writer(1), 5), (test_writer(2), 1)],
        tallies: vec![sample_signed_head().encode().into()],
        meta: [("boot".to_owned(), b"2".to_vec())].into(),
        floor: GcWatermark::default()
            .with_round(&sample_gc_round(0))
            .with_round(&sample_gc_round(1)),
        damage: Damage::default(),
    };
    assert_eq!(open_or_create_journal(dir.path()).load().unwrap(), expected);
}

/// Returns a garbage-collection round that retires test writer 9.
fn sample_gc_round(after: u64) -> GcCertificate {
    let closing = ClosedWriter { writer: test_writer(9), seen: 2, beyond: vec![4] };
    let vector = VersionVector::from(vec![(test_writer(1), 1)]);
    let cut = GcProposal { after, vector, closes: vec![closing], forgets: Vec::new(), members: 0 };
    GcCertificate { cut, consents: Vec::new() }
}

/// Returns the signed head of change 5 of writer 1.
fn sample_signed_head() -> SignedHead {
    #[derive(serde::Serialize)]
    struct Parts {
        d: Dot,
        h: ByteArray<32>,
        s: ByteBuf,
    }
    let signature = [&[1, 0][..], &[8; 64]].concat();
    let h = ByteArray::new([7; 32]);
    let s = ByteBuf::from(signature);
    SignedHead::decode(&codec::encode(&Parts { d: test_change_id(1, 5), h, s })).unwrap()
}

fn golden_commits() -> [Vec<Write>; 5] {
    [
        vec![put_change_op(1, 1), set_meta_op("boot", b"1"), set_meta_op("name", b"pve1")],
        vec![Write::ClearReplica],
        vec![
            put_change_op(2, 1),
            put_change_op(3, 1),
            put_change_op(1, 5),
            set_version_op(1, 5),
            set_version_op(2, 1),
        ],
        vec![forget_change_op(1, 5), set_meta_op("boot", b"2"), Write::MetaDelete { name: "name" }],
        vec![
            Write::Replica(StoreOp::Floor(Arc::new(
                GcWatermark::default().with_round(&sample_gc_round(0)),
            ))),
            Write::Replica(StoreOp::Cut(Arc::new(sample_gc_round(1)))),
            Write::Replica(StoreOp::Tally(Arc::new(sample_signed_head()))),
        ],
    ]
}

#[test]
fn repeated_overwrites_keep_the_file_bounded() {
    let (dir, path, mut disk) = new_journal();
    disk.commit(&[put_change_op(1, 1), set_version_op(1, 1)]).unwrap();
    for round in 0..30u8 {
        disk.commit(&[set_meta_op("large", &vec![round; 1024 * 1024])]).unwrap();
        disk.tidy().unwrap();
        assert!(fs::metadata(&path).unwrap().len() <= COMPACT_BYTES_MIN + 2 * 1024 * 1024);
    }
    disk.commit(&[put_change_op(1, 2)]).unwrap();
    let before = disk.load().unwrap();
    assert_eq!(before.changes, vec![change_bytes(1, 1), change_bytes(1, 2)]);
    assert_eq!(before.meta["large"][0], 29);
    drop(disk);
    assert_eq!(open_or_create_journal(dir.path()).load().unwrap(), before);
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
}

/// The size of the live records must be updated on every commit. Otherwise, discarding changes that
/// were loaded at startup would not trigger compaction until the file had doubled.
#[test]
fn changes_discarded_after_startup_are_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("journal");
    let mut writer = new_test_replica();
    let mut disk = open_or_create_journal(dir.path());
    for _ in 0..24 {
        let text = "7".repeat(1000 * 1024);
        disk.commit(&[Write::Replica(StoreOp::Put(write_change(&mut writer, text)))]).unwrap();
    }
    drop(disk);
    let mut disk = open_or_create_journal(dir.path());
    disk.tidy().unwrap();
    assert_eq!(disk.size_bytes(), fs::metadata(&path).unwrap().len());
    assert!(disk.size_bytes() > 23 * 1024 * 1024, "all of it counts");
    for seq in 1..=20 {
        let dot = Dot { writer: write_change(&mut writer, String::new()).dot.writer, seq };
        disk.commit(&[Write::Replica(StoreOp::Forget(dot))]).unwrap();
        disk.tidy().unwrap();
    }
    // The file was compacted once, when half of it had been discarded.
    assert!(fs::metadata(&path).unwrap().len() < 14 * 1024 * 1024);
    disk.compact().unwrap();
    assert!(fs::metadata(&path).unwrap().len() < 5 * 1024 * 1024);
    assert_eq!(disk.load().unwrap().changes.len(), 4);
    drop(disk);
    assert_eq!(open_or_create_journal(dir.path()).load().unwrap().changes.len(), 4);
}

// ---- Tests of `Store`.

#[tokio::test]
async fn queued_commits_share_the_next_group_in_order() {
    let (disk, script) = ScriptedDisk::new();
    let store = Store::start(disk.clone(), "/nowhere".into()).unwrap();
    let mut first = Box::pin(commit_change(&store, 1));
    assert!(futures_util::poll!(&mut first).is_pending());
    script.commit_started.recv().unwrap();
    // The disk is now blocked in the first commit. Polling each further commit once puts it in the
    // queue, in this order.
    let mut rest = VecDeque::new();
    for seq in 2..=50 {
        let mut commit = Box::pin(commit_change(&store, seq));
        assert!(futures_util::poll!(&mut commit).is_pending());
        rest.push_back(commit);
    }
    script.commit_results.send(Ok(())).unwrap();
    script.commit_results.send(Ok(())).unwrap();
    first.await.unwrap();
    for commit in rest {
        commit.await.unwrap();
    }
    let groups = disk.groups.lock().unwrap().clone();
    assert_eq!(groups, vec![vec![1], (2..=50).collect::<Vec<_>>()]);
}

#[tokio::test]
async fn failed_group_fails_all_callers_and_next_may_succeed() {
    for after_effect in [false, true] {
        let (disk, script) = ScriptedDisk::new();
        let store = Store::start(disk.clone(), "/nowhere".into()).unwrap();
        let mut first = Box::pin(commit_change(&store, 1));
        assert!(futures_util::poll!(&mut first).is_pending());
        script.commit_started.recv().unwrap();
        let mut second = Box::pin(commit_change(&store, 2));
        let mut third = Box::pin(commit_change(&store, 3));
        assert!(futures_util::poll!(&mut second).is_pending());
        assert!(futures_util::poll!(&mut third).is_pending());
        let full = StoreError::Failed {
            attempt: "write",
            path: "/data/journal".into(),
            failure: Failure::Full,
            cause: "no space".into(),
        };
        script.commit_results.send(Ok(())).unwrap();
        script.commit_results.send(Err((full.clone(), after_effect))).unwrap();
        script.commit_results.send(Ok(())).unwrap();
        assert_eq!(first.await, Ok(()));
        assert_eq!((second.await, third.await), (Err(full.clone()), Err(full)));
        let held = store.load().await.unwrap().changes.len();
        assert_eq!(held, if after_effect { 3 } else { 1 }, "to go on from what is there");
        assert_eq!(commit_change(&store, 4).await, Ok(()));
        store.close().await;
        let there = disk.memory.clone().load().unwrap().changes.len();
        assert_eq!(there, if after_effect { 4 } else { 2 });
    }
}

#[tokio::test]
async fn close_unlocks_data_dir_and_idle_store_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let DataDir { store, image, .. } = open_data_dir(dir.path());
    assert_eq!(image, RecoveredState::default());
    store.commit(vec![put_change_op(1, 1), set_version_op(1, 1)]).await.unwrap();
    let path = dir.path().join("journal");
    let len = fs::metadata(&path).unwrap().len();
    store.commit(vec![]).await.unwrap();
    assert!(store.self_check().await.unwrap().damage.is_none());
    assert_eq!(fs::metadata(&path).unwrap().len(), len);
    assert!(matches!(Folder::open(dir.path()), Err(StoreError::InUse { .. })));
    store.close().await;
    assert_eq!(store.commit(vec![put_change_op(1, 2)]).await, Err(StoreError::Closed));
    let DataDir { store, image, .. } = open_data_dir(dir.path());
    assert_eq!(image.changes, vec![change_bytes(1, 1)]);
    let backup = store.archive("lab").await.unwrap();
    assert!(backup.starts_with(dir.path().join("backup")));
    store.close().await;
    let DataDir { image, .. } = open_data_dir(dir.path());
    assert_eq!(image, RecoveredState::default());
}

fn commit_change(
    store: &Store,
    seq: u64,
) -> impl Future<Output = Result<(), StoreError>> + Send + use<> {
    let store = store.clone();
    async move { store.commit(vec![put_change_op(1, seq)]).await }
}

/// A disk that notifies the test when a commit begins, and lets the test choose its outcome.
#[derive(Clone)]
struct ScriptedDisk {
    memory: MemoryDisk,
    groups: Arc<Mutex<Vec<Vec<u64>>>>,
    commit_started: mpsc::Sender<()>,
    commit_results: Arc<Mutex<mpsc::Receiver<ScriptedCommitResult>>>,
}

/// The outcome of a commit. An error includes whether the commit took effect anyway.
type ScriptedCommitResult = Result<(), (StoreError, bool)>;

struct Script {
    commit_started: mpsc::Receiver<()>,
    commit_results: mpsc::Sender<ScriptedCommitResult>,
}

impl ScriptedDisk {
    fn new() -> (Self, Script) {
        let (enter, entered) = mpsc::channel();
        let (go, gone) = mpsc::channel();
        let disk = Self {
            memory: MemoryDisk::default(),
            groups: Arc::default(),
            commit_started: enter,
            commit_results: Arc::new(Mutex::new(gone)),
        };
        (disk, Script { commit_started: entered, commit_results: go })
    }
}

impl Disk for ScriptedDisk {
    fn load(&mut self) -> Result<RecoveredState, StoreError> {
        self.memory.load()
    }

    fn append(&mut self, writes: &[Write]) -> Result<(), StoreError> {
        let seqs = writes.iter().filter_map(|write| match write {
            Write::Replica(StoreOp::Put(change)) => Some(change.dot.seq),
            _ => None,
        });
        self.groups.lock().unwrap().push(seqs.collect());
        self.commit_started.send(()).unwrap();
        let result = self.commit_results.lock().unwrap().recv().unwrap();
        match result {
            Ok(()) => self.memory.commit(writes),
            Err((error, took_effect)) => {
                if took_effect {
                    self.memory.commit(writes)?;
                }
                Err(error)
            }
        }
    }

    fn check(&mut self) -> Result<Report, StoreError> {
        self.memory.check()
    }

    fn copy_to(&mut self, path: &Path) -> Result<Damage, StoreError> {
        self.memory.copy_to(path)
    }

    fn size_bytes(&self) -> u64 {
        self.memory.size_bytes()
    }
}

// ---- Fixtures.

pub(crate) fn test_writer(writer_index: u8) -> Writer {
    Writer { node: NodeId([writer_index; 32]), incarnation: u64::from(writer_index) << 48 }
}

pub(crate) fn test_change_id(writer_index: u8, seq: u64) -> Dot {
    Dot { writer: test_writer(writer_index), seq }
}

fn new_test_replica() -> Replica {
    Replica::new(DataCenterId([7; 16]), Keypair::from_seed([1; 32]), Limits::default())
}

fn write_change(replica: &mut Replica, text: String) -> SignedChange {
    let edit = Edit { set: [("text".parse().unwrap(), text.into())].into(), ..Edit::default() };
    let actor = Actor { who: "root".into(), via: "test".into() };
    let now = Now { mono: Duration::ZERO, wall_ms: 1_700_000_000_000 };
    let path = format!("a/{}", rand::random::<u64>()).parse().unwrap();
    replica.write(&path, edit, actor, 1, now).unwrap().0.change.unwrap()
}

/// Returns an encoded change of the given test writer. Its signature is invalid, which does not
/// matter because a disk does not check signatures.
pub(crate) fn change_bytes(writer_index: u8, seq: u64) -> Arc<[u8]> {
    static SAMPLE: LazyLock<Change> =
        LazyLock::new(|| Change::clone(&write_change(&mut new_test_replica(), "x".to_owned())));
    let mut change = SAMPLE.clone();
    (change.dot, change.before) =
        (test_change_id(writer_index, seq), (seq > 1).then(|| ByteArray::new([writer_index; 16])));
    change.path = format!("{writer_index}/{seq}").parse().unwrap();
    let body = codec::encode(&change);
    let length = u32::try_from(body.len()).unwrap().to_be_bytes();
    [&[1, 1, 0][..], &[writer_index; 64], &length, &body].concat().into()
}

pub(crate) fn put_change_op(writer_index: u8, seq: u64) -> Write {
    Write::Replica(StoreOp::Put(
        SignedChange::decode_trusted(change_bytes(writer_index, seq)).unwrap(),
    ))
}

fn forget_change_op(writer_index: u8, seq: u64) -> Write {
    Write::Replica(StoreOp::Forget(test_change_id(writer_index, seq)))
}

fn set_version_op(writer_index: u8, seq: u64) -> Write {
    Write::Replica(StoreOp::Seen(test_writer(writer_index), seq))
}

fn set_meta_op(name: &'static str, value: &[u8]) -> Write {
    Write::Meta { name, value: value.to_vec() }
}

/// Returns a temporary directory, the path of a new journal in it, and that journal.
fn new_journal() -> (tempfile::TempDir, std::path::PathBuf, Journal) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("journal");
    let journal = open_or_create_journal(dir.path());
    (dir, path, journal)
}

pub(crate) fn open_data_dir(dir: &Path) -> DataDir {
    DataDir::open(Arc::new(Folder::open(dir).unwrap())).unwrap()
}

/// Opens the journal in `dir`, creating it if needed.
pub(crate) fn open_or_create_journal(dir: &Path) -> Journal {
    let folder = Arc::new(Folder::open(dir).unwrap());
    if !dir.join("journal").exists() {
        Journal::create(&folder, &NodeId([1; 32])).unwrap();
    }
    Journal::open(folder).unwrap().0
}

/// Flips one bit in the only occurrence of `needle` in the file.
pub(crate) fn flip_bit_in_file(path: &Path, needle: &[u8]) {
    let mut bytes = fs::read(path).unwrap();
    let at = bytes.windows(needle.len()).position(|window| window == needle).unwrap();
    bytes[at + 1] ^= 1;
    fs::write(path, bytes).unwrap();
}
