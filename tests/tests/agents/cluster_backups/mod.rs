//! Backups: creating them on a running agent, reading them offline, and restoring them.

mod encrypted;
mod schedule;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixListener;
use std::path::Path;

use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet, ProcessOutput, process};
use rustix::process::Signal;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// Exit code for a failed command.
const FAILED: i32 = 1;
const NOT_FOUND: i32 = 3;
const REFUSED: i32 = 4;

#[test]
fn backup_is_made_online_and_read_offline() {
    let fleet = Fleet::create(2);
    fleet[0].set_fields("storages/nas1", json!({"server": "10.0.0.1"}));
    fleet[0].set_fields("storages/nas1", json!({"server": "10.0.0.9"}));
    fleet[1].set_fields("dns", json!({"zone": "lab"}));
    fleet.wait_converged();
    fleet[0].run_cli(&["user", "add", "ada"]).assert_exit(0);
    let file = fleet[0].temp_file_path("lab.peerage");

    let report = run_backup(&fleet[0], &file, &["--json"]).assert_exit(0).json();

    assert_eq!(report["members"], json!(["pve-1", "pve-2"]), "{report}");
    assert_eq!((&report["documents"], &report["users"]), (&json!(2), &json!(["ada"])), "{report}");
    assert_eq!(
        (&report["node"], &report["identity"]),
        (&json!("pve-1"), &json!(false)),
        "{report}"
    );
    let metadata = fs::metadata(&file).unwrap();
    assert_eq!((metadata.mode() & 0o777, &json!(metadata.len())), (0o600, &report["bytes"]));
    assert_event(&fleet[0], "made a backup of north");

    // These commands work without an agent.
    let socket = fleet[0].temp_file_path("nobody.sock");
    let alone = |words: &[&str]| {
        let mut command = peerage_tests::command::peerage_command();
        command.arg("--socket").arg(&socket).args(words).arg("--in").arg(&file);
        ProcessOutput::run(&mut command, "").assert_exit(0)
    };
    let got = alone(&["settings", "get", "storages/nas1", "server"]);
    assert_eq!(got.stdout, "10.0.0.9\n");
    let history = alone(&["settings", "history", "storages/nas1", "--json"]).json();
    assert_eq!(history.as_array().map(Vec::len), Some(2), "{history}");
    assert_eq!(history, fleet[0].client().get("history/storages/nas1").unwrap());
    let first = history[1]["stamp"].as_str().unwrap();
    let then = alone(&["settings", "get", "storages/nas1", "server", "--at", first]);
    assert_eq!(then.stdout, "10.0.0.1\n");
    assert_eq!(alone(&["settings", "list", "--json"]).json(), fleet[0].documents());

    run_backup(&fleet[0], &file, &[])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["already exists", "--force"]);
    run_backup(&fleet[0], &file, &["--force"])
        .assert_exit(0)
        .assert_stderr_contains(&["and verified"]);
    assert_eq!(fs::read_dir(fleet[0].data().join("backup")).unwrap().count(), 0);
}

