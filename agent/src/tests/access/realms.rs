//! Tests of realms that need no provider. Every server is port 0 of the loopback address.

use peerage_api::Exit;
use serde_json::json;

use crate::tests::agent::Agent;

const OIDC: &str = "--type oidc --client-id peerage --issuer https://127.0.0.1:0";
const LDAP: &str = "--type ldap --base-dn dc=org --server ldaps://127.0.0.1:0";

#[tokio::test]
async fn wrong_options_are_refused_with_their_flag() {
    let agent = Agent::start_with_cluster().await;
    for (words, expected) in [
        ("corp --type oidc".to_owned(), "--issuer is required"),
        (format!("pam {OIDC}"), "reserved"),
        (format!("a/b {OIDC}"), "the name of a realm"),
        (format!("corp {}", OIDC.replace("https", "http")), "--issuer must be an https:// URL"),
        (format!("corp {OIDC}/.well-known/openid-configuration"), "must end before"),
        (format!("corp {OIDC} --base-dn dc=org"), "--base-dn has no effect"),
        (format!("corp {OIDC} --session-lifetime 2d"), "from 1s to 24h"),
        (format!("corp {OIDC} --public-url https://127.0.0.1/ui"), "--public-url must be"),
        (format!("corp {LDAP} --fallback-server dc2"), "ldaps://HOST"),
        (format!("corp {LDAP} --user-filter (a=b"), "--user-filter must be an LDAP filter"),
        (format!("corp {LDAP} --user-filter (uid=%s)"), "takes no placeholder"),
        (format!("corp {LDAP} --user-attribute uid=*"), "one attribute"),
        (format!("corp {LDAP} --sync-interval 5"), "must be a duration"),
        (format!("corp {LDAP} --bind-dn cn=search"), "password of the search account"),
    ] {
        let output = agent.run_cli(&format!("realm add {words}")).await;
        assert!(output.exit == Exit::Usage && output.err.contains(expected), "{words}: {output:?}");
    }
    assert_eq!(agent.run_cli_ok("realm list --json").await.json(), json!([]));
}

#[tokio::test]
async fn secret_goes_to_no_new_address_and_is_never_shown() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok(&format!("realm add corp {LDAP}")).await;
    let body = json!({"options": {"bind_dn": "cn=search"}, "secret": "hush-hush"}).to_string();
    assert_eq!(
        agent.request("PATCH /api/v1/access/realms/corp", &body).await.json()["has_secret"],
        true
    );
    for option in ["server", "fallback-server"] {
        assert_eq!(
            agent.run_cli(&format!("realm set corp --{option} ldaps://127.0.0.2:0")).await.exit,
            Exit::Refused
        );
    }
    for words in
        ["realm set corp --comment kept", "events", "task list", "settings history --by pve-1"]
    {
        let shown = agent.run_cli_ok(&format!("{words} --json")).await.out;
        assert!(shown.contains("corp") && !shown.contains("hush"), "{shown}");
    }
}

#[tokio::test]
async fn no_write_to_the_settings_makes_a_realm() {
    let agent = Agent::start_with_cluster().await;
    let options = json!({"issuer": "https://127.0.0.1:0", "client_id": "x"});
    let fields = json!({"definition": {"type": "oidc", "options": options, "rules": []}});
    for (path, status) in
        [("@access/realm/corp", 409), ("access/realm/corp", 200), ("realms/corp", 200)]
    {
        let body = json!({"set": fields}).to_string();
        let patched = agent.request(&format!("PATCH /api/v1/settings/{path}"), &body).await;
        assert_eq!(patched.status, status);

        let body = json!({"documents": [{"path": path, "fields": fields}]}).to_string();
        let applied = agent.request("POST /api/v1/apply", &body).await;
        assert_eq!(applied.status, status);
    }
    assert_eq!(agent.run_cli_ok("realm list --json").await.json(), json!([]));
}

#[tokio::test]
async fn form_shows_a_clash_with_a_concurrent_change() {
    let agent = Agent::start_with_cluster().await;
    let who = agent.sign_in_as_root().await;
    agent.run_cli_ok(&format!("realm add corp {LDAP} --comment theirs")).await;
    let form = "realm=corp&type=ldap&was-comment=&comment=mine";
    let page = agent.post_form("/edit-realm", &who, form).await;
    assert!(page.status == 412 && page.body.contains("“theirs”"), "{page:?}");
}
