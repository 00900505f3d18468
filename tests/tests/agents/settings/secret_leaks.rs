//! No secret gets into anything that a user without `secrets.audit` can read, or into a bundle.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;

use peerage_settings::{SECTIONS, Section};
use peerage_tests::clients::https::request_with_token;
use peerage_tests::programs::servers::{Protocol, RecordingServer};
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

use super::consumers::{agent_with_helper, create_conf_dir, wait_for_apply_error};
use crate::monitor::tasks::list_tasks;

const MARKER: &str = "MARKER";

const ALLOWLIST: &str = "[[folder]]\npath = 'DIR/conf'\nsecrets = true\n\
    [command.reload]\nrun = ['sh', '-c', 'cut -c-8 DIR/conf/app; false']\n\
    [command.other]\nrun = ['sh', '-c', 'echo bad line: $(cat DIR/conf/app); false']\n\
    [command.long]\nrun = ['sh', '-c', 'printf %0498d 0; cat DIR/conf/app; false']\n\
    [dns.own]\nvariables = ['TOKEN']\nrun = ['sh', '-c', 'echo $TOKEN; false']\n";

/// Answers each request with an error that quotes it, until a connection sends `stop`.
fn quote_requests(listener: &TcpListener) {
    for mut stream in listener.incoming().flatten() {
        let mut request = [0; 16 * 1024];
        stream.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        let length = stream.read(&mut request).unwrap_or(0);
        let quoted = String::from_utf8_lossy(&request[..length]).replace(['\r', '\n'], " ");
        if quoted == "stop" {
            return;
        }
        let body = json!({"error": quoted, "message": quoted, "description": quoted}).to_string();
        let _ = write!(
            stream,
            "HTTP/1.1 400 {quoted}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
    }
}

fn documents_with_secrets(port: u16) -> Value {
    let certificate = RecordingServer::start(Protocol::Https).certificate.clone();
    let (url, host, secret) =
        (format!("http://127.0.0.1:{port}"), "127.0.0.1", format!("{MARKER}12"));
    json!({
        "acme/accounts/ca": {"directory": url, "eab-kid": "k", "eab-hmac-key": secret, "key": secret, "next-key": secret},
        "acme/plugins/hook": {"type": "exec", "run": "own", "alias": "example.test", "data": {"TOKEN": secret}},
        "acme/plugins/update": {"type": "rfc2136", "server": host, "server-port": port, "key-name": "k", "key": secret, "disable": true},
        "ca": {"certificate": certificate, "key": secret, "next-key": secret},
        "metrics/influx": {"type": "influxdb", "influxdbproto": "http", "server": host, "port": port, "token": secret},
        "metrics/otel": {"type": "opentelemetry", "otel-protocol": "http", "server": host, "port": port, "otel-headers": {"X-Key": secret}},
        "notify/gotify": {"type": "gotify", "server": url, "token": secret},
        "notify/mail": {"type": "smtp", "server": host, "port": port, "mode": "insecure", "username": "u", "password": secret, "mailto": ["a@example.test"]},
        "notify/ntfy": {"type": "ntfy", "server": url, "topic": "t", "token": secret},
        "notify/slack": {"type": "slack", "webhook": format!("{url}/{secret}")},
        "notify/telegram": {"type": "telegram", "server": url, "chat-id": "1", "token": secret},
        "notify/webhook": {"type": "webhook", "method": "post", "url": format!("{url}/{{{{secrets.a}}}}"), "secret": {"a": secret}},
        "options": {"http_proxy": format!("http://me:{secret}@{host}:{port}")},
        "credentials/db": {"value": secret},
        "storage/ceph": {"type": "cephfs", "monhost": [host], "keyring": secret},
        "storage/pbs": {"type": "pbs", "server": host, "datastore": "d", "username": "u@pbs", "password": secret, "encryption-key": secret},
        "storage/restic": {"type": "restic", "repository": format!("rest:http://{host}:{port}/"), "username": "u", "password": secret, "secret-key": secret, "ssh-key": secret},
        "storage/smb": {"type": "cifs", "server": host, "share": "s", "username": "u", "password": secret},
    })
}

/// Fails if a section has a secret field that the agent's documents lack.
fn assert_has_every_kind_of_secret(agent: &Agent, paths: &[&String]) {
    let mut planted = BTreeSet::new();
    for path in paths {
        let (section, fields) = (Section::of(path).unwrap().name, agent.document_fields(path));
        planted
            .extend(fields.as_object().unwrap().keys().map(|field| format!("{section} {field}")));
    }
    for section in SECTIONS {
        let rules = section
            .fields
            .iter()
            .chain(section.types.iter().flat_map(|it| it.fields).flat_map(|it| *it));
        for name in
            rules.filter(|rule| rule.secret).map(|rule| format!("{} {}", section.name, rule.name))
        {
            assert!(planted.contains(&name), "no document has the secret {name}");
        }
    }
}

fn run(agent: &Agent, line: &str) -> String {
    let output = agent.run_cli(&Vec::from_iter(line.split(' ')));
    assert_ne!(output.code, 2, "{line}: {output:?}");
    format!("{line}: {}{}", output.stdout, output.stderr)
}

/// Returns the bundle, the log, and the output of each command that reports on the whole node.
fn reports(agent: &Agent) -> Vec<String> {
    let bundle = agent.temp_file_path("bundle.tar.gz");
    let mut texts =
        vec![run(agent, &format!("doctor --bundle {}", bundle.display())), agent.log_tail()];
    let files = Command::new("tar").arg("-xzOf").arg(&bundle).output().unwrap().stdout;
    texts.push(String::from_utf8(files).unwrap());
    assert!(texts[2].contains("uptime_s"), "{texts:?}");
    texts.extend(["status --json", "logs"].map(|line| run(agent, line)));
    texts
}

#[test]
fn consumers_that_fail_and_quote_their_input_reveal_no_secret() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let server = thread::spawn(move || quote_requests(&listener));
    let (agent, _helper) = agent_with_helper("pve-1", ALLOWLIST);
    let documents = documents_with_secrets(address.port());
    let documents = documents.as_object().unwrap();
    for (path, fields) in documents {
        agent.set_fields(path, fields.clone());
    }
    let paths = Vec::from_iter(documents.keys());
    assert_has_every_kind_of_secret(&agent, &paths);

    agent
        .run_cli(&["settings", "set", "--secret", "app", &format!("password={MARKER}-of-app")])
        .assert_exit(0);
    let conf = create_conf_dir(&agent);
    let text = "{{ setting('app').password }}";
    let programs = [
        (
            "templates/app",
            json!({"file": conf.join("app"), "text": text, "secrets": ["app"], "reload": "reload", "wait": 0}),
        ),
        (
            "templates/plain",
            json!({"file": conf.join("b"), "text": "b", "check": "reload", "reload": "other", "wait": 0}),
        ),
        ("hooks/same", json!({"run": "reload", "paths": ["app"], "wait": 0})),
        ("hooks/other", json!({"run": "other", "paths": ["app"], "wait": 0})),
        ("hooks/long", json!({"run": "long", "paths": ["app"], "wait": 0})),
    ];
    let mut texts = Vec::new();
    for (path, fields) in programs {
        agent.set_fields(path, fields);
        wait_for_apply_error(&agent, path, "failed (exit");
        texts.push(agent.reason_not_applied(path).to_string());
    }
    assert!(texts[3].contains("bad line: ***") && !texts[4].contains("of-app"), "{texts:?}");
    for path in paths.iter().filter(|it| it.starts_with("notify/") || it.starts_with("metrics/")) {
        texts.push(run(&agent, &format!("settings test {path}")));
    }
    texts.push(run(&agent, "acme plugin test hook example.test"));
    for path in &paths {
        texts.extend(["status", "history"].map(|it| run(&agent, &format!("settings {it} {path}"))));
    }
    let lines = [
        "settings export",
        "storage list --json",
        "members --json",
        "acme account list",
        "events --json",
    ];
    texts.extend(lines.map(|line| run(&agent, line)));
    for task in list_tasks(&agent, "--limit 200") {
        texts.push(
            agent
                .client()
                .get(&format!("tasks/{}", task["id"].as_str().unwrap()))
                .unwrap()
                .to_string(),
        );
    }
    texts.extend(reports(&agent));
    TcpStream::connect(address).unwrap().write_all(b"stop").unwrap();
    server.join().unwrap();
    let leaks = Vec::from_iter(
        texts.iter().flat_map(|text| text.lines()).filter(|line| line.contains(MARKER)),
    );
    assert_eq!(leaks, [""; 0]);
}

