//! What API clients rely on: an accurate OpenAPI document, streams that end on request, and metrics
//! for monitoring.

use std::io::Write;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use peerage_tests::Agent;
use peerage_tests::clients::http2;
use peerage_tests::clients::https::connect_with_alpn;
use peerage_tests::wait::SOON;
use serde_json::{Value, json};

#[test]
fn stream_ends_at_the_requested_limit_or_duration() {
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    for n in 0..3 {
        agent.set_fields("storages/nas1", json!({ "size": n }));
    }
    let mut two = agent.open_event_stream("events?limit=2");
    assert!(two.next(SOON).is_some() && two.next(SOON).is_some());
    assert!(two.next(SOON).is_none() && two.has_ended());

    let begun = Instant::now();
    let mut short = agent.open_event_stream("watch?for=300ms");
    assert!(short.next(SOON).is_none() && short.has_ended());
    assert!(begun.elapsed() >= Duration::from_millis(300), "{:?}", begun.elapsed());
}

#[test]
fn unsupported_method_gets_405_with_allow_header() {
    let agent = Agent::start("pve-1");
    for (path, methods) in [("status", "GET,HEAD"), ("members/x", "PATCH,DELETE")] {
        let answer = agent.client().request("PUT", path, None).unwrap();
        assert_eq!(answer.status, 405, "{path}");
        assert_eq!(answer.headers["allow"], methods, "{path}");
    }
}

#[test]
fn api_page_lists_every_openapi_operation() {
    let agent = Agent::start("pve-1");
    let page = agent.client().request("GET", "/api", None).unwrap().body;
    let document = agent.client().get("openapi.json").unwrap();
    let paths = document["paths"].as_object().unwrap();
    for (path, methods) in paths {
        for (method, operation) in methods.as_object().unwrap() {
            let id = operation["operationId"].as_str().unwrap();
            let line = format!("{} {path}", method.to_uppercase());
            let page = page.as_str().unwrap();
            assert!(page.contains(&format!("id=\"{id}\"")) && page.contains(&line), "{line}");
        }
    }
    assert!(paths.len() > 30, "{}", Value::from(paths.clone()));
}

/// Some clients, such as curl 7.88, lose the response if the server resets the stream because it
/// did not read the request body.
#[test]
fn http2_stream_is_not_reset_if_the_request_body_is_unread() {
    let agent = Agent::start("pve-1");
    let mut stream = connect_with_alpn(&agent, Ipv4Addr::LOCALHOST, b"h2").unwrap();
    stream.write_all(&http2::post_request_head("/api/v1/access/groups")).unwrap();
    let mut frames = Vec::new();
    let is_end =
        |frame: &http2::Frame| frame.is_stream_frame && frame.flags & http2::END_STREAM != 0;
    while !frames.last().is_some_and(is_end) {
        frames.push(http2::read_frame(&mut stream).unwrap());
    }
    stream.write_all(&http2::body_and_ping_frames(b"{}")).unwrap();
    while !frames.last().is_some_and(|frame| frame.is_pong) {
        frames.push(http2::read_frame(&mut stream).unwrap());
    }
    assert!(frames.iter().all(|frame| frame.kind != http2::RST_STREAM), "{frames:?}");
}

#[cfg(feature = "system")]
mod system {
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::os::unix::net::UnixStream;
    use std::path::Path;
    use std::process::{Command, Stdio};
    use std::{fs, io, thread};

    use peerage_tests::wait::LATER;
    use peerage_tests::{Fleet, eventually, require_programs};

    use super::*;

    /// Timeout for the schemathesis run, in seconds. It only ends a run that hangs: the run is
    /// CPU-bound, and takes several minutes on a busy machine.
    const SCHEMATHESIS_TIMEOUT: &str = "900";

    #[test]
    fn responses_match_the_openapi_document() {
        run_schemathesis(&["--phases", "fuzzing", "--max-examples", "2"]);
    }

    /// Calls every operation with valid and invalid input. Any undocumented response or server
    /// error fails the test.
    fn run_schemathesis(options: &[&str]) {
        require_programs(&["schemathesis"]);
        let agent = Agent::start("pve-1");
        agent.create_cluster("north");
        let datacenter = agent.status()["datacenter"]["id"].clone();
        agent.set_fields("storages/nas1", json!({"size": 3}));
        let folder = tempfile::Builder::new().prefix("peerage-test-").tempdir().unwrap();
        // Fix the duration parameters. With generated values, a stream or a wait could last
        // arbitrarily long.
        let config = "[parameters]\n\"query.for\" = \"500ms\"\n\"query.timeout\" = \"1s\"\n";
        // Times also accept a bare `0`, which their pattern leaves out.
        let times = "[[operations]]\ninclude-path = \"/api/v1/tasks\"\n\
            parameters = { \"query.since\" = \"2h\", \"query.until\" = \"1s\" }\n";
        fs::write(folder.path().join("schemathesis.toml"), [config, times].concat()).unwrap();
        let port = forward_tcp_to_socket(&agent.socket());

        let mut explore = Command::new("timeout");
        explore
            .current_dir(folder.path())
            .args([SCHEMATHESIS_TIMEOUT, "schemathesis", "--no-color", "run"])
            .arg(format!("http://127.0.0.1:{port}/api/v1/openapi.json"))
            .args(options)
            .args(["--generation-deterministic", "--request-timeout", "60"])
            // Disable two checks that do not apply: the agent can refuse schema-valid input, and
            // its Unix socket needs no authentication.
            .args(["--exclude-checks", "positive_data_acceptance,ignored_auth"])
            // Exclude `AddAccount`, which would register ACME accounts at a real CA.
            .args(["--exclude-operation-id", "AddAccount"])
            // Exclude the operations that end the agent's membership, after which all other
            // requests would be refused.
            .args(["--exclude-operation-id", "Leave", "--exclude-operation-id", "ResetIdentity"]);
        let explored = explore.output().unwrap();

        let output = String::from_utf8_lossy(&explored.stdout);
        assert!(explored.status.success(), "{output}{}", String::from_utf8_lossy(&explored.stderr));
        assert_eq!(agent.status()["datacenter"]["id"], datacenter, "it was a member to the end");
    }

