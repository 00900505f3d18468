//! Tests that evicting history changes neither a node's documents nor the result of syncing from
//! it.
//!
//! Each test guards against a failure that the simulator found, or that we expected it might find.

use std::time::Duration;

use serde_json::json;

use super::laws::{
    DC, load_replica, new_replica, node_key, render_state, set_field_edit, test_actor, test_field,
    test_path, time_at_ms,
};
use crate::*;

/// Returns a replica that keeps no superseded changes, except those beyond its version vector.
fn replica_without_history(node_index: u8) -> Replica {
    let limits = Limits {
        history_changes: 0,
        history_age: Duration::ZERO,
        history_bytes: 0,
        ..Limits::default()
    };
    Replica::new(DC, node_key(node_index), limits)
}

/// Merges changes into a node and commits them.
fn merge_and_commit(node: &mut Replica, changes: &[SignedChange]) {
    for change in changes {
        let outputs = node.merge(change.clone(), false, time_at_ms(9000));
        node.committed(&outputs.commit);
    }
}

fn write_and_commit(node: &mut Replica, edit: Edit, wall_ms: u64) -> SignedChange {
    let (written, outputs) =
        node.write(&test_path(), edit, test_actor(), 1, time_at_ms(wall_ms)).unwrap();
    node.committed(&outputs.commit);
    written.change.expect("the write says something new")
}

/// Syncs `late` from `from`, which may have evicted its history.
fn sync_from(lagging: &mut Replica, source: &Replica) {
    let (changes, seen) = source.delta(lagging.durable_vector());
    merge_and_commit(lagging, &changes);
    let outputs = lagging.absorb(&seen);
    lagging.committed(&outputs.commit);
}

/// Three sequential writes go to one field, and a node evicts the middle one. The third write must
/// not appear to conflict with the first, either on a peer that had only the first write or on the
/// node itself after a restart.
#[test]
fn evicted_middle_write_causes_no_conflict() {
    let both = Edit {
        set: [(test_field(0), json!(1)), (test_field(1), json!(1))].into(),
        ..Edit::default()
    };
    let mut x = new_replica(0);
    let mut y = new_replica(1);
    let mut z = new_replica(2);
    let first = write_and_commit(&mut x, both, 1000);
    merge_and_commit(&mut y, std::slice::from_ref(&first));
    let second = write_and_commit(&mut y, set_field_edit(0, 2), 2000);
    merge_and_commit(&mut z, &[first.clone(), second.clone()]);
    let third = write_and_commit(&mut z, set_field_edit(0, 3), 3000);
    let mut whole = replica_without_history(3);
    let mut late = replica_without_history(4);
    merge_and_commit(&mut whole, &[first.clone(), second.clone(), third]);
    assert!(whole.change(&second.dot).is_none(), "the second is forgotten");
    merge_and_commit(&mut late, &[first]);
    sync_from(&mut late, &whole);
    let (kept, seen) = whole.delta(&VersionVector::default());
    let again = load_replica(3, Limits::default(), kept, seen.vector, 9000);
    for node in [&whole, &late, &again] {
        assert_eq!(node.conflicts().count(), 0);
        assert_eq!(render_state(node), render_state(&whole));
    }
}

/// Two nodes remove a document concurrently, and a third evicts the earlier removal. A lagging node
/// that syncs from the third must not see a false conflict.
#[test]
fn evicted_removal_causes_no_conflict() {
    let remove = || Edit { remove: true, ..Edit::default() };
    let mut x = new_replica(0);
    let mut y = new_replica(1);
    let mut z = new_replica(2);
    let first = write_and_commit(&mut x, set_field_edit(0, 1), 1000);
    merge_and_commit(&mut y, std::slice::from_ref(&first));
    let removal = write_and_commit(&mut y, remove(), 2000);
    let other = write_and_commit(&mut z, set_field_edit(1, 1), 2500);
    let other_removal = write_and_commit(&mut z, remove(), 3000);
    let mut whole = replica_without_history(3);
    let mut late = replica_without_history(4);
    merge_and_commit(&mut whole, &[first.clone(), removal, other, other_removal]);
    let _ = write_and_commit(&mut whole, set_field_edit(2, 1), 4000);
    merge_and_commit(&mut late, &[first]);
    sync_from(&mut late, &whole);
    assert_eq!(render_state(&late), render_state(&whole));
    assert_eq!(late.conflicts().count(), 0);
}

