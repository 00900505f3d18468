//! Certificate scopes and options, revocation, import and rate-limit planning.

use std::fs;

use peerage_proto::api::certs::CertState;
use peerage_tests::acme::{Call, Issued, Site, now_ms, serial};
use peerage_tests::{Ran, require_programs};
use serde_json::json;

use super::host;

const HOUR_MS: u64 = 3_600_000;

#[test]
fn the_ca_issues_what_the_settings_say() {
    let Some(site) = Site::of(2) else { return };
    each_node_gets_its_name_and_its_addresses(&site);
    key_type_and_profile_reach_the_ca(&site);
    a_revoked_certificate_is_replaced_with_a_new_key(&site);
}

fn each_node_gets_its_name_and_its_addresses(site: &Site) {
    let agent = &site.fleet[1];
    agent.cli(&["cert", "add", "own", &host("{node}")]).exits(0);
    agent.cli(&["cert", "add", "ip", "shape=address"]).exits(0);

    let of = |name, node: usize| {
        let mut all = agent.cert(name).instances.into_iter();
        all.find(|it| it.node.as_deref() == Some(site.fleet[node].name())).unwrap()
    };
    for node in 0..2 {
        let name = host(site.fleet[node].name());
        assert_eq!(site.front.requests(Call::Finalize, &name)[0].from, site.address(node));
        assert_eq!(of("own", node).leaf.unwrap().names, [name]);
        let addresses = Vec::from_iter(site.lab.addresses(node).iter().map(ToString::to_string));
        assert_eq!(of("ip", node).leaf.unwrap().names, addresses);
    }
    let before = [of("own", 0).key_id, of("own", 1).key_id];
    assert_ne!(before[0], before[1]);
    agent.cli(&["cert", "renew", "own", "--on", "pve-1"]).exits(0);
    assert_eq!([0, 1].map(|node| of("own", node).key_id == before[node]), [false, true]);
}

fn key_type_and_profile_reach_the_ca(site: &Site) {
    site.add("short", json!({"profile": "shortlived"}));
    site.add("odd", json!({"profile": "eternal", "retry": 600}));
    for (kind, bits) in [("rsa2048", 2048), ("p384", 384)] {
        site.add(kind, json!({"key-type": kind, "folder": site.folder(kind)}));
        site.fleet[0].valid(kind);
        assert_eq!(site.deployed(1, kind).key_bits, bits);
    }
    site.fleet[0].valid("short");
    assert_eq!(
        site.front.requests(Call::NewOrder, &host("short"))[0].payload["profile"],
        "shortlived"
    );
    site.fleet[0].troubled("odd", CertState::Failing, "eternal");
}

fn a_revoked_certificate_is_replaced_with_a_new_key(site: &Site) {
    for (name, reason, code) in [("short", "superseded", 4), ("p384", "key-compromise", 1)] {
        let old = site.fleet[1].valid(name);

        site.fleet[1].cli(&["cert", "revoke", name, "--reason", reason, "--yes"]).exits(0);

        let status = site.pebble.status_of(serial(&old));
        assert_eq!((&status["Status"], &status["Reason"]), (&json!("Revoked"), &json!(code)));
        assert_ne!(site.fleet[1].renewed(&old).instances[0].key_id, old.instances[0].key_id);
    }
}

#[test]
fn the_limits_of_lets_encrypt_are_told_beforehand_and_kept() {
    let Some(site) = Site::of(1) else { return };
    let agent = &site.fleet[0];
    agent.set("acme/accounts/ca", json!({"limits": "letsencrypt"}));
    let asked = site.front.log().len();

    let plan = agent.cli(&["cert", "plan", "own", &host("{node}"), "--count", "1000"]).exits(0);

    let told = plan.stdout + &plan.stderr;
    assert!(told.contains("133 days") && told.contains("*.example.test"), "{told}");
    assert_eq!(site.front.log().len(), asked);

    site.add("set", json!({}));
    for _ in 0..5 {
        agent.valid("set");
        agent.renew("set");
    }
    let sixth = agent.troubled("set", CertState::Waiting, "5 certificates with the same names");
    assert_eq!((sixth.instances[0].next_ms.unwrap() - now_ms()).div_ceil(HOUR_MS), 34);
    site.add("other", json!({}));
    agent.valid("other");
    assert_eq!(site.front.requests(Call::NewOrder, &host("set")).len(), 5);
}

#[test]
fn the_folder_of_certbot_is_taken_over_without_an_order() {
    require_programs(&["certbot"]);
    let Some(site) = Site::of(1) else { return };
    let (agent, folder) = (&site.fleet[0], site.fleet[0].file("certbot"));
    Ran::run(&mut site.certbot(&site.directory(), &folder, &host("old")), "").exits(0);
    let folder = folder.join("config-dir");
    let chain = fs::read_to_string(folder.join("live").join(host("old")).join("cert.pem")).unwrap();

    let files = format!("folder={}", site.folder("old").display());
    let mut import = agent.cli_command(&["cert", "import", "--name", "old"]);
    Ran::run(import.arg(folder).args(["account=ca", "plugin=usual", &files]), "").exits(0);

    let imported = agent.valid("old");
    assert_eq!(site.deployed(0, "old"), Issued::leaf_of(&chain));
    assert!(imported.instances[0].next_ms.unwrap() > now_ms() + HOUR_MS / 3, "{imported:?}");
    assert_eq!(site.front.all(Call::NewOrder).len(), 1);
    agent.renew("old");
    agent.renewed(&imported);
    let order = site.front.all(Call::NewOrder).remove(1);
    assert_eq!(order.payload.get("replaces"), None, "another account ordered the old one");
}
