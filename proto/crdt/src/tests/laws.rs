//! Property tests of the CRDT laws over random histories.
//!
//! A few nodes write and merge at random. All nodes that merge the same changes, in any order and
//! any number of times, must reach the same state.

use std::time::Duration;

use peerage_types::time::Now;
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::*;

pub(crate) const DC: DataCenterId = DataCenterId([7; 16]);

pub(crate) fn node_key(node_index: u8) -> Keypair {
    Keypair::from_seed([node_index + 1; 32])
}

pub(crate) fn new_replica(node_index: u8) -> Replica {
    Replica::new(DC, node_key(node_index), Limits::default())
}

pub(crate) fn time_at_ms(wall_ms: u64) -> Now {
    Now { mono: Duration::from_millis(wall_ms), wall_ms }
}

pub(crate) fn test_actor() -> Actor {
    Actor { who: "root".into(), via: "test".into() }
}

pub(crate) fn test_path() -> Path {
    "storage/nas1".parse().unwrap()
}

pub(crate) fn test_field(field_index: u8) -> Field {
    ["a", "b", "c"][field_index as usize % 3].parse().unwrap()
}

pub(crate) fn set_field_edit(field_index: u8, value: u8) -> Edit {
    Edit { set: [(test_field(field_index), json!(value))].into(), ..Edit::default() }
}

/// Returns an edit that sets one field to a string.
pub(crate) fn set_text_edit(field: &str, text: &str) -> Edit {
    Edit { set: [(field.parse().unwrap(), json!(text))].into(), ..Edit::default() }
}

/// Writes to the test document, without committing.
pub(crate) fn write_edit(node: &mut Replica, edit: Edit, wall_ms: u64) -> SignedChange {
    expect_change(node.write(&test_path(), edit, test_actor(), 1, time_at_ms(wall_ms)))
}

/// Loads a replica that has seen no GC round.
pub(crate) fn load_replica(
    node_index: u8,
    limits: Limits,
    changes: impl IntoIterator<Item = SignedChange>,
    seen: VersionVector,
    wall_ms: u64,
) -> Replica {
    let now = time_at_ms(wall_ms);
    Replica::load(DC, node_key(node_index), limits, changes, seen, GcWatermark::default(), now)
}

/// An action of one node.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    Set { node: u8, field: u8, value: u8, skew: u8 },
    SetTwo { node: u8, field: u8, value: u8 },
    Unset { node: u8, field: u8 },
    Remove { node: u8 },
    Try { node: u8, field: u8, value: u8, is_short: bool },
    Learn { node: u8, change: prop::sample::Index },
    LearnAll { node: u8 },
}

/// Like [`arbitrary_steps`], but also generates trials (writes that revert unless confirmed).
pub(crate) fn arbitrary_steps_with_trials() -> impl Strategy<Value = Vec<Step>> {
    let trial = (0u8..3, 0u8..3, 0u8..4, any::<bool>())
        .prop_map(|(node, field, value, is_short)| Step::Try { node, field, value, is_short });
    let trials = prop::collection::vec((any::<prop::sample::Index>(), trial), 0..5);
    (arbitrary_steps(), trials).prop_map(|(mut steps, trials)| {
        for (at, trial) in trials {
            steps.insert(at.index(steps.len() + 1), trial);
        }
        steps
    })
}

pub(crate) fn arbitrary_steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        5 => (0u8..3, 0u8..3, 0u8..4, 0u8..4)
            .prop_map(|(node, field, value, skew)| Step::Set { node, field, value, skew }),
        3 => (0u8..3, 0u8..3, 0u8..4)
            .prop_map(|(node, field, value)| Step::SetTwo { node, field, value }),
        2 => (0u8..3, 0u8..3).prop_map(|(node, field)| Step::Unset { node, field }),
        1 => (0u8..3).prop_map(|node| Step::Remove { node }),
        3 => (0u8..3, any::<prop::sample::Index>())
            .prop_map(|(node, change)| Step::Learn { node, change }),
        2 => (0u8..3).prop_map(|node| Step::LearnAll { node }),
    ];
    prop::collection::vec(step, 1..40)
}

