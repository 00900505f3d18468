//! Tests of the commands that read and write the settings.

mod options;
mod sections;
mod stored_only;
mod trials;

use peerage_api::Exit;
use peerage_api::settings::{ListConflicts, SetFields};
use peerage_cli::Terminal;
use serde_json::{Value, json};

use super::agent::Agent;
use super::{CliOutput, DEADLINE, run_cli_on_socket};

#[tokio::test]
async fn settings_are_set_read_and_unset() {
    let agent = Agent::start().await;
    let output = agent.run_cli("settings set storages/nas1 server=10.0.0.5").await;
    assert_eq!(output.exit, Exit::Refused, "a standalone node has no settings");
    assert!(output.err.contains("peerage create NAME"), "{output:?}");
    agent.run_cli_ok("create lab").await;

    let output =
        agent.run_cli("settings set storages/nas1 server=10.0.0.5 size=8 tags=[\"a\"]").await;
    assert_eq!((output.exit, output.out.as_str()), (Exit::Done, ""));
    assert_eq!(agent.run_cli("settings get storages/nas1 server").await.out, "10.0.0.5\n");
    assert_eq!(
        agent.run_cli("settings get storages/nas1 server --json").await.out,
        "\"10.0.0.5\"\n"
    );
    assert_eq!(agent.run_cli("settings get storages/nas1 tags").await.out, "[\"a\"]\n");
    let shown = agent.run_cli("settings get storages/nas1").await.out;
    assert_eq!(shown, "server  10.0.0.5\nsize    8\ntags    [\"a\"]\n");
    assert_eq!(agent.run_cli("settings list").await.out.lines().next(), Some("storages/nas1"));
    assert_eq!(agent.run_cli("settings list --json nothing/").await.json(), json!([]));
    let full = agent.run_cli("settings list --full --json").await.json();
    let stamp = full[0]["meta"]["size"]["stamp"].as_str().unwrap();
    assert_eq!(full[0]["meta"]["size"]["writer"], "pve-1");

    assert_eq!(agent.run_cli("settings get storages/nas1 color").await.exit, Exit::NotFound);
    assert_eq!(agent.run_cli("settings get storages/nas2").await.exit, Exit::NotFound);
    agent.run_cli_ok("settings unset storages/nas1 tags").await;
    assert_eq!(agent.run_cli("settings get storages/nas1 tags").await.exit, Exit::NotFound);
    assert_eq!(agent.run_cli("settings unset storages/nas1").await.exit, Exit::Done);
    assert_eq!(agent.run_cli("settings get storages/nas1").await.exit, Exit::NotFound);

    let history = agent.run_cli("settings history storages/nas1 --json").await.json();
    let removed: Vec<&Value> = history.as_array().unwrap().iter().map(|e| &e["removed"]).collect();
    assert_eq!(removed, [true, false, false]);
    assert_eq!(history[2]["stamp"], stamp);
    agent.run_cli_ok(&format!("settings revert storages/nas1 {stamp}")).await;
    assert_eq!(agent.run_cli("settings get storages/nas1 size").await.out, "8\n");
}

#[tokio::test]
async fn wait_timeout_exits_with_6_and_names_missing_nodes() {
    let (agent, other) = Agent::start_pair().await;
    other.stop().await;
    let output = agent.run_cli("settings set a x=1 --wait all --timeout 50ms").await;
    assert_eq!(output.exit, Exit::NotReached);
    assert!(output.err.contains("not yet on pve-2"), "{output:?}");
    let output = agent.run_cli("settings set a x=2 --wait majority --timeout 50ms --json").await;
    assert_eq!(output.exit, Exit::NotReached);
    assert_eq!(output.json()["wait"]["missing"], json!(["pve-2"]));
    let error: Value = serde_json::from_str(&output.err).unwrap();
    assert_eq!(error["code"], "not_reached");
    assert_eq!(agent.run_cli("settings get a x").await.out, "2\n", "it is done here all the same");
}

