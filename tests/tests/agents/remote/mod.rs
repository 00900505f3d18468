//! The CLI on a machine without an agent, against real agents over TLS.

mod certificates;
mod targets;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use peerage_tests::clients::laptop::{Laptop, create_admin_token, fingerprint_of, url_of};
use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::helper::HelperProcess;
use peerage_tests::wait::{SOON, until};
use peerage_tests::{Agent, Fleet, ProcessOutput};
use serde_json::json;

const LOGINS: &str = ".config/peerage/logins.json";

/// Starts a cluster of one node.
fn start_cluster(agent: Agent) -> Fleet {
    Fleet::create_from_agents(vec![agent])
}

#[test]
fn login_serves_calls_forwarding_streams_consoles_and_downloads_until_logout() {
    let mut fleet = Fleet::create(2);
    let _helper = HelperProcess::start_for_agent(&fleet[1], "[shell]\n");
    let laptop = Laptop::default();
    laptop.run("status").assert_exit(5).assert_stderr_contains(&["peerage login URL"]);

    let token = create_admin_token(&fleet[0]);
    fleet.wait_converged();
    let url = url_of(&fleet[0]);
    let mut login = TerminalSession::spawn(laptop.command(&format!("login {url}")));
    login.expect(&fingerprint_of(&fleet[0])).expect("[y/N]").type_text("y\n");
    login.expect("API token: ").type_text(&format!("{token}\n"));
    let shown = login.read_until("commands now go to");
    assert!(shown.contains("ada") && !shown.contains(&token), "{shown}");
    login.expect_exit(0);
    let mode = |path| fs::metadata(laptop.path(path)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(LOGINS), mode(".config/peerage")), (0o600, 0o700));

    let mut status = TerminalSession::spawn(laptop.command("status"));
    status.expect(&format!("using {url} (saved login)")).expect("Connection").expect_exit(0);
    let forwarded = || laptop.run("--node pve-2 status --json");
    let forwarded = until("pve-2 knows the token", SOON, forwarded, |output| output.code == 0);
    assert_eq!(forwarded.json()["node"]["name"], "pve-2");
    laptop.run("backup cluster.peerage").assert_exit(0);

    let mut shell = TerminalSession::spawn(laptop.command("node shell pve-2"));
    shell.expect("connected to").type_text("echo $((6 * 7))x; exit 3\n").expect("42x");
    shell.expect_exit(3);

    // The stream resumes over a new connection.
    let mut events = TerminalSession::spawn(laptop.command("settings watch app/"));
    for value in ["first", "second"] {
        let mut count = 0;
        let write = || {
            count += 1;
            laptop.run(&format!("settings set app/{value} n={count}")).assert_exit(0);
            events.shows_within(&format!("app/{value}"), std::time::Duration::from_millis(500))
        };
        until("the change is streamed", SOON, write, |is_shown| *is_shown);
        if value == "first" {
            fleet[0].stop();
            fleet[0].restart();
        }
    }

    let mut completion = laptop.command("-- peerage node show pve");
    let complete = || ProcessOutput::run(completion.env("COMPLETE", "fish"), "").stdout;
    until("the names are completed", SOON, complete, |names| names.contains("pve-2"));
    assert!(!fleet[0].log_tail().contains(&token));

    fleet[0].kill();
    laptop.run("status").assert_exit(5).assert_stderr_contains(&["cannot connect to", &url]);
    laptop.run("logout").assert_exit(0).assert_stderr_contains(&["stays valid"]);
    assert!(!laptop.path(LOGINS).exists());
    laptop.run("logout").assert_exit(3);
}

