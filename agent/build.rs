//! Sets `PEERAGE_BUILD_VERSION`, which `--version` prints: the package version and the commit. Also
//! sets how a development build is linked.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// The environment variable that supplies the commit hash when the sources are not in a Git
/// repository, as in a tarball.
const COMMIT_VARIABLE: &str = "PEERAGE_BUILD_COMMIT";

/// Number of hex digits of the commit hash that `--version` shows.
const COMMIT_DIGITS: usize = 9;

fn main() {
    println!("cargo::rerun-if-env-changed={COMMIT_VARIABLE}");
    let given = env::var(COMMIT_VARIABLE).ok().filter(|commit| !commit.is_empty());
    let mut version = env!("CARGO_PKG_VERSION").to_owned();
    if let Some(commit) = given.or_else(commit_of_package).or_else(commit_of_checkout) {
        version += &format!(" ({})", commit.get(..COMMIT_DIGITS).unwrap_or(&commit));
    }
    println!("cargo::rustc-env=PEERAGE_BUILD_VERSION={version}");

    // Relocating the unoptimized binary is a third of the time that a CLI command takes, and the tests
    // run thousands. An optimized build stays position-independent.
    if is_dynamically_linked_dev_build() {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}

fn is_dynamically_linked_dev_build() -> bool {
    let variable = |name| env::var(name).unwrap_or_default();
    variable("PROFILE") == "debug"
        && variable("TARGET") == "x86_64-unknown-linux-gnu"
        && !variable("CARGO_CFG_TARGET_FEATURE").contains("crt-static")
}

/// Returns the commit that `cargo package` recorded.
fn commit_of_package() -> Option<String> {
    let info = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    Some(info.split_once("\"sha1\"")?.1.split('"').nth(1)?.to_owned())
}

/// Returns the commit that is checked out, and has Cargo run this script again when that changes.
fn commit_of_checkout() -> Option<String> {
    // Use Git only if this crate is at `agent/` in the repository. Sources unpacked inside an
    // unrelated repository must not report that repository's commit.
    git_output(&["rev-parse", "--show-prefix"]).filter(|prefix| prefix == "agent/")?;
    for name in ["HEAD", "refs/heads", "packed-refs", "reftable"] {
        let path = git_output(&["rev-parse", "--git-path", name])?;
        // Watch only paths that exist, because Cargo would rerun this script in every build for a
        // missing one.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git_output(&["rev-parse", "HEAD"])
}

fn git_output(args: &[&str]) -> Option<String> {
    let output =
        Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
