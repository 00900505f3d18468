//! Who may open a console, and when an open one ends.

use std::io::{Read as _, Write as _};
use std::net::Ipv4Addr;
use std::time::Instant;

use peerage_tests::clients::https::{HttpsStream, connect_https, request_with_token};
use peerage_tests::helper::HelperProcess;
use peerage_tests::programs::dockerd::Dockerd;
use peerage_tests::wait::{SOON, until};
use peerage_tests::{Agent, Fleet, ProcessOutput};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{
    self, ClientRequestBuilder, HandshakeError, Message, WebSocket,
};

use super::{fleet_with_shell, start_script, wait_until_gone};

const SHELL: &str = "hosts/pve-2/shell";
const CONTAINER: &str = "guests/pve-2/docker/web/console";

/// Runs a command line on the first node, and waits until the other has its changes.
#[track_caller]
fn run(fleet: &Fleet, line: &str) -> ProcessOutput {
    let output = fleet[0].run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0);
    fleet.wait_converged();
    output
}

fn create_token(fleet: &Fleet, name: &str, scope: &str) -> String {
    run(fleet, &format!("token create {name} --user ada --scope {scope}")).stdout.trim().to_owned()
}

fn bearer(token: &str) -> (&'static str, String) {
    ("Authorization", format!("Bearer {token}"))
}

/// Signs in as ada, and returns the header with her session.
fn sign_in(fleet: &Fleet) -> (&'static str, String) {
    fleet[0]
        .run_cli_with_stdin(
            &["user", "passwd", "ada", "--password-stdin"],
            "violet tram under cheese\n",
        )
        .assert_exit(0);
    fleet.wait_converged();
    let (mut stream, form) = (
        connect_https(&fleet[0], Ipv4Addr::LOCALHOST).unwrap(),
        "name=ada&password=violet+tram+under+cheese",
    );
    let head = "POST /sign-in HTTP/1.0\r\nHost: localhost\r\nContent-Type: application/x-www-form-urlencoded";
    write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{form}", form.len()).unwrap();
    let mut response = String::new();
    let _ = stream.read_to_string(&mut response);
    let cookie = response.lines().find_map(|it| it.strip_prefix("set-cookie: ")?.split(';').next());
    ("Cookie", cookie.expect(&response).to_owned())
}

/// A client that follows the guide's description of the protocol.
struct ApiConsole(WebSocket<HttpsStream>);

impl ApiConsole {
    /// Asks for a console that runs `cat`. The error is the HTTP status of a refused handshake.
    fn request(agent: &Agent, path: &str, headers: &[(&str, String)]) -> Result<Self, u16> {
        let request = ClientRequestBuilder::new(
            format!("wss://localhost:4748/api/v1/{path}").parse().unwrap(),
        );
        let request = headers
            .iter()
            .fold(request, |request, (name, value)| request.with_header(*name, value));
        match tungstenite::client(request, connect_https(agent, Ipv4Addr::LOCALHOST).unwrap()) {
            Ok((mut socket, _)) => {
                socket
                    .send(Message::text(json!({"type": "open", "command": ["cat"]}).to_string()))
                    .unwrap();
                Ok(Self(socket))
            }
            Err(HandshakeError::Failure(tungstenite::Error::Http(response))) => {
                Err(response.status().as_u16())
            }
            Err(error) => panic!("{error}"),
        }
    }

    #[track_caller]
    fn open_shell(agent: &Agent, credential: (&str, String)) -> Self {
        let mut console = Self::request(agent, SHELL, &[credential]).unwrap();
        assert_eq!(console.next_control()["type"], "opened");
        console
    }

    #[track_caller]
    fn next_control(&mut self) -> Value {
        let deadline = Instant::now() + SOON;
        while Instant::now() < deadline {
            if let Message::Text(text) = self.0.read().unwrap()
                && !text.contains("keepalive")
            {
                return serde_json::from_str(&text).unwrap();
            }
        }
        panic!("the console stays open");
    }
}

#[test]
fn shell_needs_its_own_entry_in_the_allowlist_for_as_long_as_it_runs() {
    let (fleet, mut helper) = fleet_with_shell();
    let (cli, pid) = start_script(&fleet[0], "sleep 600");
    helper.set_allowlist("[guests]\npower = ['docker']\n[consoles]\nengines = ['docker']\n");
    let remedy = ["`peerage helper allow shell`"];
    ProcessOutput::from(cli.wait_with_output().unwrap())
        .assert_exit(255)
        .assert_stderr_contains(&remedy);
    wait_until_gone(&pid);
    fleet[0].run_cli(&["node", "shell", "pve-2"]).assert_exit(4).assert_stderr_contains(&remedy);

    let file = fleet[1].temp_file_path("helper.toml");
    fleet[1]
        .run_cli(&["helper", "allow", "shell", "--config", file.to_str().unwrap()])
        .assert_exit(0)
        .assert_stderr_contains(&["every member of the cluster has root on this host"]);
    fleet[0].run_cli(&["node", "shell", "pve-2", "true"]).assert_exit(0);
    helper.kill();
    fleet[0]
        .run_cli(&["node", "shell", "pve-2"])
        .assert_exit(4)
        .assert_stderr_contains(&["helper does not run"]);
}