/// A write that changes nothing must still be confirmed by the other nodes, or a repeated command
/// with `--wait` would time out.
#[tokio::test]
async fn no_op_write_satisfies_wait_all() {
    let (agent, _other) = Agent::start_pair().await;
    let file = r#"[{"path": "a", "fields": {"x": 1}}, {"path": "b", "fields": {}}]"#;
    for _ in 0..2 {
        let output = agent.run_cli("settings set a x=1 --wait all").await;
        assert_eq!(output.exit, Exit::Done, "{output:?}");
        let apply = "settings apply -f - --wait all";
        let output = agent.run_cli_with_input(apply, file, Terminal::default()).await;
        assert_eq!(output.exit, Exit::Done, "{output:?}");
    }
    let output =
        agent.run_cli_with_input("settings apply -f - --wait all", "[]", Terminal::default()).await;
    assert_eq!(output.exit, Exit::Done, "{output:?}");
}

#[tokio::test]
async fn export_can_be_applied_and_writes_only_differences() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("settings set storages/nas1 server=10.0.0.5 size=8").await;
    agent.run_cli_ok("settings set dns domain=example.org").await;
    let exported = agent.run_cli("settings export").await.out;

    let output = agent
        .run_cli_with_input("settings apply -f - --json", &exported, Terminal::default())
        .await;
    assert_eq!(output.exit, Exit::Done, "{output:?}");
    let counts =
        |output: &CliOutput| ["changed", "unchanged", "removed"].map(|c| output.json()[c].clone());
    assert_eq!(counts(&output), [0, 2, 0]);
    assert_eq!(output.json()["paths"], json!([]));

    agent.run_cli_ok("settings set storages/nas1 size=9").await;
    agent.run_cli_ok("settings unset dns").await;
    let dry = "settings apply -f - --dry-run --json";
    let output = agent.run_cli_with_input(dry, &exported, Terminal::default()).await;
    assert_eq!(
        (counts(&output), &output.json()["dry_run"]),
        ([2, 0, 0].map(Value::from), &json!(true))
    );
    assert_eq!(
        agent.run_cli("settings get storages/nas1 size").await.out,
        "9\n",
        "nothing was written"
    );
    let output =
        agent.run_cli_with_input("settings apply -f -", &exported, Terminal::default()).await;
    let expected = "dns: changed\nstorages/nas1: changed\n2 documents changed, 0 unchanged\n";
    assert!(output.err.starts_with(expected), "{output:?}");
    assert_eq!(agent.run_cli("settings export").await.out, exported);

    let output = agent.run_cli_with_input("settings apply -f -", "3", Terminal::default()).await;
    assert_eq!(output.exit, Exit::Usage);
    assert!(output.err.contains("settings export"), "{output:?}");
    assert_eq!(agent.run_cli("settings apply -f /no/such/file").await.exit, Exit::Usage);
}

