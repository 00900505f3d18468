//! Outbound requests through an HTTP proxy.

use peerage_tests::clients::https::request_with_token;
use peerage_tests::programs::servers::{Protocol, RecordingServer};
use peerage_tests::{Agent, Fleet, ProcessOutput};
use serde_json::json;

use crate::api::targets::webhook_target;

fn proxy_url(proxy: &RecordingServer) -> String {
    format!("http://127.0.0.1:{}", proxy.port)
}

fn test_hook(agent: &Agent) -> ProcessOutput {
    agent.run_cli(&["settings", "test", "notify/hook"])
}

#[test]
fn option_sends_webhooks_and_metrics_through_the_proxy() {
    let [proxy, hook] = [Protocol::Http; 2].map(RecordingServer::start);
    let fleet = Fleet::create(1);
    fleet[0].set_fields(
        "options",
        json!({"http_proxy": format!("http://u:p%40@127.0.0.1:{}", proxy.port)}),
    );
    fleet[0].set_fields("notify/hook", webhook_target(&hook, "http"));
    let otel = json!({"type": "opentelemetry", "otel-protocol": "http", "server": "127.0.0.1", "port": hook.port});
    fleet[0].set_fields("metrics/otel", otel);

    test_hook(&fleet[0]).assert_exit(0);

    proxy.wait_for(&[
        &format!("POST http://localhost:{}/in?a=1 ", hook.port),
        "proxy-authorization: Basic dTpwQA==",
    ]);
    proxy.wait_for(&[&format!("POST http://127.0.0.1:{}/v1/metrics ", hook.port)]);
    assert_eq!(hook.received(), [""; 0]);
    fleet[0].set_fields("options", json!({"no_proxy": "example.org, localhost"}));
    test_hook(&fleet[0]).assert_exit(0);
    assert!(!hook.wait_for(&["POST /in?a=1 "]).contains("proxy-authorization"));

    assert!(
        fleet[0]
            .try_set_fields("options", json!({"http_proxy": "http://u:%ff@127.0.0.1:9"}))
            .is_err()
    );
    fleet[0].set_fields("options", json!({"http_proxy": "http://u:@127.0.0.1:9"}));
    let options = fleet[0].document_fields("options");
    assert_eq!(
        [&options["http_proxy"], &options["http_proxy_password"]],
        [&json!("http://u@127.0.0.1:9"), &json!(null)]
    );
}

#[test]
fn environment_names_the_proxy_for_https_and_its_refusal_is_explained() {
    let (proxy, hook) =
        (RecordingServer::start(Protocol::Http), RecordingServer::start(Protocol::Https));
    let fleet =
        Fleet::create_from_agents(vec![Agent::new("pve-1").env("HTTPS_PROXY", &proxy_url(&proxy))]);
    fleet[0].set_fields("notify/hook", webhook_target(&hook, "https"));
    proxy.reply_once(
        &format!("CONNECT localhost:{} ", hook.port),
        "HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n",
    );

    test_hook(&fleet[0]).assert_exit(1).assert_stderr_contains(&[
        "the proxy 127.0.0.1:",
        "403",
        "no_proxy",
    ]);
}

#[test]
fn setting_the_proxy_takes_the_privilege_to_read_secrets() {
    let fleet = Fleet::create(1);
    let admin =
        |line: &str| fleet[0].run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0).stdout;
    admin("user add eve");
    admin("grant add --to user:eve --role SettingsEditor --path /");
    let token = admin("token create edit --user eve --scope all");
    let edit = |body: &str| {
        request_with_token(&fleet[0], token.trim(), "PATCH /api/v1/settings/options", body)
    };

    let (status, reply) = edit(r#"{"set": {"http_proxy": "http://127.0.0.1:9"}}"#);

    assert!(status == 403 && reply.contains("secrets.audit"), "{reply}");
    admin("settings set options http_proxy=http://127.0.0.1:10");
    assert_eq!(edit(r#"{"set": {"http_proxy": "http://127.0.0.1:9"}}"#).0, 403);
    assert_eq!(edit(r#"{"set": {"keyboard": "de"}}"#).0, 200);
    assert!(!admin("settings approve").contains("options"));
}

#[cfg(feature = "system")]
mod system {
    use std::fs;

    use peerage_tests::acme::{AcmeSite, Daemon, temp_dir_with};
    use peerage_tests::skip::require_programs;

    use super::*;

    #[test]
    fn certificate_is_ordered_through_tinyproxy() {
        require_programs(&["tinyproxy"]);
        let Some(site) = AcmeSite::with_nodes(1) else { return };
        let folder = temp_dir_with(&[(
            "config",
            "Port 3128\nTimeout 60\nLogLevel Connect\nBasicAuth ada s3cret\n",
        )]);
        let mut command = Daemon::command_with_death_signal("tinyproxy");
        command.args(["-d", "-c", "config"]);
        let _proxy = Daemon::start(command, site.lab.host(1), folder.path(), 3128);
        let (address, agent) = (site.ca_address(), &site.fleet[0]);
        site.lab
            .host(0)
            .run_nft("table inet t { chain out { type filter hook output priority 0; tcp dport 443 reject; }; }")
            .unwrap();
        agent.set_fields(
            "options",
            json!({"http_proxy": format!("http://ada:wrong@{address}:3128")}),
        );
        let refused = site.register_account("second", &["--agree-tos"], "").assert_exit(1);
        refused.assert_stderr_contains(&["the proxy", "user and password"]);
        assert!(!refused.stderr.contains("wrong"), "{refused:?}");

        agent.set_fields(
            "options",
            json!({"http_proxy": format!("http://ada:s3cret@{address}:3128")}),
        );
        site.add_cert("www", json!({}));

        agent.wait_for_valid_cert("www");
        let log = fs::read_to_string(folder.path().join("log")).unwrap();
        assert!(log.contains(&format!("CONNECT {address}:443")), "{log}");
    }

    mod long {}
}