#[test]
fn operators_and_tokens_inherit_no_console() {
    let (fleet, _helper) = fleet_with_shell();
    run(&fleet, "user add ada");
    let session = sign_in(&fleet);
    let assert_refused = |credential: (&str, String)| {
        for path in [SHELL, CONTAINER] {
            assert_eq!(
                ApiConsole::request(&fleet[0], path, std::slice::from_ref(&credential)).err(),
                Some(403)
            );
        }
    };
    for role in ["GuestOperator", "Operator"] {
        run(&fleet, &format!("grant add --to user:ada --role {role} --path /"));
    }
    assert_refused(session.clone());
    run(&fleet, "grant add --to user:ada --role Administrator --path /");
    ApiConsole::open_shell(&fleet[0], session);
    assert_refused(bearer(&create_token(&fleet, "all", "all")));
    let token = create_token(&fleet, "admin", "Administrator@/");
    run(&fleet, "grant add --to token:admin --role Administrator --path /");
    assert_refused(bearer(&token));
    assert_eq!(ApiConsole::request(&fleet[0], SHELL, &[]).err(), Some(401));
}

#[test]
fn console_ends_with_its_session_its_token_or_its_permission() {
    let (fleet, _helper) = fleet_with_shell();
    run(&fleet, "user add ada");
    run(&fleet, "role add shell node.shell");
    run(&fleet, "grant add --to user:ada --role shell --path /nodes/pve-2");
    for (credential, withdrawal) in [
        (sign_in(&fleet), "user sign-out ada"),
        (bearer(&create_token(&fleet, "first", "shell@/")), "token remove first"),
        (
            bearer(&create_token(&fleet, "second", "shell@/")),
            "grant add --to user:ada --role Operator --path / --deny",
        ),
    ] {
        let consoles = Vec::from_iter(
            fleet.iter().map(|agent| ApiConsole::open_shell(agent, credential.clone())),
        );
        run(&fleet, withdrawal);
        for mut console in consoles {
            let end = console.next_control();
            assert!(
                end["code"] == "unauthenticated" || end["code"] == "forbidden",
                "{withdrawal}: {end}"
            );
        }
    }
}

/// See nomad 13832.
#[test]
fn websocket_from_another_origin_is_refused() {
    let agent =
        Agent::new("pve-2").env("PEERAGE_WEB_TRUSTED_ORIGINS", "https://dc.example.org:8443");
    let fleet = Fleet::create_from_agents(vec![agent]);
    run(&fleet, "user add ada");
    run(&fleet, "grant add --to user:ada --role Administrator --path /");
    let session = sign_in(&fleet);
    let refusal = |origin: &str| {
        ApiConsole::request(&fleet[0], SHELL, &[session.clone(), ("Origin", origin.to_owned())])
            .err()
    };
    assert_eq!(
        [refusal("https://localhost:4748"), refusal("https://dc.example.org:8443")],
        [None; 2]
    );
    for origin in
        ["https://localhost:8006", "http://localhost:4748", "https://dc.example.org", "null"]
    {
        assert_eq!(refusal(origin), Some(403), "{origin}");
    }
}

#[test]
fn container_needs_the_allowlist_and_unless_it_is_isolated_both_permissions_of_a_shell() {
    // The agent may use this engine by itself, and its containers do not say how they are isolated.
    let dockerd = Dockerd::with_containers(&["web"]);
    let fleet = Fleet::create_from_agents(vec![Agent::new("pve-1"), dockerd.create_agent("pve-2")]);
    until(
        "it is listed",
        SOON,
        || fleet[0].run_cli(&["guest", "show", "pve-2/web"]).code,
        |code| *code == 0,
    );
    let mut allowlist =
        format!("[guests]\npower = ['docker']\nat.docker = {:?}\n", dockerd.socket());
    let helper = HelperProcess::start_for_agent(&fleet[1], &allowlist);
    for (remedy, entry) in
        [("allow consoles", "[consoles]\nengines = ['docker']\n"), ("allow shell", "[shell]\n")]
    {
        fleet[0]
            .run_cli(&["guest", "exec", "pve-2/web", "id"])
            .assert_exit(255)
            .assert_stderr_contains(&[remedy]);
        allowlist += entry;
        helper.set_allowlist(&allowlist);
    }
    let refusal = fleet[0].run_cli(&["guest", "passwd", "pve-2/web", "root"]);
    refusal.assert_exit(4).assert_stderr_contains(&["passwd USER"]);
    run(&fleet, "user add ada");
    run(&fleet, "role add console guest.console guest.audit");
    run(&fleet, "grant add --to user:ada --role console --path /");
    let error =
        ApiConsole::request(&fleet[0], CONTAINER, &[sign_in(&fleet)]).unwrap().next_control();
    assert!(error["hint"].as_str().unwrap().contains("node.shell"), "{error}");
    assert!(!dockerd.requested_paths().iter().any(|path| path.contains("exec")));
}

