//! Tests of certificates through the CLI and the web UI, using the internal CA. Tests of ACME need
//! a real CA, so they are in the system tests.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use peerage_api::Exit;
use serde_json::{Value, json};

use super::agent::Agent;
use super::commands::TERMINAL;
use super::{DEADLINE, wait_until};

#[tokio::test]
async fn cert_is_deployed_renewed_on_one_node_and_removed() {
    let (first, _second) = Agent::start_pair().await;
    assert_eq!(first.run_cli("ca show").await.exit, Exit::NotFound);
    first.run_cli_ok("ca init").await;
    assert!(first.run_cli_ok("ca export").await.out.starts_with("-----BEGIN CERTIFICATE-----"));

    let added = first.run_cli_ok("cert add db {node}.db.internal --ca internal").await;
    assert!(added.out.is_empty() && added.err.contains("issued, not in use"), "{added:?}");
    let before = first.run_cli_ok("cert show db").await.out;
    assert!(before.contains("pve-2.db.internal") && before.contains("all done"), "{before}");
    let renewed = first.run_cli_ok("cert renew db --on pve-2 --json").await.json();
    for instance in renewed["instances"].as_array().unwrap() {
        let is_kept = before.contains(instance["leaf"]["serial"].as_str().unwrap());
        assert_eq!(is_kept, instance["node"] == "pve-1", "{renewed}");
    }

    let foreign = first.run_cli("cert add bank bank.example.com --ca internal").await;
    assert!(foreign.exit == Exit::Refused && foreign.err.contains("--permit"), "{foreign:?}");
    first.run_cli_ok("cert remove db").await;
    assert_eq!(first.run_cli("cert show db").await.exit, Exit::NotFound);
}

/// A member can learn of the CA shortly before it receives the key that decrypts the CA's private
/// key. It must not report its certificate as failing in that window, or `cert add` on the other
/// node would exit with code 1.
#[tokio::test]
async fn member_awaiting_the_ca_key_reports_no_failure() {
    let (first, second) = Agent::start_pair().await;
    first.run_cli_ok("ca init").await;

    let is_deployed = || {
        let catalog = second.node.membership().unwrap().replica.views().borrow().certs.clone();
        catalog.records.values().filter(|record| record.deployed.is_some()).count() == 2
    };
    wait_until("both nodes have their certificates", is_deployed).await;

    let events = second.run_cli_ok("events").await.out;
    assert!(events.contains("was issued") && !events.contains("cannot decrypt"), "{events}");
}

#[tokio::test]
async fn node_removal_during_ca_rotation_offers_a_new_rotation() {
    let (first, second) = Agent::start_pair().await;
    first.run_cli_ok("ca init").await;
    first.run_cli_ok("cert add db db.internal --ca internal").await;
    first.run_cli_ok("ca rotate").await;
    let who = first.sign_in_as_root().await;
    let offers = async || {
        let page = first.get_page("/ca", &who).await.body;
        ["value=\"rotate\"", "href=\"/ca/finish\""].map(|offer| page.contains(offer))
    };
    assert_eq!(offers().await, [false, true]);

    second.stop().await;
    first.run_cli_ok("node remove pve-2 --force").await;

    assert_eq!(offers().await, [true, false]);
    assert!(first.run_cli_ok("ca show").await.err.contains("can still sign"));
    first.run_cli_ok("ca rotate").await;
    assert_eq!(offers().await, [false, true]);
}

#[tokio::test]
async fn undeployed_cert_fails_the_command_and_is_listed() {
    let agent = start_agent_with_ca().await;
    let added =
        agent.run_cli("cert add db db.internal --ca internal folder=/etc/ssl/db --json").await;
    assert_eq!((added.exit, &added.json()["state"]), (Exit::Failed, &json!("undeployed")));
    let who = agent.sign_in_as_root().await;
    for path in ["/", "/certs"] {
        let page = agent.get_page(path, &who).await.body;
        assert!(page.contains("The certificate db is issued, not deployed"), "{page}");
    }
}

