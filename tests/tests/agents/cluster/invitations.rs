//! Invitation tokens leak through shell history and the process list.
//!
//! `peerage join TOKEN` exposes the token to every user of the host and leaves it in the shell
//! history. So tokens are single-use by default, and `peerage agent --join TOKEN` removes the token
//! from its command line.

use std::fs;

use peerage_tests::wait::LATER;
use peerage_tests::{Agent, Fleet, eventually};
use serde_json::{Value, json};

#[test]
fn invitation_is_single_use_by_default() {
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    let uses = |args: &[&str]| {
        let invitation =
            agent.run_cli(&[&["--json", "invite"], args].concat()).assert_exit(0).json();
        use_limit(&agent, &invitation)
    };
    assert_eq!(uses(&[]), json!(1));
    assert_eq!(uses(&["--uses", "3"]), json!(3));
    assert_eq!(uses(&["--uses", "any"]), json!(null));
    let posted = |body: Value| {
        let invitation = agent.client().post("invites", &body).unwrap();
        use_limit(&agent, &invitation)
    };
    assert_eq!(posted(json!({})), json!(1));
    assert_eq!(posted(json!({"uses": null})), json!(1));
    assert_eq!(posted(json!({"uses": 2})), json!(2));
    assert_eq!(posted(json!({"uses": "any"})), json!(null));
    for invalid in [json!(0), json!(-1), json!("many"), json!(1.5), json!([])] {
        let answer =
            agent.client().request("POST", "invites", Some(&json!({"uses": invalid}))).unwrap();
        assert_eq!(answer.status, 400, "{invalid}: {answer:?}");
        assert!(answer.body["message"].as_str().unwrap().contains("any"), "{invalid}: {answer:?}");
    }
}

#[test]
fn used_token_is_refused() {
    let fleet = Fleet::start_standalone(3);
    fleet[0].create_cluster("north");
    let token = fleet[0].run_cli(&["invite"]).assert_exit(0).stdout;
    fleet[1].run_cli(&["join", token.trim(), "--yes"]).assert_exit(0);
    fleet[2]
        .run_cli(&["join", token.trim(), "--yes"])
        .assert_exit(4)
        .assert_stderr_contains(&["used", "peerage invite"]);
}

/// The token must be short enough for its QR code to fit in a terminal.
#[test]
fn terminal_qr_code_decodes_to_token() {
    let fleet = Fleet::start_standalone(2);
    fleet[0].create_cluster("north");

    let shown = fleet[0].run_cli(&["invite", "--qr"]).assert_exit(0);

    let token = shown.stdout.trim();
    assert!(token.len() <= 300, "{} characters: {token}", token.len());
    let lines: Vec<&str> = shown.stderr.lines().filter(|line| line.starts_with(COLOURS)).collect();
    let columns = line_width_in_columns(lines[0]);
    assert!(columns <= 80, "{columns} columns");
    assert_eq!(decode_qr(&lines), token);
    fleet[1].join(token).expect("the token is valid");
    let json = fleet[0].run_cli(&["--json", "invite", "--qr"]).assert_exit(0);
    let lines: Vec<&str> = json.stderr.lines().filter(|line| line.starts_with(COLOURS)).collect();
    assert_eq!(decode_qr(&lines), json.json()["token"]);
    fleet[0].run_cli(&["invite", "--qr", "list"]).assert_exit(2);
}

#[test]
fn multi_use_token_is_kept_off_the_command_line() {
    let fleet = Fleet::start_standalone(2);
    fleet[0].create_cluster("north");
    let once = fleet[0].run_cli(&["invite"]).assert_exit(0);
    once.assert_stderr_contains(&[&format!("peerage join {}", once.stdout.trim())]);
    for uses in ["2", "any"] {
        let many = fleet[0].run_cli(&["invite", "--uses", uses]).assert_exit(0);
        many.assert_stderr_contains(&["peerage join", "paste"]);
        assert!(!many.stderr.contains("peerage1-"), "{}", many.stderr);
        let output = fleet[0].run_cli(&["invite", "--uses", uses, "--json"]).assert_exit(0).json();
        assert_eq!(output["command"], "peerage join");
    }
    for command in [&["join"][..], &["reconnect"], &["invite", "inspect"]] {
        // Without a token argument the command must fail, because there is no terminal on which to
        // prompt for one.
        fleet[1]
            .run_cli(command)
            .assert_exit(2)
            .assert_stderr_contains(&["Join Information", "stdin"]);
    }
    let token = fleet[0].run_cli(&["invite", "--uses", "any"]).assert_exit(0).stdout;
    fleet[1]
        .run_cli_with_stdin(&["join", "-"], &token)
        .assert_exit(0)
        .assert_stderr_contains(&["joined north"]);
}

