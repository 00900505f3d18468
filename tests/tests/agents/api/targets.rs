//! Delivery of notifications and metrics to the configured servers, including during outages.

use std::net::UdpSocket;
use std::time::Duration;
use std::{fs, thread};

use peerage_tests::programs::servers::{Protocol, RecordingServer};
use peerage_tests::soak::soak_duration;
use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

#[test]
fn node_failure_notifies_each_target_once() {
    let mut fleet = Fleet::create(4);
    let [mail, hook, gotify] =
        [Protocol::Smtp, Protocol::Http, Protocol::Http].map(RecordingServer::start);
    fleet[0].set_fields("notify/mail", smtp_target(&mail, "insecure"));
    fleet[0].set_fields("notify/hook", webhook_target(&hook, "http"));
    let secret = json!({"header": {"X-Key": "{{ secrets.key }}"}, "secret": {"key": "hunter2"}});
    fleet[0].set_fields("notify/hook", secret);
    let server = format!("http://127.0.0.1:{}/", gotify.port);
    fleet[0]
        .set_fields("notify/phone", json!({"type": "gotify", "server": server, "token": "t0k"}));
    set_matcher(&fleet, json!({"target": ["mail", "hook", "phone"], "match-severity": ["error"]}));
    for agent in fleet.iter() {
        let reveal =
            || agent.run_cli(&["settings", "get", "notify/phone", "token", "--reveal"]).code;
        until("it has the key of the secrets", LATER, reveal, |code| *code == 0);
    }

    fleet[1].set_fields("app/x", json!({"n": 1}));
    fleet.take_agent(3).kill();

    mail.wait_for(&["RCPT TO:<ops@example.org>", "] error: pve-4 is offline", "seen by pve-"]);
    hook.wait_for(&["POST /in?a=1 ", "x-key: hunter2", r#""kind":"down""#, r#""node":"pve-4""#]);
    gotify.wait_for(&["POST /message ", "x-gotify-key: t0k", r#""priority":9"#]);
    fleet.wait_for_member_state("pve-4", &["down"], LATER);
    for (path, server) in [("notify/mail", mail), ("notify/hook", hook), ("notify/phone", gotify)] {
        wait_until_applied(&fleet, path);
        assert_eq!(
            (server.count_messages("pve-4 is offline:"), server.count_messages("app/x")),
            (1, 0),
            "{path}"
        );
    }
}

/// Notifications queued while the mail server is down must survive killing all agents. With
/// `PEERAGE_TESTS_SOAK=600`, the server is down for ten minutes.
#[test]
fn queued_mail_survives_outage_and_agent_kills() {
    let (mut fleet, mail) = (Fleet::create(3), RecordingServer::start(Protocol::Smtp));
    fleet[0].set_fields("notify/mail", smtp_target(&mail, "insecure"));
    set_matcher(&fleet, json!({"target": ["mail"], "match-field": ["regex:path=^app/"]}));
    mail.set_down(true);
    for n in 0..40 {
        fleet[n % 3].set_fields(&format!("app/n{n}"), json!({"n": n}));
    }
    let status = || fleet[0].run_cli(&["settings", "status", "notify/mail"]).stdout;
    until("the status shows the cause", LATER, status, |status| {
        status.contains("rejected the mail")
    });
    let members = || json!(fleet[0].members()).to_string();
    until("all show it", LATER, members, |members| members.contains("notify/mail failed"));
    let kept = || {
        fs::read_to_string(fleet[0].data().join("notifications/notify=mail.json"))
            .unwrap_or_default()
    };
    until("all is on a disk", LATER, kept, |kept| kept.matches("\"path\"").count() == 40);

    fleet.kill_agents(&[0, 1, 2]);
    fleet.iter_mut().for_each(Agent::restart);
    thread::sleep(soak_duration(Duration::ZERO, Duration::from_secs(600)));
    mail.set_down(false);

    (0..40).for_each(|n| drop(mail.wait_for(&[&format!("app/n{n}: n changed by")])));
    wait_until_applied(&fleet, "notify/mail");
    println!(
        "{} notifications of 40 events, in {} mails",
        mail.count_messages(": n changed by"),
        mail.received().len()
    );
}

#[test]
fn events_are_forwarded_to_the_sending_node_without_duplicates() {
    let (mut fleet, hook) = (Fleet::create(2), RecordingServer::start(Protocol::Http));
    fleet[0].set_fields("notify/hook", webhook_target(&hook, "http"));
    fleet[0].set_fields("notify/hook", json!({"nodes": ["pve-1"]}));
    let fields = ["exact:kind=consumers", "regex:path=^app/"];
    set_matcher(&fleet, json!({"target": ["hook"], "match-field": fields, "mode": "any"}));
    fleet[0].set_fields("hooks/h1", json!({"run": "none", "paths": ["hooks"], "nodes": ["pve-2"]}));
    hook.wait_for(&["hooks/h1 failed", r#""severity":"warning""#, r#""witness":"pve-2""#]);
    // A second failure must emit an event even while the first one persists.
    fleet[0].set_fields("hooks/h2", json!({"run": "none", "paths": ["hooks"], "nodes": ["pve-2"]}));
    hook.wait_for(&["not applied: hooks/h2 failed"]);

    fleet[1].kill();
    fleet[0].set_fields("app/x", json!({"n": 1}));
    hook.wait_for(&["app/x: n changed by"]);
    fleet[0].set_fields("notify/hook", json!({"nodes": ["pve-2"]}));
    fleet[1].restart();
    fleet.wait_converged();
    fleet[1].set_fields("app/y", json!({"n": 1}));

    hook.wait_for(&["app/y: n changed by"]);
    wait_until_applied(&fleet, "notify/hook");
    assert_eq!(hook.count_messages("app/x: n changed by"), 1);
}

#[test]
fn tls_target_requires_trusted_certificate() {
    let servers = [Protocol::Smtps, Protocol::Smtp, Protocol::Https].map(RecordingServer::start);
    let agent = Agent::new("pve-1");
    let trusted = agent.temp_file_path("trusted.pem");
    let fleet =
        Fleet::create_from_agents(vec![agent.env("SSL_CERT_FILE", trusted.to_str().unwrap())]);
    let targets = [
        smtp_target(&servers[0], "tls"),
        smtp_target(&servers[1], "starttls"),
        webhook_target(&servers[2], "https"),
    ];
    for (n, (server, mut target)) in servers.iter().zip(targets).enumerate() {
        if target["type"] == "smtp" {
            (target["username"], target["password"]) = (json!("u"), json!("p"));
        }
        let path = format!("notify/t{n}");
        fleet[0].set_fields(&path, target);
        fleet[0]
            .run_cli(&["settings", "test", &path])
            .assert_exit(1)
            .assert_stderr_contains(&["certificate"]);
        fs::write(&trusted, &server.certificate).unwrap();
        fleet[0].run_cli(&["settings", "test", &path]).assert_exit(0);
        assert_eq!(server.count_messages(&format!("sent this test to {path}")), 1);
    }
    let transcript = servers[1].wait_for(&["STARTTLS", "AUTH PLAIN AHUAcA=="]);
    assert!(transcript.find("STARTTLS") < transcript.find("AUTH"), "{transcript}");
}

#[test]
fn endless_smtp_reply_is_cut_off() {
    let (fleet, mail) = (Fleet::create(1), RecordingServer::start(Protocol::Endless));
    fleet[0].set_fields("notify/mail", smtp_target(&mail, "insecure"));
    fleet[0]
        .run_cli(&["settings", "test", "notify/mail"])
        .assert_exit(1)
        .assert_stderr_contains(&["too large"]);
}

#[test]
fn metrics_reach_all_server_types_and_report_outage() {
    let fleet = Fleet::create(2);
    let [graphite, influx, otlp] =
        [Protocol::Text, Protocol::Https, Protocol::Http].map(RecordingServer::start);
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let of_influx = json!({"type": "influxdb", "influxdbproto": "https", "verify-certificate": false, "token": "t0k"});
    for (name, port, mut fields) in [
        ("graphite", graphite.port, json!({"type": "graphite", "proto": "tcp"})),
        ("influx", influx.port, of_influx),
        ("otlp", otlp.port, json!({"type": "opentelemetry", "otel-protocol": "http"})),
        ("udp", udp.local_addr().unwrap().port(), json!({"type": "influxdb"})),
    ] {
        (fields["server"], fields["port"], fields["interval"]) =
            (json!("127.0.0.1"), json!(port), json!(1));
        fleet[0].set_fields(&format!("metrics/{name}"), fields);
    }

    for node in ["pve-1", "pve-2"] {
        graphite.wait_for(&[&format!("\npeerage.{node}.members.alive 2 ")]);
        influx.wait_for(&[
            "bucket=peerage ",
            "Token t0k",
            &format!("node={node},state=alive value=2 "),
        ]);
        otlp.wait_for(&["POST /v1/metrics ", "gzip", "isMonotonic", node]);
    }
    let mut packet = [0; 2000];
    udp.set_read_timeout(Some(SOON)).unwrap();
    assert!(udp.recv(&mut packet).unwrap() < 1500 && packet.starts_with(b"peerage_build_info,"));

    otlp.set_down(true);
    let why = || fleet[1].reason_not_applied("metrics/otlp").to_string();
    until("the status shows the cause", SOON, why, |why| why.contains("the server gave no answer"));
    graphite.wait_for(&["peerage.pve-2.consumers.failed 1 "]);
    otlp.set_down(false);
    wait_until_applied(&fleet, "metrics/otlp");
}

pub(crate) fn smtp_target(server: &RecordingServer, mode: &str) -> Value {
    let to = ["ops@example.org"];
    json!({"type": "smtp", "server": "localhost", "port": server.port, "mode": mode, "mailto": to})
}

pub(crate) fn webhook_target(server: &RecordingServer, scheme: &str) -> Value {
    json!({"type": "webhook", "method": "post", "url": format!("{scheme}://localhost:{}/in?a=1", server.port)})
}

/// Sets the rule that routes notifications to targets (a matcher), and waits until all nodes have
/// applied it.
pub(crate) fn set_matcher(fleet: &Fleet, mut matcher: Value) {
    matcher["type"] = json!("matcher");
    fleet[0].set_fields("notify/rule", matcher);
    fleet.wait_converged();
    wait_until_applied(fleet, "notify/rule");
}

#[track_caller]
pub(crate) fn wait_until_applied(fleet: &Fleet, path: &str) {
    for agent in fleet.iter() {
        until("nothing fails or waits", LATER, || agent.reason_not_applied(path), Value::is_null);
    }
}

#[cfg(feature = "system")]
mod system {
    use peerage_tests::helper::HelperProcess;

    use super::*;

    #[test]
    fn another_node_takes_over_from_failing_sender() {
        let fleet = Fleet::create(2);
        fleet[0]
            .set_fields("notify/mail", json!({"type": "sendmail", "mailto": ["ops@example.org"]}));
        set_matcher(&fleet, json!({"target": ["mail"], "match-field": ["exact:path=app/x"]}));
        fleet[0].set_fields("app/x", json!({"n": 1}));
        let fails = |agent: &Agent| {
            agent.reason_not_applied("notify/mail").to_string().contains("peerage-hands.socket")
        };
        let first =
            until("the first sender fails", SOON, || fleet.iter().position(fails), Option::is_some);

        let other = &fleet[1 - first.expect("it was just found")];
        let list = format!(
            "[command.sendmail]\nrun = ['tee', '-a', {:?}]\n",
            other.temp_file_path("mail")
        );
        let _helper = HelperProcess::start_for_agent(other, &list);

        let mail = || fs::read_to_string(other.temp_file_path("mail")).unwrap_or_default();
        until("the other one sends", LATER, mail, |mail| mail.contains("To: ops@example.org\n"));
        wait_until_applied(&fleet, "notify/mail");
        assert_eq!(
            peerage_tests::programs::servers::without_titles(&mail())
                .matches("app/x: n changed by")
                .count(),
            1
        );
    }
}
