//! Finding out what happened to a guest: its tasks, and its log.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use peerage_tests::Agent;
use peerage_tests::clients::https::request_with_token;
use peerage_tests::helper::HelperProcess;
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use super::{fleet_with_containers, run_cli_line, wait_for_guest};
use crate::monitor::tasks::{list_tasks, wait_for_task};

/// Creates a user with a role on a path, and returns their API token.
pub(super) fn token_with_role(agent: &Agent, user: &str, role: &str, path: &str) -> String {
    run_cli_line(agent, &format!("user add {user}")).assert_exit(0);
    run_cli_line(agent, &format!("grant add --to user:{user} --role {role} --path {path}"))
        .assert_exit(0);
    run_cli_line(agent, &format!("token create {user} --user {user} --scope all"))
        .assert_exit(0)
        .stdout
        .trim()
        .to_owned()
}

#[test]
fn stop_through_a_third_node_is_shown_after_restarts_and_with_its_node_dead() {
    let (mut fleet, _dockerd) = fleet_with_containers(&["web"]);
    fleet.push(Agent::start("pve-3"));
    fleet[2].join(&fleet[0].create_join_token(json!({}))).unwrap();
    fleet.wait_all_alive();
    wait_for_guest(&fleet[2], "web", Value::is_object);
    run_cli_line(&fleet[2], "guest stop pve-2/web").assert_exit(0);

    let row = wait_for_task(&fleet[0], "--action stop", "ok");
    assert_eq!(
        Vec::from_iter(row.as_object().unwrap().keys()),
        ["action", "id", "node", "status", "target", "time", "user"]
    );
    assert_eq!(
        [&row["node"], &row["action"], &row["target"]],
        ["pve-2", "guest.stop", "pve-2/docker:web"]
    );
    let show = |agent: &Agent| {
        run_cli_line(agent, &format!("task show {} --json", row["id"].as_str().unwrap()))
            .assert_exit(0)
            .json()
    };
    let task = show(&fleet[0]);
    assert!(
        task["via"] == "pve-3" && task["duration_ms"].is_u64() && task["output"] != "",
        "{task}"
    );

    fleet.iter_mut().for_each(|agent| assert!(agent.stop().success()));
    fleet[0].restart();
    fleet[2].restart();
    assert_eq!(wait_for_task(&fleet[0], "--action stop --on pve-2", "ok"), row);
    assert_eq!(show(&fleet[0]), task);
    run_cli_line(&fleet[0], "task list")
        .assert_exit(0)
        .assert_stderr_contains(&["pve-2 does not answer", "from a copy"]);

    fleet[1].restart();
    assert_eq!(list_tasks(&fleet[1], "--action stop"), [row]);
    assert!(run_cli_line(&fleet[1], "events").stdout.contains("requested to stop it"));
}

