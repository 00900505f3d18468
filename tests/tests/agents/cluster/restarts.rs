//! Durability of acknowledged writes across power cuts, restarts and disk rollbacks.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Number of times that a node is killed while writing.
const KILLS: u64 = 20;

#[test]
fn killed_node_rejoins_with_data_and_no_token() {
    let mut fleet = Fleet::create(3);
    let id = fleet[1].status()["node"]["id"].clone();
    fleet[1].set_fields("a/b", json!({"x": 1}));
    fleet.kill_agents(&[1]);
    fleet[0].set_fields("a/c", json!({"x": 2}));

    fleet[1].restart();

    assert_eq!(fleet[1].document_fields("a/b"), json!({"x": 1}), "before it met anyone");
    assert_eq!(fleet[1].status()["node"]["id"], id);
    fleet.wait_all_alive();
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
    fleet.wait_for_fields("a/c", &json!({"x": 2}));
}

#[test]
fn cluster_survives_full_restart_in_any_order() {
    let mut fleet = Fleet::create(4);
    for (round, order) in [[0, 1, 2, 3], [3, 1, 0, 2], [2, 3, 1, 0]].into_iter().enumerate() {
        for i in 0..4 {
            fleet[i].set_fields(&format!("docs/{i}"), json!({ "round": round }));
        }
        fleet.kill_agents(&order);
        for &i in order.iter().rev() {
            fleet[i].restart();
            assert_eq!(fleet[i].document_fields(&format!("docs/{i}")), json!({ "round": round }));
        }
        fleet.wait_all_alive();
        for i in 0..4 {
            fleet.wait_for_fields(&format!("docs/{i}"), &json!({ "round": round }));
        }
        fleet.wait_converged();
    }
}

#[test]
fn single_node_works_after_full_shutdown() {
    let mut fleet = Fleet::create(3);
    fleet[0].set_fields("a/b", json!({"x": 1}));
    fleet.wait_converged();
    fleet.kill_agents(&[0, 1, 2]);
    fleet[2].restart();
    assert_eq!(fleet[2].document_fields("a/b"), json!({"x": 1}));
    fleet[2].set_fields("a/b", json!({"x": 2}));
    fleet[0].restart();
    fleet[1].restart();
    fleet.wait_for_fields("a/b", &json!({"x": 2}));
}

#[test]
fn acknowledged_writes_survive_repeated_kills() {
    let mut fleet = Fleet::create(3);
    let mut acknowledged: Vec<(String, u64)> = Vec::new();
    for round in 0..KILLS {
        let path = format!("round/{round}");
        // Number of acknowledged writes, which is the last index plus one.
        let (count, killed) = (AtomicU64::new(0), AtomicBool::new(false));
        thread::scope(|scope| {
            let (client, path, count, killed) = (fleet[1].client(), &path, &count, &killed);
            scope.spawn(move || {
                for i in 0u64.. {
                    match client.patch(&format!("settings/{path}"), &json!({"set": {"i": i}})) {
                        Ok(_) => count.store(i + 1, Ordering::Release),
                        Err(failure) => {
                            assert!(killed.load(Ordering::Acquire), "before the kill: {failure}");
                            break;
                        }
                    }
                }
            });
            let acknowledged = || count.load(Ordering::Acquire);
            until("writes are acknowledged", LATER, acknowledged, |count| *count > round % 5);
            // Each round kills the node at a different point in the commit cycle.
            thread::sleep(Duration::from_micros(round * 370));
            killed.store(true, Ordering::Release);
            fleet[1].kill();
        });
        acknowledged.push((path, count.into_inner() - 1));
        fleet[1].restart();
        // Acknowledged writes are present immediately. An unacknowledged write may or may not be.
        let (path, last) = acknowledged.last().expect("one was pushed");
        let found = fleet[1].document_fields(path)["i"].as_u64();
        assert!(found == Some(*last) || found == Some(last + 1), "{path}: {found:?}, not {last}");
    }
    fleet.wait_all_alive();
    fleet.wait_converged();
    for agent in fleet.iter() {
        for (path, last) in &acknowledged {
            let found = agent.document_fields(path)["i"].as_u64();
            let kept = found == Some(*last) || found == Some(last + 1);
            assert!(kept, "{} on {}: {found:?}, not {last}", path, agent.name());
        }
    }
    let writes: u64 = acknowledged.iter().map(|(_, last)| last + 1).sum();
    eprintln!("{writes} acknowledged writes survived {KILLS} kills");
}

#[test]
fn rolled_back_disk_recovers_lost_writes() {
    let mut fleet = Fleet::create(3);
    let documents = roll_back_disk(&mut fleet);

    assert_recovers(&mut fleet, documents);
}

