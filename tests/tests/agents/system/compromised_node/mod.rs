//! One of ten nodes is compromised: an attacker uses its key for every available attack. After the
//! node is removed, only the audit trail remains.
//!
//! - `PEERAGE_OWNED=n` runs the attack for `n` seconds.
//! - `PEERAGE_SEED=n` sets the random seed.
//! - `PEERAGE_DEEDS=A,B` runs only the named attacks.

mod intruder;
mod resource_gossip;
mod writers;

use std::env;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::compromised::{CompromisedMember, DialPolicy};
use peerage_tests::process::rss_bytes;
use peerage_tests::sim::rng::SimRng;
use peerage_tests::soak::env_duration;
use peerage_tests::wait::{LATER, eventually, until};
use peerage_tests::{Agent, Fleet, StateReports};

use intruder::{GUEST, Intruder, IntruderAttack, OWN};
use writers::{StopFlagGuard, Writers, documents_below};

/// Number of agents.
const NODES: usize = 10;

/// Duration of the attack, unless `PEERAGE_OWNED` is set.
const ATTACK_DURATION: Duration = Duration::from_secs(20);

/// Maximum delay between two attacks, in milliseconds.
const ATTACK_DELAY_MS_MAX: u64 = 60;

/// Interval between checks of the honest nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum growth of an agent's memory in bytes, excluding the settings and their history.
const GROWTH_BYTES_MAX: f64 = 150e6;

/// Ratio of memory use to encoded size for a small change. For example, setting one number encodes
/// to 315 bytes and takes 1.4 kB of memory.
const MEMORY_PER_BYTE: f64 = 4.5;

/// Timeout for convergence after the intruder is removed.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);

/// Substrings that the audit log of the compromised node must contain. The attacks that produce
/// them run first, since the random selection might never pick them.
const TRACES: [&str; 4] = ["gave ", "made the invitation", "admitted guest", OWN];

#[test]
fn compromised_node_is_contained_and_reverted() {
    let seed = env::var("PEERAGE_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(rand::random::<u32>);
    println!("PEERAGE_SEED={seed}");
    let mut fleet = Fleet::create(NODES);
    let mut compromised = fleet.take_agent(NODES - 1);
    let id = compromised.status()["node"]["id"].as_str().expect("a node has an id").to_owned();
    let mut reports = StateReports::from_now(&fleet);
    let before: Vec<f64> = fleet.iter().map(|agent| rss_bytes(agent.pid())).collect();

    let mut intruder = Intruder::new(
        CompromisedMember::impersonate_agent(&mut compromised, DialPolicy::Accept),
        seed.into(),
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
        run_attacks(&mut intruder, &fleet, &mut reports, SimRng::new(seed.into()));
        // Use `--force`, because the attacker has added so many unreachable fake members that this
        // node can consider itself isolated.
        fleet[0].run_cli(&["remove", &id, "--force"]).assert_exit(0);
        fleet.wait_for_member_state(compromised.name(), &["removed"], LATER);
    });
    println!("{:?}", intruder.into_attack_counts());
    println!("{kept}");

    eventually("all honest nodes hold the same", CONVERGENCE_TIMEOUT, || {
        reports.read_new_events(&fleet);
        check_converged(&fleet)
    });
    kept.assert_replicated(&fleet);
    assert_honest_nodes_up(&fleet, &mut reports);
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
    eventually("all hold the same again", CONVERGENCE_TIMEOUT, || check_converged(&fleet));
    kept.assert_replicated(&fleet);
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

/// Runs random attacks for the configured time while monitoring the honest nodes.
fn run_attacks(
    intruder: &mut Intruder,
    fleet: &Fleet,
    reports: &mut StateReports,
    mut rng: SimRng,
) {
    let chosen = env::var("PEERAGE_DEEDS").unwrap_or_default();
    let is_chosen = |attack: &IntruderAttack| {
        chosen.is_empty() || chosen.split(',').any(|name| name == format!("{attack:?}"))
    };
    let attacks: Vec<IntruderAttack> = IntruderAttack::ALL.into_iter().filter(is_chosen).collect();
    let lasts = env_duration("PEERAGE_OWNED").unwrap_or(ATTACK_DURATION);
    let (begun, is_over) = (Instant::now(), AtomicBool::new(false));
    thread::scope(|scope| {
        let striking = scope.spawn(|| {
            intruder.lower_priority();
            while begun.elapsed() < lasts && !is_over.load(Ordering::Relaxed) {
                intruder.reconnect_and_attack(
                    *rng.pick(&attacks).expect("PEERAGE_DEEDS names a known attack"),
                );
                thread::sleep(Duration::from_millis(rng.below(ATTACK_DELAY_MS_MAX)));
            }
            // In half of the runs, end with the attacker refusing connections. Removing it must
            // work even then.
            if rng.chance(50) {
                intruder.reconnect_and_attack(IntruderAttack::RefusesDials);
            }
        });
        let _over = StopFlagGuard(&is_over);
        while !striking.is_finished() {
            // Poll often: an agent keeps only a few thousand events.
            assert_honest_nodes_up(fleet, reports);
            thread::sleep(CHECK_INTERVAL);
        }
    });
}

/// Asserts that every honest node is still a member and none was declared down.
#[track_caller]
fn assert_honest_nodes_up(fleet: &Fleet, reports: &mut StateReports) {
    reports.read_new_events(fleet);
    let compromised = format!("pve-{NODES}");
    let is_honest = |name: &str| name != compromised && !name.starts_with(GUEST);
    let down = reports.of_kind("down").into_iter().filter(|verdict| is_honest(&verdict.subject));
    let down: Vec<String> = down.map(ToString::to_string).collect();
    assert!(down.is_empty(), "{down:#?}");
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