/// Checks that `apply` is atomic: the valid documents that precede the invalid one must not be
/// written either.
#[tokio::test]
async fn apply_with_one_invalid_document_writes_nothing() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("settings set a x=1").await;
    let deep = format!("{}1{}", "[".repeat(200), "]".repeat(200));
    for (wrong, names) in [
        (r#"{"path": "b//c", "fields": {}}"#.to_owned(), "b//c"),
        (r#"{"path": "b", "fields": {"": 1}}"#.to_owned(), "b"),
        (r#"{"path": "a", "fields": {"x": 3}}"#.to_owned(), "a is named twice"),
        (
            format!(r#"{{"path": "b", "fields": {{"x": {:?}}}}}"#, "x".repeat(1 << 20)),
            "b: its size",
        ),
        (format!(r#"{{"path": "b", "fields": {{"x": {deep}}}}}"#), ""),
    ] {
        for option in ["", " --dry-run"] {
            let file = format!(r#"[{{"path": "a", "fields": {{"x": 2}}}}, {wrong}]"#);
            let apply = format!("settings apply -f -{option}");
            let output = agent.run_cli_with_input(&apply, &file, Terminal::default()).await;
            assert_ne!(output.exit, Exit::Done, "{output:?}");
            assert!(output.err.contains(names), "{output:?}");
            assert_eq!(agent.run_cli("settings get a x").await.out, "1\n", "{names}");
        }
    }
}

#[tokio::test]
async fn prune_removes_unlisted_documents_below_the_prefix() {
    let agent = Agent::start_with_cluster().await;
    for path in ["keep/a", "web/a", "web/b", "web/c", "webmail"] {
        agent.run_cli_ok(&format!("settings set {path} x=1")).await;
    }
    let file = r#"[{"path": "web/a", "fields": {"x": 1}}, {"path": "web/d", "fields": {"x": 1}}]"#;
    let apply = "settings apply -f - --prune web --json";
    let output = agent.run_cli_with_input(apply, file, Terminal::default()).await.json();
    assert_eq!(
        (&output["changed"], &output["unchanged"], &output["removed"]),
        (&json!(1), &json!(1), &json!(2))
    );
    assert_eq!(output["paths"], json!(["web/d", "web/b", "web/c"]));
    let left = agent.run_cli("settings list --json").await.json();
    let paths: Vec<_> = left.as_array().unwrap().iter().map(|d| d["path"].clone()).collect();
    assert_eq!(paths, ["keep/a", "web/a", "web/d", "webmail"]);
    for wrong in ["@member", ""] {
        let words = ["settings", "apply", "-f", "-", "--prune", wrong];
        let output = run_cli_on_socket(&agent.socket, &words, file, Terminal::default()).await;
        assert_ne!(output.exit, Exit::Done, "{output:?}");
    }
    assert_eq!(agent.run_cli("settings list --json").await.json().as_array().unwrap().len(), 4);
}

#[tokio::test]
async fn prune_also_removes_the_fields_that_the_file_lacks_except_secrets() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("settings set web/a x=1 added=2").await;
    agent.run_cli_ok("settings set web/a password=3 --secret").await;
    let file = r#"[{"path": "web/a", "fields": {"x": 1}}]"#;

    for (options, changed) in [("", 0), (" --prune web", 1), (" --prune web", 0)] {
        let apply = format!("settings apply -f - --json{options}");
        let output = agent.run_cli_with_input(&apply, file, Terminal::default()).await;
        assert_eq!(output.json()["changed"], changed, "{apply}");
    }
    let left = agent.run_cli_ok("settings get web/a").await.out;
    assert!(left.contains("password") && !left.contains("added"), "{left}");
}

#[tokio::test]
async fn prune_requires_permission_on_each_document() {
    let agent = Agent::start_with_cluster().await;
    for words in [
        "settings set storages/a x=1",
        "settings set storages/b x=1",
        "user add ada",
        "grant add --to user:ada --role SettingsEditor --path /settings/storages",
        "grant add --to user:ada --role SettingsEditor --path /settings/storages/b --deny",
    ] {
        agent.run_cli_ok(words).await;
    }
    let bearer = agent.create_bearer_header("t", "ada", "SettingsEditor@/settings").await;
    for line in ["POST /api/v1/apply?prune=storages", "POST /api/v1/apply?prune=storages&dry_run"] {
        let refused = agent.request_with_auth(line, &bearer, r#"{"documents": []}"#).await;
        assert!(refused.status == 403 && !refused.body.contains("storages/b"), "{refused:?}");
    }
    assert_eq!(agent.run_cli_ok("settings list --json").await.json().as_array().unwrap().len(), 2);
}

#[tokio::test]
#[ignore = "slow: `tests/run --system` runs it"]
async fn oversized_apply_can_be_written_in_parts() {
    let agent = Agent::start_with_cluster().await;
    let document =
        |n| json!({"path": format!("logs/{n}"), "fields": {"text": "x".repeat(900_000)}});
    let file = json!((0..20).map(document).collect::<Vec<_>>()).to_string();
    let too_many = "settings apply -f - --parts 20";
    let output = agent.run_cli_with_input(too_many, &file, Terminal::default()).await;
    assert_eq!(output.exit, Exit::Refused, "{}", output.err);
    assert!(output.err.contains("--parts"), "{}", output.err);
    let output = agent
        .run_cli_with_input("settings apply -f - --parts 7 --json", &file, Terminal::default())
        .await;
    assert_eq!(
        (output.json()["changed"].clone(), output.json()["paths"].as_array().unwrap().len()),
        (json!(20), 20)
    );
}

#[tokio::test]
async fn conflicts_show_both_edits_and_the_losing_change() {
    let (first, second) = Agent::start_pair().await;
    let set = |value: u32| SetFields {
        path: "storages/nas1".into(),
        set: [("size".to_owned(), json!(value)), ("by".to_owned(), json!(value % 2))].into(),
        ..SetFields::default()
    };
    // Write on both members at once until a conflict arises. There is none if one write replicates
    // before the other is made, so the loop retries.
    let contested = async {
        for value in (0..).step_by(2) {
            tokio::join!(first.call_as_root(set(value)), second.call_as_root(set(value + 1)));
            let settled = || async { first.call_as_root(ListConflicts {}).await.all().is_empty() };
            for _ in 0..100 {
                if !settled().await {
                    return;
                }
                tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            }
        }
    };
    tokio::time::timeout(DEADLINE, contested).await.expect("a conflict in time");
    let output = first.run_cli("settings conflicts").await;
    let shown =
        output.out.split_once("storages/nas1 size\n").map(|(_, rest)| rest).unwrap_or_default();
    assert!(shown.starts_with("  shows  "), "{output:?}");
    assert!(shown.contains("\n  lost   ") && shown.contains("with: set by="), "{output:?}");
    assert!(output.err.contains("to resolve one"), "{output:?}");
    let json = first.run_cli("settings conflicts --json").await.json();
    let lost =
        &json.as_array().unwrap().iter().find(|c| c["field"] == "size").unwrap()["losers"][0];
    assert_eq!(lost["change"]["set"]["size"], lost["value"]);
    assert_eq!(lost["change"]["set"].as_object().unwrap().len(), 2);
}

#[tokio::test]
async fn conflict_is_resolved_by_side_stamp_or_value() {
    let (first, second) = Agent::start_pair().await;
    for (take, holds) in [
        ("--take mine", json!(1)),
        ("--take theirs", json!(2)),
        ("--take 3", json!(3)),
        ("--take text", json!("text")),
    ] {
        first.run_cli_ok("settings set storages/nas1 size=1").await;
        first.inject_conflict(&second, "storages/nas1", "size", json!(2)).await;
        let conflicts = first.run_cli("settings conflicts --json").await.json();
        assert_eq!(conflicts.as_array().unwrap().len(), 1, "{conflicts}");
        first.run_cli_ok(&format!("settings resolve storages/nas1 size {take}")).await;
        assert_eq!(
            first.run_cli("settings get storages/nas1 size --json").await.json(),
            holds,
            "{take}"
        );
        assert_eq!(first.run_cli("settings conflicts --json").await.json(), json!([]), "{take}");
        first.run_cli_ok("settings unset storages/nas1").await;
    }
    let output = first.run_cli("settings resolve storages/nas1 size --take mine").await;
    assert_eq!(output.exit, Exit::NotFound, "{output:?}");

    first.run_cli_ok("settings set storages/nas1 size=1").await;
    first.inject_conflict(&second, "storages/nas1", "size", json!(2)).await;
    let conflict = first.run_cli("settings conflicts --json").await.json()[0].clone();
    let stamp = conflict["losers"][0]["stamp"].as_str().unwrap();
    first.run_cli_ok(&format!("settings resolve storages/nas1 size --stamp {stamp}")).await;
    let holds = first.run_cli("settings get storages/nas1 size --json").await.json();
    assert_eq!(holds, conflict["losers"][0]["value"]);
}

#[tokio::test]
async fn a_document_is_read_as_it_was_after_an_earlier_change() {
    let agent = Agent::start_with_cluster().await;
    for words in ["set a x=1 y=1", "set a x=2", "unset a y"] {
        agent.run_cli_ok(&format!("settings {words}")).await;
    }
    let history = agent.run_cli("settings history a --json").await.json();
    let stamps: Vec<&str> =
        history.as_array().unwrap().iter().map(|e| e["stamp"].as_str().unwrap()).collect();
    for (stamp, fields) in
        [(stamps[2], json!({"x": 1, "y": 1})), (stamps[1], json!({"x": 2, "y": 1}))]
    {
        let then = agent.run_cli(&format!("settings get a --at {stamp} --json")).await.json();
        assert_eq!(then["fields"], fields);
    }
    assert_eq!(agent.run_cli("settings get a --at nonsense").await.exit, Exit::NotFound);
}
