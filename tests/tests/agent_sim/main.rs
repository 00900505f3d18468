//! Deterministic simulation of complete agents: all tasks and real QUIC with TLS, on a simulated
//! network with simulated disks and clocks. A seed determines every byte of every packet.
//!
//! [`scenario`] injects random faults and checks invariants. [`scripted`] has a directed test for
//! each fault, with its latency bounds.
//!
//! Each run is a child process of this test binary, because tokio counts runtimes per process and
//! mixes that count into the seed of every `select!`.
//!
//! - `PEERAGE_SEED=n` replays one run and prints its log.
//! - `PEERAGE_SEEDS=n` runs `n` seeds, starting at 0, instead of [`SEEDS`].
//! - `PEERAGE_SECONDS=n` runs seeds for `n` seconds.
//! - `PEERAGE_SPARSE=1` gives every run seven hosts with a sparse overlay.

mod disk;
mod entropy;
mod host;
mod hostile;
mod injected_bugs;
mod panics;
mod routes;
mod scenario;
mod scripted;
mod wire;

use std::collections::BTreeSet;
use std::env;
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::ops::Range;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use self::injected_bugs::AgentSimBug;
use self::scenario::{AgentSimulation, Outcome, is_sparse_mode};

/// Number of runs in the default test tier.
const SEEDS: u64 = 4;

/// Log substrings that identify each kind of fault. With enough runs, each must occur at least
/// once.
const FAULT_PATTERNS: [&str; 14] = [
    "are cut from",
    "are not heard by",
    "10 % get lost",
    "up to 300 ms",
    "is frozen",
    "is killed",
    "is asked to Stop",
    "takes no more",
    "is as it was at",
    "is destroyed",
    "ms ahead",
    "is asked to remove",
    "is asked to Leave",
    "is asked to Attack",
];

/// Minimum number of runs for which the test requires that every kind of fault has occurred. The
/// sparse mode (`PEERAGE_SPARSE`) needs more, because the same seeds produce different runs there.
const RUNS_FOR_ALL_FAULTS: u64 = 20;
const SPARSE_RUNS_FOR_ALL_FAULTS: u64 = 200;

/// Number of log lines printed for a failed run.
const LINES_SHOWN: usize = 80;

/// Environment variable that passes the seed to a child process. [`BUG_VAR`] passes the injected bug.
const SEED_VAR: &str = "PEERAGE_TEST_WORLD";
const BUG_VAR: &str = "PEERAGE_TEST_FLAW";

/// Environment variable that also enables the agents' logs.
const LOG_VAR: &str = "PEERAGE_LOG";

/// Name of the test that a child process runs.
const CHILD_TEST: &str = "invariants_hold_in_every_scenario";

#[test]
fn invariants_hold_in_every_scenario() {
    if let Some(seed) = env_number(SEED_VAR) {
        return run_in_process(seed);
    }
    if let Some(seed) = env_number("PEERAGE_SEED") {
        let report = ChildRunReport::run_child(seed, None);
        io::stdout().write_all(report.text.as_bytes()).expect("standard output takes the log");
        assert!(
            report.violation.is_none(),
            "seed {seed}: {}",
            report.violation.unwrap_or_default()
        );
        return;
    }
    let seconds = env_number("PEERAGE_SECONDS").map(Duration::from_secs);
    run_seeds(0..env_number("PEERAGE_SEEDS").unwrap_or(SEEDS), seconds);
}

