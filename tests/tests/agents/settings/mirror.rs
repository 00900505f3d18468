//! The settings mirror: files that other programs read. Covers catching up after downtime and file
//! permissions.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use peerage_tests::Agent;
use peerage_tests::wait::{LATER, SOON, until};
use serde_json::{Value, json};

/// Starts an agent that mirrors the settings into its `settings` directory.
fn start_with_mirror(name: &str, extra_config: &str) -> Agent {
    let agent = Agent::new(name);
    let folder = agent.temp_file_path("settings");
    let mut agent = agent.with_config(&format!("mirror = {folder:?}\n{extra_config}"));
    agent.restart();
    agent
}

fn mirror_path(agent: &Agent, name: &str) -> PathBuf {
    agent.temp_file_path("settings").join(name)
}

/// Parses a JSON file. Returns null if it cannot be read.
fn read_json(file: &Path) -> Value {
    fs::read(file).map_or(Value::Null, |text| serde_json::from_slice(&text).expect("it is JSON"))
}

fn file_mode(path: &Path) -> u32 {
    fs::metadata(path).map_or(0, |found| found.permissions().mode() & 0o7777)
}

fn wait_for_content(agent: &Agent, name: &str, expected: &Value) {
    let file = mirror_path(agent, name);
    until(
        &format!("{} says {expected}", file.display()),
        SOON,
        || read_json(&file),
        |now| now == expected,
    );
}

#[test]
fn mirror_catches_up_on_every_node_after_downtime() {
    let one = start_with_mirror("pve-1", "");
    one.create_cluster("north");
    let mut two = start_with_mirror("pve-2", "");
    two.join(&one.create_join_token(json!({}))).expect("it joins");

    one.set_fields("shares/nas1", json!({"server": "10.0.0.9", "options": {"vers": 4}}));

    for agent in [&one, &two] {
        wait_for_content(
            agent,
            "shares/nas1.json",
            &json!({"server": "10.0.0.9", "options": {"vers": 4}}),
        );
        let toml =
            || fs::read_to_string(mirror_path(agent, "shares/nas1.toml")).unwrap_or_default();
        until("it is beside it", SOON, toml, |toml| toml.contains("server = \"10.0.0.9\""));
        assert_eq!(file_mode(&mirror_path(agent, "shares/nas1.json")), 0o600);
    }
    let report = |agent: &Agent| {
        agent.run_cli(&["settings", "status", "shares/nas1"]).assert_exit(0).stderr.clone()
    };
    until("both have it", SOON, || report(&two), |report| report.contains("on 2 of 2 nodes"));

    two.kill();
    assert_eq!(
        read_json(&mirror_path(&two, "shares/nas1.json"))["server"],
        "10.0.0.9",
        "it outlasts the agent"
    );
    one.set_fields("shares/nas1", json!({"server": "10.0.0.10"}));
    one.set_fields("shares/nas2", json!({"server": "10.0.0.11"}));
    until("one has it", SOON, || report(&one), |report| report.contains("on 1 of 2 nodes"));
    two.restart();
    wait_for_content(&two, "shares/nas2.json", &json!({"server": "10.0.0.11"}));
    assert_eq!(read_json(&mirror_path(&two, "shares/nas1.json"))["server"], "10.0.0.10");

    one.run_cli(&["settings", "unset", "shares/nas1"]).assert_exit(0);
    one.run_cli(&["settings", "unset", "shares/nas2"]).assert_exit(0);
    let gone = |agent: &Agent| !mirror_path(agent, "shares").exists();
    until("all files are gone, and their folder", SOON, || gone(&one) && gone(&two), |gone| *gone);
}

#[test]
fn mirror_file_modes_follow_read_permissions() {
    let agent = start_with_mirror("pve-1", "mirror_secrets = true\n");
    agent.create_cluster("north");
    agent
        .run_cli(&["grant", "add", "--to", "local:others", "--role", "Auditor", "--path", "/"])
        .assert_exit(0);
    let set =
        "settings set storage/w1 type=cifs server=10.0.0.9 share=b path=/w username=u password=-";
    let words: Vec<&str> = set.split(' ').collect();
    agent.run_cli_with_stdin(&words, "hunter2").assert_exit(0);

    let secret = mirror_path(&agent, "@secrets/storage/w1.json");
    until(
        "the secret is there",
        SOON,
        || read_json(&secret)["password"].clone(),
        |now| now == "hunter2",
    );
    assert_eq!((file_mode(&secret), file_mode(&mirror_path(&agent, "@secrets"))), (0o600, 0o700));
    let open = read_json(&mirror_path(&agent, "storage/w1.json"));
    assert_eq!((&open["username"], &open["password"]), (&json!("u"), &Value::Null));

    agent.set_fields("plans/x", json!({"a": 1}));
    wait_for_content(&agent, "plans/x.json", &json!({"a": 1}));
    let forbid = "grant add --to local:others --role Auditor --path /settings/plans --deny";
    agent.run_cli(&forbid.split(' ').collect::<Vec<_>>()).assert_exit(0);
    let plans = mirror_path(&agent, "plans");
    until("others see no plan", SOON, || file_mode(&plans.join("x.json")), |mode| *mode == 0o600);
    assert_eq!((file_mode(&plans), file_mode(&mirror_path(&agent, "storage"))), (0o711, 0o755));
    assert_eq!(file_mode(&mirror_path(&agent, "storage/w1.json")), 0o644);
}