/// Runs the steps and returns all resulting changes.
pub(crate) fn run_steps(steps: &[Step]) -> Vec<SignedChange> {
    let mut nodes = [new_replica(0), new_replica(1), new_replica(2)];
    let mut changes: Vec<SignedChange> = Vec::new();
    for (time, step) in steps.iter().enumerate() {
        let wall = 1_000_000 + time as u64;
        let (node, edit, skew) = match step {
            Step::Set { node, field, value, skew } => (node, set_field_edit(*field, *value), *skew),
            Step::SetTwo { node, field: f, value } => {
                let large = |f, value: u8| (test_field(f), json!(value.to_string().repeat(100)));
                let set = [large(*f, *value), large(f + 1, value + 1)].into();
                (node, Edit { set, ..Edit::default() }, 0)
            }
            Step::Unset { node, field: f } => {
                (node, Edit { unset: [test_field(*f)].into(), ..Edit::default() }, 0)
            }
            Step::Remove { node } => (node, Edit { remove: true, ..Edit::default() }, 0),
            Step::Try { node, field, value, is_short } => {
                // A short trial has expired by the time of the final merge; a long one has not.
                let until_ms = Some(if *is_short { 1_900_000 } else { 2_100_000 });
                (node, Edit { until_ms, ..set_field_edit(*field, *value) }, 0)
            }
            Step::Learn { node, change } => {
                if !changes.is_empty() {
                    let change = changes[change.index(changes.len())].clone();
                    let _ = nodes[*node as usize].merge(change, false, time_at_ms(wall));
                }
                continue;
            }
            Step::LearnAll { node } => {
                for change in changes.clone() {
                    let _ = nodes[*node as usize].merge(change, false, time_at_ms(wall));
                }
                continue;
            }
        };
        let wall = time_at_ms(wall + u64::from(skew) * 50_000);
        let written =
            nodes[*node as usize].write(&test_path(), edit, test_actor(), u64::from(*node), wall);
        changes.extend(written.ok().and_then(|(written, _)| written.change));
    }
    changes
}

/// Renders the test document's fields, conflicts and tag, and the version vector, for comparison.
pub(crate) fn render_state(replica: &Replica) -> String {
    let Some(document) = replica.document(&test_path()) else { return String::new() };
    let fields: Vec<_> = document.fields().map(|(f, v, c)| (f, v, c.stamp())).collect();
    let conflicts: Vec<_> = document
        .conflicts()
        .into_iter()
        .map(|c| {
            let losers: Vec<_> = c.losers.iter().map(|s| (s.change.stamp(), &s.value)).collect();
            format!("{} {:?} {losers:?}", c.field, c.winner.change.stamp())
        })
        .collect();
    assert!(document.has_consistent_counters(), "{document:?}");
    format!("{fields:?} {conflicts:?} {} {:?}", document.tag(), replica.vector().digest())
}