/// Runs a simulation for each seed. If `seconds` is given, it stops after that time instead of at
/// the end of the range.
fn run_seeds(seeds: Range<u64>, seconds: Option<Duration>) {
    let started = Instant::now();
    let next = AtomicU64::new(seeds.start);
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let run = || {
        let mut sums = RunTotals::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            let over = seconds.map_or(seed >= seeds.end, |seconds| started.elapsed() >= seconds);
            if over {
                return sums;
            }
            let report = ChildRunReport::run_child(seed, None);
            if let Some(broken) = &report.violation {
                panic!(
                    "seed {seed}: {broken}\n{}\nreplay: PEERAGE_SEED={seed} cargo test \
                     --test agent_sim every_scenario",
                    report.tail(LINES_SHOWN)
                );
            }
            sums.add_run(&report);
        }
    };
    let sums = thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(run)).collect();
        threads.into_iter().map(|t| t.join().unwrap_or_else(|e| std::panic::resume_unwind(e))).fold(
            RunTotals::default(),
            |mut all, sums| {
                all.runs += sums.runs;
                all.packets += sums.packets;
                all.duration_ms += sums.duration_ms;
                all.acknowledged += sums.acknowledged;
                all.convergence_ms_max = all.convergence_ms_max.max(sums.convergence_ms_max);
                all.faults.extend(sums.faults);
                all
            },
        )
    });
    let RunTotals {
        runs: worlds,
        packets,
        duration_ms: lasted_ms,
        convergence_ms_max: rest_ms_max,
        acknowledged,
        faults,
    } = sums;
    // Write directly, because the test harness captures `println!` in passing tests.
    let took = started.elapsed().as_secs();
    let line = format!(
        "whole agents: {worlds} worlds, {} simulated minutes, {packets} packets, {acknowledged} \
         acknowledged writes, at rest within {:.1} s of the last fault, in {took} s\n",
        lasted_ms / 60_000,
        rest_ms_max as f64 / 1e3
    );
    io::stdout().write_all(line.as_bytes()).expect("standard output takes a line");
    assert!(acknowledged > worlds * 5, "the worlds are too quiet to show anything");
    let missing = FAULT_PATTERNS.iter().find(|fault| !faults.contains(*fault));
    let enough = if is_sparse_mode() { SPARSE_RUNS_FOR_ALL_FAULTS } else { RUNS_FOR_ALL_FAULTS };
    assert!(worlds < enough || missing.is_none(), "in no world {missing:?}");
}

#[test]
fn simulation_is_deterministic() {
    let [first, second, other] = [1, 1, 2].map(|seed| ChildRunReport::run_child(seed, None));
    assert!(first.packets > 1_000, "the world is too quiet to show anything");
    assert_eq!((first.digest, first.text), (second.digest, second.text));
    assert_ne!(first.digest, other.digest);
}

/// Runs one simulation in this process and prints the outcome.
fn run_in_process(seed: u64) {
    let bug = env::var(BUG_VAR).ok().and_then(|name| AgentSimBug::from_name(&name));
    panics::install_hook();
    let backups = tempfile::tempdir().expect("a temporary directory can be created");
    let report = thread::scope(|scope| {
        let world = scope.spawn(|| {
            entropy::seed_this_thread(seed);
            let _logging = env::var_os(LOG_VAR).map(|_| {
                let subscriber = tracing_subscriber::fmt()
                    .with_max_level(tracing::Level::DEBUG)
                    .without_time()
                    .with_ansi(false)
                    .finish();
                tracing::subscriber::set_default(subscriber)
            });
            AgentSimulation::run_with_seed(seed, bug, backups.path())
        });
        world.join()
    });
    let Outcome {
        log,
        digest,
        packets,
        duration_ms: lasted_ms,
        convergence_ms: rest_ms,
        acknowledged,
        violation: broken,
    } = report.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let mut text = log.tail(usize::MAX);
    let _ = write!(
        text,
        "\nworld {seed} digest {digest} packets {packets} lasted {lasted_ms} rest {rest_ms} \
         acknowledged {acknowledged}\n"
    );
    if let Some(broken) = broken {
        let _ = writeln!(text, "broken {broken}");
    }
    io::stdout().write_all(text.as_bytes()).expect("standard output takes the log");
}

/// The outcome of a run, parsed from the child process's output.
struct ChildRunReport {
    text: String,
    digest: u64,
    packets: u64,
    duration_ms: u64,
    convergence_ms: u64,
    acknowledged: u64,
    violation: Option<String>,
}

