//! Deterministic simulation: checks the invariants in thousands of runs with injected faults.
//!
//! - `cargo test --test simulation` runs the first 12 seeds, `tests/run --system` 60 in all, and
//!   `tests/run --long simulation` the rest of 1,000.
//! - `PEERAGE_SEEDS=100000` runs that many instead of the first 12.
//! - `PEERAGE_SEED=17` runs only that seed and prints its full event log, even if it passes.
//!
//! A system test checks that bugs injected into the I/O shell (`InjectedBug`) are caught. To check the
//! same for the core, introduce a bug in `proto` (make `Register::insert_unless_superseded` clear the siblings, or
//! take `removed` out of the terminal fields) and run this.

mod scale_laws;
#[cfg(feature = "system")]
mod system;

use std::env;
use std::io::{self, Write};
use std::ops::Range;
use std::panic;
use std::thread;
use std::time::Instant;

use peerage_tests::sim::Simulation;

/// Number of runs in the default test tier.
const SEEDS: u64 = 12;

/// Number of worker threads.
const THREADS: u64 = 2;

/// Number of log lines printed for a failed run.
const LINES_SHOWN: usize = 60;

#[test]
fn invariants_hold_in_every_scenario() {
    if let Some(seed) = env_number("PEERAGE_SEED") {
        let outcome = Simulation::run_with_seed(seed, None);
        // Write directly, because the test harness captures `println!` in passing tests.
        let log = outcome.log.tail(usize::MAX);
        writeln!(io::stdout(), "{log}").expect("standard output takes the log");
        if let Some(broken) = outcome.violation {
            panic!("seed {seed}: {broken}");
        }
        return;
    }
    run_seeds(0..env_number("PEERAGE_SEEDS").unwrap_or(SEEDS));
}

/// Runs the simulation for each seed, and panics at the first invariant violation.
fn run_seeds(seeds: Range<u64>) {
    let started = Instant::now();
    let spawn = |part| {
        let seeds = seeds.start + part..seeds.end;
        thread::spawn(move || run_worker(seeds))
    };
    let threads: Vec<_> = (0..THREADS).map(spawn).collect();
    let seeds = seeds.end - seeds.start;
    let mut acknowledged = 0;
    for thread in threads {
        match thread.join() {
            Ok(writes) => acknowledged += writes,
            Err(failure) => panic::resume_unwind(failure),
        }
    }
    println!("{acknowledged} acknowledged writes in {seeds} worlds, in {:?}", started.elapsed());
    assert!(acknowledged > seeds as usize * 10, "the worlds are too quiet to show anything");
}

#[test]
fn simulation_is_deterministic() {
    for seed in 0..3 {
        let (first, second) =
            (Simulation::run_with_seed(seed, None), Simulation::run_with_seed(seed, None));
        assert!(first.log.len() > 200, "seed {seed} is too quiet to show anything");
        assert_eq!(first.log.digest(), second.log.digest(), "seed {seed}");
    }
    assert_ne!(
        Simulation::run_with_seed(0, None).log.digest(),
        Simulation::run_with_seed(1, None).log.digest()
    );
}

/// Runs one thread's share of the seeds and returns the number of acknowledged writes. Panics at
/// the first invariant violation.
fn run_worker(seeds: Range<u64>) -> usize {
    let mut acknowledged = 0;
    for seed in seeds.step_by(THREADS as usize) {
        let outcome = Simulation::run_with_seed(seed, None);
        if let Some(broken) = &outcome.violation {
            panic!(
                "seed {seed}: {broken}\n{}\nreplay: PEERAGE_SEED={seed} cargo test --test \
                 simulation every_scenario",
                outcome.log.tail(LINES_SHOWN)
            );
        }
        acknowledged += outcome.acknowledged;
    }
    acknowledged
}

fn env_number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is a number, not {text:?}")))
}