#[tokio::test]
async fn plan_shows_duration_and_irreversible_actions_ask_first() {
    let agent = Agent::start_with_cluster().await;
    let plan = agent.run_cli_ok("cert plan hosts {node}.example.org --count 1000").await.out;
    assert!(plan.contains("133 days") && plan.contains("*.example.org"), "{plan}");
    assert_eq!(agent.run_cli_ok("cert list --json").await.json(), json!([]));
    for command_line in ["cert revoke hosts", "acme account deactivate le"] {
        assert!(agent.run_cli(command_line).await.err.contains("--yes"), "{command_line}");
        assert!(
            agent.run_cli_with_input(command_line, "n\n", TERMINAL).await.err.contains("cancelled"),
            "{command_line}"
        );
        assert_eq!(
            agent.run_cli_with_input(command_line, "y\n", TERMINAL).await.exit,
            Exit::NotFound,
            "{command_line}"
        );
    }
}

#[tokio::test]
async fn plugin_secret_is_hidden_and_survives_an_edit() {
    let agent = Agent::start_with_cluster().await;
    let add = "acme plugin add dns rfc2136 server=ns.example.org key-name=acme key=-";
    assert_eq!(
        agent.run_cli_with_input(add, "aHVudGVyMg==", Default::default()).await.exit,
        Exit::Done
    );
    let who = agent.sign_in_as_root().await;
    let form = "_id=dns&_type=rfc2136&_do=save&key=&server-port=5353";
    assert_eq!(agent.post_form("/acme/edit-plugin", &who, form).await.status, 303);
    let page = agent.get_page("/acme/edit-plugin?name=dns", &who).await.body;
    for shown in [page, agent.run_cli_ok("acme plugin list").await.out] {
        assert!(shown.contains("5353") && !shown.contains("aHVudGVy"), "{shown}");
    }
    assert!(
        agent.run_cli_ok("settings get acme/plugins/dns --reveal").await.out.contains("aHVudGVy")
    );
}

#[tokio::test]
async fn import_recognises_certbot_acme_sh_and_pve() {
    let agent = Agent::start_with_cluster().await;
    let root = agent.folder();
    write_cert_files(&root.join("certbot/live/shop.example.org"), "fullchain.pem", "privkey.pem");
    fs::write(root.join("certbot/live/README"), "").unwrap();
    for folder in ["acme.sh/*.example.org", "acme.sh/*.example.org_ecc"] {
        write_cert_files(&root.join(folder), "fullchain.cer", "*.example.org.key");
    }
    for folder in ["pve/nodes/here", "pve/nodes/there"] {
        write_cert_files(&root.join(folder), "pveproxy-ssl.pem", "pveproxy-ssl.key");
    }
    symlink("nodes/here", root.join("pve/local")).unwrap();
    let import = async |rest: &str| {
        agent.run_cli(&format!("cert import --json {}/{rest}", root.display())).await
    };

    assert_eq!(import("certbot --dry-run").await.json()[0]["program"], "certbot");
    assert_eq!(import("acme.sh --name both").await.exit, Exit::Usage);
    assert_eq!(import("").await.exit, Exit::NotFound);
    assert_eq!(agent.run_cli_ok("cert list --json").await.json(), json!([]));
    for (rest, expected) in [
        ("certbot", &["shop.example.org"][..]),
        ("acme.sh", &["wildcard.example.org", "wildcard.example.org-2"]),
        ("pve", &["pveproxy-here"]),
        ("pve/nodes/there --name other", &["other"]),
    ] {
        assert_eq!(cert_names(&import(rest).await.json()), expected);
        wait_for_output(&agent, &format!("cert show {}", expected[0]), "all done").await;
    }

    // A key that does not match its certificate fails that import only. The other certificates are
    // still imported.
    let broken = root.join("certbot/live/broken");
    write_cert_files(&broken, "fullchain.pem", "privkey.pem");
    write_cert_files(&broken, "other.pem", "privkey.pem");
    let partly = import("certbot").await;
    assert!(partly.exit != Exit::Done && partly.err.contains("broken was not"), "{partly:?}");
    assert_eq!(cert_names(&partly.json()), ["shop.example.org"]);
}