#[test]
fn only_the_console_page_has_the_looser_policy_and_it_names_a_missing_library() {
    let libraries = tempfile::tempdir().unwrap();
    let agent =
        Agent::new("pve-2").env("PEERAGE_WEB_LIBRARIES", libraries.path().to_str().unwrap());
    let fleet = Fleet::create_from_agents(vec![agent]);
    run(&fleet, "user add ada");
    run(&fleet, "role add shell node.shell node.audit member.audit");
    run(&fleet, "grant add --to user:ada --role shell --path /");
    let token = create_token(&fleet, "shell", "shell@/");
    let get = |path: &str| request_with_token(&fleet[0], &token, &format!("GET {path}"), "");
    let page = get("/nodes/pve-2/shell").1;
    assert!(
        page.contains("style-src 'unsafe-inline'") && page.contains("script-src 'self';"),
        "{page}"
    );
    assert!(!get("/nodes/pve-2").1.contains("unsafe-inline"));
    // This machine can have the distribution's xterm.js.
    let script = "/libraries/xterm/0/lib/xterm.js";
    assert_eq!(page.contains("npm install --prefix"), get(script).0 == 404, "{page}");

    for file in ["lib/xterm.js", "css/xterm.css", "../other.js"] {
        let path = libraries.path().join("node_modules/@xterm/xterm").join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "/* ours */").unwrap();
    }
    assert!(
        get("/nodes/pve-2/shell").1.contains("data-library")
            && get(script).1.ends_with("/* ours */")
    );
    assert_eq!(get("/libraries/xterm/0/%2e%2e/other.js").0, 404);
    let (status, error) = get(&format!("/api/v1/{SHELL}"));
    assert!(status == 400 && error.contains("guide proxies"), "{error}");
}

#[test]
fn consoles_leave_room_for_other_forwarded_requests() {
    let (fleet, _helper) = fleet_with_shell();
    run(&fleet, "user add ada");
    run(&fleet, "role add shell node.shell member.audit");
    run(&fleet, "grant add --to user:ada --role shell --path /");
    let token = create_token(&fleet, "shell", "shell@/");
    let consoles = Vec::from_iter(
        (0..20).map_while(|_| ApiConsole::request(&fleet[0], SHELL, &[bearer(&token)]).ok()),
    );
    assert_eq!(consoles.len(), 10);
    let get =
        |path: &str| request_with_token(&fleet[0], &token, &format!("GET /api/v1/{path}"), "");
    assert!(get(SHELL).1.contains("limit of consoles"));
    assert_eq!(get("nodes/pve-2/members").0, 200);
}

#[cfg(feature = "system")]
mod system {
    use peerage_tests::programs::faketime::libfaketime_path;

    use super::*;

    #[test]
    fn only_a_console_in_use_outlasts_the_idle_timeout_of_its_session() {
        let agent = Agent::new("pve-2").with_fake_clock(&libfaketime_path());
        let fleet = Fleet::create_from_agents(vec![agent]);
        let _helper = HelperProcess::start_for_agent(&fleet[0], "[shell]\n");
        run(&fleet, "user add ada");
        run(&fleet, "grant add --to user:ada --role Administrator --path /");
        let session = sign_in(&fleet);
        let [mut used, mut idle] =
            [(); 2].map(|()| ApiConsole::open_shell(&fleet[0], session.clone()));
        for offset in ["+40m", "+80m"] {
            fleet[0].set_clock_offset(offset);
            used.0.send(Message::text(r#"{"type": "activity"}"#)).unwrap();
            used.0.send(Message::binary(&b"\0x"[..])).unwrap();
            while !used.0.read().unwrap().is_binary() {}
        }
        assert_eq!(idle.next_control()["code"], "unauthenticated");
        used.0.send(Message::text(r#"{"type": "eof"}"#)).unwrap();
        assert_eq!(used.next_control()["type"], "exit");
    }
}