#[test]
fn restore_creates_a_cluster_with_the_same_settings_and_users() {
    let fleet = Fleet::create(2);
    fleet[0].set_fields("storages/nas1", json!({"server": "10.0.0.9", "size": 3}));
    fleet[0].set_fields("storages/nas1", json!({"size": 4}));
    // More data than fits in one request.
    for name in ["a", "b", "c"] {
        fleet[0].set_fields(&format!("large/{name}"), json!({"text": "x".repeat(700_000)}));
    }
    for words in [
        "user add ada",
        "group add ops",
        "user set ada --group ops",
        "grant add --to group:ops --role SettingsEditor --path /settings/storages",
        "grant add --to user:ada --role Operator --path /nodes/pve-2",
        "token create ci --user ada",
    ] {
        let words: Vec<&str> = words.split(' ').collect();
        fleet[0].run_cli(&words).assert_exit(0);
    }
    let file = fleet[0].temp_file_path("lab.peerage");
    run_backup(&fleet[0], &file, &["--with-identity"]).assert_exit(0);
    let (documents, old) = (fleet[0].documents(), fleet[0].status()["datacenter"].clone());
    let new = Agent::start("new-1");
    let restore = |extra_args: &[&str]| run_restore(&new, &file, extra_args);
    restore(&["--dry-run", "--name", "south"]).assert_exit(0).assert_stderr_contains(&[
        "would create",
        "south",
        "pve-2",
    ]);
    assert_eq!(new.status()["datacenter"], Value::Null);

    let report = restore(&["--name", "south", "--yes", "--json"]).assert_exit(0).json();

    assert_eq!(new.status()["datacenter"], report["datacenter"]);
    assert_eq!(report["datacenter"]["name"], "south");
    assert_ne!(report["datacenter"]["id"], old["id"]);
    assert_eq!(new.documents(), documents);
    let left = report["left_out"].to_string();
    assert!(!left.contains("/nodes/pve-2"), "its grant waits for a successor: {report}");
    assert_eq!(report["backup"]["tokens"], json!(["ci"]));
    let names: Vec<Value> = new.members().iter().map(|member| member["name"].clone()).collect();
    assert_eq!(names, ["new-1"], "no member is taken over");
    new.run_cli(&["user", "can", "ada", "settings.modify", "/settings/storages/nas1"])
        .assert_exit(0);
    assert_event(&new, "created south from a backup");
    let history = report["history"].as_str().unwrap();
    let old = new.run_cli(&["settings", "history", "storages/nas1", "--in", history, "--json"]);
    assert_eq!(old.assert_exit(0).json().as_array().map(Vec::len), Some(2));
    let kept = new.run_cli(&["restore", history, "--dry-run", "--json"]).assert_exit(0).json();
    assert_eq!((&report["backup"]["identity"], &kept["identity"]), (&json!(true), &json!(false)));

    // The restored cluster is fully functional: it survives a restart and admits nodes.
    let mut new = new;
    new.stop();
    new.restart();
    assert_eq!(new.documents(), documents);
    let second = Agent::start("new-2");
    second.join(&new.create_join_token(json!({}))).expect("it joins");
    let read = || second.document_fields("storages/nas1");
    until("it has the settings", LATER, read, |fields| fields["size"] == 4);
}

/// Two nodes each write a large field to one document while partitioned, so the merged document
/// exceeds the size limit of a write. A restore must skip and report it, and it must still be
/// possible to delete it.
#[test]
fn restore_reports_skipped_oversized_and_conflicting_data() {
    let mut fleet = Fleet::create(2);
    fleet[0].set_fields("dns", json!({"zone": "lab"}));
    fleet.wait_converged();
    let write_alone = |agent: &Agent| {
        let field = agent.name();
        agent.set_fields("large", json!({ field: "x".repeat(700_000) }));
        agent.set_fields("dns", json!({ "ttl": field }));
    };
    fleet[1].stop();
    write_alone(&fleet[0]);
    fleet[0].stop();
    fleet[1].restart();
    write_alone(&fleet[1]);
    fleet[0].restart();
    fleet.wait_all_alive();
    fleet.wait_converged();
    let file = fleet[0].temp_file_path("lab.peerage");
    run_backup(&fleet[0], &file, &[]).assert_exit(0);
    let new = Agent::start("new-1");

    let report = run_restore(&new, &file, &["--yes", "--json"]).assert_exit(0).json();

    assert_eq!(new.document_fields("dns")["zone"], "lab");
    assert_eq!(new.document_fields("large"), Value::Null);
    let left = report["left_out"].to_string();
    assert!(left.contains("conflicting values of ttl"), "{report}");
    let command =
        format!("peerage settings get large --in {}", report["history"].as_str().unwrap());
    assert!(left.contains(&command), "{report}");
    fleet[0].run_cli(&["settings", "unset", "large"]).assert_exit(0);
}

