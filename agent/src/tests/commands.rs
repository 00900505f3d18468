//! Tests of the CLI behaviour that users and scripts rely on: output streams, formats and exit
//! codes.

use peerage_api::Exit;
use peerage_cli::{CommandLine, Console, Terminal};
use serde_json::{Value, json};

use super::agent::{Agent, LAYER};
use super::{SharedBuffer, run_cli_on_socket, wait_until};
use crate::daemon::BACKUPS;

/// A setup in which stdin, stdout and stderr are all terminals.
pub(super) const TERMINAL: Terminal = Terminal { out: true, err: true, input: true };

#[tokio::test]
async fn data_goes_to_stdout_and_messages_to_stderr() {
    let agent = Agent::start().await;
    let output = agent.run_cli("create lab").await;
    assert_eq!((output.exit, output.out.as_str()), (Exit::Done, ""));
    assert!(output.err.contains("created the cluster lab"), "{output:?}");

    let output = agent.run_cli("invite").await;
    let token = output.out.trim_end();
    assert_eq!(output.out, format!("{token}\n"), "stdout has only the token");
    assert!(token.starts_with("peerage1-") && !token.contains(char::is_whitespace), "{output:?}");
    assert!(output.err.contains(&format!("peerage join {token}")), "{output:?}");

    let output = agent.run_cli("status --json").await;
    assert_eq!(output.err, "");
    assert_eq!(output.json()["datacenter"]["name"], "lab");
    assert_eq!(output.json()["members"]["alive"], 1);
}

#[tokio::test]
async fn global_options_are_accepted_anywhere() {
    let agent = Agent::start().await;
    let socket = agent.socket.to_str().unwrap();
    for words in [
        "--json --socket S members".to_owned(),
        "members --json --socket S".to_owned(),
        "--json members --socket S".to_owned(),
        "--socket S settings --json list".to_owned(),
        "--socket S invite --json list".to_owned(),
        "invite list --socket S --json".to_owned(),
    ] {
        let words = words.replace("S ", &format!("{socket} ")).replace(" S", &format!(" {socket}"));
        let line = CommandLine::read(to_argv(&words)).unwrap();
        assert!(line.json, "{words}");
        assert_eq!(line.socket.as_deref(), Some(agent.socket.as_path()), "{words}");
        assert!(agent.run_cli(&words).await.json().is_array(), "{words}");
    }
}

#[tokio::test]
async fn members_invites_and_status_print_as_tables() {
    let (agent, other) = Agent::start_pair().await;
    other.stop().await;
    agent.wait_for_members(1, "down").await;
    let members = agent.run_cli("members").await.out;
    let rows: Vec<Vec<&str>> = members.lines().map(|l| l.split_whitespace().collect()).collect();
    assert_eq!(rows[0], ["NAME", "STATE", "PATH", "SEEN", "VERSION", "MESSAGE"]);
    assert_eq!(rows[1][..3], ["pve-1", "alive", "self"], "{members}");
    assert_eq!(rows[2][..3], ["pve-2", "down", "-"], "{members}");
    assert!(members.contains("its agent was stopped"), "{members}");

    let invites = agent.run_cli("invite list").await.out;
    let rows: Vec<Vec<&str>> = invites.lines().map(|l| l.split_whitespace().collect()).collect();
    assert_eq!(rows[0], ["ID", "STATE", "USED", "NAMES", "EXPIRES", "ISSUER"]);
    assert_eq!(rows[1][1..7], ["used", "up", "1", "of", "1", "any"], "{invites}");

    let status = agent.run_cli("status").await.out;
    assert!(status.starts_with("Cluster    lab ("), "{status}");
    assert!(status.contains("\nMembers    1 alive, 1 down\n"), "{status}");
    let alone = Agent::start().await.run_cli("status").await;
    assert!(alone.out.starts_with("Cluster    none\n"), "{alone:?}");
    for command in ["peerage setup", "peerage ui", "peerage create NAME"] {
        assert!(alone.err.contains(command), "{alone:?}");
    }
}

