//! Backups: creating them on a running agent, reading them offline, and restoring them.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixListener;
use std::path::Path;

use peerage_tests::patience::{LATER, until};
use peerage_tests::{Agent, Fleet, Ran, process};
use rustix::process::Signal;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// Exit code for a failed command.
const FAILED: i32 = 1;
const NOT_FOUND: i32 = 3;
const REFUSED: i32 = 4;

#[test]
fn a_backup_is_made_while_the_node_runs_and_is_read_without_an_agent() {
    let fleet = Fleet::found(2);
    fleet[0].set("storages/nas1", json!({"server": "10.0.0.1"}));
    fleet[0].set("storages/nas1", json!({"server": "10.0.0.9"}));
    fleet[1].set("dns", json!({"zone": "lab"}));
    fleet.converged();
    fleet[0].cli(&["user", "add", "ada"]).exits(0);
    let file = fleet[0].file("lab.peerage");

    let told = backup(&fleet[0], &file, &["--json"]).exits(0).json();

    assert_eq!(told["members"], json!(["pve-1", "pve-2"]), "{told}");
    assert_eq!((&told["documents"], &told["users"]), (&json!(2), &json!(["ada"])), "{told}");
    assert_eq!((&told["node"], &told["identity"]), (&json!("pve-1"), &json!(false)), "{told}");
    let metadata = fs::metadata(&file).unwrap();
    assert_eq!((metadata.mode() & 0o777, &json!(metadata.len())), (0o600, &told["bytes"]));
    tells(&fleet[0], "made a backup of north");

    // These commands work without an agent.
    let socket = fleet[0].file("nobody.sock");
    let alone = |words: &[&str]| {
        let mut command = peerage_tests::command::peerage();
        command.arg("--socket").arg(&socket).args(words).arg("--in").arg(&file);
        Ran::run(&mut command, "").exits(0)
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

    backup(&fleet[0], &file, &[]).exits(REFUSED).says(&["already exists", "--force"]);
    backup(&fleet[0], &file, &["--force"]).exits(0).says(&["and verified"]);
    assert_eq!(fs::read_dir(fleet[0].data().join("backup")).unwrap().count(), 0);
}

#[test]
fn a_backup_founds_a_new_data_center_with_the_same_settings_and_users() {
    let fleet = Fleet::found(2);
    fleet[0].set("storages/nas1", json!({"server": "10.0.0.9", "size": 3}));
    fleet[0].set("storages/nas1", json!({"size": 4}));
    // More data than fits in one request.
    for name in ["a", "b", "c"] {
        fleet[0].set(&format!("large/{name}"), json!({"text": "x".repeat(700_000)}));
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
        fleet[0].cli(&words).exits(0);
    }
    let file = fleet[0].file("lab.peerage");
    backup(&fleet[0], &file, &["--with-identity"]).exits(0);
    let (documents, old) = (fleet[0].documents(), fleet[0].status()["datacenter"].clone());
    let new = Agent::start("new-1");
    let restore = |more: &[&str]| restore(&new, &file, more);
    restore(&["--dry-run", "--name", "south"]).exits(0).says(&["would create", "south", "pve-2"]);
    assert_eq!(new.status()["datacenter"], Value::Null);

    let told = restore(&["--name", "south", "--yes", "--json"]).exits(0).json();

    assert_eq!(new.status()["datacenter"], told["datacenter"]);
    assert_eq!(told["datacenter"]["name"], "south");
    assert_ne!(told["datacenter"]["id"], old["id"]);
    assert_eq!(new.documents(), documents);
    let left = told["left_out"].to_string();
    assert!(left.contains("Operator to user:ada on /nodes/pve-2"), "{told}");
    assert_eq!(told["backup"]["tokens"], json!(["ci"]));
    let names: Vec<Value> = new.members().iter().map(|member| member["name"].clone()).collect();
    assert_eq!(names, ["new-1"], "no member is taken over");
    new.cli(&["user", "can", "ada", "settings.modify", "/settings/storages/nas1"]).exits(0);
    tells(&new, "created south from a backup");
    let history = told["history"].as_str().unwrap();
    let old = new.cli(&["settings", "history", "storages/nas1", "--in", history, "--json"]);
    assert_eq!(old.exits(0).json().as_array().map(Vec::len), Some(2));
    let kept = new.cli(&["restore", history, "--dry-run", "--json"]).exits(0).json();
    assert_eq!((&told["backup"]["identity"], &kept["identity"]), (&json!(true), &json!(false)));

    // The restored cluster is fully functional: it survives a restart and admits nodes.
    let mut new = new;
    new.stop();
    new.restart();
    assert_eq!(new.documents(), documents);
    let second = Agent::start("new-2");
    second.join(&new.invite(json!({}))).expect("it joins");
    let read = || second.fields("storages/nas1");
    until("it has the settings", LATER, read, |fields| fields["size"] == 4);
}

/// Each side of a partition may fill a document up to the size limit of one write. The merged,
/// oversized document must not prevent a restore, and must remain removable.
#[test]
fn what_two_sides_wrote_too_large_or_in_conflict_is_left_out_by_name() {
    let mut fleet = Fleet::found(2);
    fleet[0].set("dns", json!({"zone": "lab"}));
    fleet.converged();
    let write_alone = |agent: &Agent| {
        let field = agent.name();
        agent.set("large", json!({ field: "x".repeat(700_000) }));
        agent.set("dns", json!({ "ttl": field }));
    };
    fleet[1].stop();
    write_alone(&fleet[0]);
    fleet[0].stop();
    fleet[1].restart();
    write_alone(&fleet[1]);
    fleet[0].restart();
    fleet.all_see_all();
    fleet.converged();
    let file = fleet[0].file("lab.peerage");
    backup(&fleet[0], &file, &[]).exits(0);
    let new = Agent::start("new-1");

    let told = restore(&new, &file, &["--yes", "--json"]).exits(0).json();

    assert_eq!(new.fields("dns")["zone"], "lab");
    assert_eq!(new.fields("large"), Value::Null);
    let left = told["left_out"].to_string();
    assert!(left.contains("conflict about ttl"), "{told}");
    let command = format!("peerage settings get large --in {}", told["history"].as_str().unwrap());
    assert!(left.contains(&command), "{told}");
    fleet[0].cli(&["settings", "unset", "large"]).exits(0);
}

#[test]
fn settings_come_back_out_of_a_backup_while_the_data_center_goes_on() {
    let fleet = Fleet::found(1);
    fleet[0].set("storages/nas1", json!({"server": "10.0.0.9", "size": 3}));
    let file = fleet[0].file("lab.peerage");
    backup(&fleet[0], &file, &[]).exits(0);
    fleet[0].cli(&["settings", "unset", "storages/nas1"]).exits(0);
    let said = restore(&fleet[0], &file, &["--yes"]).exits(REFUSED);
    said.says(&["already a member", "settings list PREFIX --in FILE", "settings apply --file x"]);

    let listed = ["settings", "list", "storages/", "--in", file.to_str().unwrap(), "--json"];
    let listed = fleet[0].cli(&listed).exits(0).stdout;
    fleet[0].cli_with(&["settings", "apply", "--file", "-"], &listed).exits(0);

    assert_eq!(fleet[0].fields("storages/nas1"), json!({"server": "10.0.0.9", "size": 3}));
}

#[test]
fn a_damaged_folder_is_read_with_a_warning_and_promises_no_restore() {
    let fleet = Fleet::found(2);
    fleet[0].set("dns", json!({"zone": "lab"}));
    fleet.all_read("dns", &json!({"zone": "lab"}));
    let left = fleet[1].cli(&["leave", "--json"]).exits(0).json();
    let folder = left["backup"].as_str().unwrap();
    let journal = Path::new(folder).join("journal");
    let whole = fs::read(&journal).unwrap();
    fs::write(&journal, &whole[..whole.len() - 1]).unwrap();

    let dry = restore(&fleet[1], Path::new(folder), &["--dry-run"]).exits(REFUSED);

    dry.says(&["would refuse", "damaged", "take another backup"]);
    let read = fleet[1].cli(&["settings", "get", "dns", "zone", "--in", folder]).exits(0);
    assert_eq!(read.stdout, "lab\n");
    read.says(&["is damaged", "may be missing"]);
    restore(&fleet[1], Path::new(folder), &["--yes"]).exits(REFUSED).says(&["damaged"]);
}

#[test]
fn a_backup_that_is_stopped_leaves_no_part_of_its_file() {
    let folder = tempfile::tempdir().unwrap();
    let (socket, place) = (folder.path().join("silent.sock"), folder.path().join("backups"));
    let _silent = UnixListener::bind(&socket).unwrap();
    fs::create_dir(&place).unwrap();
    let mut command = peerage_tests::command::peerage();
    command.arg("--socket").arg(&socket).arg("backup").arg(place.join("lab.peerage"));
    let mut child = command.spawn().unwrap();
    let files = || fs::read_dir(&place).unwrap().count();
    until("the file is begun", LATER, files, |files| *files == 1);

    process::signal(child.id(), Signal::INT);

    assert_eq!(child.wait().unwrap().code(), Some(FAILED));
    assert_eq!(files(), 0);
}

#[test]
fn what_a_node_kept_when_it_left_can_be_read_and_restored() {
    let fleet = Fleet::found(2);
    fleet[0].set("dns", json!({"zone": "lab"}));
    fleet.all_read("dns", &json!({"zone": "lab"}));
    let left = fleet[1].cli(&["leave", "--json"]).exits(0).json();
    let folder = left["backup"].as_str().unwrap();

    let read = fleet[1].cli(&["settings", "get", "dns", "zone", "--in", folder]).exits(0);

    assert_eq!(read.stdout, "lab\n");
    let told = restore(&fleet[1], Path::new(folder), &["--yes", "--json"]).exits(0).json();
    assert_eq!(
        (&told["datacenter"]["name"], &told["backup"]["made"]),
        (&json!("north"), &Value::Null)
    );
    assert_eq!(fleet[1].fields("dns"), json!({"zone": "lab"}));
    assert_eq!(fleet[0].state_of("pve-2"), "left", "the old Data Center is another one");
}

#[test]
fn a_backup_of_another_node_comes_through_this_one_and_its_private_keys_do_not() {
    let fleet = Fleet::found(2);
    fleet[1].set("dns", json!({"zone": "lab"}));
    let file = fleet[0].file("pve-2.peerage");

    let told = backup(&fleet[0], &file, &["--node", "pve-2", "--json"]).exits(0).json();

    assert_eq!((&told["node"], &told["documents"]), (&json!("pve-2"), &json!(1)), "{told}");
    let keys = fleet[0].file("keys.peerage");
    let asked = backup(&fleet[0], &keys, &["--node", "pve-2", "--with-identity"]);
    asked.exits(REFUSED).says(&["only root of this host", "sudo peerage backup"]);
    assert!(!keys.exists());
}

/// The node recovers its post-backup writes from the other members, and its new writes are not
/// mistaken for changes that they already know.
#[test]
fn a_lost_host_becomes_its_node_again_and_loses_nothing_that_others_had() {
    let mut fleet = Fleet::found(3);
    fleet[2].set("dns", json!({"zone": "lab"}));
    let node = fleet[2].status()["node"].clone();
    let file = fleet[0].file("pve-3.peerage");
    let told = backup(&fleet[2], &file, &["--with-identity", "--json"]).exits(0).json();
    assert_eq!(told["identity"], true);
    for size in 1..=5 {
        fleet[2].set("storages/nas1", json!({ "size": size }));
    }
    fleet[0].set("dns", json!({"ttl": 60}));
    fleet.converged();
    fleet[2].stop();
    fs::remove_dir_all(fleet[2].data()).unwrap();
    // Simulate a reinstalled host whose agent has started once.
    fleet[2].restart();
    let data = fleet[2].data().to_str().unwrap().to_owned();
    let back = ["--identity", "--yes", "--data-dir", &data];
    restore(&fleet[2], &file, &back).says(&["another agent", "stop it first"]);
    fleet[2].stop();

    restore(&fleet[2], &file, &back).exits(0).says(&["pve-3", "again", "is archived in"]);

    fleet[2].restart();
    assert_eq!(fleet[2].status()["node"], node);
    fleet.all_see_all();
    fleet.all_read("storages/nas1", &json!({"size": 5}));
    fleet.all_read("dns", &json!({"zone": "lab", "ttl": 60}));
    fleet[2].set("storages/nas1", json!({"size": 6}));
    fleet.all_read("storages/nas1", &json!({"size": 6}));
    fleet.converged();
    tells(&fleet[2], "made this host pve-3 again");
    for file in ["node.key", "journal"] {
        let mode = fs::metadata(fleet[2].data().join(file)).unwrap().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
    }
}

#[test]
fn each_refusal_says_the_way_out_and_changes_nothing() {
    let mut fleet = Fleet::found(2);
    let file = fleet[0].file("lab.peerage");
    backup(&fleet[0], &file, &[]).exits(0);
    restore(&fleet[0], &file, &["--yes"])
        .exits(REFUSED)
        .says(&["already a member", "settings apply"]);

    let mut alone = Agent::start("new-1");
    backup(&alone, &alone.file("none"), &[]).exits(REFUSED).says(&["in no Data Center", "create"]);
    assert!(!alone.file("none").exists());
    let missing = alone.file("missing");
    restore(&alone, &missing, &["--yes"]).exits(NOT_FOUND).says(&["there is no backup"]);
    let other = alone.file("other");
    fs::write(&other, "no backup at all ".repeat(100)).unwrap();
    restore(&alone, &other, &["--yes"]).exits(REFUSED).says(&["is not a peerage backup"]);

    let whole = fs::read(&file).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 4;
    for damaged in [&flipped[..], &whole[..whole.len() - 1], &whole[..whole.len() / 2]] {
        fs::write(&other, damaged).unwrap();
        let said = restore(&alone, &other, &["--yes"]).exits(REFUSED);
        said.says(&["is damaged", "take another backup"]);
        alone.cli(&["settings", "list", "--in", other.to_str().unwrap()]).exits(REFUSED);
    }
    // The format version is at offset 14, and the first eight bytes of the checksum are at offset
    // 56.
    let mut newer = whole.clone();
    newer[15] = 2;
    let sum = Sha256::digest(&newer[..56]);
    newer[56..64].copy_from_slice(&sum[..8]);
    fs::write(&other, &newer).unwrap();
    restore(&alone, &other, &["--yes"]).exits(REFUSED).says(&["format 2", "install the version"]);
    assert_eq!(alone.status()["datacenter"], Value::Null);

    alone.stop();
    let data = alone.data().to_str().unwrap().to_owned();
    let back = ["--identity", "--yes", "--data-dir", &data];
    restore(&alone, &file, &back).exits(REFUSED).says(&["no private keys", "--with-identity"]);
    let keys = fleet[0].file("keys.peerage");
    backup(&fleet[0], &keys, &["--with-identity"]).exits(0);
    fleet[1].stop();
    let data = fleet[1].data().to_str().unwrap().to_owned();
    let back = ["--identity", "--yes", "--data-dir", &data];
    restore(&fleet[1], &keys, &back).exits(REFUSED).says(&["member of north", "peerage leave"]);
    fleet[1].restart();
    fleet.all_see_all();
}

fn backup(agent: &Agent, file: &Path, more: &[&str]) -> Ran {
    agent.cli(&[&["backup", file.to_str().unwrap()], more].concat())
}

fn restore(agent: &Agent, file: &Path, more: &[&str]) -> Ran {
    agent.cli(&[&["restore", file.to_str().unwrap()], more].concat())
}

/// Asserts that the agent's events contain `words`.
#[track_caller]
fn tells(agent: &Agent, words: &str) {
    let events = agent.cli(&["events"]).exits(0).stdout;
    assert!(events.contains(words), "{events}");
}

#[cfg(feature = "system")]
mod system {
    use std::os::unix::fs::{PermissionsExt, chown};

    use peerage_tests::skipped;

    use super::*;

    /// The UID and GID of an unprivileged user.
    const NOBODY: u32 = 65534;

    /// On a packaged host the data directory belongs to the agent's user, who cannot read root's
    /// backup file.
    #[test]
    fn root_brings_a_backup_into_a_folder_as_its_owner() {
        if !rustix::process::geteuid().is_root() {
            return skipped("only root can act as another user");
        }
        let mut fleet = Fleet::found(1);
        let id = fleet[0].status()["node"]["id"].clone();
        let file = fleet[0].file("pve-1.peerage");
        backup(&fleet[0], &file, &["--with-identity"]).exits(0);
        fleet[0].stop();
        fs::remove_dir_all(fleet[0].data()).unwrap();
        fs::create_dir(fleet[0].data()).unwrap();
        let home = fleet[0].data().parent().unwrap();
        fs::set_permissions(home, fs::Permissions::from_mode(0o711)).unwrap();
        chown(fleet[0].data(), Some(NOBODY), Some(NOBODY)).unwrap();

        let data = fleet[0].data().to_str().unwrap().to_owned();
        restore(&fleet[0], &file, &["--identity", "--data-dir", &data]).exits(0);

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