#[test]
fn settings_from_a_backup_can_be_applied_to_a_running_cluster() {
    let fleet = Fleet::create(1);
    fleet[0].set_fields("storages/nas1", json!({"server": "10.0.0.9", "size": 3}));
    let file = fleet[0].temp_file_path("lab.peerage");
    run_backup(&fleet[0], &file, &[]).assert_exit(0);
    fleet[0].run_cli(&["settings", "unset", "storages/nas1"]).assert_exit(0);
    let refused = run_restore(&fleet[0], &file, &["--yes"]).assert_exit(REFUSED);
    refused.assert_stderr_contains(&[
        "already a member",
        "settings list PREFIX --in FILE",
        "settings apply --file x",
    ]);

    let listed = ["settings", "list", "storages/", "--in", file.to_str().unwrap(), "--json"];
    let listed = fleet[0].run_cli(&listed).assert_exit(0).stdout;
    fleet[0].run_cli_with_stdin(&["settings", "apply", "--file", "-"], &listed).assert_exit(0);

    assert_eq!(fleet[0].document_fields("storages/nas1"), json!({"server": "10.0.0.9", "size": 3}));
}

#[test]
fn damaged_archive_is_readable_but_not_restorable() {
    let fleet = Fleet::create(2);
    fleet[0].set_fields("dns", json!({"zone": "lab"}));
    fleet.wait_for_fields("dns", &json!({"zone": "lab"}));
    let left = fleet[1].run_cli(&["leave", "--json"]).assert_exit(0).json();
    let folder = left["backup"].as_str().unwrap();
    let journal = Path::new(folder).join("journal");
    let whole = fs::read(&journal).unwrap();
    fs::write(&journal, &whole[..whole.len() - 1]).unwrap();

    let dry = run_restore(&fleet[1], Path::new(folder), &["--dry-run"]).assert_exit(REFUSED);

    dry.assert_stderr_contains(&["would refuse", "damaged", "use another backup"]);
    let read = fleet[1].run_cli(&["settings", "get", "dns", "zone", "--in", folder]).assert_exit(0);
    assert_eq!(read.stdout, "lab\n");
    read.assert_stderr_contains(&["is damaged", "may be missing"]);
    run_restore(&fleet[1], Path::new(folder), &["--yes"])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["damaged"]);
}

#[test]
fn interrupted_backup_leaves_no_partial_file() {
    let folder = tempfile::tempdir().unwrap();
    let (socket, place) = (folder.path().join("silent.sock"), folder.path().join("backups"));
    let _silent = UnixListener::bind(&socket).unwrap();
    fs::create_dir(&place).unwrap();
    let mut command = peerage_tests::command::peerage_command();
    command.arg("--socket").arg(&socket).arg("backup").arg(place.join("lab.peerage"));
    let mut child = command.spawn().unwrap();
    let files = || fs::read_dir(&place).unwrap().count();
    until("the file is begun", LATER, files, |files| *files == 1);

    process::send_signal(child.id(), Signal::INT);

    assert_eq!(child.wait().unwrap().code(), Some(FAILED));
    assert_eq!(files(), 0);
}

#[test]
fn archive_of_a_departed_node_can_be_read_and_restored() {
    let fleet = Fleet::create(2);
    fleet[0].set_fields("dns", json!({"zone": "lab"}));
    fleet.wait_for_fields("dns", &json!({"zone": "lab"}));
    let left = fleet[1].run_cli(&["leave", "--json"]).assert_exit(0).json();
    let folder = left["backup"].as_str().unwrap();

    let read = fleet[1].run_cli(&["settings", "get", "dns", "zone", "--in", folder]).assert_exit(0);

    assert_eq!(read.stdout, "lab\n");
    let report =
        run_restore(&fleet[1], Path::new(folder), &["--yes", "--json"]).assert_exit(0).json();
    assert_eq!(
        (&report["datacenter"]["name"], &report["backup"]["made"]),
        (&json!("north"), &Value::Null)
    );
    assert_eq!(fleet[1].document_fields("dns"), json!({"zone": "lab"}));
    assert_eq!(fleet[0].member_state("pve-2"), "left", "the old Data Center is another one");
}