impl ChildRunReport {
    /// Runs the simulation for `seed` in a child process.
    fn run_child(seed: u64, bug: Option<AgentSimBug>) -> Self {
        let mut command = Command::new(env::current_exe().expect("this binary has a path"));
        command
            .args(["--exact", "--nocapture", "--test-threads=1", CHILD_TEST])
            .env(SEED_VAR, seed.to_string())
            .envs(entropy::NO_HARDWARE_RNG)
            .stdin(Stdio::null());
        if let Some(bug) = bug {
            command.env(BUG_VAR, format!("{bug:?}"));
        }
        let Output { stdout, stderr, .. } = command.output().expect("this binary runs");
        let text = String::from_utf8_lossy(&stdout);
        let summary =
            text.lines().find_map(|line| line.strip_prefix("world ")).unwrap_or_else(|| {
                let stderr = String::from_utf8_lossy(&stderr);
                panic!("the world of seed {seed} ended early:\n{text}\n{stderr}")
            });
        let words: Vec<&str> = summary.split_ascii_whitespace().collect();
        let number = |name: &str| {
            let at = words.iter().position(|word| *word == name);
            at.and_then(|at| words.get(at + 1)?.parse().ok()).unwrap_or(0)
        };
        let events = text.lines().filter(|line| line.contains(" ms  "));
        Self {
            digest: number("digest"),
            packets: number("packets"),
            duration_ms: number("lasted"),
            convergence_ms: number("rest"),
            acknowledged: number("acknowledged"),
            violation: text.lines().find_map(|line| Some(line.strip_prefix("broken ")?.to_owned())),
            text: match env::var_os(LOG_VAR) {
                Some(_) => text.to_string(),
                None => events.collect::<Vec<_>>().join("\n") + "\n",
            },
        }
    }

    /// Returns the last `lines` lines of the event log.
    fn tail(&self, lines: usize) -> String {
        let all: Vec<&str> = self.text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}

/// Statistics summed over several runs.
#[derive(Default)]
struct RunTotals {
    runs: u64,
    packets: u64,
    duration_ms: u64,
    convergence_ms_max: u64,
    acknowledged: u64,
    faults: BTreeSet<&'static str>,
}

impl RunTotals {
    fn add_run(&mut self, report: &ChildRunReport) {
        self.runs += 1;
        self.packets += report.packets;
        self.duration_ms += report.duration_ms;
        self.convergence_ms_max = self.convergence_ms_max.max(report.convergence_ms);
        self.acknowledged += report.acknowledged;
        self.faults.extend(FAULT_PATTERNS.iter().filter(|fault| report.text.contains(*fault)));
    }
}

fn env_number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is a number, not {text:?}")))
}

#[cfg(feature = "system")]
mod long {
    use super::*;

    /// Runs enough seeds that every kind of fault must be injected at least once.
    #[test]
    fn invariants_hold_for_20_more_seeds() {
        run_seeds(SEEDS..SEEDS + RUNS_FOR_ALL_FAULTS, None);
    }

    /// Number of runs within which an injected bug must be caught.
    const SEEDS_PER_INJECTED_BUG: u64 = 12;

    /// Verifies the invariant checkers by injecting bugs that they must detect.
    #[test]
    fn every_injected_bug_violates_its_invariant() {
        for (bug, invariants) in [
            (AgentSimBug::AcknowledgesBeforeCommit, &["AcknowledgedMeansKept"][..]),
            (AgentSimBug::LosesCommits, &["AcknowledgedMeansKept", "RemovedStaysRemoved"]),
            (AgentSimBug::NeverHeals, &["AlwaysWritable"]),
            (AgentSimBug::WritesWhileIdle, &["Quiet"]),
        ] {
            let broken = (0..SEEDS_PER_INJECTED_BUG).find_map(|seed| {
                Some((seed, ChildRunReport::run_child(seed, Some(bug)).violation?))
            });
            let (seed, broken) = broken.unwrap_or_else(|| panic!("{bug:?} is not caught"));
            println!("{bug:?}: seed {seed}: {broken}");
            let named = invariants.iter().any(|invariant| broken.starts_with(invariant));
            assert!(named, "{bug:?}, seed {seed}: {broken}");
        }
    }
}
