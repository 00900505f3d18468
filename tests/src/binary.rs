//! Locates the `peerage` binary for the tests. It is built once per test process, with the same
//! Cargo profile as the tests.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Environment variable with the path of a prebuilt binary to test.
const BIN_VAR: &str = "PEERAGE_BIN";

/// Environment variable with a directory that has each release's binary at `COMMIT/peerage`, where
/// `COMMIT` is the first seven characters of the commit.
const OLD_BINS_VAR: &str = "PEERAGE_OLD_BINS";

/// The commit of release 0.1.
pub const RELEASE_0_1: &str = "7aa0ab4";

/// The commit of release 0.2.
pub const RELEASE_0_2: &str = "8b12463e";

/// The commit of release 0.3.
pub const RELEASE_0_3: &str = "d1644903";

/// The commit of release 0.4.
pub const RELEASE_0_4: &str = "538cecb8";

/// The last commit in `.ci/releases`.
pub const LATEST_RELEASE: &str = RELEASE_0_4;

/// Returns the path of an up-to-date `peerage` binary.
///
/// # Panics
/// If the build fails.
pub fn peerage_binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| match env::var_os(BIN_VAR) {
        Some(path) => PathBuf::from(path),
        None => build_binary(),
    })
}

/// Returns the path of the binary of a released commit, if `PEERAGE_OLD_BINS` has it.
pub fn old_version_binary(commit: &str) -> Option<PathBuf> {
    let folder = env::var_os(OLD_BINS_VAR).filter(|path| !path.is_empty())?;
    Some(Path::new(&folder).join(&commit[..7]).join("peerage")).filter(|path| path.exists())
}

/// Returns the workspace root.
pub fn workspace_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the workspace")
}

fn build_binary() -> PathBuf {
    let folder = profile_dir();
    let profile = match folder.file_name().and_then(|name| name.to_str()) {
        Some("debug") => "dev",
        Some(name) => name,
        None => panic!("{} is no folder of cargo's", folder.display()),
    };
    let target = folder.parent().expect("a profile's folder lies in the target folder");
    // Use the same features as `cargo test --workspace`, which has already built this binary.
    let of: &[&str] = match profile {
        "dev" => &[],
        _ => &["--package", "peerage"],
    };
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // Remove the `CARGO_PKG_*` and `CARGO_MANIFEST_*` variables that Cargo set for this test. Build
    // scripts watch them, so passing them on would trigger rebuilds.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    let output = cargo
        .current_dir(workspace_root())
        .args(["build", "--quiet", "--bin", "peerage"])
        .args(of)
        .args(["--profile", profile, "--target-dir"])
        .arg(target)
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    folder.join("peerage")
}

/// Returns the profile directory in which the current executable was built.
fn profile_dir() -> PathBuf {
    let here = env::current_exe().expect("a process knows its binary");
    let folder = here.parent().expect("a binary lies in a folder");
    // Test executables are one level deeper than binaries, in `deps`.
    match folder.file_name() {
        Some(name) if name == "deps" => folder.parent().expect("deps lies in a profile").into(),
        _ => folder.into(),
    }
}
