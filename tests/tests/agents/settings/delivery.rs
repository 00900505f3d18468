//! What mail servers, webhooks and chat services receive, and how the nodes react to their errors.

use std::time::{Duration, Instant};

use peerage_tests::Fleet;
use peerage_tests::programs::servers::{Protocol, RecordingServer};
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use crate::api::targets::{set_matcher, smtp_target, wait_until_applied, webhook_target};

fn notify_of_app_changes(fleet: &Fleet, target: Value) {
    fleet[0].set_fields("notify/out", target);
    set_matcher(fleet, json!({"target": ["out"], "match-field": ["regex:path=^app/"]}));
}

fn json_body(request: &str) -> Value {
    let (_, body) = request.split_once("\r\n\r\n").expect("a request has a head");
    serde_json::from_str(body).unwrap_or_else(|error| panic!("{error}: {body}"))
}

fn notified_paths(hook: &RecordingServer) -> Vec<Value> {
    hook.received().iter().map(|request| json_body(request)["path"].clone()).collect()
}

#[test]
fn retry_after_pauses_all_nodes_and_keeps_the_order() {
    let (fleet, hook) = (Fleet::create(3), RecordingServer::start(Protocol::Http));
    notify_of_app_changes(&fleet, webhook_target(&hook, "http"));
    hook.reply_once(
        "app/0",
        "HTTP/1.1 429 Too Many Requests\r\nretry-after: 13\r\ncontent-length: 0\r\n\r\n",
    );
    let begun = Instant::now();

    for n in 0..3 {
        fleet[n].set_fields(&format!("app/{n}"), json!({"n": n}));
        fleet.wait_converged();
    }

    until("it is retried", LATER, || hook.received().len(), |count| *count > 1);
    assert!(begun.elapsed() >= Duration::from_secs(13), "{:?}", notified_paths(&hook));
    wait_until_applied(&fleet, "notify/out");
    assert_eq!(notified_paths(&hook), ["app/0", "app/0", "app/1", "app/2"]);
}

#[test]
fn message_that_the_server_rejects_is_dropped_and_reported() {
    let (fleet, hook) = (Fleet::create(1), RecordingServer::start(Protocol::Http));
    notify_of_app_changes(&fleet, webhook_target(&hook, "http"));
    for _ in 0..9 {
        hook.reply_once("app/bad", "HTTP/1.1 413 Content Too Large\r\ncontent-length: 0\r\n\r\n");
    }

    ["app/bad", "app/good"]
        .iter()
        .for_each(|path| drop(fleet[0].set_fields(path, json!({"n": 1}))));

    hook.wait_for(&["app/good"]);
    let why = || fleet[0].reason_not_applied("notify/out").to_string();
    until("the status says so", LATER, why, |why| why.contains("rejected were dropped: 1"));
}

#[test]
fn message_that_a_firewall_refuses_does_not_block_later_ones() {
    let (fleet, hook) = (Fleet::create(1), RecordingServer::start(Protocol::Http));
    notify_of_app_changes(&fleet, webhook_target(&hook, "http"));
    for _ in 0..20 {
        hook.reply_once("app/bad", "HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n");
    }

    for path in ["app/bad", "app/good"] {
        fleet[0].set_fields(path, json!({"n": 1}));
    }

    let why = || fleet[0].reason_not_applied("notify/out").to_string();
    until("it is dropped", 2 * LATER, why, |why| why.contains("rejected were dropped: 1"));
    assert!(notified_paths(&hook).contains(&"app/good".into()));
}

#[test]
fn refused_recipient_is_reported_and_a_deferred_one_is_retried_alone() {
    let (fleet, mail) = (Fleet::create(1), RecordingServer::start(Protocol::Smtp));
    let mut target = smtp_target(&mail, "insecure");
    target["mailto"] = json!(["gone@example.org", "grey@example.org", "ops@example.org"]);
    notify_of_app_changes(&fleet, target);
    fleet[0].run_cli(&["settings", "test", "notify/out"]).assert_exit(1).assert_stderr_contains(&[
        "gone@example.org",
        "550",
        "the other recipients got the mail",
    ]);
    mail.reply_once("RCPT TO:<grey@", "450 4.2.0 greylisted\r\n");

    fleet[0].set_fields("app/x", json!({"n": 1}));

    mail.wait_for(&["greylisted", "RCPT TO:<ops@", "app/x: n changed by"]);
    let retry = until("it is retried", LATER, || mail.received(), |all| all.len() == 3).remove(2);
    assert!(retry.contains("RCPT TO:<grey@") && retry.contains("app/x: n changed by"), "{retry}");
    assert!(!retry.contains("RCPT TO:<ops@"), "{retry}");
}

