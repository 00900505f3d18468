//! One of ten nodes is compromised: an attacker uses its key for every available attack. After the
//! node is removed, only the audit trail remains.
//!
//! - `PEERAGE_OWNED=n` runs the attack for `n` seconds.
//! - `PEERAGE_SEED=n` sets the random seed.
//! - `PEERAGE_DEEDS=A,B` runs only the named attacks.

mod intruder;
mod writers;

use std::env;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::hostile::{Hostile, Manner, yield_to_others};
use peerage_tests::patience::{LATER, eventually, until};
use peerage_tests::process::rss_bytes;
use peerage_tests::sim::dice::Dice;
use peerage_tests::soak::seconds;
use peerage_tests::{Agent, Fleet, Verdicts};

use intruder::{Deed, GUEST, Intruder, OWN};
use writers::{Over, Writers, documents_below};

/// Number of agents.
const NODES: usize = 10;

/// Duration of the attack, unless `PEERAGE_OWNED` is set.
const OWNED_FOR: Duration = Duration::from_secs(20);

/// Maximum delay between two attacks, in milliseconds.
const REST_MS_MAX: u64 = 60;

/// Interval between checks of the honest nodes.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Maximum growth of an agent's memory in bytes, excluding the settings and their history.
const MORE_BYTES: f64 = 150e6;

/// Bytes of memory per encoded byte of a small change: setting one number encodes to 315 bytes and
/// takes 1.4 kB.
const MEMORY_PER_BYTE: f64 = 4.5;

/// Timeout for convergence after the intruder is removed.
const ALIKE_WITHIN: Duration = Duration::from_secs(90);

/// Strings that the intruder's audit log must contain. These attacks run first, since random
/// selection might never pick them.
const TRACES: [&str; 4] = ["gave ", "made the invitation", "admitted guest", OWN];

