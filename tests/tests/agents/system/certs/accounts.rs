//! Lifecycle of the ACME account that all nodes share.

use std::thread;

use peerage_api::certs::{AccountState, AcmeAccount, CertState};
use peerage_tests::Agent;
use peerage_tests::acme::{
    AcmeFault, AcmeResource, AcmeSite, Pebble, PebbleConfig, SiteOptions, cert_serial, poll_slowly,
};
use peerage_tests::wait::LATER;
use serde_json::json;

use super::cert_dns_name;

/// Requests a key rollover on the second node, calls `kill` to kill a node, and waits for the new
/// key.
fn roll_over_with_crash(site: &mut AcmeSite, kill: impl FnOnce(&mut AcmeSite) -> usize) {
    let (old, client) = (wait_for_account(&site.fleet[1], |_| true), site.fleet[1].client());
    let is_new =
        |it: &AcmeAccount| it.state == AccountState::Valid && it.thumbprint != old.thumbprint;
    thread::scope(|scope| {
        scope.spawn(|| client.post("acme/accounts/ca/rollover", &json!({})));
        let killed = kill(site);
        let new = wait_for_account(&site.fleet[(killed + 1) % 3], is_new);
        assert_eq!(new.url, old.url);
        site.fleet[killed].restart();
        for agent in &site.fleet[..3] {
            wait_for_account(agent, |it| *it == new);
        }
    });
}

#[test]
fn account_lifecycle_with_eab_and_reregistration() {
    let policy = PebbleConfig { needs_eab: true, ..PebbleConfig::default() };
    let Some(mut site) =
        AcmeSite::with_options(2, SiteOptions { policy, ..SiteOptions::default() })
    else {
        return;
    };
    let bound = ["--agree-tos", "--eab-kid", Pebble::EAB_KID, "--eab-hmac-key", "-"];
    assert_ne!(
        site.register_account("ca", &bound[1..], Pebble::EAB_KEY)
            .assert_stderr_contains(&["terms"])
            .code,
        0
    );
    assert_ne!(
        site.register_account("ca", &bound[..1], "").assert_stderr_contains(&["external"]).code,
        0
    );
    assert_ne!(site.register_account("ca", &bound, &Pebble::EAB_KEY.replace('Y', "Z")).code, 0);
    for name in ["ca", "second"] {
        site.register_account(name, &bound, Pebble::EAB_KEY).assert_exit(0);
        site.add_cert(name, json!({"account": name}));
        site.fleet[1].wait_for_valid_cert(name);
    }
    let other = &site.fleet[1];
    let account = wait_for_account(other, |it| it.state == AccountState::Valid);
    assert!(account.agreed_by.is_some() && account.agreed_ms.is_some(), "{account:?}");

    other
        .run_cli(&["acme", "account", "update", "ca", "--contact", "ada@example.test"])
        .assert_exit(0);
    let update = site.front.requests_to_resource(AcmeResource::Account).pop().unwrap();
    assert_eq!(
        (update.status, &update.payload["contact"]),
        (200, &json!(["mailto:ada@example.test"]))
    );
    wait_for_account(&site.fleet[0], |it| it.contact == ["ada@example.test"]);

    other.run_cli(&["acme", "account", "deactivate", "ca", "--yes"]).assert_exit(0);
    let closing = site.front.requests_to_resource(AcmeResource::Account).pop().unwrap();
    assert_eq!((closing.status, &closing.payload["status"]), (200, &json!("deactivated")));
    site.fleet[0].wait_for_cert_error("ca", CertState::Failing, "deactivated");

    let old = site.fleet[0].wait_for_valid_cert("second");
    site.pebble.restart();
    site.fleet[0].renew_cert("second");
    let new = site.fleet[0].wait_for_renewed_cert(&old);
    assert_eq!(site.pebble.certificate_status(cert_serial(&new))["Status"], "Valid");
}

/// Pebble gives its terms of service as a `data:` URL, which settings validation must accept.
#[test]
fn ca_with_data_url_terms_issues_certificates() {
    let Some(site) = AcmeSite::with_nodes(1) else { return };
    site.register_account_without_proxy("direct");
    site.add_cert("plain", json!({"account": "direct"}));
    site.fleet[0].wait_for_valid_cert("plain");
}

#[track_caller]
fn wait_for_account(agent: &Agent, predicate: impl Fn(&AcmeAccount) -> bool) -> AcmeAccount {
    poll_slowly("the account reaches the expected state", LATER, || {
        let account =
            serde_json::from_value(agent.client().get("acme/accounts/ca").unwrap()).unwrap();
        if predicate(&account) { Ok(account) } else { Err(format!("{account:?}")) }
    })
}

mod long {
    use super::*;

    #[test]
    fn account_key_rollover_survives_crash_and_reaches_offline_node() {
        let Some(mut site) = AcmeSite::with_nodes(4) else { return };
        site.fleet[3].stop();
        for mishap in [AcmeFault::HoldRequest, AcmeFault::HoldReply] {
            let trap = site.front.fail_once(AcmeResource::KeyChange, "", mishap);
            roll_over_with_crash(&mut site, |site| {
                let node = site.node_with_address(trap.wait_triggered());
                site.fleet[node].kill();
                node
            });
        }
        // Hold an ACME order open. The account key rollover waits for open orders, so the node can be
        // killed before it has contacted the CA.
        let order = site.front.fail_once(
            AcmeResource::Challenge,
            &cert_dns_name("open"),
            AcmeFault::HoldRequest,
        );
        site.add_cert("open", json!({"nodes": ["pve-1"], "retry": 600}));
        order.wait_triggered();
        roll_over_with_crash(&mut site, |site| {
            wait_for_account(&site.fleet[0], |account| account.state == AccountState::RollingOver);
            site.fleet[1].kill();
            assert_eq!(site.front.accepted_count(AcmeResource::KeyChange, ""), 2);
            order.release();
            1
        });
        site.fleet[0].wait_for_valid_cert("open");

        site.fleet[3].restart();
        site.add_cert(
            "own",
            json!({"shape": "node", "names": [cert_dns_name("{node}")], "retry": 600}),
        );

        assert_eq!(site.fleet[0].wait_for_valid_cert("own").deployed, 4);
        assert_eq!(site.front.accepted_count(AcmeResource::KeyChange, ""), 3);
    }
}