/// A node misses a document's removal, receives a write made after that removal, and then removes
/// the document itself. The new removal must not replace the missed one, or the write that the
/// missed removal deleted would reappear as a conflict.
#[test]
fn removal_does_not_replace_an_unreceived_removal() {
    let remove = || Edit { remove: true, ..Edit::default() };
    let mut x = new_replica(0);
    let mut y = new_replica(1);
    let first = write_and_commit(&mut x, set_field_edit(0, 1), 1000);
    let removal = write_and_commit(&mut x, remove(), 2000);
    let after = write_and_commit(&mut x, set_field_edit(1, 1), 3000);
    let other = write_and_commit(&mut y, set_field_edit(0, 2), 4000);
    merge_and_commit(&mut y, std::slice::from_ref(&after));
    let again = write_and_commit(&mut y, remove(), 5000);
    let mut whole = replica_without_history(3);
    let mut late = replica_without_history(4);
    merge_and_commit(&mut whole, &[first.clone(), removal, after, other, again]);
    merge_and_commit(&mut late, &[first]);
    sync_from(&mut late, &whole);
    assert_eq!(render_state(&late), render_state(&whole));
    assert_eq!(late.conflicts().count(), 0);
}

/// A new write makes the previous change evictable. Until the new write is durable, a sync must
/// still send the previous change, because the sender's version vector claims that change and the
/// new one cannot be sent yet.
#[test]
fn change_is_synced_until_its_successor_is_durable() {
    let mut node = replica_without_history(0);
    let first = write_and_commit(&mut node, set_field_edit(0, 1), 1000);
    let (_, outputs) =
        node.write(&test_path(), set_field_edit(0, 2), test_actor(), 1, time_at_ms(2000)).unwrap();
    let dots = |node: &Replica| -> Vec<Dot> {
        node.delta(&VersionVector::default()).0.iter().map(|change| change.dot).collect()
    };
    assert_eq!(dots(&node), [first.dot]);
    let before = node.bytes();
    node.committed(&outputs.commit);
    assert_eq!(dots(&node), [Dot { seq: 2, ..first.dot }]);
    assert!(node.bytes() < before, "an evicted change frees its space");
}

/// A node receives a writer's second change, but the first was lost. The version vector stops at
/// the gap and so does not show the second change. The digest must differ from that of a node
/// without it.
#[test]
fn change_after_a_gap_affects_the_digest() {
    let mut lost = new_replica(0);
    let _ = write_and_commit(&mut lost, set_field_edit(0, 1), 1000);
    let second = write_and_commit(&mut lost, set_field_edit(1, 1), 2000);
    let mut has = new_replica(1);
    let mut lacks = new_replica(2);
    merge_and_commit(&mut has, &[second]);
    assert_eq!(has.durable_vector(), lacks.durable_vector());
    assert_ne!(has.digest(), lacks.digest());
    sync_from(&mut lacks, &has);
    assert_eq!(has.digest(), lacks.digest());
    assert_eq!(render_state(&has), render_state(&lacks));
}

/// Runs a GC round among nodes with identical state, and returns the certificate.
fn run_gc_round(nodes: &mut [&mut Replica]) -> GcCertificate {
    let current = nodes.iter().map(|node| node.node_id()).collect();
    let members = Membership { current, ..Membership::default() };
    let proposal = nodes[0].propose_gc(
        &members,
        nodes[0].durable_vector(),
        &BTreeSet::new(),
        true,
        time_at_ms(9000),
    );
    let proposal = proposal.expect("there is something to forget");
    let consents = nodes.iter_mut().map(|node| {
        let ack = node.ack_gc(&proposal).expect("it holds the same");
        (node.node_id(), ack)
    });
    let consents = consents.collect();
    GcCertificate { cut: proposal, consents }
}

fn apply_gc(node: &mut Replica, certificate: &GcCertificate) {
    let outputs = node.apply_gc(certificate).expect("it has agreed");
    node.committed(&outputs.commit);
}

