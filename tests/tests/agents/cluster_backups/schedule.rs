//! Scheduled backups, written by a real helper.

use std::fs;
use std::path::Path;
use std::process::Command;

use peerage_tests::clients::https::request_with_token;
use peerage_tests::helper::HelperProcess;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet, ProcessOutput};
use serde_json::{Value, json};

const PASSPHRASE: &str = "violet tram under cheese";

fn schedule(agent: &Agent, words: &str) -> ProcessOutput {
    let args = Vec::from_iter(["backup-schedule"].into_iter().chain(words.split(' ')));
    agent.run_cli_with_stdin(&args, PASSPHRASE)
}

/// Waits until no backup is due, and returns the last one.
#[track_caller]
fn wait_for_backup(agent: &Agent) -> Value {
    let status = || agent.client().get("backup-schedule").unwrap();
    until("the backup is made", LATER, status, |status| status["due"] == false)["last"].clone()
}

fn file_names(folder: &Path) -> Vec<String> {
    let names =
        fs::read_dir(folder).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
    let mut names = Vec::from_iter(names);
    names.sort();
    names
}

#[test]
fn backups_are_pruned_restorable_and_cannot_be_redirected() {
    let (fleet, root) =
        (Fleet::create(2), tempfile::Builder::new().prefix("peerage-").tempdir().unwrap());
    let allowlist = format!("[storage]\nfolders = [{:?}]", root.path());
    let _helper = HelperProcess::start_for_agent(&fleet[1], &allowlist);
    let (first, dump) = (&fleet[0], root.path().join("vault/dump"));
    let storage = json!({"type": "dir", "path": root.path().join("vault"), "content": ["iso"], "nodes": ["pve-2"]});
    first.set_fields("storage/vault", storage);
    first.run_cli(&["settings", "set", "app/db", "password=hunter2", "--secret"]).assert_exit(0);
    schedule(first, "set --storage vault")
        .assert_exit(2)
        .assert_stderr_contains(&["does not have the content type backup"]);
    first.set_fields("storage/vault", json!({"content": ["backup"]}));
    for (words, text) in [
        ("set --passphrase-stdin", "needs a storage"),
        ("set --storage nas --passphrase-stdin", "no storage/nas"),
        ("set --storage vault", "needs a passphrase"),
        ("set --storage vault --at 25:00", "HH:MM"),
        ("set --storage vault --keep 0", "from 1 to"),
        ("set --storage vault --every 5s", "from 1m"),
        ("set --storage vault --keep-within 30", "add a unit"),
    ] {
        schedule(first, words).assert_exit(2).assert_stderr_contains(&[text]);
    }

    // The key of an imported certificate stays on its node.
    let key = rcgen::generate_simple_self_signed(["shop.example.org".to_owned()]).unwrap();
    let import = json!({"chain": key.cert.pem(), "key": key.signing_key.serialize_pem()});
    until("the import", LATER, || first.client().post("certs/shop/import", &import), Result::is_ok)
        .unwrap();
    fleet.wait_converged();
    schedule(first, "set --storage vault --every 366d --passphrase-stdin").assert_exit(0);
    let last = wait_for_backup(first);
    assert_eq!(last["node"], "pve-2");
    assert!(schedule(first, "show").stdout.contains("certs/shop: the imported certificate"));
    crate::monitor::doctor::assert_diagnosed(first, &[], "WARNING", "would leave out: certs/shop");
    let oldest = file_names(&dump).remove(0);
    let (prefix, _) = oldest.split_at(oldest.len() - "2026-01-02T030405Z.age".len());
    let foreign = ["notes.txt", "peerage-00000000-2001-01-01T000000Z.age"];
    for name in [&format!("{prefix}2001-01-01T000000Z.age"), foreign[0], foreign[1]] {
        fs::write(dump.join(name), "").unwrap();
    }
    schedule(first, "set --keep 2").assert_exit(0);
    let file = wait_for_backup(first)["file"].as_str().unwrap().to_owned();
    assert_eq!(
        file_names(&dump),
        [foreign[0], foreign[1], &oldest, file.rsplit('/').next().unwrap()]
    );

    // A playbook repeats the command, and an administrator makes further backups.
    let before = file_names(&dump);
    let again =
        schedule(first, "set --storage vault --keep 2 --passphrase-stdin --json").assert_exit(0);
    assert_eq!(again.json()["due"], false);
    let another = || {
        schedule(first, "set").assert_exit(0);
        wait_for_backup(first);
        file_names(&dump)
    };
    let after = until("there is another file", LATER, another, |after| *after != before);
    assert!(after.starts_with(&before), "{after:?}");

    let fresh = Agent::start("pve-9");
    // An upload that is never completed leaves no secret on the disk.
    let part = data_encoding::BASE64.encode(b"hunter2");
    fresh.client().post("restore/parts", &json!({"at": 0, "part": part})).unwrap();
    ProcessOutput::run(Command::new("grep").args(["-r", "hunter2"]).arg(fresh.data()), "")
        .assert_exit(1);
    let restored =
        fresh.run_cli_with_stdin(&["restore", &file, "--passphrase-stdin", "--json"], PASSPHRASE);
    let left_out = restored.assert_exit(0).json()["left_out"].to_string();
    assert!(left_out.contains("the schedule of backups to vault"), "{left_out}");
    assert_eq!(fresh.client().get("former-nodes").unwrap()[1]["path"], "storage/vault");
    let revealed =
        fresh.run_cli(&["settings", "get", "app/db", "--reveal", "--json"]).assert_exit(0);
    assert!(revealed.stdout.contains("hunter2"), "{}", revealed.stdout);

    // The schedule follows an administrator's change of its storage.
    first.set_fields("storage/vault", json!({"content-dirs": {"backup": "elsewhere"}}));
    let problem = schedule(first, "show --json").json()["problem"].to_string();
    assert!(!problem.contains("was changed"), "{problem}");
    first.run_cli(&["node", "remove", "pve-2", "--force"]).assert_exit(0);
    assert!(first.run_cli(&["settings", "secrets"]).stdout.contains("@backup/schedule"));
    schedule(first, "remove").assert_exit(0);
    assert_eq!(schedule(first, "show --json").json(), Value::Null);
}