#[test]
fn an_owned_host_harms_no_other_and_what_it_did_is_taken_back() {
    let seed = env::var("PEERAGE_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(rand::random::<u32>);
    println!("PEERAGE_SEED={seed}");
    let mut fleet = Fleet::found(NODES);
    let mut owned = fleet.take(NODES - 1);
    let id = owned.status()["node"]["id"].as_str().expect("a node has an id").to_owned();
    let mut verdicts = Verdicts::from_now(&fleet);
    let before: Vec<f64> = fleet.iter().map(|agent| rss_bytes(agent.pid())).collect();

    let mut intruder =
        Intruder::new(Hostile::takes_over(&mut owned, Manner::Welcomes), seed.into());
    let used_up = intruder.uses_up_its_removals();
    intruder.leaves_traces();
    eventually("all know whom it removed alone", LATER, || {
        let knows = |agent: &Agent| used_up.iter().all(|name| agent.state_of(name) == "removed");
        let late = fleet.iter().find(|agent| !knows(agent));
        late.map_or(Ok(()), |agent| Err(agent.members())).inspect_err(|_| intruder.repeats())
    });
    eventually("its first attacks are in the audit log", LATER, || {
        is_all_listed(&fleet[1], &id).inspect_err(|_| intruder.repeats())
    });

    let kept = Writers::write_during(&fleet, || {
        go_on(&mut intruder, &fleet, &mut verdicts, Dice::new(seed.into()));
        // With so many unreachable fake members, this node may appear isolated, hence `--force`.
        fleet[0].cli(&["remove", &id, "--force"]).exits(0);
        fleet.all_see(owned.name(), &["removed"], LATER);
    });
    println!("{:?}", intruder.done());
    println!("{kept}");

    eventually("all honest nodes hold the same", ALIKE_WITHIN, || {
        verdicts.read(&fleet);
        all_hold_the_same(&fleet)
    });
    kept.are_all_on(&fleet);
    nobody_is_out(&fleet, &mut verdicts);
    let grown = |(agent, before): (&Agent, &f64)| {
        let (more, kept) = (rss_bytes(agent.pid()) - before, kept_bytes(agent) * MEMORY_PER_BYTE);
        ((more / 1e6).round(), (kept / 1e6).round())
    };
    let grown: Vec<(f64, f64)> = fleet.iter().zip(&before).map(grown).collect();
    println!("MB more, and those that all settings with their history take: {grown:?}");
    assert!(grown.iter().all(|(more, kept)| more - kept < MORE_BYTES / 1e6), "{grown:?}");

    assert_eq!(is_all_listed(&fleet[1], &id), Ok(()));
    // A field whose previous value is no longer stored is left unchanged and reported.
    let told = fleet[1].cli(&["settings", "revert", "--by", &id, "--since", "ever"]);
    println!("taken back: {:.500}", told.stderr);
    let is_named = |path: &String| told.stderr.contains(&format!("{path}: x stays"));
    let left = || {
        let left = documents_below(&fleet[2], OWN).into_keys();
        left.filter(|path| !is_named(path)).collect::<Vec<_>>()
    };
    until("nothing else is left of its settings", LATER, left, Vec::is_empty);
    eventually("all hold the same again", ALIKE_WITHIN, || all_hold_the_same(&fleet));
    kept.are_all_on(&fleet);
}

/// Checks that the agent's audit log of the compromised node contains all [`TRACES`].
fn is_all_listed(agent: &Agent, id: &str) -> Result<(), String> {
    let listed = agent.cli(&["settings", "history", "--by", id]).exits(0).stdout;
    let missing = TRACES.iter().find(|words| !listed.contains(*words));
    missing.map_or(Ok(()), |words| Err(format!("{words:?} is missing: {listed:.2000}")))
}

/// Returns the bytes that an agent stores for settings, history, tombstones and records.
fn kept_bytes(agent: &Agent) -> f64 {
    let room = agent.status()["settings"]["room"].clone();
    let parts = ["live_bytes", "history_bytes", "marker_bytes", "record_bytes"];
    parts.iter().filter_map(|part| room[part].as_f64()).sum()
}

/// Runs random attacks for the configured time while monitoring the honest nodes.
fn go_on(intruder: &mut Intruder, fleet: &Fleet, verdicts: &mut Verdicts, mut dice: Dice) {
    let chosen = env::var("PEERAGE_DEEDS").unwrap_or_default();
    let is_chosen = |deed: &Deed| {
        chosen.is_empty() || chosen.split(',').any(|name| name == format!("{deed:?}"))
    };
    let deeds: Vec<Deed> = Deed::ALL.into_iter().filter(is_chosen).collect();
    let lasts = seconds("PEERAGE_OWNED").unwrap_or(OWNED_FOR);
    let (begun, is_over) = (Instant::now(), AtomicBool::new(false));
    thread::scope(|scope| {
        let striking = scope.spawn(|| {
            yield_to_others();
            while begun.elapsed() < lasts && !is_over.load(Ordering::Relaxed) {
                intruder.strike(*dice.pick(&deeds).expect("PEERAGE_DEEDS names a known attack"));
                thread::sleep(Duration::from_millis(dice.below(REST_MS_MAX)));
            }
            // Removal must work even if the intruder refuses connections.
            if dice.chance(50) {
                intruder.strike(Deed::RefusesDials);
            }
        });
        let _over = Over(&is_over);
        while !striking.is_finished() {
            // Poll often: an agent keeps only a few thousand events.
            nobody_is_out(fleet, verdicts);
            thread::sleep(LOOK_EVERY);
        }
    });
}

/// Asserts that every honest node is still a member and none was declared down.
#[track_caller]
fn nobody_is_out(fleet: &Fleet, verdicts: &mut Verdicts) {
    verdicts.read(fleet);
    let owned = format!("pve-{NODES}");
    let is_honest = |name: &str| name != owned && !name.starts_with(GUEST);
    let down = verdicts.of_kind("down").into_iter().filter(|verdict| is_honest(&verdict.of));
    let down: Vec<String> = down.map(ToString::to_string).collect();
    assert!(down.is_empty(), "{down:#?}");
    for agent in fleet.iter() {
        let status = agent.status();
        assert_eq!(status["node"]["state"], "member", "{}: {status:#}", agent.name());
    }
}

fn all_hold_the_same(fleet: &Fleet) -> Result<(), Vec<String>> {
    let digests: Vec<String> = fleet.iter().map(Agent::digest).collect();
    let first = &digests[0];
    let alike = !first.is_empty() && digests.iter().all(|digest| digest == first);
    if alike { Ok(()) } else { Err(digests) }
}
