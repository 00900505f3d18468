//! Disk corruption and missing files: the node either keeps its identity, or refuses to start and
//! explains why.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet, ProcessOutput};
use serde_json::{Value, json};

/// Exit code for a startup failure that needs an operator. systemd does not restart the agent after
/// it.
const NEEDS_OPERATOR: i32 = 4;

/// Size of a journal record's header, which is followed by its name.
const HEAD_LEN: usize = 36;

/// The journal record kind for a named metadata value.
const META: u8 = 4;

/// If the journal record that names the node's cluster is corrupt, the node must report and repair
/// it instead of silently dropping out of the cluster.
#[test]
fn corrupt_cluster_record_is_reported_and_repaired() {
    let mut fleet = Fleet::create(3);
    fleet[1].set_fields("a/b", json!({"x": 1}));
    fleet.wait_converged();
    let id = fleet[1].status()["node"]["id"].clone();
    fleet[1].stop();
    corrupt_stored_value("datacenter", &fleet[1].data().join("journal"));

    fleet[1].restart();

    let status = fleet[1].status();
    assert_eq!((&status["node"]["state"], &status["node"]["id"]), (&json!("member"), &id));
    let notices = status["notices"].to_string();
    assert!(notices.contains("the record of this node's cluster was damaged"), "{notices}");
    assert!(fleet[1].log_tail().contains("datacenter"), "the journal says so, too");
    fleet.wait_all_alive();
    fleet[1].set_fields("a/c", json!({"x": 2}));
    fleet.wait_for_fields("a/c", &json!({"x": 2}));
    fleet[1].stop();
    fleet[1].restart();
    assert!(!fleet[1].status()["notices"].to_string().contains("damaged"), "reported once");
    fleet.wait_all_alive();
}

/// A member whose key file is unusable must refuse to start. With a different key, it would
/// acknowledge writes that no other member accepts.
#[test]
fn damaged_missing_or_foreign_key_prevents_startup() {
    let mut fleet = Fleet::create(2);
    let short = fleet[1].status()["node"]["id"].as_str().unwrap()[..8].to_owned();
    fleet[0].stop();
    fleet[1].stop();
    let path = fleet[1].data().join("node.key");
    let key = fs::read(&path).unwrap();
    let mut flipped = key.clone();
    flipped[40] ^= 1;
    let others = fs::read(fleet[0].data().join("node.key")).unwrap();
    for (content, word) in
        [(Some(flipped), "damaged"), (None, "missing"), (Some(others), "belong to different nodes")]
    {
        match content {
            Some(content) => fs::write(&path, content).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
        let ended = fleet[1].run_until_exit().assert_exit(NEEDS_OPERATOR);
        let whose = format!("pve-2 ({short}), a member of the cluster north");
        ended.assert_stderr_contains(&[
            "node.key",
            word,
            &whose,
            "Restore node.key",
            "reset --identity --data-dir",
        ]);
    }

    fs::write(&path, key).unwrap();

    fleet[0].restart();
    fleet[1].restart();
    fleet.wait_all_alive();
}

#[test]
fn reset_archives_an_unusable_data_directory_for_a_rejoin() {
    let mut fleet = Fleet::create(2);
    fleet[0].set_fields("a/b", json!({"x": 1}));
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
    fleet[1].kill();
    let data = fleet[1].data().to_owned();
    fs::remove_file(data.join("journal")).unwrap();
    let ended = fleet[1].run_until_exit().assert_exit(NEEDS_OPERATOR);
    ended.assert_stderr_contains(&["journal is missing", "pve-2", "north"]);

    run_identity_reset(&fleet[1], &data).assert_exit(0).assert_stderr_contains(&["archived in"]);

    fleet[1].restart();
    assert_eq!(fleet[1].status()["datacenter"], Value::Null);
    let state = || fleet[0].member_state("pve-2");
    until("it is found down", LATER, state, |state| state == "down");
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    fleet[1].run_cli(&["join", "--replace", &token, "--yes"]).assert_exit(0);
    fleet.wait_all_alive();
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
}

#[test]
fn old_format_data_directory_is_refused_and_archived_by_reset() {
    let mut agent = Agent::new("pve-1");
    let data = agent.data().to_owned();
    fs::create_dir_all(&data).unwrap();
    let key = format!("{}\n", "ab".repeat(32));
    fs::write(data.join("node.key"), &key).unwrap();
    fs::write(data.join("journal"), b"peerage-store\0\0\x01").unwrap();

    let ended = agent.run_until_exit().assert_exit(NEEDS_OPERATOR);

    ended.assert_stderr_contains(&[
        "node.key has format 0",
        "older version",
        "reset --identity --data-dir",
    ]);
    run_identity_reset(&agent, &data).assert_exit(0);
    assert_eq!(fs::read_to_string(data.join("node.key.old")).unwrap(), key);
    agent.restart();
    assert_eq!(agent.status()["node"]["state"], "standalone");
}

/// The agent must not follow symlinks in its data directory, or it could overwrite their targets,
/// for example with its PID.
#[test]
fn data_files_are_never_opened_through_symlinks() {
    for name in ["lock", "node.key", "journal", "node.about"] {
        let mut agent = Agent::start("pve-1");
        agent.stop();
        let (path, target) = (agent.data().join(name), agent.temp_file_path("target"));
        fs::rename(&path, &target).unwrap();
        let before = fs::read(&target).unwrap();
        symlink(&target, &path).unwrap();

        let ended = agent.run_until_exit();

        assert_ne!(ended.code, 0, "{name}");
        ended.assert_stderr_contains(&[name, "follows no symbolic links"]);
        assert_eq!(fs::read(&target).unwrap(), before, "{name}");
        fs::remove_file(&path).unwrap();
        fs::rename(&target, &path).unwrap();
        agent.restart();
    }
}

fn run_identity_reset(agent: &Agent, data: &Path) -> ProcessOutput {
    agent.run_cli(&["reset", "--identity", "--yes", "--data-dir", data.to_str().unwrap()])
}

/// Flips one bit of the value that a journal stores under `name`.
fn corrupt_stored_value(name: &str, journal: &Path) {
    let mut bytes = fs::read(journal).unwrap();
    let is_record = |at: &usize| {
        bytes[*at..].starts_with(name.as_bytes())
            && *at > HEAD_LEN
            && bytes[at - HEAD_LEN + 4] == META
    };
    let at = (0..bytes.len()).rfind(is_record).expect("there is such a record");
    bytes[at + name.len()] ^= 1;
    fs::write(journal, bytes).unwrap();
}
