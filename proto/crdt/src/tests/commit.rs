//! Tests that watchers are notified of all changes of a commit together, and that a write
//! supersedes the changes that its writer had seen, regardless of clocks.

use peerage_types::time::Hlc;
use peerage_types::time::Now;
use serde_json::json;

use super::laws::{
    DC, new_replica, node_key, render_state, set_field_edit, test_actor, test_field, test_path,
    time_at_ms,
};
use crate::*;

fn parse_path(path: &str) -> Path {
    path.parse().unwrap()
}

fn edits_for_paths(paths: &[&str], value: u8) -> Vec<(Path, Edit)> {
    paths.iter().map(|path| (parse_path(path), set_field_edit(0, value))).collect()
}

/// Writes `edits` as one commit and stores it.
fn write_and_commit(
    node: &mut Replica,
    edits: Vec<(Path, Edit)>,
    wall_ms: u64,
) -> Result<(Vec<EditOutcome>, Vec<SignedChange>), WriteError> {
    let (written, outputs) = node.write_all(edits, test_actor(), 1, time_at_ms(wall_ms))?;
    node.committed(&outputs.commit);
    Ok((written, outputs.send))
}

fn notified_paths(outputs: &Outputs) -> Vec<&str> {
    outputs.notify.iter().map(|change| change.path.as_str()).collect()
}

#[test]
fn local_commit_is_atomic_and_notified_together() {
    let mut node = new_replica(0);
    let _ = write_and_commit(&mut node, edits_for_paths(&["b"], 1), 1000).unwrap();
    let all_edits =
        [edits_for_paths(&["a"], 1), edits_for_paths(&["b"], 1), edits_for_paths(&["c"], 1)]
            .concat();
    let (written, outputs) = node.write_all(all_edits, test_actor(), 1, time_at_ms(1000)).unwrap();
    let changed: Vec<_> = written.iter().map(|w| (w.path.as_str(), w.change.is_some())).collect();
    assert_eq!(changed, [("a", true), ("b", false), ("c", true)]);
    assert_eq!(notified_paths(&outputs), ["a", "c"]);
    assert_eq!(outputs.commit.ops.len(), 2);
    let ranges: Vec<_> = outputs.send.iter().map(|change| change.commit).collect();
    assert_eq!(ranges, [Some((2, 3).into()); 2]);
    let read = SignedChange::verify(outputs.send[1].bytes()).unwrap();
    assert_eq!(read.commit, ranges[1]);
}

#[test]
fn rejected_commit_writes_nothing() {
    let mut node = new_replica(0);
    let invalid_commits = [
        [
            edits_for_paths(&["a"], 1),
            vec![(parse_path("b"), Edit { remove: true, ..Edit::default() })],
        ]
        .concat(),
        [edits_for_paths(&["a"], 1), edits_for_paths(&["a"], 2)].concat(),
        [
            edits_for_paths(&["a"], 1),
            vec![(parse_path("b"), Edit { if_tag: Some("x".into()), ..set_field_edit(0, 1) })],
        ]
        .concat(),
    ];
    for edits in invalid_commits {
        let error = write_and_commit(&mut node, edits, 1000).unwrap_err();
        assert!(error.to_string().contains(['a', 'b']), "{error}");
        assert!(
            node.document(&parse_path("a")).is_none() && *node.vector() == VersionVector::default()
        );
    }
    let limits = Limits { total_bytes: 1000, reserve_bytes: 0, ..Limits::default() };
    let mut small = Replica::new(DC, node_key(1), limits);
    let each = |path| {
        (
            parse_path(path),
            Edit { set: [(test_field(0), json!("x".repeat(300)))].into(), ..Edit::default() },
        )
    };
    assert!(matches!(
        write_and_commit(&mut small, vec![each("a"), each("b")], 1000),
        Err(WriteError::Full(_))
    ));
    assert!(small.document(&parse_path("a")).is_none());
    assert!(write_and_commit(&mut small, vec![each("a")], 1000).is_ok(), "one of them alone fits");
}

