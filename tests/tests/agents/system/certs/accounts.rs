//! Lifecycle of the ACME account that all nodes share.

use std::thread;

use peerage_proto::api::certs::{AccountState, AcmeAccount, CertState};
use peerage_tests::Agent;
use peerage_tests::acme::{
    AcmeFault, AcmeResource, AcmeSite, Pebble, PebbleConfig, SiteOptions, poll_slowly, serial,
};
use peerage_tests::wait::LATER;
use serde_json::json;

use super::host;

#[test]
fn rollover_survives_crash_and_reaches_offline_node() {
    let Some(mut site) = AcmeSite::of(4) else { return };
    site.fleet[3].stop();
    for mishap in [AcmeFault::HoldRequest, AcmeFault::HoldReply] {
        let trap = site.front.fail_once(AcmeResource::KeyChange, "", mishap);
        roll_over_with_crash(&mut site, |site| {
            let node = site.node_at(trap.wait_triggered());
            site.fleet[node].kill();
            node
        });
    }
    // Hold an ACME order open. The account key rollover waits for open orders, so the node can be
    // killed before it has contacted the CA.
    let order =
        site.front.fail_once(AcmeResource::Challenge, &host("open"), AcmeFault::HoldRequest);
    site.add_cert("open", json!({"nodes": ["pve-1"], "retry": 600}));
    order.wait_triggered();
    roll_over_with_crash(&mut site, |site| {
        wait_for_account(&site.fleet[0], |it| it.state == AccountState::RollingOver);
        site.fleet[1].kill();
        assert_eq!(site.front.accepted(AcmeResource::KeyChange, ""), 2);
        order.release();
        1
    });
    site.fleet[0].wait_valid("open");

    site.fleet[3].restart();
    site.add_cert("own", json!({"shape": "node", "names": [host("{node}")], "retry": 600}));

    assert_eq!(site.fleet[0].wait_valid("own").deployed, 4);
    assert_eq!(site.front.accepted(AcmeResource::KeyChange, ""), 3);
}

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
    assert_ne!(site.register("ca", &bound[1..], Pebble::EAB_KEY).assert_stderr(&["terms"]).code, 0);
    assert_ne!(site.register("ca", &bound[..1], "").assert_stderr(&["external"]).code, 0);
    assert_ne!(site.register("ca", &bound, &Pebble::EAB_KEY.replace('Y', "Z")).code, 0);
    for name in ["ca", "second"] {
        site.register(name, &bound, Pebble::EAB_KEY).assert_exit(0);
        site.add_cert(name, json!({"account": name}));
        site.fleet[1].wait_valid(name);
    }
    let other = &site.fleet[1];
    let account = wait_for_account(other, |it| it.state == AccountState::Valid);
    assert!(account.agreed_by.is_some() && account.agreed_ms.is_some(), "{account:?}");

    other.cli(&["acme", "account", "update", "ca", "--contact", "ada@example.test"]).assert_exit(0);
    let update = site.front.all(AcmeResource::Account).pop().unwrap();
    assert_eq!(
        (update.status, &update.payload["contact"]),
        (200, &json!(["mailto:ada@example.test"]))
    );
    wait_for_account(&site.fleet[0], |it| it.contact == ["ada@example.test"]);

    other.cli(&["acme", "account", "deactivate", "ca", "--yes"]).assert_exit(0);
    let closing = site.front.all(AcmeResource::Account).pop().unwrap();
    assert_eq!((closing.status, &closing.payload["status"]), (200, &json!("deactivated")));
    site.fleet[0].wait_cert_error("ca", CertState::Failing, "deactivated");

    let old = site.fleet[0].wait_valid("second");
    site.pebble.restart();
    site.fleet[0].renew("second");
    let new = site.fleet[0].wait_renewed(&old);
    assert_eq!(site.pebble.status_of(serial(&new))["Status"], "Valid");
}

/// Pebble gives its terms of service as a `data:` URL, which settings validation must accept.
#[test]
fn ca_with_data_url_terms_issues_certificates() {
    let Some(site) = AcmeSite::of(1) else { return };
    site.register_directly("direct");
    site.add_cert("plain", json!({"account": "direct"}));
    site.fleet[0].wait_valid("plain");
}

#[track_caller]
fn wait_for_account(agent: &Agent, right: impl Fn(&AcmeAccount) -> bool) -> AcmeAccount {
    poll_slowly("the account reaches the expected state", LATER, || {
        let account =
            serde_json::from_value(agent.client().get("acme/accounts/ca").unwrap()).unwrap();
        if right(&account) { Ok(account) } else { Err(format!("{account:?}")) }
    })
}