#[test]
fn mail_has_a_mime_version_and_the_sender_of_the_options() {
    let (fleet, mail) = (Fleet::create(1), RecordingServer::start(Protocol::Smtp));
    fleet[0].set_fields("options", json!({"email_from": "dc@example.org"}));
    fleet[0].set_fields("notify/out", smtp_target(&mail, "insecure"));
    fleet[0].run_cli(&["settings", "test", "notify/out"]).assert_exit(0);
    mail.wait_for(&["MAIL FROM:<dc@example.org>", "MIME-Version: 1.0"]);

    fleet[0].set_fields("notify/out", json!({"from-address": "own@example.org"}));
    fleet[0].run_cli(&["settings", "test", "notify/out"]).assert_exit(0);
    mail.wait_for(&["MAIL FROM:<own@example.org>"]);
}

#[test]
fn wrong_tls_mode_names_the_right_one() {
    let fleet = Fleet::create(1);
    for (protocol, mode, remedy) in [
        (Protocol::Smtp, "tls", "set mode=starttls"),
        (Protocol::Smtps, "starttls", "set mode=tls"),
    ] {
        let mail = RecordingServer::start(protocol);
        fleet[0].set_fields("notify/out", smtp_target(&mail, mode));
        fleet[0]
            .run_cli(&["settings", "test", "notify/out"])
            .assert_exit(1)
            .assert_stderr_contains(&[remedy]);
    }
}

#[test]
fn text_of_an_event_stays_text_in_json_and_urls() {
    let (agent, hook) =
        (peerage_tests::Agent::start("pve-1"), RecordingServer::start(Protocol::Http));
    let name = r#"R&D "lab" #1"#;
    agent.create_cluster(name);
    let url = format!("http://localhost:{}/in?dc={{{{ datacenter }}}}&a=1", hook.port);
    let body = r#"{"text": "in {{ datacenter }}"}"#;
    agent.set_fields(
        "notify/out",
        json!({"type": "webhook", "method": "post", "url": url, "body": body}),
    );

    agent.run_cli(&["settings", "test", "notify/out"]).assert_exit(0);

    let request = hook.wait_for(&["POST /in?dc=R%26D%20%22lab%22%20%231&a=1 ", "application/json"]);
    assert_eq!(json_body(&request), json!({"text": format!("in {name}")}));
}

#[test]
fn chat_targets_send_what_their_services_document() {
    let (agent, hook) =
        (peerage_tests::Agent::start("pve-1"), RecordingServer::start(Protocol::Http));
    agent.create_cluster("<!here> *a*");
    let server = format!("http://localhost:{}", hook.port);
    let send = |name: &str, mut fields: Value, expected: &[&str]| {
        let path = format!("notify/{name}");
        fields["type"] = name.into();
        agent.set_fields(&path, fields);
        agent.run_cli(&["settings", "test", &path]).assert_exit(0);
        assert!(!agent.document_fields(&path).to_string().contains("s3cret"));
        json_body(&hook.wait_for(&[&[&*path], expected].concat()))
    };

    let fields = json!({"server": server, "topic": "alerts", "token": "tk_s3cret"});
    let ntfy = send("ntfy", fields, &["POST / ", "authorization: Bearer tk_s3cret"]);
    assert_eq!((&ntfy["topic"], &ntfy["priority"]), (&json!("alerts"), &json!(2)));
    let slack =
        send("slack", json!({"webhook": format!("{server}/T/s3cret")}), &["POST /T/s3cret "]);
    assert!(slack["text"].as_str().unwrap().starts_with("[&lt;!here&gt; *a*]"), "{slack}");
    let discord =
        send("discord", json!({"webhook": format!("{server}/D/s3cret")}), &["POST /D/s3cret "]);
    assert!(discord["content"].as_str().unwrap().contains(r"\*a\*"), "{discord}");
    assert_eq!(discord["allowed_mentions"], json!({"parse": []}));
    let fields = json!({"server": server, "token": "12:s3cret", "chat-id": -1_001_234});
    assert_eq!(
        send("telegram", fields, &["POST /bot12:s3cret/sendMessage "])["chat_id"],
        "-1001234"
    );
}