#[tokio::test]
async fn import_keeps_a_newer_certificate() {
    let agent = Agent::start_with_cluster().await;
    let folder = agent.folder().join("live/shop.example.org");
    fs::create_dir_all(&folder).unwrap();
    let import = async |year| {
        let mut params = rcgen::CertificateParams::new(["shop.example.org".to_owned()]).unwrap();
        params.serial_number =
            Some((0x7abc_def0_0000 + u64::from(i32::unsigned_abs(year) % 10)).into());
        params.not_before = rcgen::date_time_ymd(year, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        fs::write(folder.join("fullchain.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(folder.join("privkey.pem"), key.serialize_pem()).unwrap();
        agent.run_cli_ok(&format!("cert import {}", agent.folder().display())).await;
    };
    let show = "cert show shop.example.org --json";
    import(2021).await;
    wait_for_output(&agent, show, "7abcdef00001").await;
    import(2020).await;
    wait_for_output(&agent, "events", "keeps the certificate with serial 7abcdef00001").await;
    wait_for_output(&agent, show, "7abcdef00001").await;
    import(2022).await;
    wait_for_output(&agent, show, "7abcdef00002").await;
}

#[tokio::test]
async fn permission_on_one_cert_excludes_others_and_the_ca() {
    let agent = start_agent_with_ca().await;
    for command_line in [
        "cert add db db.internal --ca internal",
        "user add ada",
        "role add keeper cert.audit cert.modify",
        "grant add --to user:ada --role keeper --path /certs/db",
    ] {
        agent.run_cli_ok(command_line).await;
    }
    let ada = agent.create_bearer_header("all", "ada", "all").await;
    let reader = agent.create_bearer_header("read", "ada", "read").await;
    assert_eq!(
        cert_names(&agent.request_with_auth("GET /api/v1/certs", &ada, "").await.json()),
        ["db"]
    );
    for (who, path, status) in [
        (&ada, "certs/db/order", 200),
        (&reader, "certs/db/order", 403),
        (&ada, "certs/pages/order", 403),
        (&ada, "certs/db2", 403),
        (&ada, "acme/plugins/db", 403),
        (&ada, "ca/rotate", 403),
    ] {
        let reply = agent.request_with_auth(&format!("POST /api/v1/{path}"), who, "{}").await;
        assert_eq!(reply.status, status, "{path}: {reply:?}");
    }
    let list = agent.get_page("/certs", &ada).await.body;
    assert!(list.contains("/certs/db") && !list.contains("/certs/pages"), "{list}");
    assert_eq!(agent.get_page("/certs/pages", &ada).await.status, 403);
    assert_eq!(agent.post_form("/certs/pages/remove", &ada, "").await.status, 403);
    assert!(agent.get_page("/certs/db", &ada).await.body.contains("/certs/db/remove"));
    assert!(!agent.get_page("/certs/db", &reader).await.body.contains("/certs/db/remove"));
}

#[tokio::test]
async fn node_removal_prompts_for_ca_rotation_until_finished() {
    let (first, _second) = Agent::start_pair().await;
    first.run_cli_ok("ca init").await;
    wait_for_output(&first, "cert list", "2/2").await;
    first.run_cli_ok("node remove pve-2").await;
    let who = first.sign_in_as_root().await;
    wait_for_output(&first, "settings secrets", "peerage ca rotate").await;
    assert!(
        first.get_page("/settings", &who).await.body.contains("<code>peerage ca rotate</code>")
    );
    let is_asked =
        async || first.get_page("/", &who).await.body.contains("know the key of the CA: pve-2");

    assert!(first.run_cli_ok("ca rotate").await.err.contains("--finish"));
    assert!(is_asked().await);
    assert_eq!(
        first.get_page("/ca/root.crt", &who).await.body.matches("BEGIN CERTIFICATE").count(),
        2
    );
    first.run_cli_ok("ca rotate --finish --force").await;
    assert!(!is_asked().await);
}

#[tokio::test]
async fn cert_list_is_paginated_and_names_are_unique() {
    let agent = Agent::start_with_cluster().await;
    for number in 0..52 {
        agent
            .run_cli_ok(&format!("cert add site-{number} a.internal --ca internal disable=true"))
            .await;
    }
    let who = agent.sign_in_as_root().await;
    for (query, rows) in [("", 50), ("page=1", 2), ("page=99", 2), ("q=site-5+state:disabled", 3)] {
        let page = agent.get_page(&format!("/certs?{query}"), &who).await.body;
        assert_eq!(page.matches("data-key=\"site-").count(), rows, "{query}");
    }
    let again = agent
        .post_form(
            "/edit-cert",
            &who,
            "_new=true&_type=internal&_id=site-1&names=a.internal&_do=save",
        )
        .await;
    assert!(again.body.contains("site-1 already exists"), "{again:?}");
}

#[tokio::test]
async fn directory_of_another_certificate_is_refused_at_its_field() {
    let agent = start_agent_with_ca().await;
    let body = r#"{"fields": {"type": "internal", "names": ["a.internal"], "folder": "/srv/a"}}"#;
    agent.request("POST /api/v1/certs/first", body).await;
    let refused = agent.request("POST /api/v1/certs/second", body).await;
    assert_eq!(refused.json()["field"], "folder", "{refused:?}");
}

async fn start_agent_with_ca() -> Agent {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("ca init").await;
    agent
}

/// Repeats a command until its output contains `text`.
async fn wait_for_output(agent: &Agent, command_line: &str, text: &str) {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    loop {
        let output = agent.run_cli_ok(command_line).await;
        if output.out.contains(text) || output.err.contains(text) {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "never {text:?}: {output:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Generates a self-signed certificate and its key, in PEM.
pub(super) fn generate_self_signed_cert() -> (String, String) {
    let generated = rcgen::generate_simple_self_signed(["shop.example.org".to_owned()]).unwrap();
    (generated.cert.pem(), generated.signing_key.serialize_pem())
}

fn write_cert_files(folder: &Path, chain_file: &str, key_file: &str) {
    let (chain, key) = generate_self_signed_cert();
    fs::create_dir_all(folder).unwrap();
    fs::write(folder.join(chain_file), chain).unwrap();
    fs::write(folder.join(key_file), key).unwrap();
}

fn cert_names(certs: &Value) -> Vec<&str> {
    certs.as_array().unwrap().iter().map(|cert| cert["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn provider_form_asks_for_its_own_credentials_and_stores_them_encrypted() {
    let agent = Agent::start_with_cluster().await;
    let headers =
        ["content-type: application/x-www-form-urlencoded", &agent.sign_in_as_root().await];
    let page = async |line: &str, body: &str| agent.request_https(line, &headers, body).await;
    assert!(page("GET /acme/edit-plugin", "").await.body.contains("/acme/providers/ovh"));
    let form = page("GET /acme/providers/cf", "").await.body;
    assert!(
        form.contains("name=\"CF_Token\" value=\"\" type=\"password\"") && !form.contains("OVH_AK"),
        "{form}"
    );
    assert!(
        page("POST /acme/providers/cf", "new=true&name=cf&CF_Token=")
            .await
            .body
            .contains("needs more data")
    );

    assert_eq!(
        page("POST /acme/providers/cf", "new=true&name=cf&CF_Token=+s3cret+&CF_Key=").await.status,
        303
    );

    assert!(!page("GET /acme/plugins", "").await.body.contains("s3cret"));
    let stored = agent.run_cli_ok("settings get acme/plugins/cf data --reveal --json").await.out;
    assert!(stored.contains("\"s3cret\"") && !stored.contains("CF_Key"), "{stored}");
    let new_cert = page("GET /edit-cert", "").await.body;
    let (_, web) = new_cert.split_once("id=\"field-web\"").unwrap();
    assert!(web.starts_with(" name=\"web\" value=\"true\" checked"), "{web:.400}");
}
