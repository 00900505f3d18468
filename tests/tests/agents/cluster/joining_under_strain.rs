//! Joins with hung or departed seeds, concurrent joins, and resource leaks after a join.

use std::collections::BTreeMap;
use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::wait::{LATER, SOON, eventually, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Number of nodes that join concurrently, more than the invitation allows.
const JOINERS: usize = 6;

/// Use limit of the invitation.
const USES: usize = 2;

/// The agent retries the join for as long as the seed hangs, so shutdown must end the retries.
#[test]
fn shutdown_ends_join_through_hung_seed() {
    stop_while_seed_hangs();
}

/// Stops an agent that is joining through a frozen seed, and returns how long that took.
fn stop_while_seed_hangs() -> Duration {
    let seed = Agent::start("pve-1");
    seed.create_cluster("north");
    let token = seed.create_join_token(json!({"uses": "any"}));
    seed.pause();
    let mut joiner = Agent::new("pve-2").args(&["--join", &token]);
    joiner.restart();

    let stop_requested = Instant::now();
    assert!(joiner.stop().success());
    let took = stop_requested.elapsed();

    seed.resume();
    took
}

/// The token's first seed has left the cluster and says so. The joining node must then try the
/// other seeds.
#[test]
fn token_works_through_other_seeds_after_issuer_left() {
    let fleet = Fleet::create(2);
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    fleet[0].run_cli(&["leave"]).assert_exit(0);
    let joiner = Agent::start("pve-3");

    joiner.join(&token).unwrap();

    let state = || fleet[1].member_state("pve-3");
    until("the node is seen by the seed that is left", SOON, state, |state| state == "alive");
}

/// A seed connects back to all addresses of a joining node. The attempts that are still pending
/// when one succeeds must not leak their sockets.
#[test]
fn seed_leaks_no_sockets_after_join() {
    let seed = Agent::start("pve-1");
    seed.create_cluster("north");
    let token = seed.create_join_token(json!({"uses": "any"}));
    let before = udp_socket_count(&seed);
    let mut joiner = Agent::new("pve-2").args(&[
        "--advertise",
        "127.0.0.1",
        "--advertise",
        "127.0.0.2:9",
        "--advertise",
        "127.0.0.3:9",
    ]);
    joiner.restart();

    joiner.join(&token).unwrap();

    until("the dial-backs are gone", LATER, || udp_socket_count(&seed), |now| *now == before);
}

#[test]
fn concurrent_joins_respect_use_limit() {
    let fleet = Fleet::create(2);
    // Use a strict token, which only its issuer accepts. With two seeds counting uses
    // independently, one extra node could be admitted.
    let token = fleet[0].create_join_token(json!({"uses": USES, "strict": true}));
    let joiners: Vec<_> = (3..3 + JOINERS).map(|n| Agent::start(&format!("pve-{n}"))).collect();

    let outcomes: Vec<_> = thread::scope(|scope| {
        let joining: Vec<_> =
            joiners.iter().map(|comer| scope.spawn(|| comer.join(&token))).collect();
        joining.into_iter().map(|join| join.join().unwrap()).collect()
    });

    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), USES);
    let members = || fleet[1].members().len();
    until("both members know them", SOON, members, |count| *count == 2 + USES);
    let refused = outcomes.into_iter().filter_map(Result::err);
    refused.for_each(|failure| _ = failure.assert_contains(&["used up"]));
}

/// A member that lost its data joins again with a second invitation. It is still a member, so the
/// first invitation must stay used and the second unused.
#[test]
fn rejoin_after_data_loss_uses_no_second_invitation() {
    let seed = Agent::start("pve-1");
    seed.create_cluster("north");
    let [first, second] = ["pve-*", "*-2"]
        .map(|names| seed.create_join_token(json!({"uses": 1, "node_name": names})));
    let mut node = Agent::start("pve-2");
    node.stop();
    let disk = node.temp_file_path("disk");
    node.save_disk(&disk);
    node.restart();
    node.join(&first).unwrap();
    node.kill();
    node.restore_disk(&disk);
    node.restart();

    node.join(&second).unwrap();

    let invites = seed.client().get("invites").unwrap();
    let used: BTreeMap<_, _> = invites
        .as_array()
        .unwrap()
        .iter()
        .map(|invite| (invite["node_name"].as_str().unwrap(), &invite["used"]))
        .collect();
    assert_eq!(json!(used), json!({"pve-*": 1, "*-2": 0}));
}

/// Two renames must not both pass the name check before either is written.
#[test]
fn concurrent_renames_to_same_name_refuse_one() {
    let fleet = Fleet::create(3);
    let rename = |name: &str| {
        let client = fleet[0].client();
        client.patch(&format!("members/{name}"), &json!({"name": "db"})).is_ok()
    };

    let done = thread::scope(|scope| {
        let renaming = ["pve-2", "pve-3"].map(|name| scope.spawn(move || rename(name)));
        renaming.map(|renaming| renaming.join().unwrap())
    });

    assert_eq!(done.iter().filter(|done| **done).count(), 1);
    eventually("all show the one name", SOON, || {
        let members = fleet[2].members();
        let named = |name: &str| members.iter().any(|member| member["name"] == name);
        if named("db") && !members.iter().any(has_name_suffix) { Ok(()) } else { Err(members) }
    });
}

fn has_name_suffix(member: &Value) -> bool {
    member["name"].as_str().is_some_and(|name| name.contains('~'))
}

/// Returns the number of UDP sockets that the agent has open.
fn udp_socket_count(agent: &Agent) -> usize {
    let process = format!("/proc/{}", agent.pid());
    let held: Vec<_> = fs::read_dir(format!("{process}/fd"))
        .unwrap()
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .filter_map(|link| {
            Some(link.to_str()?.strip_prefix("socket:[")?.trim_end_matches(']').to_owned())
        })
        .collect();
    let tables = ["udp", "udp6"].map(|table| fs::read_to_string(format!("{process}/net/{table}")));
    let rows: Vec<_> = tables.into_iter().flatten().collect();
    let inodes = rows.iter().flat_map(|table| table.lines().skip(1));
    let inodes = inodes.filter_map(|row| row.split_whitespace().nth(9));
    inodes.filter(|inode| held.iter().any(|own| own == inode)).count()
}

#[cfg(feature = "system")]
mod long {
    use super::*;

    /// Maximum shutdown time of an agent that is not blocked on a peer.
    const SHUTDOWN_MAX: Duration = Duration::from_secs(4);

    /// Shutdown must interrupt a join in progress. If it waited for every contacted member to time
    /// out, the service manager would kill the agent.
    #[test]
    fn shutdown_does_not_wait_for_hung_seed() {
        let took = stop_while_seed_hangs();
        assert!(took < SHUTDOWN_MAX, "it took {took:?}");
    }
}