#[test]
fn remote_backup_works_but_excludes_private_keys() {
    let fleet = Fleet::create(2);
    fleet[1].set_fields("dns", json!({"zone": "lab"}));
    let file = fleet[0].temp_file_path("pve-2.peerage");

    let report = run_backup(&fleet[0], &file, &["--node", "pve-2", "--json"]).assert_exit(0).json();

    assert_eq!((&report["node"], &report["documents"]), (&json!("pve-2"), &json!(1)), "{report}");
    let keys = fleet[0].temp_file_path("keys.peerage");
    let asked = run_backup(&fleet[0], &keys, &["--node", "pve-2", "--with-identity"]);
    asked
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["only root on this host", "sudo peerage backup"]);
    assert!(!keys.exists());
}

/// A node restored from a backup with its keys must fetch its own later writes from the other
/// members. Its new writes must not be mistaken for those.
#[test]
fn identity_restore_recovers_the_node_and_its_later_writes() {
    let mut fleet = Fleet::create(3);
    fleet[2].set_fields("dns", json!({"zone": "lab"}));
    let node = fleet[2].status()["node"].clone();
    let file = fleet[0].temp_file_path("pve-3.peerage");
    let report = run_backup(&fleet[2], &file, &["--with-identity", "--json"]).assert_exit(0).json();
    assert_eq!(report["identity"], true);
    for size in 1..=5 {
        fleet[2].set_fields("storages/nas1", json!({ "size": size }));
    }
    fleet[0].set_fields("dns", json!({"ttl": 60}));
    fleet.wait_converged();
    fleet[2].stop();
    fs::remove_dir_all(fleet[2].data()).unwrap();
    // Simulate a reinstalled host whose agent has started once.
    fleet[2].restart();
    let data = fleet[2].data().to_str().unwrap().to_owned();
    let back = ["--identity", "--yes", "--data-dir", &data];
    run_restore(&fleet[2], &file, &back)
        .assert_stderr_contains(&["another agent", "stop it first"]);
    fleet[2].stop();

    run_restore(&fleet[2], &file, &back).assert_exit(0).assert_stderr_contains(&[
        "pve-3",
        "again",
        "is archived in",
    ]);

    fleet[2].restart();
    assert_eq!(fleet[2].status()["node"], node);
    fleet.wait_all_alive();
    fleet.wait_for_fields("storages/nas1", &json!({"size": 5}));
    fleet.wait_for_fields("dns", &json!({"zone": "lab", "ttl": 60}));
    fleet[2].set_fields("storages/nas1", json!({"size": 6}));
    fleet.wait_for_fields("storages/nas1", &json!({"size": 6}));
    fleet.wait_converged();
    assert_event(&fleet[2], "restored this host as pve-3");
    for file in ["node.key", "journal"] {
        let mode = fs::metadata(fleet[2].data().join(file)).unwrap().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
    }
}

