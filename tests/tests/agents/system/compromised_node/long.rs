//! Random attacks on ten nodes, with limits on real time.
//!
//! - `PEERAGE_OWNED=n` runs the attack for `n` seconds.
//! - `PEERAGE_SEED=n` sets the random seed.
//! - `PEERAGE_DEEDS=A,B` runs only the named attacks.

use std::env;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::sim::rng::SimRng;
use peerage_tests::soak::env_duration;
use peerage_tests::{Fleet, StateReports};

use super::intruder::{GUEST, Intruder, IntruderAttack};
use super::writers::StopFlagGuard;
use super::{assert_all_members, assert_contained_and_reverted};

/// Number of agents.
const NODES: usize = 10;

/// Duration of the attack, unless `PEERAGE_OWNED` is set.
const ATTACK_DURATION: Duration = Duration::from_secs(20);

/// Maximum delay between two attacks, in milliseconds.
const ATTACK_DELAY_MS_MAX: u64 = 60;

/// Interval between checks of the honest nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum duration of a write on an honest node.
const WRITE_WITHIN: Duration = Duration::from_secs(5);

#[test]
fn compromised_node_is_contained_and_reverted() {
    let seed = env::var("PEERAGE_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(rand::random::<u32>);
    println!("PEERAGE_SEED={seed}");
    let (writes, reports) =
        assert_contained_and_reverted(NODES, seed.into(), |intruder, fleet, reports| {
            run_attacks(intruder, fleet, reports, SimRng::new(seed.into()));
        });
    assert!(writes.max_latency < WRITE_WITHIN, "{writes}");
    assert_no_honest_node_down(&reports);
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
            reports.read_new_events(fleet);
            assert_no_honest_node_down(reports);
            assert_all_members(fleet);
            thread::sleep(CHECK_INTERVAL);
        }
    });
}

#[track_caller]
fn assert_no_honest_node_down(reports: &StateReports) {
    let compromised = format!("pve-{NODES}");
    let is_honest = |name: &str| name != compromised && !name.starts_with(GUEST);
    let down = reports.of_kind("down").into_iter().filter(|verdict| is_honest(&verdict.subject));
    let down: Vec<String> = down.map(ToString::to_string).collect();
    assert!(down.is_empty(), "{down:#?}");
}