#[tokio::test]
async fn links_are_shown_set_and_reset() {
    let (agent, _other) = Agent::start_pair().await;
    let shown = agent.run_cli("links").await.out;
    let at = agent.node.addresses()[0].clone();
    let row = |text: &str| -> Vec<String> {
        let line = shown.lines().find(|line| line.starts_with(text)).unwrap_or_default();
        line.split_whitespace().map(str::to_owned).collect()
    };
    assert_eq!(row("127.0.0.1")[..2], [at.to_string(), "1".into()], "{shown}");
    assert_eq!(row("127.0.0.1").last().map(String::as_str), Some(LAYER), "{shown}");
    assert_eq!(row("pve-2")[..2], ["pve-2", "alive"], "{shown}");
    let of_node = agent.run_cli("links pve-2").await.out;
    assert!(of_node.starts_with("LINK "), "{of_node}");
    assert_eq!(agent.run_cli("links pve-9").await.exit, Exit::NotFound);

    let output = agent.run_cli("links set 10.0.1.5 [2001:db8::5]:99@2").await;
    assert_eq!(output.exit, Exit::Done);
    assert!(
        output.err.contains("peerage links auto"),
        "the overridden source is reported: {output:?}"
    );
    let links = agent.run_cli("links --json").await.json();
    assert_eq!(links["links"][0]["address"], format!("10.0.1.5:{}", at.port()));
    let second = &links["links"][1];
    assert_eq!((&second["address"], &second["priority"]), (&json!("[2001:db8::5]:99"), &json!(2)));
    assert_eq!(agent.run_cli("links auto --json").await.json()["source"], "config");

    for wrong in ["links set", "links set 10.0.1.5@best", "links pve-2 set 10.0.1.5"] {
        assert_eq!(CommandLine::read(to_argv(wrong)).err(), Some(Exit::Usage), "{wrong}");
    }
}

#[tokio::test]
async fn compact_shows_usage_before_and_after() {
    let agent = Agent::start_with_cluster().await;
    for value in 1..=5 {
        agent.run_cli_ok(&format!("settings set a x={value}")).await;
    }
    let output = agent.run_cli_ok("settings compact").await;
    assert!(output.out.starts_with("KEPT "), "{output:?}");
    assert!(output.err.contains("4 changes discarded"), "{output:?}");
    agent.run_cli_ok("settings set a x=6").await;
    let json = agent.run_cli("settings compact --json").await.json();
    assert_eq!((&json["forgotten"], &json["after"]["history_bytes"]), (&json!(1), &json!(0)));
    assert!(json["before"]["history_bytes"].as_u64() > Some(0), "{json}");
}

#[tokio::test]
async fn missing_agent_error_names_the_socket_and_a_remedy() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("nobody.sock");
    let output = run_cli_on_socket(&socket, &["status"], "", Terminal::default()).await;
    assert_eq!(output.exit, Exit::Unreachable);
    for words in [socket.to_str().unwrap(), "systemctl start peerage", "--socket"] {
        assert!(output.err.contains(words), "{output:?}");
    }
    let output = run_cli_on_socket(&socket, &["--json", "status"], "", Terminal::default()).await;
    let error: Value = serde_json::from_str(&output.err).unwrap();
    assert_eq!((output.out.as_str(), &error["code"]), ("", &json!("unreachable")));
}

