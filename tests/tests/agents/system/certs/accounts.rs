//! Lifecycle of the ACME account that all nodes share.

use std::thread;

use peerage_proto::api::certs::{AccountState, AcmeAccount, CertState};
use peerage_tests::Agent;
use peerage_tests::acme::{Call, Mishap, Pebble, Policy, Setup, Site, serial, watch};
use peerage_tests::patience::LATER;
use serde_json::json;

use super::host;

#[test]
fn a_rollover_is_finished_whenever_its_node_dies_and_an_absent_node_learns_the_key() {
    let Some(mut site) = Site::of(4) else { return };
    site.fleet[3].stop();
    for mishap in [Mishap::HoldRequest, Mishap::HoldReply] {
        let trap = site.front.once(Call::KeyChange, "", mishap);
        rolls_over(&mut site, |site| {
            let node = site.node_at(trap.sprung());
            site.fleet[node].kill();
            node
        });
    }
    // An open order keeps a rollover in its first phase.
    let order = site.front.once(Call::Challenge, &host("open"), Mishap::HoldRequest);
    site.add("open", json!({"nodes": ["pve-1"], "retry": 600}));
    order.sprung();
    rolls_over(&mut site, |site| {
        account_when(&site.fleet[0], |it| it.state == AccountState::RollingOver);
        site.fleet[1].kill();
        assert_eq!(site.front.accepted(Call::KeyChange, ""), 2);
        order.release();
        1
    });
    site.fleet[0].valid("open");

    site.fleet[3].restart();
    site.add("own", json!({"shape": "node", "names": [host("{node}")], "retry": 600}));

    assert_eq!(site.fleet[0].valid("own").deployed, 4);
    assert_eq!(site.front.accepted(Call::KeyChange, ""), 3);
}

/// Requests a key rollover on the second node, calls `kill` to kill a node, and waits for the new
/// key.
fn rolls_over(site: &mut Site, kill: impl FnOnce(&mut Site) -> usize) {
    let (old, client) = (account_when(&site.fleet[1], |_| true), site.fleet[1].client());
    let is_new =
        |it: &AcmeAccount| it.state == AccountState::Valid && it.thumbprint != old.thumbprint;
    thread::scope(|scope| {
        scope.spawn(|| client.post("acme/accounts/ca/rollover", &json!({})));
        let killed = kill(site);
        let new = account_when(&site.fleet[(killed + 1) % 3], is_new);
        assert_eq!(new.url, old.url);
        site.fleet[killed].restart();
        for agent in &site.fleet[..3] {
            account_when(agent, |it| *it == new);
        }
    });
}

#[test]
fn an_account_is_bound_updated_and_closed_and_one_that_the_ca_forgot_is_registered_anew() {
    let policy = Policy { needs_eab: true, ..Policy::default() };
    let Some(mut site) = Site::with(2, Setup { policy, ..Setup::default() }) else { return };
    let bound = ["--agree-tos", "--eab-kid", Pebble::EAB_KID, "--eab-hmac-key", "-"];
    assert_ne!(site.register("ca", &bound[1..], Pebble::EAB_KEY).says(&["terms"]).code, 0);
    assert_ne!(site.register("ca", &bound[..1], "").says(&["external"]).code, 0);
    assert_ne!(site.register("ca", &bound, &Pebble::EAB_KEY.replace('Y', "Z")).code, 0);
    for name in ["ca", "second"] {
        site.register(name, &bound, Pebble::EAB_KEY).exits(0);
        site.add(name, json!({"account": name}));
        site.fleet[1].valid(name);
    }
    let other = &site.fleet[1];
    let account = account_when(other, |it| it.state == AccountState::Valid);
    assert!(account.agreed_by.is_some() && account.agreed_ms.is_some(), "{account:?}");

    other.cli(&["acme", "account", "update", "ca", "--contact", "ada@example.test"]).exits(0);
    let update = site.front.all(Call::Account).pop().unwrap();
    assert_eq!(
        (update.status, &update.payload["contact"]),
        (200, &json!(["mailto:ada@example.test"]))
    );
    account_when(&site.fleet[0], |it| it.contact == ["ada@example.test"]);

    other.cli(&["acme", "account", "deactivate", "ca", "--yes"]).exits(0);
    let closing = site.front.all(Call::Account).pop().unwrap();
    assert_eq!((closing.status, &closing.payload["status"]), (200, &json!("deactivated")));
    site.fleet[0].troubled("ca", CertState::Failing, "deactivated");

    let old = site.fleet[0].valid("second");
    site.pebble.restart();
    site.fleet[0].renew("second");
    let new = site.fleet[0].renewed(&old);
    assert_eq!(site.pebble.status_of(serial(&new))["Status"], "Valid");
}

/// Pebble gives its terms of service as a `data:` URL, which settings validation must accept.
#[test]
fn a_ca_whose_terms_have_no_web_address_issues_certificates() {
    let Some(site) = Site::of(1) else { return };
    site.register_directly("direct");
    site.add("plain", json!({"account": "direct"}));
    site.fleet[0].valid("plain");
}

#[track_caller]
fn account_when(agent: &Agent, right: impl Fn(&AcmeAccount) -> bool) -> AcmeAccount {
    watch("the account reaches the expected state", LATER, || {
        let account =
            serde_json::from_value(agent.client().get("acme/accounts/ca").unwrap()).unwrap();
        if right(&account) { Ok(account) } else { Err(format!("{account:?}")) }
    })
}
