//! The data directories and backups that each release wrote, from `tests/golden`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use peerage_monitor_proto::resources::Figure;
use peerage_monitor_proto::resources::history::{History, Range};
use peerage_tests::binary::{RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASE_0_4};
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, ProcessOutput};
use serde_json::{Value, json};

const FORMAT_0: &str = "a154ff7";
const FORMAT_1: [&str; 4] = [RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASE_0_4];
const WITH_TASKS_AND_HISTORY: [&str; 3] = [RELEASE_0_2, RELEASE_0_3, RELEASE_0_4];
const REFUSED: i32 = 4;

pub(crate) fn golden(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(release).join(name)
}

/// Returns what the release itself printed.
fn printed(release: &str, name: &str) -> Value {
    serde_json::from_slice(&fs::read(golden(release, name)).unwrap()).unwrap()
}

/// Asserts that JSON equals what a release printed, except that objects may have gained fields.
#[track_caller]
pub(crate) fn assert_has_fields(current: &Value, released: &Value) {
    assert!(has_fields(current, released), "{current:#} differs from the released {released:#}");
}

fn has_fields(current: &Value, released: &Value) -> bool {
    match (current, released) {
        // The wording of a message may change.
        (Value::Object(current), Value::Object(released)) => released.iter().all(|(key, old)| {
            current.get(key).is_some_and(|new| {
                has_fields(new, old)
                    || (key == "warnings"
                        && new.as_array().map(Vec::len) == old.as_array().map(Vec::len))
            })
        }),
        (Value::Array(current), Value::Array(released)) => {
            current.len() == released.len()
                && current.iter().zip(released).all(|(new, old)| has_fields(new, old))
        }
        _ => current == released,
    }
}

fn agent_with_data_of(release: &str) -> Agent {
    let agent = Agent::new("pve-1");
    agent.restore_disk(&golden(release, "data"));
    agent
}

fn run(agent: &Agent, words: &str, path: &Path) -> ProcessOutput {
    agent.run_cli(&Vec::from_iter(words.split(' ').chain(path.to_str())))
}

/// Returns the contents and permissions of the files in a directory.
fn files(folder: &Path) -> BTreeMap<String, (Vec<u8>, u32)> {
    let read = |entry: std::io::Result<fs::DirEntry>| {
        let entry = entry.unwrap();
        let file = (fs::read(entry.path()).unwrap(), entry.metadata().unwrap().mode());
        (entry.file_name().into_string().unwrap(), file)
    };
    fs::read_dir(folder).unwrap().map(read).collect()
}

/// Reduces conflicts to what a new cluster keeps of them, which is not their times and nodes.
fn without_origin(conflicts: &Value) -> Vec<Value> {
    let side = |side: &Value| json!([side["value"], side["actor"], side["change"]]);
    let conflict = |it: &Value| {
        let losers = Vec::from_iter(it["losers"].as_array().unwrap().iter().map(side));
        json!([it["path"], it["field"], side(&it["winner"]), losers])
    };
    conflicts.as_array().unwrap().iter().map(conflict).collect()
}

fn conflicts(agent: &Agent) -> Value {
    agent.run_cli(&["settings", "conflicts", "--json"]).assert_exit(0).json()
}

#[test]
fn data_of_every_release_is_read_as_that_release_printed_it() {
    let no_agent = Agent::new("pve-1");
    let format_0 = ["data", "archive"].map(|name| (FORMAT_0, name));
    let format_1 = FORMAT_1.into_iter().flat_map(|release| {
        ["data", "plain.peerage", "identity.peerage"].map(|name| (release, name))
    });
    for (release, name) in format_0.into_iter().chain(format_1) {
        let read = |words| run(&no_agent, words, &golden(release, name)).assert_exit(0);
        let list = read("settings list --json --in");
        assert_eq!((list.json(), &*list.stderr), (printed(release, "list.json"), ""), "{name}");
        assert_eq!(read("settings get app/db host --in").stdout, "10.0.0.2\n");
        let history = read("settings history app/db --json --in").json();
        let expected = printed(release, "history.json");
        assert_eq!(history.as_array().unwrap().len(), expected.as_array().unwrap().len());
        for (entry, expected) in
            history.as_array().unwrap().iter().zip(expected.as_array().unwrap())
        {
            for (key, value) in expected.as_object().unwrap() {
                assert_eq!(&entry[key], value, "{release}/{name}: {key}");
            }
        }
    }
    for archive in FORMAT_1.map(|release| golden(release, "archive")) {
        assert_eq!(run(&no_agent, "settings get app/last a --in", &archive).stdout, "1\n");
    }
}