fn replica_from_changes(changes: impl IntoIterator<Item = SignedChange>) -> Replica {
    let mut node = new_replica(9);
    for change in changes {
        let _ = node.merge(change, false, time_at_ms(2_000_000));
    }
    node
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn merging_is_commutative_associative_and_idempotent(
        (steps, order) in arbitrary_steps_with_trials().prop_flat_map(|steps| {
            let changes = run_steps(&steps).len();
            let order = Just((0..changes).chain(0..changes).collect::<Vec<_>>()).prop_shuffle();
            (Just(steps), order)
        })
    ) {
        let changes = run_steps(&steps);
        let mut straight = replica_from_changes(changes.clone());
        let mut shuffled = replica_from_changes(order.into_iter().map(|at| changes[at].clone()));
        prop_assert_eq!(render_state(&straight), render_state(&shuffled));
        for node in [&mut straight, &mut shuffled] {
            let _ = node.end_trials(time_at_ms(2_100_000));
        }
        prop_assert_eq!(render_state(&straight), render_state(&shuffled));
    }

    #[test]
    fn reloaded_replica_has_the_same_state(steps in arbitrary_steps_with_trials()) {
        let changes = run_steps(&steps);
        let memory = replica_from_changes(changes.clone());
        let bytes = changes.iter().rev().map(|c| SignedChange::decode_trusted(c.bytes()).unwrap());
        let seen = VersionVector::default();
        let disk = load_replica(9, Limits::default(), bytes, seen, 2_000_000);
        prop_assert_eq!(render_state(&memory), render_state(&disk));
    }

    #[test]
    fn replicas_converge_after_sync(
        steps in arbitrary_steps_with_trials(),
        left in prop::collection::vec(any::<bool>(), 40),
    ) {
        let changes = run_steps(&steps);
        let half = |side: bool| {
            let mine = changes.iter().zip(left.iter().cycle()).filter(move |(_, l)| **l == side);
            replica_from_changes(mine.map(|(change, _)| change.clone()))
        };
        let mut a = half(true);
        let mut b = half(false);
        let session = |from: &mut Replica, to: &mut Replica| {
            for replica in [&mut *from, &mut *to] {
                let durable = replica.vector.clone();
                let undurable = BTreeSet::new();
                (replica.durable, replica.undurable) = (durable, undurable);
            }
            let (lacking, vector) = from.delta(to.durable_vector());
            for change in lacking { let _ = to.merge(change, false, time_at_ms(2_000_000)); }
            let _ = to.absorb(&vector);
        };
        session(&mut a, &mut b);
        session(&mut b, &mut a);
        // Sync from `a` to `b` once more, in case `a` can now pass on changes that depended on ones
        // that only `b` had.
        session(&mut a, &mut b);
        prop_assert_eq!(render_state(&a), render_state(&b));
        prop_assert_eq!(render_state(&a), render_state(&replica_from_changes(changes)));
    }
}

fn expect_change(outcome: Result<(EditOutcome, Outputs), WriteError>) -> SignedChange {
    outcome.expect("the write is within all bounds").0.change.expect("the write says something new")
}

#[test]
fn concurrent_write_stays_a_conflict_until_resolved() {
    let mut a = new_replica(0);
    let mut b = new_replica(1);
    let first = write_edit(&mut a, set_field_edit(0, 1), 1000);
    let second = write_edit(&mut b, set_field_edit(0, 2), 2000);
    // Two edits on one side do not supersede the other side's concurrent edit.
    let third = write_edit(&mut b, set_field_edit(0, 3), 3000);
    for change in [second, third] {
        let _ = a.merge(change, false, time_at_ms(3000));
    }
    let _ = b.merge(first, false, time_at_ms(3000));
    for node in [&a, &b] {
        let (at, conflicts) = node.conflicts().next().expect("a conflict shows");
        assert_eq!((at, conflicts.len()), (&test_path(), 1));
        assert_eq!(conflicts[0].winner.value, Some(json!(3)));
        assert_eq!(conflicts[0].losers[0].value, Some(json!(1)));
    }
    let settled = write_edit(&mut a, set_field_edit(0, 3), 4000);
    let _ = b.merge(settled, false, time_at_ms(4000));
    assert_eq!((a.conflicts().count(), b.conflicts().count()), (0, 0));
}

#[test]
fn edit_concurrent_with_removal_is_a_conflict() {
    let mut a = new_replica(0);
    let mut b = new_replica(1);
    let first = write_edit(&mut a, set_field_edit(0, 1), 1000);
    let _ = b.merge(first, false, time_at_ms(1000));
    let edit = write_edit(&mut b, set_field_edit(0, 2), 2000);
    let remove = Edit { remove: true, ..Edit::default() };
    let removal = write_edit(&mut a, remove, 3000);
    let _ = a.merge(edit, false, time_at_ms(3000));
    let _ = b.merge(removal, false, time_at_ms(3000));
    assert_eq!(render_state(&a), render_state(&b));
    let (_, conflicts) = a.conflicts().next().expect("the edit is not lost in silence");
    assert_eq!(conflicts[0].losers[0].value, Some(json!(2)));
    let unset = Edit { unset: [test_field(0)].into(), ..Edit::default() };
    let settled = write_edit(&mut b, unset, 4000);
    let _ = a.merge(settled, false, time_at_ms(4000));
    assert_eq!((a.conflicts().count(), b.conflicts().count()), (0, 0));
}

