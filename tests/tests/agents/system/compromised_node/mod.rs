//! One node is compromised: an attacker uses its key for every available attack. After the
//! node is removed, only the audit trail remains.

mod intruder;
mod long;
mod resource_gossip;
mod writers;

use peerage_tests::compromised::{CompromisedMember, DialPolicy, received_bytes};
use peerage_tests::process::rss_bytes;
use peerage_tests::wait::{LATER, eventually, until, until_count_reaches};
use peerage_tests::{Agent, Fleet, StateReports};

use intruder::{Intruder, IntruderAttack, OWN};
use writers::{Writers, documents_below};

/// Maximum growth of an agent's memory in bytes, excluding the settings and their history.
const GROWTH_BYTES_MAX: f64 = 150e6;

/// Ratio of memory use to encoded size for a small change. For example, setting one number encodes
/// to 315 bytes and takes 1.4 kB of memory.
const MEMORY_PER_BYTE: f64 = 4.5;

/// Substrings that the audit log of the compromised node must contain. The attacks that produce
/// them run first, since the random selection might never pick them.
const TRACES: [&str; 4] = ["gave ", "created the invitation", "admitted guest", OWN];

/// How much an honest node must receive during the attacks, in bytes.
const FLOOD_BYTES: u64 = 1_000_000;

#[test]
fn every_attack_is_contained_and_reverted() {
    assert_contained_and_reverted(5, 0, |intruder, fleet, reports| {
        for attack in IntruderAttack::ALL {
            intruder.reconnect_and_attack(attack);
            // Poll often: an agent keeps only a few thousand events.
            reports.read_new_events(fleet);
        }
    });
}

/// Runs `attack` as the last of `nodes` nodes while the others write, removes that node, and reverts
/// its changes. Returns the writes and the reports of the honest nodes.
fn assert_contained_and_reverted(
    nodes: usize,
    seed: u64,
    attack: impl FnOnce(&mut Intruder, &Fleet, &mut StateReports),
) -> (Writers, StateReports) {
    let mut fleet = Fleet::create(nodes);
    let mut compromised = fleet.take_agent(nodes - 1);
    let id = compromised.status()["node"]["id"].as_str().expect("a node has an id").to_owned();
    let mut reports = StateReports::from_now(&fleet);
    let before: Vec<f64> = fleet.iter().map(|agent| rss_bytes(agent.pid())).collect();

    let mut intruder = Intruder::new(
        CompromisedMember::impersonate_agent(&mut compromised, DialPolicy::Accept),
        seed,
    );
    let used_up = intruder.exhaust_removal_allowance();
    intruder.run_audited_attacks();
    eventually("all know whom it removed alone", LATER, || {
        let knows =
            |agent: &Agent| used_up.iter().all(|name| agent.member_state(name) == "removed");
        let late = fleet.iter().find(|agent| !knows(agent));
        late.map_or(Ok(()), |agent| Err(agent.members())).inspect_err(|_| intruder.replay_frames())
    });
    eventually("its first attacks are in the audit log", LATER, || {
        check_audit_log(&fleet[1], &id).inspect_err(|_| intruder.replay_frames())
    });

    let kept = Writers::write_during(&fleet, || {
        let flood_target = received_bytes(&fleet[0]) + FLOOD_BYTES;
        attack(&mut intruder, &fleet, &mut reports);
        until_count_reaches("the floods arrive", LATER, flood_target, || {
            let received = received_bytes(&fleet[0]);
            if received < flood_target {
                intruder.reconnect_and_attack(IntruderAttack::FloodsWithNews);
            }
            received
        });
        // Use `--force`, because the attacker has added so many unreachable fake members that this
        // node can consider itself isolated.
        fleet[0].run_cli(&["node", "remove", &id, "--force"]).assert_exit(0);
        fleet.wait_for_member_state(compromised.name(), &["removed"], LATER);
    });
    println!("{:?}", intruder.into_attack_counts());
    println!("{kept}");

    eventually("all honest nodes hold the same", LATER, || {
        reports.read_new_events(&fleet);
        check_converged(&fleet)
    });
    kept.assert_replicated(&fleet);
    reports.read_new_events(&fleet);
    assert_all_members(&fleet);
    let grown = |(agent, before): (&Agent, &f64)| {
        let (more, kept) = (rss_bytes(agent.pid()) - before, stored_bytes(agent) * MEMORY_PER_BYTE);
        ((more / 1e6).round(), (kept / 1e6).round())
    };
    let grown: Vec<(f64, f64)> = fleet.iter().zip(&before).map(grown).collect();
    println!("MB more, and those that all settings with their history take: {grown:?}");
    assert!(grown.iter().all(|(more, kept)| more - kept < GROWTH_BYTES_MAX / 1e6), "{grown:?}");

    assert_eq!(check_audit_log(&fleet[1], &id), Ok(()));
    // Revert all of the attacker's writes. If a field's previous value is no longer stored, the
    // command leaves the field unchanged and reports it.
    let output = fleet[1].run_cli(&["settings", "revert", "--by", &id, "--since", "ever"]);
    println!("taken back: {:.500}", output.stderr);
    let is_named = |path: &String| output.stderr.contains(&format!("{path}: x stays"));
    let left = || {
        let left = documents_below(&fleet[2], OWN).into_keys();
        left.filter(|path| !is_named(path)).collect::<Vec<_>>()
    };
    until("nothing else is left of its settings", LATER, left, Vec::is_empty);
    eventually("all hold the same again", LATER, || check_converged(&fleet));
    kept.assert_replicated(&fleet);
    (kept, reports)
}

/// Checks that the agent's audit log of the compromised node contains all [`TRACES`].
fn check_audit_log(agent: &Agent, id: &str) -> Result<(), String> {
    let listed = agent.run_cli(&["settings", "history", "--by", id]).assert_exit(0).stdout;
    let missing = TRACES.iter().find(|words| !listed.contains(*words));
    missing.map_or(Ok(()), |words| Err(format!("{words:?} is missing: {listed:.2000}")))
}

/// Returns the bytes that an agent stores for settings, history, tombstones and records.
fn stored_bytes(agent: &Agent) -> f64 {
    let usage = agent.status()["settings"]["room"].clone();
    let parts = ["live_bytes", "history_bytes", "marker_bytes", "record_bytes"];
    parts.iter().filter_map(|part| usage[part].as_f64()).sum()
}

/// Asserts that every honest node is still a member.
#[track_caller]
fn assert_all_members(fleet: &Fleet) {
    for agent in fleet.iter() {
        let status = agent.status();
        assert_eq!(status["node"]["state"], "member", "{}: {status:#}", agent.name());
    }
}

fn check_converged(fleet: &Fleet) -> Result<(), Vec<String>> {
    let digests: Vec<String> = fleet.iter().map(Agent::settings_digest).collect();
    let first = &digests[0];
    let alike = !first.is_empty() && digests.iter().all(|digest| digest == first);
    if alike { Ok(()) } else { Err(digests) }
}