#[test]
fn agent_removes_token_from_cmdline_and_environ() {
    let founder = Agent::start("pve-1");
    founder.create_cluster("north");
    for (name, form) in [("pve-2", "--join TOKEN"), ("pve-3", "--join=TOKEN")] {
        let token = founder.create_join_token(json!({}));
        let form = form.replace("TOKEN", &token);
        let words: Vec<&str> = form.split(' ').collect();
        let mut agent = Agent::new(name).args(&words);
        agent.restart();
        eventually("it joins", LATER, || match agent.member_state(name).as_str() {
            "alive" => Ok(()),
            other => Err(other.to_owned()),
        });
        for file in ["cmdline", "environ"] {
            let content = fs::read(format!("/proc/{}/{file}", agent.pid())).unwrap();
            let content = String::from_utf8_lossy(&content).into_owned();
            assert!(!content.contains("peerage1-"), "{file}: {content}");
        }
        // An identity reset makes the agent re-execute itself. That must still work after it
        // removed the token from its arguments.
        agent.run_cli(&["leave", "--yes"]).assert_exit(0);
        let was = agent.status()["node"]["id"].clone();
        agent.run_cli(&["reset", "--identity", "--yes"]).assert_exit(0);
        eventually("it answers as another", LATER, || match agent.client().get("status") {
            Ok(status) if status["node"]["id"] != was => Ok(()),
            other => Err(other.map_err(|failure| failure.to_string())),
        });
    }
}

/// Returns the use limit that the agent's invitation list shows for the given invitation.
fn use_limit(agent: &Agent, invitation: &Value) -> Value {
    let invites = agent.client().get("invites").unwrap();
    let invites = invites.as_array().unwrap();
    let own = invites.iter().find(|invite| invite["id"] == invitation["id"]).unwrap();
    own["uses"].clone()
}

/// ANSI prefix of each line of a QR code: black on white.
const COLOURS: &str = "\x1b[30;107m";

/// Decodes a QR code printed to a terminal. Each character cell is two modules high.
#[track_caller]
fn decode_qr(lines: &[&str]) -> String {
    /// Side length of one QR code square (module), in pixels.
    const SIDE: usize = 5;
    let bare = |line: &&str| {
        let inner = line.strip_prefix(COLOURS).and_then(|line| line.strip_suffix("\x1b[0m"));
        inner.expect("a line has its colours and gives them back").chars().collect::<Vec<_>>()
    };
    let lines: Vec<Vec<char>> = lines.iter().map(bare).collect();
    let is_dark = |x: usize, y: usize| match lines[y / 2][x] {
        '█' => true,
        '▀' => y.is_multiple_of(2),
        '▄' => !y.is_multiple_of(2),
        ' ' => false,
        other => panic!("{other:?} in a QR code"),
    };
    let (width, height) = (lines[0].len() * SIDE, lines.len() * 2 * SIDE);
    let light = |x: usize, y: usize| if is_dark(x / SIDE, y / SIDE) { 20 } else { 230 };
    let mut photograph = rqrr::PreparedImage::prepare_from_greyscale(width, height, light);
    let codes = photograph.detect_grids();
    assert_eq!(codes.len(), 1, "one code is seen");
    codes[0].decode().expect("it reads").1
}

/// Returns the width of a QR code line in terminal columns.
fn line_width_in_columns(line: &str) -> usize {
    line.trim_start_matches(COLOURS).trim_end_matches("\x1b[0m").chars().count()
}
