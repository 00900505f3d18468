//! Quota tests: only live changes count against the quota, and evicting history never changes a
//! node's documents.

use std::time::Duration;

use peerage_types::time::Now;
use proptest::prelude::*;
use serde_json::json;

use super::laws::{
    DC, arbitrary_steps_with_trials, load_replica, node_key, render_state, run_steps,
    set_field_edit, set_text_edit, test_actor, test_field, test_path, time_at_ms,
};
use crate::sync::ProvenVector;
use crate::*;

/// Size of a large test value, in bytes.
const LARGE: usize = 9_000;

/// Returns a replica whose quota fits just over a hundred large values.
fn small_replica(node_index: u8) -> Replica {
    let limits = Limits { total_bytes: 1_000_000, reserve_bytes: 50_000, ..Limits::default() };
    Replica::new(DC, node_key(node_index), limits)
}

fn large_edit(n: usize) -> Edit {
    Edit { set: [(test_field(0), json!(format!("{n:0>LARGE$}")))].into(), ..Edit::default() }
}

fn removal_edit() -> Edit {
    Edit { remove: true, ..Edit::default() }
}

fn parse_path(text: &str) -> Path {
    text.parse().unwrap()
}

/// Writes an edit and commits it.
fn write_and_commit(
    node: &mut Replica,
    path: &Path,
    edit: Edit,
) -> Result<SignedChange, WriteError> {
    let wall_ms = 1000 + node.vector().iter().map(|(_, seq)| seq).sum::<u64>();
    let (written, outputs) = node.write(path, edit, test_actor(), 1, time_at_ms(wall_ms))?;
    node.committed(&outputs.commit);
    assert_eq!(node.bytes(), node.usage().settings.total() + node.usage().records.total());
    Ok(written.change.expect("the write says something new"))
}

/// Like [`write_and_commit`], for a write that must succeed.
fn write_to(node: &mut Replica, path: &str, edit: Edit) -> SignedChange {
    write_and_commit(node, &parse_path(path), edit).unwrap()
}

/// Returns an edit that sets one large and one small field.
fn large_and_small_edit(n: usize, small_field: u8) -> Edit {
    let large = (test_field(0), json!(format!("{n:0>LARGE$}")));
    Edit { set: [large, (test_field(small_field), json!(n))].into(), ..Edit::default() }
}

/// Each change sets a large field, and a small field that no later change touches. The superseded
/// large value must be evictable although its change stays live.
#[test]
fn superseded_value_of_a_live_change_is_evictable() {
    let mut node = small_replica(0);
    let documents = 54;
    for n in 0..documents {
        let path = parse_path(&format!("logs/{n}"));
        write_and_commit(&mut node, &path, large_and_small_edit(n, 1)).unwrap();
        write_and_commit(&mut node, &path, large_and_small_edit(n + 1000, 2)).unwrap();
        let usage = node.usage().settings;
        assert!(usage.live < (n + 1) * (LARGE + 800), "{usage:?}");
    }
    let before = node.usage().settings;
    assert!(before.history > 400_000, "history uses the spare quota: {before:?}");
    // Filling the store evicts the history, so as many documents fit as if there had been none.
    let (all, _) = fill_until_rejected(&mut node);
    assert!(all > 100, "only {all} fit");
    for n in 0..documents {
        let document = node.document(&parse_path(&format!("logs/{n}"))).unwrap();
        assert_eq!(document.fields().count(), 3, "logs/{n}");
    }
    let (stored, _) = node.delta(&VersionVector::default());
    let again = load_replica(0, node.limits.clone(), stored, node.vector().clone(), 9000);
    assert_eq!(again.usage().settings, node.usage().settings);
    for (path, document) in node.documents("") {
        let shown = |d: &Document| {
            d.fields().map(|(f, v, c)| (f.clone(), v.clone(), c.stamp())).collect::<Vec<_>>()
        };
        assert_eq!(shown(document), shown(again.document(path).unwrap()), "{path}");
    }
}

