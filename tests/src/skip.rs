//! Handles system tests that cannot run because a dependency is missing or the machine lacks a
//! feature.
//!
//! libtest counts a test that returns early as passed, so both cases fail by default.

use std::io::{self, Write};
use std::{env, thread};

/// The variable that turns [`report_skip`] from a failure into a line of output.
const ALLOW_SKIPS: &str = "PEERAGE_ALLOW_SKIPS";

/// Fails the test with a message that names a missing dependency, such as a program to install or a
/// file to build.
#[track_caller]
pub fn fail_missing_dependency(what: &str) -> ! {
    panic!("this test needs {what}; see docs/testing.md")
}

/// Fails the test unless each of these programs is in `PATH`.
#[track_caller]
pub fn require_programs(programs: &[&str]) {
    if let Some(program) = programs.iter().find(|program| !is_installed(program)) {
        fail_missing_dependency(&format!("the program {program}"));
    }
}

/// Returns whether a program is in `PATH`.
pub fn is_installed(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|folder| folder.join(program).exists())
}

/// Reports that this machine cannot run the test, for example for lack of IPv6 or FUSE. The caller
/// then returns. `.ci/run` counts the `SKIPPED` lines and subtracts them from the passed tests.
///
/// # Panics
/// Unless `PEERAGE_ALLOW_SKIPS` is 1.
#[track_caller]
pub fn report_skip(why: &str) {
    let is_allowed = env::var_os(ALLOW_SKIPS).is_some_and(|value| value == "1");
    assert!(is_allowed, "this test cannot run here: {why}; {ALLOW_SKIPS}=1 skips such tests");
    let line = format!("\nSKIPPED {}: {why}\n", thread::current().name().unwrap_or_default());
    // Written directly, because libtest hides what a passing test prints.
    let _ = io::stderr().write_all(line.as_bytes());
}
