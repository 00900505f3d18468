//! Checks that the agent replaces files and runs processes only through `agent/base`, because a
//! copy easily omits a sync, a timeout or an output limit. Likewise, only one module may
//! decide by the text of a message.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use peerage_tests::binary;

use super::imports::production_code;
use super::manifests::workspace_crates;

/// The names of files and directories that only tests use.
const TEST_FILES: [&str; 3] = ["crash", "testing", "tests"];

#[test]
fn files_are_replaced_only_by_atomic_file() {
    let calls = ["fs::rename", "renameat", ".persist(", ".persist_noclobber("];
    let allowed = [
        "agent/base/src/atomic_file.rs",
        // Switches a symbolic link.
        "agent/helper/src/certs/deploy.rs",
        // Moves a damaged file aside.
        "agent/monitor/src/resources/history_file.rs",
        // Moves several files into a backup, and syncs once.
        "agent/store/src/backup/archive.rs",
        // Puts a directory of a cache into place.
        "agent/worker/src/backup/offsite/mod.rs",
        // Turns the mark of an incomplete backup into its manifest and back. Neither is temporary.
        "agent/worker/src/backup/repository.rs",
    ];
    assert_only_in(&allowed, &calls, "peerage_base::atomic_file");
}

#[test]
fn processes_are_run_only_by_the_runner() {
    let calls = [".spawn()", ".output()", ".status().await", "wait_with_output"];
    let allowed = [
        "agent/base/src/process.rs",
        // The user's editor, on the terminal.
        "agent/cli/src/settings/edit.rs",
        // A console has no timeout, and its output is a stream.
        "agent/console/src/process.rs",
        // Consoles and the workers for VMs talk to the agent, and outlive the helper.
        "agent/helper/src/unconfined.rs",
        // A job's process outlives the helper.
        "agent/helper/src/job.rs",
        // Its input is a stream that lasts as long as an import.
        "agent/worker/src/storage/rbd/writer.rs",
        // It reads the events of a VM for as long as that has a restored disk.
        "agent/worker/src/reboot/watcher.rs",
        // It owns the failsafe table for as long as the guard runs.
        "agent/worker/src/firewall/guard.rs",
        // restic runs for as long as a restore or an upload, and needs SIGINT to remove its lock.
        "agent/worker/src/backup/offsite/mount.rs",
        "agent/worker/src/backup/offsite/upload.rs",
        // These run for as long as the demo does.
        "agent/src/demo/node.rs",
        "agent/src/demo/temp_dir.rs",
    ];
    assert_only_in(&allowed, &calls, "peerage_base::process");
}

/// Each direct call adds to the build time.
#[test]
fn tasks_are_spawned_with_their_type_erased() {
    let calls = ["tokio::spawn(", "tokio::task::spawn"];
    let allowed = [
        "agent/base/src/task.rs",
        // These crates do not depend on `agent/base`.
        "agent/console/src/resume.rs",
        "agent/jobs/src/service.rs",
    ];
    assert_only_in(&allowed, &calls, "peerage_base::task");
}

/// Such a decision changes silently when a message is reworded. This finds the usual spellings.
#[test]
fn decisions_read_neither_messages_nor_versions() {
    let calls = [
        "message.contains(",
        "message.starts_with(",
        "message.ends_with(",
        ".message==",
        ".message!=",
        "hint.contains(",
        "hint.starts_with(",
        "why.contains(",
        "why.starts_with(",
        "why.ends_with(",
        ".check==",
        "version.starts_with(",
        ".to_string().contains(",
    ];
    let allowed = [
        // These read the messages of other programs.
        "agent/engines/src/libvirt.rs",
        "agent/engines/src/libvirt/guest_agent/client.rs",
        "agent/helper/src/storage/mount_errors.rs",
        "agent/helper/src/storage/probe.rs",
        "agent/apply/src/storage.rs",
        "agent/certs/src/acme/accounts.rs",
        "agent/certs/src/dns_providers/porkbun.rs",
        "agent/worker/src/container/engine.rs",
        "agent/worker/src/failover/guard.rs",
        "agent/worker/src/system/incus.rs",
        "agent/worker/src/backup/offsite/upkeep.rs",
        "agent/worker/src/storage/rbd/location.rs",
        "agent/worker/src/storage/zfs.rs",
        // These compare two messages, so as not to repeat one.
        "agent/cli/src/rollout/mod.rs",
        "agent/server/src/api/access/realms/checks.rs",
        "agent/web/src/rollout/mod.rs",
        "agent/web/src/summary/health.rs",
        // It leaves out a hint that quotes a command.
        "agent/web/src/widgets/input.rs",
    ];
    assert_only_in(&allowed, &calls, "a typed error, a topic or a feature");
}

/// Asserts that exactly the `allowed` files contain one of the `calls`.
fn assert_only_in(allowed: &[&str], calls: &[&str], utility: &str) {
    let mut found = BTreeSet::new();
    for member in workspace_crates().iter().filter(|member| member.folder.starts_with("agent")) {
        find_callers(&Path::new(&member.folder).join("src"), calls, &mut found);
    }
    let allowed = BTreeSet::from_iter(allowed.iter().map(ToString::to_string));
    let (new, stale) = (found.difference(&allowed), allowed.difference(&found));
    assert!(found.is_subset(&allowed), "use {utility} in {:?}", Vec::from_iter(new));
    assert!(allowed.is_subset(&found), "remove the exceptions for {:?}", Vec::from_iter(stale));
}

/// Adds the source files at or below `path`, which is relative to the workspace, that have a call.
fn find_callers(path: &Path, calls: &[&str], found: &mut BTreeSet<String>) {
    if path.file_stem().is_some_and(|stem| TEST_FILES.iter().any(|name| stem == *name)) {
        return;
    }
    let absolute = binary::workspace_root().join(path);
    for entry in fs::read_dir(&absolute).into_iter().flatten() {
        find_callers(&path.join(entry.unwrap().file_name()), calls, found);
    }
    if path.extension().is_some_and(|extension| extension == "rs") {
        let code = production_code(&fs::read_to_string(absolute).unwrap());
        let code = String::from_iter(code.split_whitespace());
        if calls.iter().any(|call| code.contains(call)) {
            found.insert(path.display().to_string());
        }
    }
}