/// A peer must not be able to delete a live value by omitting it from a change.
#[test]
fn change_omitting_a_live_value_is_rejected() {
    let mut node = small_replica(0);
    let mut late = small_replica(1);
    let first = write_and_commit(&mut node, &test_path(), large_and_small_edit(1, 1)).unwrap();
    let abridged = first.without_values(&[test_field(0)].into());
    let outputs = late.merge(abridged.clone(), true, time_at_ms(2000));
    assert!(outputs.has_rejected && outputs.commit.is_empty() && outputs.send.is_empty());
    assert!(late.document(&test_path()).is_none());
    // The node accepts the change without its large value once it has the change that overwrote
    // that value.
    let second = write_and_commit(&mut node, &test_path(), large_and_small_edit(2, 2)).unwrap();
    merge_and_commit(&mut late, [second, abridged]);
    assert_eq!(render_state(&late), render_state(&node));
}

#[test]
fn omitted_value_is_unknown_in_history() {
    let mut node = small_replica(0);
    let first =
        write_to(&mut node, test_path().as_str(), large_and_small_edit(1, 1)).stamp().to_string();
    let second =
        write_to(&mut node, test_path().as_str(), large_and_small_edit(2, 2)).stamp().to_string();
    let forgotten = |node: &Replica, stamp: &str| {
        node.document(&test_path()).unwrap().forgotten_as_of(stamp).cloned()
    };
    assert_eq!(forgotten(&node, &first), None);
    let outputs = node.compact();
    assert!(matches!(outputs.commit.ops[..], [StoreOp::Put(_)]));
    // Until the copy without the superseded value is durable, peers get the full change.
    assert!(
        node.delta(&VersionVector::default()).0.iter().all(|c| c.omitted_fields().next().is_none())
    );
    node.committed(&outputs.commit);
    assert_eq!(forgotten(&node, &first), Some(test_field(0)));
    assert_eq!(forgotten(&node, &second), None);
    assert_eq!(node.bytes(), node.usage().settings.total());
}

/// Writes documents `logs/0`, `logs/1`, ... until one is rejected. Returns the count and the error.
fn fill_until_rejected(node: &mut Replica) -> (usize, WriteError) {
    (0..1000)
        .find_map(|n| {
            let path = parse_path(&format!("logs/{n}"));
            Some((n, write_and_commit(node, &path, large_edit(n)).err()?))
        })
        .expect("a store is full at some time")
}

/// After a full store is emptied, its history must not block further writes.
#[test]
fn removed_documents_free_their_space() {
    let mut node = small_replica(0);
    for round in 0..3 {
        let (documents, _) = fill_until_rejected(&mut node);
        assert!(documents > 100, "round {round}: only {documents} fit");
        for n in 0..documents {
            write_to(&mut node, &format!("logs/{n}"), removal_edit());
        }
        assert_eq!(node.usage().settings.live, 0);
    }
    assert!(node.bytes() <= 1_000_000, "{} are kept", node.bytes());
    assert!(node.usage().settings.markers < 100_000, "what a removal leaves is small");
}

/// Many updates to a few large documents must not fill the quota with history.
#[test]
fn superseded_changes_free_their_space() {
    let mut node = small_replica(0);
    for n in 0..300 {
        write_to(&mut node, &format!("logs/{}", n % 4), large_edit(n));
    }
    let usage = node.usage();
    assert!(usage.settings.live < 40_000 && usage.settings.total() <= 1_000_000, "{usage:?}");
    let kept = node.document(&parse_path("logs/3")).unwrap().history().count();
    assert!(kept > 20, "history uses the spare quota: {kept}");
    // Under pressure, live changes take priority and the oldest history is evicted first.
    fill_until_rejected(&mut node);
    let usage = node.usage();
    assert!(usage.settings.live > 980_000 && usage.settings.total() <= 1_000_000, "{usage:?}");
}

/// If only a field's latest value is stored, `revert` must not conclude that the field did not
/// exist before.
#[test]
fn evicted_value_is_not_mistaken_for_unset() {
    let mut node = small_replica(0);
    let path = parse_path("a/b");
    let set = |n, value| Edit { set: [(test_field(n), json!(value))].into(), ..Edit::default() };
    write_and_commit(&mut node, &path, set(0, 1)).unwrap();
    let then = write_and_commit(&mut node, &path, set(1, 1)).unwrap().stamp().to_string();
    write_and_commit(&mut node, &path, set(0, 2)).unwrap();
    let latest = write_and_commit(&mut node, &path, set(2, 1)).unwrap().stamp().to_string();
    let forgotten =
        |node: &Replica, stamp: &str| node.document(&path).unwrap().forgotten_as_of(stamp).cloned();
    assert_eq!(forgotten(&node, &then), None, "all is kept");
    let outputs = node.compact();
    node.committed(&outputs.commit);
    assert_eq!(forgotten(&node, &then), Some(test_field(0)));
    assert_eq!(forgotten(&node, &latest), None);
}