#[cfg(feature = "system")]
mod system {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    use peerage_tests::acme::{Daemon, private_host, temp_dir_with};
    use peerage_tests::skip::require_programs;
    use peerage_tests::{Agent, ProcessOutput};

    use super::*;

    const MASTER_CF: &str = "25 inet n - n - - smtpd
cleanup unix n - n - 0 cleanup
qmgr unix n - n 300 1 qmgr
tlsmgr unix - - n 1000? 1 tlsmgr
rewrite unix - - n - - trivial-rewrite
bounce unix - - n - 0 bounce
defer unix - - n - 0 bounce
trace unix - - n - 0 bounce
smtp unix - - n - - smtp
proxymap unix - - n - - proxymap
scache unix - - n - 1 scache
postlog unix-dgram n - n - 1 postlogd
";

    /// Postfix requires STARTTLS and fully qualified names, and relays what it accepts to a mock.
    #[test]
    fn strict_postfix_with_a_self_signed_certificate_accepts_the_mail() {
        require_programs(&["postfix", "openssl", "setpriv"]);
        let Some(host) = private_host() else { return };
        let sink = host.run_inside(|| RecordingServer::start(Protocol::Smtp));
        let folder = temp_dir_with(&[
            ("master.cf", MASTER_CF),
            ("hosts", "127.0.0.1 localhost\n"),
            ("resolv.conf", ""),
        ]);
        let (path, port) = (folder.path().display(), sink.port);
        let main_cf = format!(
            "compatibility_level = 3.6
queue_directory = {path}/queue
data_directory = {path}/data
maillog_file = {path}/log
maillog_file_prefixes = {path}
myhostname = mx.example.org
mydestination =
alias_maps =
inet_interfaces = 127.0.0.1
inet_protocols = ipv4
mynetworks = 127.0.0.0/8
relayhost = [127.0.0.1]:{port}
smtp_host_lookup = native
smtpd_peername_lookup = no
smtpd_client_connection_count_limit = 0
smtpd_tls_chain_files = {path}/key.pem, {path}/cert.pem
smtpd_tls_security_level = encrypt
smtpd_helo_required = yes
smtpd_helo_restrictions = reject_invalid_helo_hostname, reject_non_fqdn_helo_hostname
smtpd_sender_restrictions = reject_non_fqdn_sender
"
        );
        fs::write(folder.path().join("main.cf"), main_cf).unwrap();
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
        // `postfix check` creates the queue. Postfix waits for configuration files that are very new.
        let prepare = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key.pem -out cert.pem \
                       && mkdir queue && touch -d '1 minute ago' *.cf && postfix -c $PWD check || { cat log; false; }";
        ProcessOutput::run(Command::new("sh").args(["-c", prepare]).current_dir(folder.path()), "")
            .assert_exit(0);
        let mut master = Daemon::command_with_death_signal("/usr/lib/postfix/sbin/master");
        master.args(["-c", &path.to_string()]);
        let _postfix = Daemon::start(master, &host, folder.path(), 25);
        // Without these two files, the host has no domain.
        let agent = Agent::new("pve-1").in_network(&host).with_hosts(&folder.path().join("hosts"));
        let agent = agent.with_mount(&folder.path().join("resolv.conf"), "/etc/resolv.conf");
        let fleet = Fleet::create_from_agents(vec![
            agent
                .args(&["--listen", "127.0.0.1:4747"])
                .env("SSL_CERT_FILE", &format!("{path}/cert.pem")),
        ]);
        let test = |mode: &str| {
            let target = json!({"type": "smtp", "server": "localhost", "port": 25, "mode": mode, "mailto": ["ops@example.org"]});
            fleet[0].set_fields("notify/out", target);
            fleet[0].run_cli(&["settings", "test", "notify/out"])
        };

        test("tls").assert_exit(1).assert_stderr_contains(&["set mode=starttls"]);
        test("insecure").assert_exit(1).assert_stderr_contains(&["set mode=starttls"]);
        test("starttls").assert_exit(0);

        sink.wait_for(&["with ESMTPS", "MIME-Version: 1.0", "sent this test to notify/out"]);
    }
}
