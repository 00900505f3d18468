//! Certificate scopes and options, revocation, import and rate-limit planning.

use std::fs;

use peerage_api::certs::CertState;
use peerage_tests::acme::{AcmeResource, AcmeSite, IssuedCert, cert_serial, now_ms};
use peerage_tests::{ProcessOutput, require_programs};
use serde_json::json;

use super::cert_dns_name;

const HOUR_MS: u64 = 3_600_000;

fn each_node_gets_its_name_and_its_addresses(site: &AcmeSite) {
    let agent = &site.fleet[1];
    agent.run_cli(&["cert", "add", "own", &cert_dns_name("{node}")]).assert_exit(0);
    agent.run_cli(&["cert", "add", "ip", "shape=address"]).assert_exit(0);

    let of = |name, node: usize| {
        let mut all = agent.cert_status(name).instances.into_iter();
        all.find(|it| it.node.as_deref() == Some(site.fleet[node].name())).unwrap()
    };
    for node in 0..2 {
        let name = cert_dns_name(site.fleet[node].name());
        assert_eq!(
            site.front.requests_for_names(AcmeResource::Finalize, &name)[0].from,
            site.node_address(node)
        );
        assert_eq!(of("own", node).leaf.unwrap().names, [name]);
        let addresses = Vec::from_iter(site.lab.addresses(node).iter().map(ToString::to_string));
        assert_eq!(of("ip", node).leaf.unwrap().names, addresses);
    }
    let before = [of("own", 0).key_id, of("own", 1).key_id];
    assert_ne!(before[0], before[1]);
    agent.run_cli(&["cert", "renew", "own", "--on", "pve-1"]).assert_exit(0);
    assert_eq!([0, 1].map(|node| of("own", node).key_id == before[node]), [false, true]);
}

fn key_type_and_profile_reach_the_ca(site: &AcmeSite) {
    site.add_cert("short", json!({"profile": "shortlived"}));
    site.add_cert("odd", json!({"profile": "eternal", "retry": 600}));
    for (kind, bits) in [("rsa2048", 2048), ("p384", 384)] {
        site.add_cert(kind, json!({"key-type": kind, "folder": site.mounted_path(kind)}));
        site.fleet[0].wait_for_valid_cert(kind);
        assert_eq!(site.deployed_cert(1, kind).key_bits, bits);
    }
    site.fleet[0].wait_for_valid_cert("short");
    assert_eq!(
        site.front.requests_for_names(AcmeResource::NewOrder, &cert_dns_name("short"))[0].payload["profile"],
        "shortlived"
    );
    site.fleet[0].wait_for_cert_error("odd", CertState::Failing, "eternal");
}

fn a_revoked_certificate_is_replaced_with_a_new_key(site: &AcmeSite) {
    for (name, reason, code) in [("short", "superseded", 4), ("p384", "key-compromise", 1)] {
        let old = site.fleet[1].wait_for_valid_cert(name);

        site.fleet[1]
            .run_cli(&["cert", "revoke", name, "--reason", reason, "--yes"])
            .assert_exit(0);

        let status = site.pebble.certificate_status(cert_serial(&old));
        assert_eq!((&status["Status"], &status["Reason"]), (&json!("Revoked"), &json!(code)));
        assert_ne!(
            site.fleet[1].wait_for_renewed_cert(&old).instances[0].key_id,
            old.instances[0].key_id
        );
    }
}

#[test]
fn lets_encrypt_limits_are_predicted_and_respected() {
    let Some(site) = AcmeSite::with_nodes(1) else { return };
    let agent = &site.fleet[0];
    agent.set_fields("acme/accounts/ca", json!({"limits": "letsencrypt"}));
    let asked = site.front.request_log().len();

    let plan = agent
        .run_cli(&["cert", "plan", "own", &cert_dns_name("{node}"), "--count", "1000"])
        .assert_exit(0);

    let output = plan.stdout + &plan.stderr;
    assert!(output.contains("133 days") && output.contains("*.example.test"), "{output}");
    assert_eq!(site.front.request_log().len(), asked);

    site.add_cert("set", json!({}));
    for _ in 0..5 {
        agent.wait_for_valid_cert("set");
        agent.renew_cert("set");
    }
    let sixth =
        agent.wait_for_cert_error("set", CertState::Waiting, "5 certificates with the same names");
    assert_eq!((sixth.instances[0].next_ms.unwrap() - now_ms()).div_ceil(HOUR_MS), 34);
    site.add_cert("other", json!({}));
    agent.wait_for_valid_cert("other");
    assert_eq!(
        site.front.requests_for_names(AcmeResource::NewOrder, &cert_dns_name("set")).len(),
        5
    );
}

#[test]
fn certbot_directory_is_imported_without_order() {
    require_programs(&["certbot"]);
    let Some(site) = AcmeSite::with_nodes(1) else { return };
    let (agent, folder) = (&site.fleet[0], site.fleet[0].temp_file_path("certbot"));
    ProcessOutput::run(
        &mut site.certbot_command(&site.directory_url(), &folder, &cert_dns_name("old")),
        "",
    )
    .assert_exit(0);
    let folder = folder.join("config-dir");
    let chain = fs::read_to_string(folder.join("live").join(cert_dns_name("old")).join("cert.pem"))
        .unwrap();

    let files = format!("folder={}", site.mounted_path("old").display());
    let mut import = agent.cli_command(&["cert", "import", "--name", "old"]);
    ProcessOutput::run(import.arg(folder).args(["account=ca", "plugin=usual", &files]), "")
        .assert_exit(0);

    let imported = agent.wait_for_valid_cert("old");
    assert_eq!(site.deployed_cert(0, "old"), IssuedCert::from_pem_chain(&chain));
    assert!(imported.instances[0].next_ms.unwrap() > now_ms() + HOUR_MS / 3, "{imported:?}");
    assert_eq!(site.front.requests_to_resource(AcmeResource::NewOrder).len(), 1);
    agent.renew_cert("old");
    agent.wait_for_renewed_cert(&imported);
    let order = site.front.requests_to_resource(AcmeResource::NewOrder).remove(1);
    assert_eq!(order.payload.get("replaces"), None, "another account ordered the old one");
}

#[cfg(feature = "system")]
mod long {
    use super::*;

    #[test]
    fn issued_certificates_match_settings() {
        let Some(site) = AcmeSite::with_nodes(2) else { return };
        each_node_gets_its_name_and_its_addresses(&site);
        key_type_and_profile_reach_the_ca(&site);
        a_revoked_certificate_is_replaced_with_a_new_key(&site);
    }
}