#[test]
fn blocked_path_affects_one_document_and_is_reported() {
    let agent = start_with_mirror("pve-1", "");
    agent.create_cluster("north");
    until("the mirror is there", SOON, || mirror_path(&agent, "@README").exists(), |is| *is);
    fs::create_dir_all(mirror_path(&agent, "app/a.json/full")).expect("it can be made");

    agent.set_fields("app/a", json!({"n": 1}));
    agent.set_fields("app/b", json!({"n": 1}));

    wait_for_content(&agent, "app/b.json", &json!({"n": 1}));
    let report = || agent.run_cli(&["settings", "status", "app/a", "--json"]).assert_exit(0).json();
    let why = |report: &Value| report[0]["uses"][0]["why"].is_string();
    until("it says why", SOON, report, why);
    let notices = agent.status()["notices"].clone();
    assert_eq!(notices[0]["kind"], "mirror", "{notices}");
    fs::remove_dir_all(mirror_path(&agent, "app/a.json")).expect("it can be removed");
    until(
        "it is made good",
        LATER,
        || read_json(&mirror_path(&agent, "app/a.json")),
        |now| now["n"] == 1,
    );
    let notices = || agent.status()["notices"].clone();
    until("the notice is cleared", SOON, notices, |notices| *notices == json!([]));
}

#[test]
fn mirror_keeps_foreign_files_and_recreates_directory() {
    let agent = start_with_mirror("pve-1", "");
    agent.create_cluster("north");
    agent.set_fields("app/a", json!({"n": 1}));
    agent.set_fields("app/b", json!({"n": 1}));
    wait_for_content(&agent, "app/b.json", &json!({"n": 1}));
    let other = mirror_path(&agent, "app/rendered.conf");
    fs::write(&other, "mine").expect("it can be written");

    agent.run_cli(&["settings", "unset", "app/a"]).assert_exit(0);
    until(
        "its file is gone",
        SOON,
        || mirror_path(&agent, "app/a.json").exists(),
        |is_there| !is_there,
    );
    // Renaming a node makes the mirror rescan all files.
    agent.run_cli(&["node", "rename", "pve-1", "pve-7"]).assert_exit(0);
    agent.set_fields("app/c", json!({"n": 1}));
    wait_for_content(&agent, "app/c.json", &json!({"n": 1}));
    assert!(other.exists());

    // Take the mirror directory away by renaming it. A recursive delete could race with the agent,
    // which might still be writing files into it.
    fs::rename(agent.temp_file_path("settings"), agent.temp_file_path("away"))
        .expect("it can be moved");
    until(
        "all is there again",
        LATER,
        || read_json(&mirror_path(&agent, "app/b.json")),
        |now| now["n"] == 1,
    );
}

#[test]
fn mirror_refuses_non_empty_directory() {
    let agent = Agent::new("pve-1");
    let folder = agent.temp_file_path("mine");
    fs::create_dir(&folder).expect("it can be made");
    fs::write(folder.join("letter.json"), "dear").expect("it can be written");
    let mut agent = agent.with_config(&format!("mirror = {folder:?}\n"));
    agent.restart();
    agent.create_cluster("north");
    agent.set_fields("app/a", json!({"n": 1}));
    let report = || agent.status()["notices"].to_string();
    until("it says why", SOON, report, |notices| notices.contains("a directory of its own"));
    let left: Vec<_> = fs::read_dir(&folder).expect("it is there").map(Result::unwrap).collect();
    assert_eq!(left.len(), 1, "{left:?}");
}

#[test]
fn schema_violation_keeps_last_valid_file() {
    let agent = start_with_mirror("pve-1", "");
    agent.create_cluster("north");
    agent.set_fields("custom/app/web", json!({"port": 80}));
    wait_for_content(&agent, "custom/app/web.json", &json!({"port": 80}));
    agent.set_fields("custom/app", json!({"json_schema": {"required": ["host"]}}));

    agent.set_fields("custom/app/web", json!({"port": 81}));

    let why = || agent.reason_not_applied("custom/app/web").to_string();
    until("it is held", SOON, why, |why| why.contains("does not match its custom schema"));
    assert_eq!(read_json(&mirror_path(&agent, "custom/app/web.json")), json!({"port": 80}));
    agent.set_fields("custom/app/web", json!({"host": "a"}));
    wait_for_content(&agent, "custom/app/web.json", &json!({"host": "a", "port": 81}));
}