/// The first change stays stored because one of its fields is still current, while later changes to
/// its other field are evicted. A query for a time in that period must report the other field as
/// unknown, not return its first value.
#[test]
fn field_is_unknown_for_times_with_evicted_history() {
    let limits = Limits {
        history_changes: 2,
        history_age: Duration::ZERO,
        history_bytes: 0,
        ..Limits::default()
    };
    let mut node = Replica::new(DC, node_key(0), limits);
    for n in 0..10u8 {
        let mut edit = set_field_edit(0, n);
        if n == 0 {
            edit.set.insert(test_field(1), json!("stays"));
        }
        let at = time_at_ms(1000 + 1000 * u64::from(n));
        let (_, outputs) = node.write(&test_path(), edit, test_actor(), 1, at).unwrap();
        node.committed(&outputs.commit);
    }
    let document = node.document(&test_path()).unwrap();
    let (then, unknown) = document.at_time(5_500, 20_000, TrialMode::AsThen);
    assert_eq!(
        (then.get(&test_field(1)), unknown),
        (Some(&json!("stays")), [&test_field(0)].into())
    );
    let (then, unknown) = document.at_time(9_500, 20_000, TrialMode::AsThen);
    assert_eq!((then.get(&test_field(0)), unknown), (Some(&json!(8)), [].into()));
    let (_, unknown) = document.at_time(9_500, 9_900, TrialMode::AsThen);
    assert_eq!(unknown, [&test_field(0)].into(), "the time of a future-dated change is unknown");
}

/// One member must not be able to exhaust every node's memory by ignoring the quota.
#[test]
fn flooding_writer_is_rejected_at_three_times_quota() {
    let mut node = small_replica(0);
    let mut honest = small_replica(1);
    let limits = Limits { total_bytes: 100_000_000, ..Limits::default() };
    let mut flood = Replica::new(DC, node_key(2), limits);
    let mut taken = 0;
    for n in 0..500 {
        let change = write_to(&mut flood, &format!("flood/{n}"), large_edit(n));
        let outputs = node.merge(change, false, time_at_ms(2000));
        taken += usize::from(!outputs.has_rejected);
        node.committed(&outputs.commit);
    }
    assert!((330..370).contains(&taken), "{taken}");
    assert_eq!(node.largest_writer().map(|(node, _)| node), Some(node_key(2).node_id()));
    let record = parse_path(&format!("@member/{}", honest.node_id()));
    write_and_commit(&mut node, &record, set_field_edit(0, 1)).unwrap();
    let change = write_to(&mut honest, "logs/1", large_edit(1));
    assert!(
        !node.merge(change, false, time_at_ms(2000)).has_rejected,
        "all others write as before"
    );
}

/// A malicious member can spread a flood over many nodes that it admits, each writing less than the
/// quota. The total must still be capped, and cleanup must still be possible.
#[test]
fn distributed_flood_stops_at_ceiling_and_can_be_cleared() {
    let mut node = small_replica(0);
    let mut honest = small_replica(1);
    let record = |n| Path::of_member(&node_key(n).node_id());
    for n in 1..20 {
        write_and_commit(&mut node, &record(n), set_field_edit(0, 1)).unwrap();
    }
    for n in 2..20 {
        let mut guest = small_replica(n);
        for part in 0..50 {
            let change = write_to(&mut guest, &format!("flood/{n}/{part}"), large_edit(part));
            for node in [&mut node, &mut honest] {
                let outputs = node.merge(change.clone(), false, time_at_ms(2000));
                node.committed(&outputs.commit);
            }
        }
    }
    assert!((4_200_000..4_220_000).contains(&node.bytes()), "{}", node.bytes());
    let removal = Edit { set: [("removed".parse().unwrap(), json!(1))].into(), ..Edit::default() };
    for (path, edit) in [(record(2), removal), (parse_path("flood/2/0"), removal_edit())] {
        let change = write_and_commit(&mut honest, &path, edit).unwrap();
        assert!(!node.merge(change, false, time_at_ms(2000)).has_rejected, "{path}");
    }
}

