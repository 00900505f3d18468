//! Operator errors that must not destroy a cluster: removing the last copy of the data, and cloning
//! a disk image before it joins.

use std::thread;

use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Exit code of a refused command.
const REFUSED: i32 = 4;

/// If the last member leaves, all settings are lost.
#[test]
fn last_member_needs_force_to_leave() {
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    agent.set_fields("storages/nas1", json!({"server": "10.0.0.9"}));
    agent.set_fields("dns", json!({"domain": "example.org"}));

    let refused = agent.run_cli(&["leave"]).assert_exit(REFUSED);
    refused.assert_stderr_contains(&[
        "last member of north",
        "2 documents",
        "leave --force",
        "settings export",
    ]);
    // `--yes` is not enough. It answers the general confirmation, but not the second prompt about
    // losing data.
    agent.run_cli(&["leave", "--yes"]).assert_exit(REFUSED);
    let over_http = agent.client().post("leave", &json!({})).unwrap_err();
    assert_eq!(over_http.code(), "needs_force");

    // The node is still a member and can write.
    assert_eq!(agent.status()["datacenter"]["name"], "north");
    agent.set_fields("dns", json!({"domain": "example.com"}));

    agent.client().post("leave?force=true", &json!({})).unwrap();
    assert_eq!(agent.status()["datacenter"], Value::Null);
}

#[test]
fn isolated_leave_lists_unreplicated_documents() {
    let mut fleet = Fleet::create(2);
    fleet[0].set_fields("dns", json!({"x": 1}));
    fleet.wait_for_fields("dns", &json!({"x": 1}));
    fleet.wait_converged();
    // Restart the second node, so that the first node learns from the new handshake which changes
    // it has.
    fleet.kill_agents(&[1]);
    fleet[1].restart();
    fleet.wait_all_alive();
    fleet.kill_agents(&[1]);
    fleet.wait_for_member_state("pve-2", &["down"], LATER);
    fleet[0].set_fields("storages/nas1", json!({"x": 1}));

    let refused = fleet[0].run_cli(&["leave"]).assert_exit(REFUSED);
    refused.assert_stderr_contains(&[
        "pve-2",
        "may exist nowhere else",
        "2 documents",
        "to storages/nas1",
        "--force",
    ]);
    assert!(!refused.stderr.contains("dns"), "pve-2 has that: {}", refused.stderr);

    // Once the other member is back it catches up, and leaving loses nothing.
    fleet[1].restart();
    fleet.wait_all_alive();
    fleet[0].run_cli(&["leave"]).assert_exit(0);
    assert_eq!(fleet[1].document_fields("storages/nas1"), json!({"x": 1}));
}

/// The only other member is frozen but not yet declared down. Leaving must be refused, because that
/// member does not have the latest write.
#[test]
fn leave_is_refused_while_peers_hang() {
    let fleet = Fleet::create(2);
    fleet[1].pause();
    fleet[0].set_fields("storages/nas1", json!({"x": 1}));

    fleet[0].run_cli(&["leave"]).assert_exit(REFUSED).assert_stderr_contains(&[
        "pve-2",
        "1 document",
        "leave --force",
    ]);

    fleet[1].resume();
    fleet.wait_all_alive();
    fleet.wait_for_fields("storages/nas1", &json!({"x": 1}));
}

/// If both members leave at the same time, one must be refused. Otherwise each would rely on the
/// other to keep the data.
#[test]
fn concurrent_leaves_keep_one_copy() {
    for _ in 0..3 {
        let fleet = Fleet::create(2);
        fleet[0].set_fields("a/b", json!({"x": 1}));
        fleet.wait_for_fields("a/b", &json!({"x": 1}));

        let codes: Vec<i32> = thread::scope(|scope| {
            let leaving: Vec<_> =
                fleet.iter().map(|agent| scope.spawn(|| agent.run_cli(&["leave"]).code)).collect();
            leaving.into_iter().map(|one| one.join().unwrap()).collect()
        });

        assert!(codes.contains(&REFUSED), "one stays: {codes:?}");
        for (agent, code) in fleet.iter().zip(codes).filter(|(_, code)| *code == REFUSED) {
            assert_eq!(agent.document_fields("a/b"), json!({"x": 1}), "{code}");
        }
    }
}