#[test]
fn remote_commit_is_notified_once_complete() {
    let mut writer = new_replica(0);
    let (_, changes) =
        write_and_commit(&mut writer, edits_for_paths(&["a", "b", "c"], 1), 1000).unwrap();
    for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0], [0, 2, 1]] {
        let mut other = new_replica(1);
        for (index, of) in order.into_iter().enumerate() {
            let outputs = other.merge(changes[of].clone(), false, time_at_ms(2000));
            let all = ["a", "b", "c"];
            assert_eq!(
                notified_paths(&outputs),
                if index == 2 { &all[..] } else { &[] },
                "{order:?}"
            );
            assert!(
                other.document(&parse_path(all[of])).unwrap().exists(),
                "it is merged as it comes"
            );
        }
        assert_eq!(other.overdue_at(), None);
    }
}

#[test]
fn sync_that_skips_superseded_changes_completes_a_commit() {
    let mut writer = new_replica(0);
    let (_, changes) =
        write_and_commit(&mut writer, edits_for_paths(&["a", "b"], 1), 1000).unwrap();
    let (_, later) = write_and_commit(&mut writer, edits_for_paths(&["b"], 2), 1000).unwrap();
    let mut other = new_replica(1);
    assert!(notified_paths(&other.merge(changes[0].clone(), false, time_at_ms(2000))).is_empty());
    assert_eq!(notified_paths(&other.merge(later[0].clone(), false, time_at_ms(2000))), ["b"]);
    assert_eq!(notified_paths(&other.absorb(&writer.delta(&VersionVector::default()).1)), ["a"]);
}

#[test]
fn incomplete_commit_is_held_also_across_a_restart() {
    let mut writer = new_replica(0);
    let (_, changes) =
        write_and_commit(&mut writer, edits_for_paths(&["a", "b", "c"], 1), 1000).unwrap();
    let mut other = new_replica(1);
    let came = Now { mono: Duration::from_secs(5), wall_ms: 2000 };
    assert!(notified_paths(&other.merge(changes[1].clone(), false, came)).is_empty());
    let due = other.overdue_at().unwrap();
    assert_eq!(due, came.mono + HOLD_MAX);
    let kept = [changes[1].clone()];
    let seen = VersionVector::default();
    let mut again =
        Replica::load(DC, node_key(1), Limits::default(), kept, seen, GcWatermark::default(), came);
    for node in [&mut other, &mut again] {
        assert!(notified_paths(&node.notify_overdue(came)).is_empty());
        let late = Now { mono: due, wall_ms: 2000 };
        assert_eq!(notified_paths(&node.notify_overdue(late)), ["b"]);
        assert_eq!(node.overdue_at(), None);
        assert!(notified_paths(&node.merge(changes[0].clone(), false, late)).is_empty());
        assert_eq!(notified_paths(&node.merge(changes[2].clone(), false, late)), ["a", "c"]);
    }
}

#[test]
fn proof_is_notified_immediately_and_only_once() {
    let mut writer = new_replica(0);
    let (_, changes) =
        write_and_commit(&mut writer, edits_for_paths(&["a", "b"], 1), 1000).unwrap();
    for waits in [false, true] {
        let mut other = new_replica(1);
        if waits {
            assert!(
                notified_paths(&other.merge(changes[0].clone(), false, time_at_ms(2000)))
                    .is_empty()
            );
        }
        assert_eq!(
            notified_paths(&other.merge_proof(changes[0].clone(), false, time_at_ms(2000))),
            ["a"]
        );
        assert!(
            notified_paths(&other.merge_proof(changes[0].clone(), false, time_at_ms(2000)))
                .is_empty()
        );
        assert_eq!(
            notified_paths(&other.merge(changes[1].clone(), false, time_at_ms(2000))),
            ["b"]
        );
    }
}

