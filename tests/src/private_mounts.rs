//! Runs an agent or a helper with mounts that only it sees. Needs root.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::binary::peerage_binary;

/// Writes an executable shell script.
///
/// # Panics
/// If it cannot be written.
pub fn write_script(file: &Path, script: &str) {
    fs::write(file, format!("#!/bin/sh -e\n{script}\n"))
        .expect("a folder of the test can be written");
    fs::set_permissions(file, fs::Permissions::from_mode(0o755)).expect("it is the test's file");
}

/// Returns a program in `folder` that stands in for peerage. For `subcommand`, it enters a new mount
/// namespace and runs the shell script `setup` in `folder` first, which may set `WRAP` to a command
/// such as `chroot DIR`. It keeps its process ID.
pub fn binary_with_mounts(folder: &Path, subcommand: &str, setup: &str) -> PathBuf {
    let (outer, inner) = (folder.join(subcommand), folder.join(format!("{subcommand}-inner")));
    let (binary, folder) = (peerage_binary().display(), folder.display());
    write_script(&inner, &format!("cd {folder}\n{setup}\nexec $WRAP {binary} \"$@\""));
    let enter = format!("exec unshare --mount {} \"$@\"", inner.display());
    write_script(&outer, &format!("[ \"$1\" != {subcommand} ] || {enter}\nexec {binary} \"$@\""));
    outer
}