/// A clone of a member's disk image must be refused during the join. It must not join under the
/// original's name and get refused a second later.
#[test]
fn cloned_image_is_refused_on_join() {
    let mut fleet = Fleet::create(2);
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    let mut image = Agent::start("pve-3");
    let copy = start_clone(&mut image);
    image.restart();
    image.join(&token).expect("it is the first with this key");
    fleet.push(image);
    fleet.wait_all_alive();
    let original = format!("at 127.0.0.1:{}", fleet[2].port().unwrap());

    // The clone tries the member that admitted the original, and one that only learned of it by
    // gossip.
    for token in [token, fleet[1].create_join_token(json!({}))] {
        let refused =
            copy.run_cli(&["join", &token, "--name", "pve-4", "--yes"]).assert_exit(REFUSED);
        refused.assert_stderr_contains(&[
            "node.key",
            "pve-3",
            &original,
            "cloned",
            "reset --identity",
        ]);
        assert_eq!(copy.status()["node"]["state"], "standalone");
    }
    fleet.wait_all_alive();

    copy.run_cli(&["reset", "--identity", "--yes"]).assert_exit(0);
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    copy.run_cli(&["join", &token, "--name", "pve-4", "--yes"]).assert_exit(0);
    fleet.push(copy);
    fleet.wait_all_alive();
}

/// A clone has the same key as the member that it joins through. The error must name the copied
/// key, instead of claiming that the clone is unreachable.
#[test]
fn clone_of_seed_is_refused_on_join() {
    let mut seed = Agent::start("pve-1");
    let copy = start_clone(&mut seed);
    seed.restart();
    seed.create_cluster("north");
    let token = seed.create_join_token(json!({"uses": "any"}));

    let refused = copy.run_cli(&["join", &token, "--name", "pve-2", "--yes"]).assert_exit(REFUSED);

    refused.assert_stderr_contains(&["node.key", "pve-1", "cloned", "reset --identity"]);
    assert_eq!(seed.members().len(), 1);
}

#[test]
fn one_of_two_concurrent_clones_is_admitted() {
    let seed = Agent::start("pve-1");
    seed.create_cluster("north");
    let token = seed.create_join_token(json!({"uses": "any"}));
    let mut image = Agent::start("pve-2");
    let copy = start_clone(&mut image);
    image.restart();

    let joined: Vec<_> = thread::scope(|scope| {
        let joining: Vec<_> = [&image, &copy]
            .map(|agent| scope.spawn(|| agent.run_cli(&["join", &token, "--yes"])))
            .into_iter()
            .collect();
        joining.into_iter().map(|one| one.join().unwrap()).collect()
    });

    let refused: Vec<_> = joined.iter().filter(|ran| ran.code == REFUSED).collect();
    let done = joined.iter().filter(|ran| ran.code == 0).count();
    assert_eq!((done, refused.len()), (1, 1), "{joined:?}");
    refused[0].assert_stderr_contains(&["node.key", "cloned", "reset --identity"]);
    let state = || seed.member_state("pve-2");
    until("the one that is in is seen", SOON, state, |state| state == "alive");
}

/// Starts a clone of the data directory of `image`, which is not yet a member. Leaves `image`
/// stopped.
fn start_clone(image: &mut Agent) -> Agent {
    image.stop();
    let mut copy = Agent::new(image.name());
    let disk = copy.temp_file_path("disk");
    image.save_disk(&disk);
    copy.restore_disk(&disk);
    copy.restart();
    copy
}
