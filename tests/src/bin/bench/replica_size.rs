//! Measures a replica's memory use and load time.
//!
//! Everything runs in this process, without an agent. Memory is measured as the growth in RSS.

use std::hint::black_box;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use peerage_crdt::{
    Actor, Edit, GcWatermark, Limits, Replica, SignedChange, StoreOp, VersionVector,
};
use peerage_tests::process::rss_bytes;
use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use serde_json::{Value, json};

/// Number of large documents, each with a string of `LARGE_BYTES` bytes.
const LARGE: usize = 10_000;
const LARGE_BYTES: usize = 1000;

/// Number of documents with one short field.
const TINY: usize = 146_000;

/// Number of fields in the one very wide test document. A single node is not allowed to write this
/// many, so the fields come from several concurrent writers.
const FIELDS: usize = 20_000;
const WRITERS: usize = 5;

/// Number of documents per commit.
const COMMIT: usize = 10_000;

const DATACENTER: DataCenterId = DataCenterId([1; 16]);

/// A change in its on-disk encoding.
type StoredChange = Arc<[u8]>;

/// Measures a replica's memory use and load time with large documents, with many tiny documents,
/// and with one document that has very many fields.
pub(crate) fn measure_replica_size(record_result: &mut impl FnMut(&str, String)) {
    let text = |n: usize| (format!("vm/{n}"), "text".to_owned(), json!("x".repeat(LARGE_BYTES)));
    let tiny = |n: usize| (format!("vm/{n}"), "node".to_owned(), json!(n));
    let large = build_changes(0, COMMIT, (0..LARGE).map(text));
    let tiny = build_changes(0, COMMIT, (0..TINY).map(tiny));
    // Keep each measured replica alive. Otherwise the next replica would reuse its freed memory and
    // appear smaller than it is.
    let _measured =
        [("10,000 documents of 1 kB", large), ("146,000 documents of one number", tiny)].map(
            |(what, changes)| {
                let before = rss_bytes(std::process::id());
                let (replica, duration) = load_replica_timed(&changes);
                let grown = rss_bytes(std::process::id()) - before;
                record_result(&format!("{what}: memory"), format!("{:.0} MB", grown / 1e6));
                record_result(&format!("{what}: read from disk"), format_seconds(duration));
                (replica, changes)
            },
        );

    let field = |n: usize| ("one".to_owned(), format!("field-{n}"), json!(n));
    let part = |w: usize| build_changes(w, 1, (w..FIELDS).step_by(WRITERS).map(field));
    let changes: Vec<StoredChange> = (0..WRITERS).flat_map(part).collect();
    let (_, duration) = load_replica_timed(&changes);
    record_result("one document of 20,000 fields: read from disk", format_seconds(duration));
    let mut replica = empty_replica(WRITERS);
    let changes: Vec<_> = changes.into_iter().map(decode_change).collect();
    let started = Instant::now();
    for change in changes {
        let outputs = replica.merge(change, false, fixed_time());
        replica.committed(&outputs.commit);
    }
    record_result("one document of 20,000 fields: merged", format_seconds(started.elapsed()));
}

/// Returns the encoded changes with which one writer sets `fields`, in commits of
/// `edits_per_commit` edits. The changes are built on another thread, so that the replica measured
/// later cannot reuse the memory freed here.
fn build_changes(
    writer: usize,
    edits_per_commit: usize,
    fields: impl Iterator<Item = (String, String, Value)> + Send + 'static,
) -> Vec<StoredChange> {
    let edit = |(path, field, value): (String, String, Value)| {
        let set = [(field.parse().expect("a name"), value)].into();
        (path.parse().expect("a path"), Edit { set, ..Edit::default() })
    };
    let write = move || {
        let mut replica = empty_replica(writer);
        let mut stored = Vec::new();
        let mut edits = fields.map(edit).peekable();
        while edits.peek().is_some() {
            let edits = edits.by_ref().take(edits_per_commit).collect();
            let actor = Actor { who: "root".into(), via: "socket".into() };
            let (_, outputs) = replica
                .write_all(edits, actor, 1, fixed_time())
                .expect("the quota is not exceeded");
            replica.committed(&outputs.commit);
            stored.extend(outputs.commit.ops.into_iter().filter_map(|op| match op {
                StoreOp::Put(change) => Some(change.bytes()),
                _ => None,
            }));
        }
        stored
    };
    thread::spawn(write).join().expect("it writes within all bounds")
}

fn load_replica_timed(changes: &[StoredChange]) -> (Replica, Duration) {
    let started = Instant::now();
    let changes = changes.iter().cloned().map(decode_change);
    let key = Keypair::from_seed([9; 32]);
    let seen = VersionVector::default();
    let replica = Replica::load(
        DATACENTER,
        key,
        Limits::default(),
        changes,
        seen,
        GcWatermark::default(),
        fixed_time(),
    );
    (black_box(replica), started.elapsed())
}

fn decode_change(bytes: StoredChange) -> SignedChange {
    SignedChange::decode_trusted(bytes).expect("it was written here")
}

fn empty_replica(writer: usize) -> Replica {
    let seed = u8::try_from(writer).expect("there are few");
    Replica::new(DATACENTER, Keypair::from_seed([seed; 32]), Limits::default())
}

fn fixed_time() -> Now {
    Now { mono: Duration::ZERO, wall_ms: 1_700_000_000_000 }
}

fn format_seconds(duration: Duration) -> String {
    format!("{:.2} s", duration.as_secs_f64())
}