#[tokio::test]
async fn closed_stdout_pipe_is_not_a_failure() {
    struct ClosedPipe;
    impl std::io::Write for ClosedPipe {
        fn write(&mut self, _: &[u8]) -> std::io::Result<usize> {
            Err(std::io::ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let agent = Agent::start_with_cluster().await;
    let err = SharedBuffer::default();
    let mut console = Console::new(
        false,
        Box::new(ClosedPipe),
        Box::new(err.clone()),
        Box::new(std::io::empty()),
        Terminal::default(),
    );
    let command = CommandLine::read(to_argv("members")).unwrap().command.unwrap();
    assert_eq!(
        peerage_cli::run_command(
            command,
            peerage_cli::Client::new(&agent.socket).with_backups(BACKUPS),
            &mut console
        )
        .await,
        Exit::Done
    );
    assert_eq!(err.text(), "");
}

#[tokio::test]
async fn events_are_one_line_each() {
    let agent = Agent::start_with_cluster().await;
    let output = agent.run_cli("events").await;
    let lines: Vec<&str> = output.out.lines().collect();
    let created = lines.iter().find(|line| line.contains("  created  ")).expect("its event");
    assert!(created.ends_with("created the cluster lab on pve-1"), "{output:?}");
    let shown = agent.run_cli("events --json").await.out;
    let items: Vec<Value> = shown.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    assert_eq!(items.len(), lines.len());
    assert!(lines[0].starts_with(items[0]["at"].as_str().unwrap()), "{output:?}");
}

#[tokio::test]
async fn members_watch_prints_only_changes() {
    let (agent, other) = Agent::start_pair().await;
    let out = SharedBuffer::default();
    let mut console = Console::new(
        true,
        Box::new(out.clone()),
        Box::new(SharedBuffer::default()),
        Box::new(std::io::empty()),
        Terminal::default(),
    );
    let lists = || -> Vec<Value> {
        out.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let state = |list: &Value| list[1]["state"].as_str().map(str::to_owned);
    let scenario = async {
        wait_until("the members are printed", || !lists().is_empty()).await;
        // Expect two subscribers: the command under test, and the agent's own task that replicates
        // the guest inventory.
        wait_until("the events are followed", || agent.node.events().subscriber_count() == 2).await;
        other.stop().await;
        let is_down = || lists().last().and_then(state).as_deref() == Some("down");
        wait_until("the change is printed", is_down).await;
    };
    let command = CommandLine::read(to_argv("members --follow")).unwrap().command.unwrap();
    tokio::select! {
        exit = peerage_cli::run_command(command, peerage_cli::Client::new(&agent.socket).with_backups(BACKUPS), &mut console) => panic!("it ended with {exit:?}"),
        () = scenario => {}
    }
    let lists = lists();
    assert_eq!(state(&lists[0]).as_deref(), Some("alive"));
    let watched_keys = ["id", "name", "state", "path", "link", "version", "message"];
    let shown = |list: &Value| watched_keys.map(|key| [list[0][key].clone(), list[1][key].clone()]);
    assert!(lists.windows(2).all(|two| shown(&two[0]) != shown(&two[1])), "{lists:#?}");
}

#[test]
fn usage_errors_exit_with_2() {
    for words in [
        "nonsense",
        "create",
        "settings set a",
        "settings set a b",
        "settings set a x=1 --wait some",
        "settings set a x=1 --timeout soon",
        "invite --ttl soon",
        "invite --uses 0",
        "settings get a b --full",
        "join token --file f",
        "agent --join a --join-file b",
    ] {
        assert_eq!(CommandLine::read(to_argv(words)).unwrap_err(), Exit::Usage, "{words}");
    }
    assert_eq!(CommandLine::read(to_argv("--help")).unwrap_err(), Exit::Done);
    assert!(CommandLine::read(to_argv("")).unwrap().command.is_none());
}

#[test]
fn agent_fast_path_parses_like_the_full_parser() {
    for words in [
        "agent",
        "agent --socket s --config c --advertise a --advertise b --join - --replace",
        "agent --json --web off",
        "--socket s agent --name n",
    ] {
        let read = CommandLine::read(to_argv(words)).unwrap();
        let among_all = <CommandLine as clap::Parser>::parse_from(to_argv(words));
        assert_eq!(format!("{read:?}"), format!("{among_all:?}"));
    }
    assert_eq!(CommandLine::read(to_argv("agent --help")).unwrap_err(), Exit::Done);
}

#[test]
fn clap_definition_is_consistent() {
    <CommandLine as clap::CommandFactory>::command().debug_assert();
}

pub(super) fn to_argv(command_line: &str) -> Vec<std::ffi::OsString> {
    let command_line = command_line.split(' ').filter(|word| !word.is_empty());
    std::iter::once("peerage").chain(command_line).map(Into::into).collect()
}