#[test]
fn task_that_a_crash_cuts_off_is_unknown_and_then_interrupted() {
    let (mut fleet, dockerd) = fleet_with_containers(&["web"]);
    dockerd.set_actions_blocked("web", true);
    let mut stop = fleet[1]
        .cli_command(&["guest", "stop", "pve-2/web"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    wait_for_task(&fleet[0], "--action stop", "running");
    let has_task = |agent: &Agent| {
        let files = std::fs::read_dir(agent.data().join("tasks")).unwrap().flatten();
        // A file with an extension has not been renamed yet, and does not survive the crash.
        files.filter(|it| it.path().extension().is_none()).any(|it| {
            std::fs::read(it.path())
                .is_ok_and(|bytes| bytes.windows(10).any(|it| it == b"guest.stop"))
        })
    };
    until("it is on both disks", LATER, || fleet.iter().all(has_task), |is_stored| *is_stored);
    fleet[1].kill();
    let _ = (stop.kill(), stop.wait());
    wait_for_task(&fleet[0], "--action stop", "unknown");
    fleet[1].restart();
    wait_for_task(&fleet[0], "--action stop", "interrupted");
    dockerd.set_actions_blocked("web", false);
}

#[test]
fn guest_log_is_followed_from_another_node_and_stays_text() {
    let (fleet, _dockerd) = fleet_with_containers(&["web"]);
    let mut follow = fleet[0]
        .cli_command(&["guest", "logs", "pve-2/web", "--follow"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (sender, lines) = std::sync::mpsc::channel();
    let stdout = BufReader::new(follow.stdout.take().unwrap());
    std::thread::spawn(move || {
        stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let first = lines.recv_timeout(LATER);
    run_cli_line(&fleet[0], "guest pause pve-2/web");
    let second = lines.recv_timeout(LATER);
    let _ = (follow.kill(), follow.wait());
    assert_eq!(first.unwrap(), "2026-01-02T03:04:05.000Z \\u{1b}[2J<b>web</b> started");
    assert!(second.unwrap().contains("pause"));
    assert_eq!(
        run_cli_line(&fleet[0], "guest logs pve-2/web --tail 1")
            .assert_exit(0)
            .stdout
            .lines()
            .count(),
        1
    );
    assert_eq!(
        run_cli_line(&fleet[0], "guest logs pve-2/web --since 2026-02-01T00:00:00Z")
            .assert_exit(0)
            .stdout,
        ""
    );
    run_cli_line(&fleet[0], "guest logs pve-2/web --tail many").assert_exit(2);
}

#[test]
fn only_administrator_reads_logs_and_users_see_only_their_tasks() {
    let (fleet, _dockerd) = fleet_with_containers(&["web", "db"]);
    let [admin, operator, auditor] = [
        ("ada", "Administrator", "/"),
        ("otto", "Operator", "/"),
        ("audrey", "Auditor", "/nodes/pve-2/guests/docker/web"),
    ]
    .map(|(user, role, path)| token_with_role(&fleet[0], user, role, path));
    fleet.wait_converged();
    let get =
        |token: &str, path: &str| request_with_token(&fleet[0], token, &format!("GET {path}"), "");
    for path in [
        "/api/v1/guests/pve-2/docker/web/log",
        "/api/v1/hosts/pve-2/log",
        "/guests/pve-2/docker/web/logs",
        "/nodes/pve-2/logs",
    ] {
        assert_eq!(
            [&admin, &operator, &auditor].map(|token| get(token, path).0 == 200),
            [true, false, false],
            "{path}"
        );
    }
    assert!(get(&admin, "/guests/pve-2/docker/web/logs").1.contains("[2J&lt;b&gt;web"));

    wait_for_guest(&fleet[0], "db", Value::is_object);
    run_cli_line(&fleet[0], "guest pause pve-2/web pve-2/db --yes").assert_exit(0);
    let page = get(&auditor, "/api/v1/tasks").1;
    assert!(page.matches("\"target\"").count() == 1 && page.contains("docker:web"), "{page}");
    let hidden = list_tasks(&fleet[0], "--action pause")
        .into_iter()
        .find(|it| it["target"] == "pve-2/docker:db")
        .unwrap();
    assert_eq!(get(&auditor, &format!("/api/v1/tasks/{}", hidden["id"].as_str().unwrap())).0, 404);
}

#[test]
fn tasks_and_metrics_name_nothing_that_a_deny_hides() {
    let (fleet, _dockerd) = fleet_with_containers(&["acme-db"]);
    let (agent, folder) = (&fleet[0], tempfile::TempDir::with_prefix("peerage-").unwrap());
    let _helper = HelperProcess::start_for_agent(
        agent,
        &format!("[storage]\nfolders = [{:?}]", folder.path()),
    );
    let token = token_with_role(agent, "aud", "Auditor", "/");
    let get = |path: &str| request_with_token(agent, &token, &format!("GET {path}"), "").1;
    agent.set_fields("storage/acme-vault", json!({"type": "dir", "path": folder.path().join("v"), "content": ["backup"], "nodes": ["pve-1"]}));
    agent.set_fields("network/acme-net", json!({"type": "bridge", "nodes": ["pve-1"]}));
    agent
        .run_cli_with_stdin(
            &["backup-schedule", "set", "--storage", "acme-vault", "--passphrase-stdin"],
            "x",
        )
        .assert_exit(0);
    run_cli_line(agent, "guest tag pve-2/acme-db --add prod").assert_exit(0);
    wait_for_task(agent, "--action cluster.backup", "ok");
    until("the storage has metrics", LATER, || get("/metrics"), |it| it.contains("acme-vault"));
    let tasks = list_tasks(agent, "");
    let tasks = tasks.iter().map(|it| format!("/api/v1/tasks/{}", it["id"].as_str().unwrap()));
    let paths =
        Vec::from_iter(tasks.chain(["/metrics", "/api/v1/backup-schedule"].map(String::from)));
    let naming =
        || Vec::from_iter(paths.iter().map(|it| get(it)).filter(|it| it.contains("acme-")));
    assert!(naming().len() >= 6, "{:?}", naming());

    for path in [
        "/nodes/pve-2/guests/docker/acme-db",
        "/settings/storage/acme-vault",
        "/settings/network/acme-net",
    ] {
        run_cli_line(
            agent,
            &format!("grant add --to user:aud --role Auditor --path {path} --deny"),
        )
        .assert_exit(0);
    }
    assert_eq!(naming(), [""; 0]);
}

#[test]
fn permission_that_matches_nothing_gets_a_warning_and_a_mark() {
    let (fleet, _dockerd) = fleet_with_containers(&["web"]);
    let admin = |line: &str| run_cli_line(&fleet[0], line).assert_exit(0);
    admin("user add ada");
    admin("grant add --to user:ada --role Auditor --path /nodes/pve-2/guests/web --deny");
    assert!(admin("grant list").stdout.contains("/nodes/pve-2/guests/docker/web "));
    for (path, likely) in [
        ("/nodes/pve-2/guests/dokcer/web", "/nodes/pve-2/guests/docker/web?"),
        ("/settings/storge", "/settings/storage?"),
    ] {
        run_cli_line(&fleet[0], &format!("grant add --user ada --role Auditor {path} --deny"))
            .assert_exit(2)
            .assert_stderr_contains(&[likely]);
    }
    admin("grant add --user ada --role Auditor /settings/storage/planned --deny");
    admin("grant add --to user:ada --role Auditor --path /settings/storge")
        .assert_stderr_contains(&["did you mean /settings/storage?"]);
    admin("grant add --to user:ada --role Auditor --path /settings/app");
    assert_eq!(admin("grant list").stdout.matches("(matches nothing)").count(), 3);
    fleet[0].set_fields("app/shop", json!({"port": 80}));
    assert_eq!(admin("grant list").stdout.matches("(matches nothing)").count(), 2);
}