/// A concurrent edit with an earlier stamp leaves the newest stamp unchanged, but `If-Match` must
/// still detect it.
#[test]
fn merged_concurrent_edit_changes_the_tag() {
    let mut here = new_replica(0);
    let mut there = new_replica(1);
    let (written, _) =
        here.write(&test_path(), set_field_edit(0, 1), test_actor(), 1, time_at_ms(2000)).unwrap();
    let tag = here.document(&test_path()).unwrap().tag();
    assert_eq!(written.tag, tag);
    let (_, outputs) =
        there.write(&test_path(), set_field_edit(1, 1), test_actor(), 1, time_at_ms(1000)).unwrap();
    let _ = here.merge(outputs.send[0].clone(), false, time_at_ms(3000));
    assert_ne!(here.document(&test_path()).unwrap().tag(), tag);
    let edit = || Edit { if_tag: Some(tag.clone()), ..set_field_edit(0, 2) };
    let refused = here.write(&test_path(), edit(), test_actor(), 1, time_at_ms(4000)).unwrap_err();
    assert!(matches!(refused, WriteError::Changed { .. }), "{refused}");
    let _ = there.merge(written.change.unwrap(), false, time_at_ms(3000));
    assert_eq!(
        there.document(&test_path()).unwrap().tag(),
        here.document(&test_path()).unwrap().tag()
    );
}

/// Re-signs a change with the earlier time `at`, so that it appears no newer than the changes that
/// it supersedes. The agent never writes such a change, but a receiver must still order it by its
/// causal context.
fn backdate_change(change: &SignedChange, at: u64, signer: &Keypair) -> SignedChange {
    SignedChange::sign(Change { at: Hlc::at(at), ..Change::clone(change) }, signer)
}

#[test]
fn causality_overrides_timestamps() {
    let mut first = new_replica(0);
    let mut second = new_replica(1);
    let (_, old) =
        first.write(&test_path(), set_field_edit(0, 1), test_actor(), 1, time_at_ms(1000)).unwrap();
    let _ = second.merge(old.send[0].clone(), false, time_at_ms(2000));
    let (_, new) = second
        .write(&test_path(), set_field_edit(0, 2), test_actor(), 1, time_at_ms(2000))
        .unwrap();
    let new = backdate_change(&new.send[0], 10, &node_key(1));
    let remove = Edit { remove: true, ..Edit::default() };
    let _ = first.merge(new.clone(), false, time_at_ms(3000));
    let (_, gone) = first.write(&test_path(), remove, test_actor(), 1, time_at_ms(3000)).unwrap();
    let _ = second.merge(gone.send[0].clone(), false, time_at_ms(4000));
    let (_, back) = second
        .write(&test_path(), set_field_edit(1, 3), test_actor(), 1, time_at_ms(4000))
        .unwrap();
    let back = backdate_change(&back.send[0], 11, &node_key(1));

    let merged = |changes: &[&SignedChange]| {
        let mut node = new_replica(2);
        for change in changes {
            let _ = node.merge(SignedChange::clone(change), false, time_at_ms(5000));
        }
        node
    };
    let [old, gone] = [&old.send[0], &gone.send[0]];
    for order in [[old, &new], [&new, old]] {
        let node = merged(&order);
        let document = node.document(&test_path()).unwrap();
        assert_eq!(document.value("a"), Some(&json!(2)));
        assert_eq!(document.latest().unwrap().dot, new.dot);
        let [then, now] = [old, &new]
            .map(|at| document.as_of(&at.stamp().to_string(), TrialMode::AsThen).unwrap());
        assert_eq!((&then[&test_field(0)], &now[&test_field(0)]), (&json!(1), &json!(2)));
        assert_eq!(node.conflicts().count(), 0);
    }
    for order in [[old, &new, gone, &back], [&back, gone, &new, old]] {
        let node = merged(&order);
        let shows: Vec<_> =
            node.document(&test_path()).unwrap().fields().map(|(f, _, _)| f.clone()).collect();
        assert_eq!(shows, [test_field(1)]);
        assert_eq!(node.conflicts().count(), 0);
        assert_eq!(render_state(&node), render_state(&merged(&[gone, old, &back, &new])));
    }
}
