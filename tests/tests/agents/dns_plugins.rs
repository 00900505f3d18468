//! DNS plugins without a CA: a built-in provider, and the output of a hook.

use peerage_tests::Fleet;
use peerage_tests::helper::HelperProcess;
use peerage_tests::programs::servers::{Protocol, RecordingServer};
use serde_json::json;

#[test]
fn built_in_provider_needs_only_its_token() {
    let (fleet, api) = (Fleet::create(2), RecordingServer::start(Protocol::Http));
    let url = format!("API_URL=http://127.0.0.1:{}", api.port);
    let add =
        ["acme", "plugin", "add", "cf", "cloudflare", "follow-cname=never", "CF_Token=-", &url];
    fleet[0].run_cli_with_stdin(&add, "s3cret-token\n").assert_exit(0);
    fleet.wait_converged();
    assert!(!fleet[1].documents().to_string().contains("s3cret"));
    let body =
        r#"{"success": false, "errors": [{"code": 9109, "message": "Invalid access token"}]}"#;
    for _ in 0..3 {
        api.reply_once(
            "/zones",
            &format!("HTTP/1.1 403 Forbidden\r\ncontent-length: {}\r\n\r\n{body}", body.len()),
        );
    }

    let tested = fleet[0].run_cli(&["acme", "plugin", "test", "cf", "example.test"]).assert_exit(1);

    tested.assert_stderr_contains(&["Cloudflare", "Invalid access token", "CF_Token"]);
    api.wait_for(&["GET /zones?", "authorization: Bearer s3cret-token\r\n"]);
}

#[test]
fn output_of_a_hook_is_logged_with_its_secrets_masked() {
    let fleet = Fleet::create(1);
    let hook = "[dns.own]\nvariables = ['TOKEN']\nrun = ['sh', '-c', 'echo \"no zone for $TOKEN\"; false']\n";
    let helper = HelperProcess::start_for_agent(&fleet[0], hook);
    let plugin = json!({"type": "exec", "run": "own", "alias": "example.test", "data": {"TOKEN": "s3cret-token"}});
    fleet[0].set_fields("acme/plugins/own", plugin);

    let tested =
        fleet[0].run_cli(&["acme", "plugin", "test", "own", "example.test"]).assert_exit(1);

    assert!(helper.log().contains("dns.own: no zone for ***"), "{}", helper.log());
    assert!(!helper.log().contains("s3cret") && !tested.stderr.contains("no zone"), "{tested:?}");
}
