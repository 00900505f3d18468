//! Which agent a command goes to, and which commands stay on their own host.

use std::fs;

use peerage_tests::clients::laptop::{Laptop, create_admin_token, fingerprint_of, url_of};
use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::{Agent, ProcessOutput};

use super::{LOGINS, start_cluster};

fn run_with(laptop: &Laptop, variables: &[(&str, &str)], line: &str) -> ProcessOutput {
    ProcessOutput::run(laptop.command(line).envs(variables.iter().copied()), "")
}

#[track_caller]
fn reached_node(laptop: &Laptop, variables: &[(&str, &str)]) -> String {
    let status = run_with(laptop, variables, "status --json").assert_exit(0);
    assert_eq!(status.stderr, "", "a script gets no banner");
    status.json()["node"]["name"].as_str().unwrap().to_owned()
}

#[test]
fn variables_and_logins_select_a_cluster_but_a_login_does_not_redirect_a_node() {
    let north = start_cluster(Agent::new("north"));
    let mut south = start_cluster(Agent::new("south"));
    let laptop = Laptop::default();
    let token = create_admin_token(&north[0]);
    let north_url = url_of(&north[0]);
    let fingerprint = fingerprint_of(&north[0]);
    let url = ("PEERAGE_URL", north_url.as_str());
    let variables = [url, ("PEERAGE_TOKEN", &token), ("PEERAGE_FINGERPRINT", &fingerprint)];

    assert_eq!(reached_node(&laptop, &variables), "north");
    assert!(!laptop.path(LOGINS).exists());
    run_with(&laptop, &variables[..2], "status")
        .assert_exit(4)
        .assert_stderr_contains(&[&fingerprint]);
    run_with(&laptop, &[url], "status").assert_exit(2).assert_stderr_contains(&["no token"]);

    // The last login is the current one, and its token is not offered to another URL.
    laptop.log_in(&south[0], &create_admin_token(&south[0])).assert_exit(0);
    run_with(&laptop, &[url], "status").assert_exit(2);
    run_with(&laptop, &variables[1..2], "status").assert_exit(2);
    laptop.log_in(&north[0], &token).assert_exit(0);
    assert_eq!(reached_node(&laptop, &[]), "north");
    laptop.run(&format!("login {}", url_of(&south[0]))).assert_exit(0);
    assert_eq!(reached_node(&laptop, &[]), "south");
    assert_eq!(reached_node(&laptop, &[url]), "north");
    laptop.run("logout").assert_exit(0);
    laptop.run("status").assert_exit(5);
    laptop.run(&format!("login {north_url}")).assert_exit(0);

    let socket = south[0].socket();
    let socket_variable = ("PEERAGE_SOCKET", socket.to_str().unwrap());
    assert_eq!(reached_node(&laptop, &[socket_variable]), "south");
    run_with(&laptop, &[url, socket_variable], "status").assert_exit(2);
    let flagged =
        run_with(&laptop, &[url], &format!("--socket {} status --json", socket.display()));
    assert_eq!(flagged.assert_exit(0).json()["node"]["name"], "south");

    // The machine becomes the node `south`.
    laptop.configure(&format!("socket = {socket:?}\ndata_dir = {:?}\n", south[0].data()));
    let login = laptop.run(&format!("login {north_url}")).assert_exit(0);
    login.assert_stderr_contains(&["still go to the agent"]);
    assert_eq!(reached_node(&laptop, &[]), "south");
    assert_eq!(reached_node(&laptop, &[url]), "north");
    TerminalSession::spawn(laptop.command("status")).expect("using the agent on this host");
    south[0].stop();
    laptop.run("status").assert_exit(5).assert_stderr_contains(&["no agent runs here"]);
}

#[test]
fn commands_for_the_local_host_are_refused_and_say_where_to_run() {
    let fleet = start_cluster(Agent::new("pve-1"));
    let laptop = Laptop::logged_in(&fleet[0]);
    let before = fleet[0].status();
    for name in ["helper.toml", "100.conf"] {
        fs::write(laptop.path(name), "").unwrap();
    }

    for line in [
        "create other",
        "join peerage1-x",
        "reconnect peerage1-x",
        "leave --force",
        "reset --identity --yes",
        "restore cluster.peerage --yes",
        "setup --dry-run",
        "helper allow vms --yes --config helper.toml",
        "device add gpu 01:00 --config helper.toml",
        "guest adopt web --config helper.toml",
        "guest import 100.conf --config helper.toml",
    ] {
        let refused = laptop.run(line);
        assert_eq!(refused.code, 4, "{line}: {refused:?}");
        refused.assert_stderr_contains(&[
            &url_of(&fleet[0]),
            "run it as root on",
            "peerage logout",
        ]);
    }
    assert_eq!(fs::read(laptop.path("helper.toml")).unwrap(), b"");
    let after = fleet[0].status();
    assert_eq!((&after["node"], &after["datacenter"]), (&before["node"], &before["datacenter"]));

    // The doctor does not take this machine's configuration for the node's.
    let config = fs::read_to_string(laptop.path("peerage.toml")).unwrap();
    laptop.configure(&format!("{config}listen = 'nonsense'\n"));
    let report = laptop.run("doctor --json").stdout;
    assert!(report.contains("pve-1") && !report.contains("nonsense"), "{report}");
}