#[test]
fn revoked_expired_and_narrow_tokens_are_explained_and_never_printed() {
    let fleet = start_cluster(Agent::new("pve-1"));
    let agent = &fleet[0];
    let token = create_admin_token(agent);
    let add_token = |options: &str| {
        let line = format!("token add {options} --user ada");
        let output = agent.run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0);
        output.stdout.trim().to_owned()
    };
    let laptop = Laptop::default();
    let url = url_of(agent);
    let assert_hidden = |output: &ProcessOutput| {
        assert!(!format!("{output:?}").contains(&token[8..40]), "{output:?}");
    };

    for line in [
        format!("login {token}"),
        format!("login {url} {token}"),
        format!("login {url} --token={token}"),
        format!("login {url} --fingerprint {token}"),
        format!("login https://ada:{token}@127.0.0.1"),
    ] {
        assert_hidden(&laptop.run(&line).assert_exit(2));
    }
    laptop.log_in(agent, "my password").assert_exit(2);
    assert_hidden(&laptop.log_in(agent, &token[..token.len() - 3]).assert_exit(4));
    assert!(!laptop.path(LOGINS).exists());

    laptop.log_in(agent, &add_token("narrow --scope GuestOperator@/")).assert_exit(0);
    laptop.run("guest list").assert_exit(0);
    laptop.run("settings set app/x n=1").assert_exit(4);

    laptop.log_in(agent, &format!(" {token}\r\n")).assert_exit(0);
    laptop.run("settings set app/x n=1").assert_exit(0);
    assert_eq!(agent.document_fields("app/x"), json!({"n": 1}));
    agent.run_cli(&["token", "remove", "laptop"]).assert_exit(0);
    let refused = laptop.run("status").assert_exit(4);
    assert_hidden(refused.assert_stderr_contains(&[&format!("peerage login {url}")]));

    let short_lived = add_token("short --scope read --expires 1s");
    let log_in = || laptop.log_in(agent, &short_lived);
    until("the token expires", SOON, log_in, |output| output.code == 4)
        .assert_stderr_contains(&["expired"]);

    fs::write(laptop.path(LOGINS), format!("{{\"logins\": \"{token}\"}}")).unwrap();
    assert_hidden(laptop.run("status").assert_exit(1).assert_stderr_contains(&["damaged"]));
    fs::set_permissions(laptop.path(LOGINS), fs::Permissions::from_mode(0o644)).unwrap();
    laptop.run("status").assert_exit(4).assert_stderr_contains(&["chmod 600"]);
}

#[cfg(feature = "system")]
mod system {
    use std::net::TcpListener;

    use peerage_tests::binary::LATEST_RELEASE;
    use peerage_tests::report_skip;

    use super::*;
    use crate::system::versions::old_binary;

    #[test]
    fn login_works_over_ipv6() {
        if TcpListener::bind("[::1]:0").is_err() {
            return report_skip("there is no IPv6 on loopback");
        }
        let fleet = start_cluster(Agent::new("pve-1").with_listen_host("[::1]"));
        let address = url_of(&fleet[0]).replace("https://127.0.0.1", "[::1]");
        let laptop = Laptop::default();
        let line = format!("login {address} --fingerprint {}", fingerprint_of(&fleet[0]));
        ProcessOutput::run(&mut laptop.command(&line), &create_admin_token(&fleet[0]))
            .assert_exit(0);
        assert!(laptop.run("status").assert_exit(0).stdout.contains(&format!("https://{address}")));
    }

    #[test]
    fn older_version_serves_a_laptop() {
        let old = Agent::new("pve-2").with_binary(&old_binary(LATEST_RELEASE));
        let fleet = Fleet::create_from_agents(vec![Agent::new("pve-1"), old]);
        let _helper = HelperProcess::start_for_agent(&fleet[0], "[shell]\n");
        let laptop = Laptop::logged_in(&fleet[1]);
        for line in
            ["status", "node list", "guest list", "task list", "settings set app/x n=1 --wait all"]
        {
            laptop.run(line).assert_exit(0);
        }
        assert_eq!(laptop.run("node shell pve-1 -- echo hi").assert_exit(0).stdout, "hi\n");
    }

    mod long {}
}