#[test]
fn steps_in_the_refusal_of_format_0_restore_all_settings_and_conflicts() {
    let mut agent = agent_with_data_of(FORMAT_0);
    let before = files(agent.data());

    let refusal = agent.run_until_exit().assert_exit(REFUSED);

    refusal.assert_stderr_contains(&["has format 0", "reads format 1"]);
    let step = |start: &str| refusal.stderr.split('`').find(|it| it.starts_with(start)).unwrap();
    ProcessOutput::run(Command::new("sh").args(["-c", step("mv ")]), "").assert_exit(0);
    agent.restart();
    let old = Path::new(step("peerage restore ").trim_start_matches("peerage restore "));
    let contents = run(&agent, "restore --dry-run --json", old).assert_exit(0).json();
    assert_eq!((&contents["node"], &contents["members"]), (&json!("pve-1"), &json!(["pve-1"])));
    let report = run(&agent, "restore --json", old).assert_exit(0).json();
    assert_eq!(
        (&report["datacenter"]["name"], &report["left_out"]),
        (&json!("golden"), &json!([]))
    );
    assert!(files(old) == before, "the old directory has changed");
    let kept = Path::new(report["history"].as_str().unwrap());
    let history = run(&agent, "settings history app/db --json --in", kept).assert_exit(0).json();
    assert_eq!(history.as_array().unwrap().len(), 3);

    let expected = without_origin(&printed(FORMAT_0, "conflicts.json"));
    assert_eq!(without_origin(&conflicts(&agent)), expected);
    agent.stop();
    agent.restart();
    let second = Agent::start("pve-2");
    second.join(&agent.create_join_token(json!({}))).unwrap();
    for node in [&agent, &second] {
        assert_eq!(node.documents(), printed(FORMAT_0, "list.json"));
        assert_eq!(without_origin(&conflicts(node)), expected);
        assert_eq!(node.status()["notices"], json!([]));
    }
    second.set_fields("both/crossed", json!({"a": 7, "b": 7}));
    let count = || conflicts(&agent).as_array().unwrap().len();
    until("a write resolves them", LATER, count, |count| *count == expected.len() - 2);
}

#[test]
fn format_0_that_a_reset_has_archived_is_restored() {
    let mut agent = agent_with_data_of(FORMAT_0);
    let reset = run(&agent, "reset --identity --yes --json --data-dir", agent.data());
    let archive = PathBuf::from(reset.assert_exit(0).json()["backup"].as_str().unwrap());
    agent.restart();

    run(&agent, "restore", &archive).assert_exit(0);

    assert_eq!(agent.documents(), printed(FORMAT_0, "list.json"));
}

#[test]
fn damage_in_format_0_is_reported_but_an_unfinished_commit_is_not() {
    let (old, new) = (agent_with_data_of(FORMAT_0), Agent::start("new-1"));
    let journal = old.data().join("journal");
    let mut bytes = fs::read(&journal).unwrap();
    bytes.extend([0; 50]);
    fs::write(&journal, &bytes).unwrap();
    run(&new, "restore --dry-run", old.data()).assert_exit(0);

    let at = bytes.windows(8).position(|window| window == b"10.0.0.2").unwrap();
    bytes[at] ^= 1;
    fs::write(&journal, &bytes).unwrap();

    let read = run(&new, "settings get app/db port --in", old.data()).assert_exit(0);
    assert_eq!(read.assert_stderr_contains(&["is damaged"]).stdout, "5432\n");
    run(&new, "restore", old.data()).assert_exit(REFUSED).assert_stderr_contains(&["damaged"]);
    assert_eq!(new.status()["datacenter"], Value::Null);
}