#[test]
fn failing_backup_raises_an_alert_and_only_an_administrator_may_schedule() {
    let fleet = Fleet::create(1);
    let agent = &fleet[0];
    agent.set_fields(
        "storage/vault",
        json!({"type": "dir", "path": "/mnt/vault", "content": ["backup"]}),
    );
    for line in [
        "role add almost access.modify access.audit dc.audit settings.modify settings.audit",
        "user add eve",
        "grant add --to user:eve --role almost --path /",
    ] {
        agent.run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0);
    }
    let token = agent
        .run_cli(&["token", "create", "eve", "--user", "eve", "--scope", "almost@/"])
        .assert_exit(0)
        .stdout;
    let body = json!({"storage": "vault", "passphrase": PASSPHRASE}).to_string();
    let (status, response) =
        request_with_token(agent, token.trim(), "POST /api/v1/backup-schedule", &body);
    assert!(status == 403 && response.contains("you lack the privilege"), "{response}");

    // There is no helper, so the storage is not active.
    schedule(agent, "set --storage vault --passphrase-stdin").assert_exit(0);
    let notices = || agent.status()["notices"].to_string();
    until("it is reported", LATER, notices, |it| it.contains("the scheduled backup failed"));
    assert!(!agent.run_cli(&["task", "list", "--json"]).stdout.contains(PASSPHRASE));
    schedule(agent, "remove").assert_exit(0);
    until("the alert ends", LATER, notices, |it| !it.contains("scheduled backup"));
}

#[test]
fn schedule_follows_only_an_administrators_move_of_its_storage() {
    let fleet = Fleet::create(1);
    let agent = &fleet[0];
    let run = |line: &str| agent.run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0);
    let is_suspended = || schedule(agent, "show --json").stdout.contains("was changed");
    run("storage add vault type=dir path=/mnt/vault content=backup");
    schedule(agent, "set --storage vault --passphrase-stdin").assert_exit(0);
    run("storage set vault path=/mnt/bigger");
    assert!(!is_suspended());

    run("role add editor settings.modify settings.audit");
    run("user add eve");
    run("grant add --to user:eve --role editor --path /");
    let token = run("token create eve --user eve --scope editor@/").stdout;
    let body = json!({"directory": "/mnt/eve"}).to_string();
    let (status, response) =
        request_with_token(agent, token.trim(), "POST /api/v1/move/storage/vault", &body);
    assert_eq!(status, 200, "{response}");
    let (_, answer) = response.split_once("\r\n\r\n").unwrap();
    let accepted: Value = serde_json::from_str(answer).unwrap();
    let task = run(&format!("task follow {}", accepted["task"].as_str().unwrap()));
    let output = format!("{}{}", task.stdout, task.stderr);
    assert!(output.contains("until an administrator"), "{output}");
    assert!(is_suspended());

    // A further move does not accept what another user has changed.
    run("storage set vault path=/mnt/third")
        .assert_stderr_contains(&["suspends the scheduled backups"]);
}
