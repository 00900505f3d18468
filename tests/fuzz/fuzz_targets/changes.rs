//! Fuzzes the merging of arbitrary changes. A member can sign any content, so signatures are not
//! checked.
//!
//! Each input piece is the body of a change. All that decode are merged into a non-empty replica,
//! forwards and in reverse. Both orders must yield the same visible state, and reverting the
//! writers' changes must not panic.

#![no_main]

use std::collections::BTreeSet;
use std::sync::Arc;

use libfuzzer_sys::fuzz_target;
use peerage_cluster::roster::Roster;
use peerage_crdt::{AuditScope, Edit, Replica, SignedChange};
use peerage_fuzz::{now, piece, pieces, replica, write, write_seed_corpus};
use serde_json::json;

/// Returns a replica with one honest write, and `changes` merged into it.
fn merged<'c>(changes: impl Iterator<Item = &'c SignedChange>) -> Replica {
    let mut replica = replica(1);
    let set = [("a".parse().unwrap(), json!(1))].into();
    write(&mut replica, "a", Edit { set, ..Edit::default() }, 0);
    for change in changes {
        let _ = replica.merge(change.clone(), false, now(1));
    }
    replica
}

fn visible_state(replica: &Replica) -> String {
    let documents = replica.documents("").map(|(path, document)| {
        let fields: Vec<_> = document.fields().map(|(field, value, _)| (field, value)).collect();
        format!("{path} {fields:?} {}", document.tag())
    });
    documents.collect()
}

/// Size of the version and signature before a body, in bytes. `LENGTH` is the size of the length
/// prefix.
const HEAD: usize = 67;
const LENGTH: usize = 4;

/// Returns sample changes from an honest node.
fn samples() -> Vec<SignedChange> {
    let mut replica = replica(2);
    let field = |name: &str| name.parse().unwrap();
    let set = |value| Edit { set: [(field("a"), value)].into(), ..Edit::default() };
    let edits = [
        set(json!(1)),
        set(json!({"b": [true, null, 1.5, "text"]})),
        Edit { unset: [field("a")].into(), ..Edit::default() },
        set(json!("again")),
        Edit { remove: true, ..Edit::default() },
    ];
    let written = edits.into_iter().zip(0..).map(|(edit, at)| write(&mut replica, "a", edit, at));
    written.map(|change| change.expect("it is written")).collect()
}

fn bodies() -> Vec<u8> {
    let bodies = samples().into_iter().map(|change| change.bytes()[HEAD + LENGTH..].to_vec());
    bodies.flat_map(|body| piece(&body)).collect()
}

thread_local! {
    /// The version and signature bytes of a valid change. They are prepended to each fuzzed body.
    static START: Vec<u8> = samples()[0].bytes()[..HEAD].to_vec();
}

fn read(body: &[u8]) -> Option<SignedChange> {
    let length = u32::try_from(body.len()).ok()?.to_be_bytes();
    let bytes: Arc<[u8]> = START.with(|start| [start, &length[..], body].concat()).into();
    SignedChange::decode_trusted(bytes).ok()
}

fuzz_target!(
    init: write_seed_corpus([bodies()]),
    |data: &[u8]| {
        let mut changes: Vec<SignedChange> = pieces(data).filter_map(read).collect();
        // Drop the changes whose result legitimately depends on the merge order. These are changes
        // with an omitted value, which are accepted only after that value was superseded, and
        // changes with a duplicate dot (ID), of which the first one wins.
        let mut dots = BTreeSet::new();
        changes.retain(|change| change.omitted_fields().next().is_none() && dots.insert(change.dot));
        let (one, other) = (merged(changes.iter()), merged(changes.iter().rev()));
        assert_eq!(visible_state(&one), visible_state(&other), "{changes:?}");
        let _ = Roster::of(&one);
        for change in &changes {
            let audit = AuditScope::of(&one, change.dot.writer.node, 0, now(2).wall_ms);
            let _ = audit.undo_edits(&one, None, 0);
        }
    }
);