/// Once a removal is garbage-collected, new writes no longer reference it. A member that has not
/// applied the GC round would treat such a write as concurrent with the removal, and hide it.
#[test]
fn write_after_gc_is_visible_once_round_is_applied() {
    let mut x = new_replica(0);
    let mut y = new_replica(1);
    let first = write_and_commit(&mut x, set_field_edit(0, 1), 8000);
    let removal = write_and_commit(&mut x, Edit { remove: true, ..Edit::default() }, 8000);
    merge_and_commit(&mut y, &[first, removal]);
    let round = run_gc_round(&mut [&mut x, &mut y]);
    assert_eq!(round.cut.forgets.len(), 1);
    apply_gc(&mut x, &round);
    assert!(x.document(&test_path()).is_none() && x.bytes() == 0, "nothing is left of it");
    // The third node has a slow clock and has never seen the document.
    let mut late = new_replica(2).resync_from(x.snapshot(), time_at_ms(1000)).replica;
    let again = write_and_commit(&mut late, set_field_edit(0, 2), 1000);
    assert!(again.removals_seen.is_empty());
    let mut without_round = y.resync_from(ReplicaSnapshot::default(), time_at_ms(9000)).replica;
    merge_and_commit(&mut without_round, std::slice::from_ref(&again));
    assert!(
        !without_round.document(&test_path()).unwrap().exists(),
        "without the GC round the write is hidden"
    );
    assert!(
        !y.gc_watermark().descends_from(late.stored_gc_watermark().version().id),
        "it takes no push from there yet"
    );
    apply_gc(&mut y, &round);
    assert!(y.gc_watermark().descends_from(late.stored_gc_watermark().version().id));
    merge_and_commit(&mut y, &[again]);
    assert_eq!(y.document(&test_path()).unwrap().value("a"), Some(&json!(2)));
    assert_eq!(y.conflicts().count(), 0);
}

/// A node's disk is rolled back to a state with a document that the other nodes have since removed
/// and garbage-collected. A resync must not bring the document back.
#[test]
fn resync_does_not_resurrect_collected_documents() {
    let mut x = new_replica(0);
    let mut y = new_replica(1);
    let first = write_and_commit(&mut x, set_field_edit(0, 1), 1000);
    merge_and_commit(&mut y, std::slice::from_ref(&first));
    let image = y.snapshot();
    let removal = write_and_commit(&mut x, Edit { remove: true, ..Edit::default() }, 2000);
    merge_and_commit(&mut y, &[removal]);
    let round = run_gc_round(&mut [&mut x, &mut y]);
    apply_gc(&mut x, &round);
    let ReplicaSnapshot { changes, vector, floor, .. } = image;
    let mut old =
        Replica::load(DC, node_key(1), Limits::default(), changes, vector, floor, time_at_ms(9000));
    let elsewhere = "b".parse().unwrap();
    let (written, outputs) =
        old.write(&elsewhere, set_field_edit(1, 7), test_actor(), 2, time_at_ms(9000)).unwrap();
    old.committed(&outputs.commit);
    assert!(old.apply_gc(&round).is_none(), "it does not hold what all agreed on");
    let Resync { replica: mut back, commit, news } =
        old.resync_from(x.snapshot(), time_at_ms(9000));
    assert!(back.document(&test_path()).is_none(), "the removed document stays removed");
    assert_eq!(back.document(&elsewhere).unwrap().value("b"), Some(&json!(7)));
    assert!(commit.ops.iter().any(|op| matches!(op, StoreOp::Forget(dot) if *dot == first.dot)));
    assert!(news.is_empty(), "{news:?}");
    // The others receive the change that only the rolled-back node has.
    sync_from(&mut x, &back);
    sync_from(&mut back, &x);
    assert!(x.change(&written.change.unwrap().dot).is_some());
    assert_eq!(x.digest(), back.digest());
}

/// Each agent start creates a new writer. If a change referenced every earlier writer of its field,
/// it would grow by 54 bytes per start, so references below the GC watermark must be dropped.
#[test]
fn write_omits_references_below_the_watermark() {
    let mut node = new_replica(0);
    let mut last = write_and_commit(&mut node, set_field_edit(0, 0), 1000);
    for start in 1..40u8 {
        let ReplicaSnapshot { changes, vector, floor, .. } = node.snapshot();
        let limits = Limits::default();
        node = Replica::load(DC, node_key(0), limits, changes, vector, floor, time_at_ms(1000));
        let written = node.write(
            &test_path(),
            set_field_edit(0, start),
            test_actor(),
            100 + u64::from(start),
            time_at_ms(1000),
        );
        let (written, outputs) = written.unwrap();
        node.committed(&outputs.commit);
        last = written.change.unwrap();
        let round = run_gc_round(&mut [&mut node]);
        apply_gc(&mut node, &round);
    }
    assert!(last.based_on.values().all(|seen| seen.len() == 1), "{:?}", last.based_on);
    assert_eq!((node.durable_vector().len(), node.gc_watermark().closed_count()), (1, 39));
}