#[test]
fn slip_in_the_configuration_does_not_reveal_the_join_information() {
    let token = Fleet::create(1)[0].create_join_token(json!({}));
    let mut agent = Agent::new("pve-2").with_config(&format!("join_file = '{token}'\n"));
    agent.restart();
    until(
        "it reports the file",
        LATER,
        || agent.status().to_string(),
        |it| it.contains("the file peerage1-"),
    );
    let mut texts = reports(&agent);
    for slip in [
        format!("join = {token}"),
        format!("{token} = 1"),
        format!("web = '{token}x:y'"),
        format!("task_log_days = '{token}'"),
    ] {
        texts.push(Agent::new("pve-2").with_config(&slip).run_until_exit().stderr);
    }
    for text in texts {
        assert!(!text.contains(&token[20..40]), "{text}");
    }
}

#[test]
fn secret_that_a_removed_node_knows_is_listed_until_it_has_a_new_value() {
    let mut fleet = Fleet::create(2);
    fleet[0].set_fields(
        "storage/nas",
        json!({"type": "dir", "path": "/nonexistent/nas", "content": ["backup"]}),
    );
    let schedule = |agent: &Agent, words: &str, passphrase| {
        let line = format!("backup-schedule set --storage nas {words}");
        agent.run_cli_with_stdin(&Vec::from_iter(line.split(' ')), passphrase).assert_exit(0)
    };
    schedule(&fleet[0], "--passphrase-stdin", "1234").assert_stderr_contains(&["easy to guess"]);
    fleet[0].set_fields("credentials/db", json!({"value": "first"}));
    fleet.wait_converged();
    fleet[1].kill();
    let agent = &fleet[0];
    agent.run_cli(&["node", "remove", "pve-2", "--force", "--yes"]).assert_exit(0);
    let listed = || {
        ["passphrase", "credentials/db"]
            .map(|it| agent.run_cli(&["settings", "secrets"]).stdout.contains(it))
    };
    schedule(agent, "--keep 30", "");
    assert_eq!(listed(), [true; 2]);

    // Someone who may not read it cannot confirm a guess in a dry run, and cannot take it off the list.
    run(agent, "user add ed");
    run(agent, "grant add --to user:ed --role SettingsEditor --path /");
    let token = agent.run_cli(&["token", "create", "ed", "--user", "ed", "--scope", "all"]).stdout;
    let apply = |dry_run| {
        let documents = json!([{"path": "credentials/db", "fields": {"value": "first"}}]);
        let body = json!({"documents": documents, "dry_run": dry_run}).to_string();
        request_with_token(agent, token.trim(), "POST /api/v1/apply", &body)
    };
    assert!(apply(true).1.contains(r#""changed":1"#), "{:?}", apply(true));
    assert_eq!((apply(false).0, listed()), (200, [true; 2]));

    assert!(
        !schedule(agent, "--passphrase-stdin", "nine kites above a quiet field")
            .stderr
            .contains("guess")
    );
    agent.set_fields("credentials/db", json!({"value": "second"}));
    assert_eq!(listed(), [false; 2]);
    schedule(agent, "--passphrase-stdin", "1234");
    agent.set_fields("credentials/db", json!({"value": "first"}));
    assert_eq!(listed(), [true; 2]);
}