#[test]
fn setting_the_shown_value_resolves_a_conflict_with_a_removal() {
    let [mut a, mut b] = [0, 1].map(new_replica);
    let first = write_edit(&mut a, set_field_edit(0, 1), 1000);
    let _ = b.merge(first, false, time_at_ms(1000));
    let removal = write_edit(&mut a, Edit { remove: true, ..Edit::default() }, 2000);
    write_edit(&mut b, set_field_edit(0, 2), 3000);
    let _ = b.merge(removal, false, time_at_ms(3000));
    assert_eq!(b.conflicts().count(), 1);

    write_edit(&mut b, set_field_edit(0, 2), 4000);
    assert_eq!(b.conflicts().count(), 0);
}

#[test]
fn writes_are_dated_by_the_corrected_clock() {
    let mut node = new_replica(0);
    for (path, wall_ms) in [("a", 900_000_000), ("b", 1000)] {
        let path = path.parse().unwrap();
        let written = node.write(&path, set_field_edit(0, 1), test_actor(), 1, time_at_ms(wall_ms));
        assert_eq!(expect_change(written).at.wall_ms(), wall_ms);
    }
}

#[test]
fn write_supersedes_future_change_without_clock_drift() {
    let mut fast_clock = new_replica(0);
    let mut right = new_replica(1);
    let ahead = write_edit(&mut fast_clock, set_field_edit(0, 1), 900_000_000);
    let _ = right.merge(ahead, false, time_at_ms(1000));
    let _ =
        right.write(&test_path(), set_field_edit(0, 2), test_actor(), 1, time_at_ms(1000)).unwrap();
    assert_eq!(right.document(&test_path()).unwrap().value("a"), Some(&json!(2)));
    let elsewhere = expect_change(right.write(
        &"b".parse().unwrap(),
        set_field_edit(0, 2),
        test_actor(),
        1,
        time_at_ms(1001),
    ));
    assert_eq!(elsewhere.at.wall_ms(), 1001);
}

#[test]
fn terminal_field_cannot_be_undone() {
    let member: Path = "@member/x".parse().unwrap();
    let removed: Field = "removed".parse().unwrap();
    let mut a = new_replica(0);
    let mut b = new_replica(1);
    let say = |value| Edit { set: [(removed.clone(), value)].into(), ..Edit::default() };
    let by_a =
        expect_change(a.write(&member, say(json!("by a")), test_actor(), 1, time_at_ms(2000)));
    let by_b =
        expect_change(b.write(&member, say(json!("by b")), test_actor(), 1, time_at_ms(1000)));
    let _ = a.merge(by_b, false, time_at_ms(2000));
    let _ = b.merge(by_a, false, time_at_ms(2000));
    let undo = [
        say(Value::Null),
        Edit { unset: [removed.clone()].into(), ..Edit::default() },
        Edit { remove: true, ..Edit::default() },
    ];
    for (step, edit) in undo.into_iter().enumerate() {
        if let Ok((EditOutcome { change: Some(change), .. }, _)) =
            b.write(&member, edit, test_actor(), 1, time_at_ms(5000 + step as u64))
        {
            let _ = a.merge(change, false, time_at_ms(9000));
        }
    }
    for node in [&a, &b] {
        let document = node.document(&member).unwrap();
        assert_eq!(document.value("removed"), Some(&json!("by b")));
        assert!(document.conflicts().is_empty(), "what is decided is in no conflict");
    }
}