#[test]
fn agent_starts_on_the_data_directory_and_on_the_identity_backup_of_format_1() {
    for release in FORMAT_1 {
        let restored = Agent::new("pve-1");
        fs::create_dir(restored.data()).unwrap();
        let restore = format!("restore --identity --data-dir {}", restored.data().display());
        run(&restored, &restore, &golden(release, "identity.peerage")).assert_exit(0);
        for mut agent in [agent_with_data_of(release), restored] {
            agent.restart();
            assert_eq!(agent.documents(), printed(release, "list.json"));
            assert_eq!(conflicts(&agent), printed(release, "conflicts.json"));
            let secret = agent.run_cli(&["settings", "get", "app/db", "password", "--reveal"]);
            assert_eq!(secret.assert_exit(0).stdout, "golden-secret\n");
            agent.set_fields("app/db", json!({"port": 1}));
        }
    }
}

#[test]
fn backup_of_format_1_is_restored() {
    for release in FORMAT_1 {
        let agent = Agent::start("new-1");

        run(&agent, "restore", &golden(release, "plain.peerage")).assert_exit(0);

        assert_eq!(agent.documents(), printed(release, "list.json"));
        agent.run_cli(&["user", "can", "ada", "settings.audit", "/settings/app/db"]).assert_exit(0);
    }
}

#[test]
fn task_log_is_listed_as_its_release_printed_it() {
    for release in WITH_TASKS_AND_HISTORY {
        // The tasks are older than the default retention.
        let mut agent = agent_with_data_of(release).with_config("task_log_days = 3650\n");
        agent.restart();

        let tasks = agent.run_cli(&["task", "list", "--json"]).assert_exit(0).json();

        let expected = printed(release, "tasks.json");
        assert!(!expected.as_array().unwrap().is_empty());
        for expected in expected.as_array().unwrap() {
            let task = tasks.as_array().unwrap().iter().find(|task| task["id"] == expected["id"]);
            let task = task.unwrap_or_else(|| panic!("{expected} is not in {tasks}"));
            for (key, value) in expected.as_object().unwrap() {
                assert_eq!(&task[key], value, "{key} of {expected}");
            }
        }
    }
}

/// The samples are older than any range of the API, so the test decodes the file itself.
#[test]
fn history_file_has_the_averages_that_its_release_printed() {
    for release in WITH_TASKS_AND_HISTORY {
        let mut agent = agent_with_data_of(release);
        let file = agent.data().join("history");
        let usage = printed(release, "usage.json");
        let end_s = usage["start_s"].as_u64().unwrap() + 3600 - 1;

        let history = History::decode(&fs::read(&file).unwrap()).unwrap();

        let column = Figure::ALL.iter().position(|it| *it == Figure::Cpus).unwrap();
        let expected = Vec::from_iter(usage["cpus"].as_array().unwrap().iter().map(Value::as_f64));
        assert!(expected.iter().any(Option::is_some));
        let averages = history.series("node").unwrap().averages(column, Range::Hour, end_s);
        // The agent may have taken another sample between printing and stopping.
        let mut pairs = expected.iter().zip(&averages);
        assert!(pairs.all(|(printed, read)| printed.is_none() || printed == read), "{averages:?}");
        agent.restart();
        assert!(!file.with_extension("damaged").exists());
    }
}

#[test]
fn realm_of_0_3_keeps_its_options_rules_and_secret() {
    let mut agent = agent_with_data_of(RELEASE_0_3);
    agent.restart();

    let mut realms = agent.run_cli(&["realm", "list", "--json"]).assert_exit(0).json();

    // They follow from the web UI's address, and the release ran without one.
    realms[0]["redirect_urls"] = json!([]);
    assert_eq!(realms[0]["has_secret"], true);
    assert_has_fields(&realms, &printed(RELEASE_0_3, "realms.json"));
}