#[test]
fn refusals_suggest_a_remedy_and_change_nothing() {
    let mut fleet = Fleet::create(2);
    let file = fleet[0].temp_file_path("lab.peerage");
    run_backup(&fleet[0], &file, &[]).assert_exit(0);
    run_restore(&fleet[0], &file, &["--yes"])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["already a member", "settings apply"]);

    let mut alone = Agent::start("new-1");
    run_backup(&alone, &alone.temp_file_path("none"), &[])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["is standalone", "create"]);
    assert!(!alone.temp_file_path("none").exists());
    let missing = alone.temp_file_path("missing");
    run_restore(&alone, &missing, &["--yes"])
        .assert_exit(NOT_FOUND)
        .assert_stderr_contains(&["there is no backup"]);
    let other = alone.temp_file_path("other");
    fs::write(&other, "no backup at all ".repeat(100)).unwrap();
    run_restore(&alone, &other, &["--yes"])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["is not a peerage backup"]);

    let whole = fs::read(&file).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 4;
    for damaged in [&flipped[..], &whole[..whole.len() - 1], &whole[..whole.len() / 2]] {
        fs::write(&other, damaged).unwrap();
        let refused = run_restore(&alone, &other, &["--yes"]).assert_exit(REFUSED);
        refused.assert_stderr_contains(&["is damaged", "use another backup"]);
        alone.run_cli(&["settings", "list", "--in", other.to_str().unwrap()]).assert_exit(REFUSED);
    }
    // Rewrite the header to claim a newer format. The version is at offset 14, and the first eight
    // bytes of the header's checksum are at offset 56.
    let mut newer = whole.clone();
    newer[15] = 2;
    let sum = Sha256::digest(&newer[..56]);
    newer[56..64].copy_from_slice(&sum[..8]);
    fs::write(&other, &newer).unwrap();
    run_restore(&alone, &other, &["--yes"])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["format 2", "install the version"]);
    assert_eq!(alone.status()["datacenter"], Value::Null);

    alone.stop();
    let data = alone.data().to_str().unwrap().to_owned();
    let back = ["--identity", "--yes", "--data-dir", &data];
    run_restore(&alone, &file, &back)
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["no private keys", "--with-identity"]);
    let keys = fleet[0].temp_file_path("keys.peerage");
    run_backup(&fleet[0], &keys, &["--with-identity"]).assert_exit(0);
    fleet[1].stop();
    let data = fleet[1].data().to_str().unwrap().to_owned();
    let back = ["--identity", "--yes", "--data-dir", &data];
    run_restore(&fleet[1], &keys, &back)
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["member of north", "peerage leave"]);
    fleet[1].restart();
    fleet.wait_all_alive();
}

fn run_backup(agent: &Agent, file: &Path, extra_args: &[&str]) -> ProcessOutput {
    agent.run_cli(&[&["backup", file.to_str().unwrap()], extra_args].concat())
}

fn run_restore(agent: &Agent, file: &Path, extra_args: &[&str]) -> ProcessOutput {
    agent.run_cli(&[&["restore", file.to_str().unwrap()], extra_args].concat())
}

/// Asserts that the agent's event log contains the given text.
#[track_caller]
fn assert_event(agent: &Agent, text: &str) {
    let events = agent.run_cli(&["events"]).assert_exit(0).stdout;
    assert!(events.contains(text), "{events}");
}

#[cfg(feature = "system")]
mod system {
    use std::os::unix::fs::{PermissionsExt, chown};

    use peerage_tests::report_skip;

    use super::*;

    /// The UID and GID of an unprivileged user.
    const NOBODY: u32 = 65534;

    /// With the Debian package, the data directory belongs to the agent's user, while only root can
    /// read the backup. A restore run by root must leave the files owned by the agent's user.
    #[test]
    fn restore_as_root_keeps_the_data_directorys_owner() {
        if !rustix::process::geteuid().is_root() {
            return report_skip("only root can act as another user");
        }
        let mut fleet = Fleet::create(1);
        let id = fleet[0].status()["node"]["id"].clone();
        let file = fleet[0].temp_file_path("pve-1.peerage");
        run_backup(&fleet[0], &file, &["--with-identity"]).assert_exit(0);
        fleet[0].stop();
        fs::remove_dir_all(fleet[0].data()).unwrap();
        fs::create_dir(fleet[0].data()).unwrap();
        let home = fleet[0].data().parent().unwrap();
        fs::set_permissions(home, fs::Permissions::from_mode(0o711)).unwrap();
        chown(fleet[0].data(), Some(NOBODY), Some(NOBODY)).unwrap();

        let data = fleet[0].data().to_str().unwrap().to_owned();
        run_restore(&fleet[0], &file, &["--identity", "--data-dir", &data]).assert_exit(0);

        let files = || fs::read_dir(fleet[0].data()).unwrap().map(|file| file.unwrap());
        assert!(files().count() >= 3);
        for file in files() {
            assert_eq!(file.metadata().unwrap().uid(), NOBODY, "{}", file.path().display());
            chown(file.path(), Some(0), Some(0)).unwrap();
        }
        chown(fleet[0].data(), Some(0), Some(0)).unwrap();
        fleet[0].restart();
        assert_eq!(fleet[0].status()["node"]["id"], id);
    }
}