/// A flood of system records must not use up the whole quota, because such records cannot be
/// deleted, even after their writer is removed from the cluster.
#[test]
fn flooded_records_leave_space_for_settings_and_members() {
    let mut node = small_replica(0);
    let mut flood = Replica::new(DC, node_key(2), Limits::default());
    for n in 0..200 {
        let change = write_to(&mut flood, &format!("@junk/{n}"), large_edit(n));
        let outputs = node.merge(change, false, time_at_ms(2000));
        node.committed(&outputs.commit);
    }
    write_to(&mut node, "logs/1", large_edit(1));
    write_to(&mut node, "@member/new", set_field_edit(0, 1));
}

#[test]
fn oldest_history_is_evicted_first() {
    let mut node = small_replica(0);
    // Each document stays below the per-document history limit, so only the quota causes eviction.
    let dots: Vec<Dot> = (0..150)
        .map(|n| write_to(&mut node, &format!("logs/{}", n % 6), large_edit(n)).dot)
        .collect();
    let kept: Vec<bool> = dots.iter().map(|dot| node.change(dot).is_some()).collect();
    let first = kept.iter().position(|kept| *kept).unwrap();
    assert!(first > 30 && kept[first..].iter().all(|kept| *kept), "{kept:?}");
}

#[test]
fn full_store_accepts_deletes_and_repairs() {
    let mut node = small_replica(0);
    let mut other = small_replica(1);
    let flag = |value| Edit { set: [(test_field(1), json!(value))].into(), ..Edit::default() };
    let flags = parse_path("flags/x");
    let first = write_and_commit(&mut node, &flags, flag("on, at first")).unwrap();
    let _ = other.merge(first, false, time_at_ms(1000));
    let theirs = write_and_commit(&mut other, &flags, flag("theirs")).unwrap();
    write_and_commit(&mut node, &flags, flag("ours")).unwrap();
    let (documents, _) = fill_until_rejected(&mut node);
    // Fills the store nearly to the last byte.
    let left = node.usage().limit - node.usage().settings.live;
    let last =
        Edit { set: [(test_field(0), json!("x".repeat(left - 300)))].into(), ..Edit::default() };
    write_to(&mut node, "last", last);
    for (path, edit) in [("new", large_edit(0)), ("logs/3", flag("more and more"))] {
        let refused = write_and_commit(&mut node, &parse_path(path), edit);
        assert!(matches!(refused, Err(WriteError::Full(_))));
    }
    // Create a conflict.
    let outputs = node.merge(theirs, false, time_at_ms(9000));
    node.committed(&outputs.commit);
    write_and_commit(&mut node, &flags, flag("settled, in more words than before")).unwrap();
    assert_eq!(node.conflicts().count(), 0);
    write_and_commit(&mut node, &flags, flag("no longer than before")).unwrap();
    write_to(&mut node, "logs/1", large_edit(9999));
    write_to(&mut node, "logs/2", Edit { unset: [test_field(0)].into(), ..Edit::default() });
    write_to(&mut node, "logs/3", removal_edit());
    let filling = node.usage().limit - node.usage().settings.live;
    let last =
        Edit { set: [(test_field(0), json!("x".repeat(filling - 300)))].into(), ..Edit::default() };
    write_to(&mut node, "last-2", last);
    let again = write_and_commit(&mut node, &parse_path("logs/3"), large_edit(1));
    assert!(
        matches!(again, Err(WriteError::Full(_))),
        "what was removed is no conflict: {again:?}"
    );
    write_to(&mut node, "last-2", removal_edit());
    write_to(&mut node, "new", large_edit(0));
    for n in 4..documents {
        write_to(&mut node, &format!("logs/{n}"), removal_edit());
    }
}

