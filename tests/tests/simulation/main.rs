//! Deterministic simulation: checks the invariants in thousands of runs with injected faults.
//!
//! - `cargo test --test simulation` runs the first 60 seeds, and `--features system` 1,000 in all.
//! - `PEERAGE_SEEDS=100000` runs that many instead of the first 60.
//! - `PEERAGE_SEED=17` runs only that seed and prints its full event log, even if it passes.
//!
//! A test below checks that bugs injected into the I/O shell ([`Flaw`]) are caught. To check the
//! same for the core, introduce a bug in `proto` (make `Register::insert` clear the siblings, or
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

use peerage_tests::sim::{Flaw, Promise, World};

/// Number of runs in the default test tier.
const SEEDS: u64 = 60;

/// Number of runs within which an injected bug must be caught.
const SEEDS_FOR_A_FLAW: u64 = 600;

/// Number of worker threads.
const THREADS: u64 = 2;

/// Number of log lines printed for a failed run.
const LINES_SHOWN: usize = 60;

#[test]
fn every_promise_is_kept_in_every_world() {
    if let Some(seed) = number("PEERAGE_SEED") {
        let outcome = World::run(seed, None);
        // Write directly, because the test harness captures `println!` in passing tests.
        let log = outcome.log.tail(usize::MAX);
        writeln!(io::stdout(), "{log}").expect("standard output takes the log");
        if let Some(broken) = outcome.broken {
            panic!("seed {seed}: {broken}");
        }
        return;
    }
    run_worlds(0..number("PEERAGE_SEEDS").unwrap_or(SEEDS));
}

/// Runs the simulation for each seed, and panics at the first invariant violation.
fn run_worlds(seeds: Range<u64>) {
    let started = Instant::now();
    let spawn = |part| {
        let seeds = seeds.start + part..seeds.end;
        thread::spawn(move || first_broken(seeds))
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
fn a_seed_determines_every_event() {
    for seed in 0..3 {
        let (first, second) = (World::run(seed, None), World::run(seed, None));
        assert!(first.log.len() > 200, "seed {seed} is too quiet to show anything");
        assert_eq!(first.log.digest(), second.log.digest(), "seed {seed}");
    }
    assert_ne!(World::run(0, None).log.digest(), World::run(1, None).log.digest());
}

#[test]
fn trouble_of_every_kind_comes() {
    let logs: Vec<String> =
        (0..60).map(|seed| World::run(seed, None).log.tail(usize::MAX)).collect();
    for trouble in [
        "parted from the others",
        "not heard by the others",
        "is killed",
        "is rolled back",
        "is destroyed",
        "cannot store",
        "ms ahead",
        "removes h",
        "has left",
        "refusal",
        "all agreed to",
        "returns",
        "is full: the settings are full",
    ] {
        assert!(logs.iter().any(|log| log.contains(trouble)), "in no world anything {trouble}");
    }
}

/// Verifies the invariant checkers by injecting bugs that they must detect.
#[test]
fn every_flaw_of_a_shell_is_caught_by_the_promise_that_it_breaks() {
    let of_forgetting =
        vec![Promise::AlwaysWritable, Promise::AcknowledgedMeansKept, Promise::Equality];
    let caught = [
        (Flaw::SpeaksBeforeCommit, vec![Promise::CommitBeforeSpeech]),
        (Flaw::AcknowledgesBeforeCommit, vec![Promise::AcknowledgedMeansKept]),
        (Flaw::ShowsBeforeCommit, vec![Promise::CommitBeforeSpeech]),
        (Flaw::DiskLies, vec![Promise::AcknowledgedMeansKept, Promise::CommitBeforeSpeech]),
        (Flaw::ReusesIncarnation, vec![Promise::OneNumberOneChange]),
        // The lost change may be a setting or a removal.
        (Flaw::AbsorbsCutSessions, vec![Promise::AlwaysWritable, Promise::RemovedStaysRemoved]),
        (Flaw::AdmitsTheRemoved, vec![Promise::RemovedStaysRemoved]),
        (Flaw::ForgetsWithoutAll, of_forgetting.clone()),
        (Flaw::IgnoresFloors, of_forgetting.clone()),
        (Flaw::ReturnsByMerging, of_forgetting),
    ];
    for (flaw, promises) in caught {
        let broken = (0..SEEDS_FOR_A_FLAW)
            .find_map(|seed| Some((seed, World::run(seed, Some(flaw)).broken?)));
        let (seed, broken) = broken.unwrap_or_else(|| panic!("{flaw:?} is not caught"));
        println!("{flaw:?}: seed {seed}: {broken}");
        assert!(promises.contains(&broken.promise), "{flaw:?}, seed {seed}: {broken}");
    }
}

/// Runs one thread's share of the seeds and returns the number of acknowledged writes. Panics at
/// the first invariant violation.
fn first_broken(seeds: Range<u64>) -> usize {
    let mut acknowledged = 0;
    for seed in seeds.step_by(THREADS as usize) {
        let outcome = World::run(seed, None);
        if let Some(broken) = &outcome.broken {
            panic!(
                "seed {seed}: {broken}\n{}\nreplay: PEERAGE_SEED={seed} cargo test --test \
                 simulation every_world",
                outcome.log.tail(LINES_SHOWN)
            );
        }
        acknowledged += outcome.acknowledged;
    }
    acknowledged
}

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is a number, not {text:?}")))
}