#[test]
fn history_is_bounded_and_evicted_changes_stay_known() {
    let limits = Limits { history_changes: 4, history_bytes: 0, ..Limits::default() };
    let mut node = Replica::new(DC, node_key(0), limits.clone());
    let mut changes = Vec::new();
    let mut disk: BTreeMap<Dot, Arc<[u8]>> = BTreeMap::new();
    let mut seen = VersionVector::default();
    for time in 0..50u8 {
        let outcome = node.write(
            &test_path(),
            set_field_edit(0, time),
            test_actor(),
            1,
            time_at_ms(u64::from(time)),
        );
        let (outcome, outputs) = outcome.unwrap();
        changes.extend(outcome.change);
        for op in outputs.commit.ops {
            match op {
                StoreOp::Put(change) => drop(disk.insert(change.dot, change.bytes())),
                StoreOp::Forget(dot) => drop(disk.remove(&dot)),
                StoreOp::Seen(writer, seq) => drop(seen.raise(writer, seq)),
                StoreOp::Tally(_) => {}
                StoreOp::Cut(_) | StoreOp::Floor(_) => {
                    unreachable!("this test runs no GC rounds")
                }
            }
        }
    }
    let document = node.document(&test_path()).unwrap();
    assert_eq!(document.history().count(), 5);
    assert_eq!(disk.len(), 5);
    let again = node.merge(changes[0].clone(), true, time_at_ms(100));
    assert!(again.notify.is_empty() && again.send.is_empty());
    let stored = disk.into_values().map(|bytes| SignedChange::verify(bytes).unwrap());
    let back = load_replica(0, limits, stored, seen, 100);
    assert_eq!(render_state(&back), render_state(&node));
}

#[test]
fn undurable_changes_are_not_synced() {
    let mut node = new_replica(0);
    let (_, outputs) =
        node.write(&test_path(), set_field_edit(0, 1), test_actor(), 1, time_at_ms(1000)).unwrap();
    assert_eq!(node.delta(&VersionVector::default()).0.len(), 0);
    assert_eq!(*node.durable_vector(), VersionVector::default());
    node.committed(&outputs.commit);
    assert_eq!(node.delta(&VersionVector::default()).0.len(), 1);
    assert_eq!(node.durable_vector(), node.vector());
}

#[test]
fn writing_the_same_value_is_a_noop() {
    let mut node = new_replica(0);
    let _ =
        node.write(&test_path(), set_field_edit(0, 1), test_actor(), 1, time_at_ms(1000)).unwrap();
    let (written, outputs) =
        node.write(&test_path(), set_field_edit(0, 1), test_actor(), 1, time_at_ms(2000)).unwrap();
    assert!(written.change.is_none() && written.stamp.is_some());
    assert!(outputs.commit.ops.is_empty());
}

#[test]
fn oversized_write_is_rejected_entirely() {
    let mut node = new_replica(0);
    let large = Edit {
        set: [(test_field(0), json!("x".repeat(DOCUMENT_BYTES_MAX)))].into(),
        ..Edit::default()
    };
    let error = node.write(&test_path(), large, test_actor(), 1, time_at_ms(1)).unwrap_err();
    assert!(matches!(error, WriteError::Bound { .. }));
    assert!(*node.vector() == VersionVector::default() && node.document(&test_path()).is_none());
}

/// Concurrent writes can push a document over the size limit. Edits that shrink or remove it must
/// still be accepted.
#[test]
fn oversized_merged_document_can_shrink_or_be_removed() {
    let mut a = new_replica(0);
    let mut b = new_replica(1);
    let text = |n, bytes| Edit {
        set: [(test_field(n), json!("x".repeat(bytes)))].into(),
        ..Edit::default()
    };
    let most = DOCUMENT_BYTES_MAX - 1000;
    let _ = a.write(&test_path(), text(0, most), test_actor(), 1, time_at_ms(1)).unwrap();
    let by_b = write_edit(&mut b, text(1, most), 2);
    let _ = a.merge(by_b, false, time_at_ms(3));
    assert!(a.document(&test_path()).unwrap().live_json_size() > DOCUMENT_BYTES_MAX);

    let mut write =
        |edit, at| a.write(&test_path(), edit, test_actor(), 1, time_at_ms(at)).map(drop);

    let more = write(set_field_edit(2, 1), 4).unwrap_err();
    assert!(matches!(more, WriteError::Bound { .. }));
    write(text(0, most - 1), 5).unwrap();
    write(Edit { unset: [test_field(0)].into(), ..Edit::default() }, 6).unwrap();
    write(set_field_edit(2, 1), 7).unwrap();
    write(Edit { remove: true, ..Edit::default() }, 8).unwrap();
    assert!(!a.document(&test_path()).unwrap().exists());
}