#[test]
fn rolled_back_node_writing_offline_loses_nothing() {
    let mut fleet = Fleet::create(3);
    let documents = roll_back_disk(&mut fleet);
    let digests = || (fleet[0].settings_digest(), fleet[2].settings_digest());
    until("two disks hold it", SOON, digests, |(one, other)| one == other);
    fleet.kill_agents(&[0, 2]);

    fleet[1].restart();
    // Write more changes than the rollback discarded, so that the test would hit a collision if the
    // node reused sequence numbers.
    for i in 0..documents.len() + 3 {
        fleet[1].set_fields(&format!("alone/{i}"), json!({ "i": i }));
    }
    fleet[0].restart();
    fleet[2].restart();

    fleet.wait_all_alive();
    for i in 0..documents.len() + 3 {
        fleet.wait_for_fields(&format!("alone/{i}"), &json!({ "i": i }));
    }
    for path in documents {
        fleet.wait_for_fields(&path, &json!({"kept": path}));
    }
    fleet.wait_converged();
}

#[test]
fn gc_round_drops_all_tombstones() {
    let mut fleet = Fleet::create(3);
    fleet[0].set_fields("a/b", json!({"x": 1}));
    for round in 0..3 {
        fleet[1].stop();
        fleet[1].restart();
        fleet[1].set_fields("a/b", json!({ "x": round }));
    }
    fleet.wait_all_alive();
    fleet[2].run_cli(&["settings", "unset", "a/b"]).assert_exit(0);
    fleet.wait_converged();
    collect_garbage(&fleet);
    let usage = fleet[0].status()["settings"]["room"].clone();
    assert!(usage["writers"].as_u64() <= Some(3), "{usage}");
    fleet[1].set_fields("a/b", json!({"x": 7}));
    fleet.wait_for_fields("a/b", &json!({"x": 7}));
    fleet.wait_converged();
}

/// A node's disk is restored to a state with a document that the others have since deleted. Its
/// tombstone has been garbage-collected, but the document must not come back.
#[test]
fn disk_restored_from_before_gc_resurrects_no_deleted_document() {
    let mut fleet = Fleet::create(3);
    fleet[0].set_fields("gone", json!({"x": 1}));
    let documents = roll_back_disk_after(&mut fleet, |fleet| {
        fleet[0].run_cli(&["settings", "unset", "gone"]).assert_exit(0);
        fleet.wait_converged();
        collect_garbage(fleet);
    });

    assert_recovers(&mut fleet, documents);
    fleet.wait_for_fields("gone", &Value::Null);
}

/// Starts the second node on its old disk, and asserts that it recovers `documents` and can write.
fn assert_recovers(fleet: &mut Fleet, documents: Vec<String>) {
    fleet[1].restart();
    fleet[1].set_fields("new/a", json!({"x": 1}));

    fleet.wait_all_alive();
    fleet.wait_for_fields("new/a", &json!({"x": 1}));
    for path in documents {
        fleet.wait_for_fields(&path, &json!({"kept": path}));
    }
    fleet.wait_converged();
}

/// Runs a GC round and waits until all members have dropped their tombstones.
fn collect_garbage(fleet: &Fleet) {
    fleet[0].run_cli(&["settings", "compact"]).assert_exit(0);
    for agent in fleet.iter() {
        let usage = || agent.status()["settings"]["room"].clone();
        let is_done = |usage: &Value| usage["marker_bytes"] == 0 && usage["agreements"] != 0;
        until("nothing is left of what was removed", LATER, usage, is_done);
    }
}

#[test]
fn a_second_agent_on_the_same_data_is_refused() {
    let fleet = Fleet::start_standalone(1);
    let data = fleet[0].data();

    let ended = Agent::new("second").with_data_dir(data.into()).run_until_exit();

    assert_ne!(ended.code, 0);
    ended.assert_stderr_contains(&[data.to_str().unwrap()]);
    assert_eq!(fleet[0].status()["node"]["name"], "pve-1");
}

/// Snapshots the second node's disk, writes and replicates five documents, then restores the
/// snapshot. Leaves the node stopped and returns the paths written.
fn roll_back_disk(fleet: &mut Fleet) -> Vec<String> {
    roll_back_disk_after(fleet, |_| ())
}

/// Like [`roll_back_disk`], but also runs a callback before the snapshot is restored.
fn roll_back_disk_after(fleet: &mut Fleet, before_restore: impl FnOnce(&mut Fleet)) -> Vec<String> {
    fleet[1].set_fields("before/a", json!({"kept": "before/a"}));
    fleet.wait_converged();
    fleet[1].stop();
    let disk = fleet[1].temp_file_path("disk");
    fleet[1].save_disk(&disk);
    fleet[1].restart();
    let mut documents: Vec<_> = (0..5).map(|i| format!("after/{i}")).collect();
    for path in &documents {
        fleet[1].set_fields(path, json!({ "kept": path }));
    }
    for path in &documents {
        let read = || fleet[0].document_fields(path);
        until("another node has it", LATER, read, |fields| *fields != Value::Null);
    }
    fleet.wait_all_alive();
    before_restore(fleet);
    fleet[1].kill();
    fleet[1].restore_disk(&disk);
    documents.push("before/a".to_owned());
    documents
}