#[test]
fn system_records_have_their_own_quota() {
    let mut node = small_replica(0);
    fill_until_rejected(&mut node);
    for n in 0..60 {
        write_to(&mut node, &format!("@member/{n}"), set_text_edit("name", "n"));
    }
    // The history of system records is evicted within their own quota, and does not affect the
    // settings.
    for n in 0..1000 {
        write_to(&mut node, &format!("@member/{}", n % 60), set_text_edit("name", &format!("{n}")));
    }
    let usage = node.usage();
    assert!(usage.records.total() <= 50_000 && usage.settings.total() <= 1_000_000, "{usage:?}");
    // A member can be removed even when the quota for system records is exhausted.
    let refused = (60..1000).find_map(|n| {
        write_and_commit(
            &mut node,
            &parse_path(&format!("@invite/{n}")),
            set_text_edit("name", "n"),
        )
        .err()
    });
    let message = refused.expect("there is a bound").to_string();
    assert!(
        message.contains("system records are full") && message.contains("@invite"),
        "{message}"
    );
    for n in 0..60 {
        write_to(&mut node, &format!("@member/{n}"), set_text_edit("removed", "by root"));
    }
}

#[test]
fn quota_error_lists_the_largest_prefixes() {
    let mut node = small_replica(0);
    for n in 0..20 {
        write_to(&mut node, &format!("users/{n}"), large_edit(n));
    }
    write_to(&mut node, "users/7", large_edit(100));
    write_to(&mut node, "alone", large_edit(0));
    let (documents, refused) = fill_until_rejected(&mut node);
    let WriteError::Full(full) = &refused else { panic!("{refused}") };
    let names: Vec<_> = full.largest.iter().map(|h| (&*h.prefix, h.documents)).collect();
    assert_eq!(names, [("logs", documents), ("users", 20), ("alone", 1)]);
    let message = refused.to_string();
    assert!(message.starts_with("the settings are full: 9"), "{message}");
    assert!(message.contains("; users 18") && message.contains("; alone 9."), "{message}");
}

#[test]
fn nearly_full_warning_has_hysteresis() {
    let usage = |live| QuotaUsage {
        settings: Sizes { live, ..Sizes::default() },
        records: Sizes::default(),
        limit: 1000,
        reserve: 100,
    };
    let warns = |live, stands| usage(live).nearly_full_warning(stands).is_some();
    assert_eq!([949, 950, 2000].map(|live| warns(live, false)), [false, true, true]);
    assert_eq!([899, 900, 949].map(|live| warns(live, true)), [false, true, true]);
    assert_eq!(
        usage(950).nearly_full_warning(false),
        usage(2000).nearly_full_warning(true),
        "the message stays the same"
    );
}

#[test]
fn compact_evicts_only_settings_history() {
    let mut node = small_replica(0);
    for n in 0..50 {
        write_and_commit(&mut node, &test_path(), large_edit(n)).unwrap();
        write_to(&mut node, "@access/a", large_edit(n));
    }
    let before = (render_state(&node), node.usage());
    let outputs = node.compact();
    node.committed(&outputs.commit);
    assert!(node.compact().commit.is_empty());
    let after = node.usage();
    assert_eq!(render_state(&node), before.0);
    assert_eq!(after.settings, Sizes { history: 0, ..before.1.settings });
    assert_eq!(after.records, before.1.records);
    assert_eq!(node.bytes(), after.settings.total() + after.records.total());
}

/// Returns a replica with a quota of `total_bytes`, to leave little or no space for history.
fn replica_with_quota(node_index: u8, total_bytes: usize) -> Replica {
    Replica::new(DC, node_key(node_index), Limits { total_bytes, ..Limits::default() })
}

/// Merges changes into a node and commits them.
fn merge_and_commit(node: &mut Replica, changes: impl IntoIterator<Item = SignedChange>) {
    for change in changes {
        let outputs = node.merge(change, false, time_at_ms(2_000_000));
        node.committed(&outputs.commit);
        assert_eq!(
            node.usage().settings,
            recompute_sizes(node),
            "what is counted is what is there"
        );
    }
}