    /// Reads enums whose value is not their first, and a null in place of an object.
    const CLIENT_PROGRAM: &str = "
import importlib, pkgutil, sys
import client
for module in pkgutil.walk_packages(client.__path__, 'client.'):
    found = importlib.import_module(module.name)
    if module.name.rsplit('.', 1)[1] in sys.argv[2].split() and '.api.' in module.name:
        print(found.sync(client=client.Client(sys.argv[1], raise_on_unexpected_status=True)))
from client.models import ErrorCode
print(len([ErrorCode(code.value) for code in ErrorCode]))
";

    #[test]
    fn client_of_openapi_python_client_reads_the_responses() {
        require_programs(&["openapi-python-client"]);
        let mut fleet = Fleet::create(2);
        fleet[1].kill();
        fleet.wait_for_member_state("pve-2", &["down"], LATER);
        fleet[0].run_cli(&["user", "remove", "nobody"]).assert_exit(3);
        let folder = tempfile::Builder::new().prefix("peerage-test-").tempdir().unwrap();
        let url = format!("http://127.0.0.1:{}", forward_tcp_to_socket(&fleet[0].socket()));
        let run = |command: &mut Command| {
            let output = command.current_dir(folder.path()).env("NO_PROXY", "*").output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(output.status.success(), "{text}");
            text
        };
        fs::write(folder.path().join("config.yml"), "post_hooks: []\nhttp_timeout: 120\n").unwrap();
        run(Command::new("openapi-python-client")
            .args(["generate", "--meta", "none", "--config", "config.yml"])
            .args(["--output-path", "client", "--url", &format!("{url}/api/v1/openapi.json")]));

        let tools = peerage_tests::binary::workspace_root().join("target/tools");
        let operations = "get_status list_members list_tasks get_backup_schedule list_roles";
        let read = run(Command::new(tools.join("openapi-python-client/bin/python")).args([
            "-c",
            CLIENT_PROGRAM,
            &url,
            operations,
        ]));
        assert_eq!(read.lines().count(), 6, "{read}");
        assert!(read.contains(".DOWN: 'down'>") && read.contains("TaskStatus."), "{read}");
    }

    #[test]
    fn metrics_pass_promtool() {
        let fleet = Fleet::create(2);
        fleet[0].set_fields("storages/nas1", json!({"size": 3}));
        let scraped = || {
            let answer = fleet[0].client().request("GET", "/metrics", None).unwrap();
            assert_eq!(answer.status, 200);
            answer.body.as_str().unwrap().to_owned()
        };
        let has_line = |line: &str| scraped().lines().any(|scraped_line| scraped_line == line);
        for line in [
            "peerage_members{state=\"alive\"} 2",
            "peerage_members_in_sync 2",
            "peerage_settings_documents 1",
            "peerage_notices{kind=\"disk\"} 0",
        ] {
            eventually(line, LATER, || has_line(line).then_some(()).ok_or_else(scraped));
        }
        assert!(scraped().contains("\npeerage_member_round_trip_seconds{member="), "{}", scraped());

        require_programs(&["promtool"]);
        let mut checking = Command::new("promtool")
            .args(["check", "metrics"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        checking.stdin.take().unwrap().write_all(scraped().as_bytes()).unwrap();
        let checked = checking.wait_with_output().unwrap();
        let output = String::from_utf8_lossy(&checked.stderr);
        assert!(checked.status.success() && output.is_empty(), "{output}");
    }

    /// Forwards a loopback port to a Unix socket, for a tool that supports only TCP. Returns the
    /// port.
    fn forward_tcp_to_socket(socket: &Path) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (port, socket) = (listener.local_addr().unwrap().port(), socket.to_owned());
        thread::spawn(move || {
            for client in listener.incoming() {
                // If the agent is gone, drop the tool's connection too.
                let (Ok(client), Ok(agent)) = (client, UnixStream::connect(&socket)) else {
                    continue;
                };
                let (mut asked, mut answered) =
                    (client.try_clone().unwrap(), agent.try_clone().unwrap());
                let (mut client, mut agent): (TcpStream, UnixStream) = (client, agent);
                thread::spawn(move || {
                    let _ = io::copy(&mut asked, &mut agent);
                    let _ = agent.shutdown(Shutdown::Write);
                });
                thread::spawn(move || {
                    let _ = io::copy(&mut answered, &mut client);
                    let _ = client.shutdown(Shutdown::Both);
                });
            }
        });
        port
    }

    mod long {
        use super::*;

        #[test]
        fn responses_to_boundary_values_and_sequences_match_the_openapi_document() {
            run_schemathesis(&["--max-examples", "5"]);
        }
    }
}
