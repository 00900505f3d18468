//! `settings apply` takes whatever `settings export` prints, however large it is.

use peerage_tests::Agent;
use serde_json::json;

fn start_cluster() -> Agent {
    let agent = Agent::start("pve-1");
    agent.create_cluster("lab");
    agent
}

#[test]
fn small_file_with_an_overlong_name_writes_nothing() {
    let agent = start_cluster();
    let file = json!([
        {"path": "app/a", "fields": {"size": 1}},
        {"path": "storage/x", "fields": {"n".repeat(200): 1}},
    ]);
    let output = agent.run_cli_with_stdin(&["settings", "apply", "--file", "-"], &file.to_string());
    assert!(output.code != 0 && !output.stderr.contains("parts"), "{}", output.stderr);
    assert_eq!(agent.documents(), json!([]));
}

#[cfg(feature = "system")]
mod long {
    use std::fs;

    use serde_json::Value;

    use super::*;

    #[test]
    fn more_documents_than_fit_into_one_commit_are_applied_without_a_flag() {
        let agent = start_cluster();
        let document = |n| json!({"path": format!("items/{n}"), "fields": {"n": n}});
        let file = Value::from_iter((0..17_000).map(document)).to_string();

        assert_eq!(apply(&agent, &file, &[]), json!([17_000, 0, 0]));
    }

    #[test]
    fn export_above_the_request_limit_is_applied_without_a_flag() {
        let (old, new) = (start_cluster(), start_cluster());
        for n in 0..18 {
            old.set_fields(&format!("logs/{n}"), json!({"text": "x".repeat(1_000_000)}));
        }
        new.set_fields("logs/stale", json!({"a": 1}));
        let export = old.run_cli(&["settings", "export"]).assert_exit(0).stdout;

        assert_eq!(apply(&new, &export, &["--prune", "logs"]), json!([18, 0, 1]));

        assert!(new.documents() == old.documents());
    }

    fn apply(agent: &Agent, text: &str, options: &[&str]) -> Value {
        let file = agent.temp_file_path("settings.json");
        fs::write(&file, text).unwrap();
        let words = ["settings", "apply", "--json", "--file", file.to_str().unwrap()];
        let applied = agent.run_cli(&[&words, options].concat()).assert_exit(0).json();
        json!([applied["changed"], applied["unchanged"], applied["removed"]])
    }
}
