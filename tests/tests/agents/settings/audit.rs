//! A compromised host's actions can be listed and reverted with one command on another node.

use peerage_tests::wait::{SOON, until};
use peerage_tests::{Agent, Fleet};
use serde_json::json;

#[test]
fn compromised_hosts_writes_are_reverted_and_others_are_kept() {
    let mut fleet = Fleet::create(3);
    fleet[0].set_fields("dns/lan", json!({"server": "10.0.0.1", "port": 53}));
    fleet[0].set_fields("dns/wan", json!({"server": "10.0.0.2"}));
    fleet.wait_for_fields("dns/wan", &json!({"server": "10.0.0.2"}));
    fleet.wait_for_fields("dns/lan", &json!({"server": "10.0.0.1", "port": 53}));

    // An attacker with root on pve-3 writes, deletes, invites, and admits a host of their own.
    let compromised = &fleet[2];
    compromised.set_fields("dns/lan", json!({"server": "6.6.6.6"}));
    compromised.run_cli(&["settings", "unset", "dns/wan"]).assert_exit(0);
    compromised.create_join_token(json!({"uses": "any"}));
    let guest = Agent::start("guest");
    guest.join(&compromised.create_join_token(json!({}))).expect("a member can admit any node");
    compromised.run_cli(&["settings", "set", "evil/plan", "x=1", "--wait", "all"]).assert_exit(0);
    fleet[1].set_fields("dns/lan", json!({"port": 5353}));
    fleet[1].set_fields("evil/plan", json!({"found": "by ada"}));

    fleet[0].run_cli(&["node", "remove", "pve-3"]).assert_exit(0);
    let compromised = fleet.take_agent(2);
    let heard = || [fleet[0].document_fields("evil/plan"), fleet[0].document_fields("dns/lan")];
    let written = [json!({"x": 1, "found": "by ada"}), json!({"server": "6.6.6.6", "port": 5353})];
    until("pve-1 hears what pve-2 wrote", SOON, heard, |heard| *heard == written);

    let listed = fleet[0].run_cli(&["settings", "history", "--by", "pve-3"]).assert_exit(0).stdout;
    for action in
        ["6.6.6.6", "admitted guest", "peerage node remove guest", "peerage invite remove"]
    {
        assert!(listed.contains(action), "{action}: {listed}");
    }
    let revert = ["settings", "revert", "--by", "pve-3", "--since", "1h"];
    fleet[0].run_cli(&revert).assert_exit(0).assert_stderr_contains(&["server restored", "guest"]);

    fleet.wait_for_fields("dns/lan", &json!({"server": "10.0.0.1", "port": 5353}));
    fleet.wait_for_fields("dns/wan", &json!({"server": "10.0.0.2"}));
    fleet.wait_for_fields("evil/plan", &json!({"found": "by ada"}));
    assert_eq!(fleet[0].member_state("guest"), "alive", "members are named, and not removed");
    let invites = || fleet[1].client().get("invites").unwrap().as_array().unwrap().clone();
    until("no invitation of pve-3 is open", SOON, invites, |invites| {
        invites.iter().all(|invite| invite["issuer"] != "pve-3" || invite["state"] != "open")
    });
    drop((compromised, guest));
}
