//! Runs each test in a process of its own, which determinism requires (see the crate's docs).

use std::process::{Command, Stdio};
use std::{env, panic, thread};

use super::{Cluster, log};
use crate::{entropy, env_number, panics};

/// Environment variable that marks the child process.
const CHILD_VAR: &str = "PEERAGE_TEST_SCRIPTED";

/// The seed of every test, unless `PEERAGE_SEED` is set.
const SEED: u64 = 0;

/// Start of the child's last line. libtest also exits successfully if it finds no test to run.
const PASSED: &str = "the script passed";

/// Runs `script` on a cluster that has no hosts yet. Call it once per test, on the test's thread.
pub(crate) fn simulate(script: impl FnOnce(&mut Cluster) + Send) {
    match env::var_os(CHILD_VAR) {
        Some(_) => run_in_process(script),
        None => run_in_child(),
    }
}

fn run_in_child() {
    let thread = thread::current();
    let test = thread.name().expect("libtest names the thread after the test");
    let output = Command::new(env::current_exe().expect("this binary has a path"))
        .args(["--exact", "--nocapture", "--test-threads=1", test])
        .env(CHILD_VAR, "1")
        .envs(entropy::NO_HARDWARE_RNG)
        .stdin(Stdio::null())
        .output()
        .expect("this binary runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    print!("{stdout}");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stdout.contains(PASSED), "{stderr}");
}

fn run_in_process(script: impl FnOnce(&mut Cluster) + Send) {
    let seed = env_number("PEERAGE_SEED").unwrap_or(SEED);
    panics::install_hook();
    // Use a new thread, whose hash keys and generators are not yet initialized from the kernel.
    let run = || {
        entropy::seed_this_thread(seed);
        let _logging = log::capture();
        let mut cluster = Cluster::new(seed);
        script(&mut cluster);
        (cluster.now(), cluster.medium().count_and_digest())
    };
    match thread::scope(|scope| scope.spawn(run).join()) {
        Ok((time, (packets, digest))) => {
            println!("{PASSED}: seed {seed}, {time:?}, {packets} packets, digest {digest:016x}");
        }
        Err(panic) => {
            let lines = log::log_lines();
            println!("{}", lines[lines.len().saturating_sub(crate::LINES_SHOWN)..].join("\n"));
            panic::resume_unwind(panic);
        }
    }
}