/// Recomputes the storage used by settings from scratch.
fn recompute_sizes(node: &Replica) -> Sizes {
    let mut sizes = Sizes::default();
    for document in node.documents.values() {
        let conflicts = document.conflicts();
        for (change, holds) in document.history() {
            let stands = |field: &&Field| {
                document.siblings(field.as_str()).any(|sibling| sibling.dot == change.dot)
            };
            let idle = change.set.keys().filter(|field| !stands(field));
            let idle: usize = idle.map(|field| change.omittable_bytes(field)).sum();
            let bytes = change.size_bytes() - if holds { idle } else { 0 };
            sizes.history += if holds { idle } else { 0 };
            let shows = document.fields().any(|(_, _, shown)| shown.dot == change.dot);
            let sides = conflicts.iter().flat_map(|c| c.losers.iter().chain([&c.winner]));
            let contested =
                sides.filter(|side| side.value.is_some()).any(|s| s.change.dot == change.dot);
            match (shows || contested, holds) {
                (true, _) => sizes.live += bytes,
                // A concurrent write with the same value as the winning write is not a conflict,
                // but still counts as live.
                (false, true) if change.set.keys().any(|field| stands(&field)) => {
                    sizes.live += bytes
                }
                (false, true) => sizes.markers += bytes,
                (false, false) => sizes.history += bytes,
            }
        }
    }
    sizes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// Replicas converge for any order of changes and sync sessions, however much history the quota
    /// makes them evict.
    #[test]
    fn eviction_does_not_affect_convergence(
        steps in arbitrary_steps_with_trials(),
        left in prop::collection::vec(any::<bool>(), 40),
        quota in prop::sample::select(vec![0usize, 700, 1500, 3000]),
    ) {
        let changes = run_steps(&steps);
        let mut whole = replica_with_quota(7, usize::MAX / 2);
        merge_and_commit(&mut whole, changes.clone());
        let half = |side: bool| {
            let mine = changes.iter().zip(left.iter().cycle()).filter(move |(_, l)| **l == side);
            let mut mine: Vec<_> = mine.map(|(change, _)| change.clone()).collect();
            mine.reverse();
            mine
        };
        let mut a = replica_with_quota(8, quota);
        let mut b = replica_with_quota(9, quota);
        let mut late = replica_with_quota(6, 1500);
        merge_and_commit(&mut a, half(true));
        merge_and_commit(&mut b, half(false));
        merge_and_commit(&mut late, changes.first().cloned());
        let session = |from: &Replica, to: &mut Replica| {
            let (lacking, vector) = from.delta(to.durable_vector());
            merge_and_commit(to, lacking);
            let outputs = to.absorb(&vector);
            to.committed(&outputs.commit);
        };
        session(&a, &mut b);
        session(&b, &mut a);
        // Sync from `a` to `b` once more, in case `a` can now pass on changes that depended on ones
        // that only `b` had.
        session(&a, &mut b);
        // A lagging node syncs from a node that has evicted all its history.
        let outputs = b.compact();
        b.committed(&outputs.commit);
        session(&b, &mut late);
        // Evicted changes arrive again, and must not be treated as new.
        merge_and_commit(&mut a, changes.clone());
        let (kept, ProvenVector { vector: seen, .. }) = a.delta(&VersionVector::default());
        let limits = Limits { total_bytes: quota, ..Limits::default() };
        let floor = GcWatermark::default();
        let again = Replica::load(DC, node_key(8), limits, kept, seen, floor, time_at_ms(2_000_000));
        for node in [&a, &b, &late, &again] {
            prop_assert_eq!(node.usage().settings, recompute_sizes(node));
            prop_assert_eq!(render_state(node), render_state(&whole));
            prop_assert!(node.usage().settings.history <= quota.max(1500));
        }
    }
}

#[test]
fn remote_changes_are_accepted_over_quota() {
    let mut node = small_replica(0);
    let mut other = Replica::new(DC, node_key(1), Limits::default());
    fill_until_rejected(&mut node);
    for n in 0..50 {
        let theirs = write_to(&mut other, &format!("other/{n}"), large_edit(n));
        let outputs = node.merge(theirs, false, Now { mono: Duration::ZERO, wall_ms: 9000 });
        node.committed(&outputs.commit);
    }
    assert!(node.usage().settings.live > 1_400_000);
    assert!(node.usage().nearly_full_warning(false).is_some());
    assert_eq!(node.documents("other").count(), 50);
    for n in 0..50 {
        write_to(&mut node, &format!("other/{n}"), removal_edit());
    }
    write_to(&mut node, "logs/0", removal_edit());
    write_to(&mut node, "other/0", large_edit(0));
}
