//! A compromised host's actions can be listed and reverted with one command on another node.

use peerage_tests::patience::{SOON, until};
use peerage_tests::{Agent, Fleet};
use serde_json::json;

#[test]
fn what_an_owned_host_did_is_taken_back_and_what_others_wrote_meanwhile_stays() {
    let mut fleet = Fleet::found(3);
    fleet[0].set("dns/lan", json!({"server": "10.0.0.1", "port": 53}));
    fleet[0].set("dns/wan", json!({"server": "10.0.0.2"}));
    fleet.all_read("dns/wan", &json!({"server": "10.0.0.2"}));
    fleet.all_read("dns/lan", &json!({"server": "10.0.0.1", "port": 53}));

    // An attacker with root on pve-3 writes, deletes, invites, and admits a host of their own.
    let owned = &fleet[2];
    owned.set("dns/lan", json!({"server": "6.6.6.6"}));
    owned.cli(&["settings", "unset", "dns/wan"]).exits(0);
    owned.invite(json!({"uses": "any"}));
    let guest = Agent::start("guest");
    guest.join(&owned.invite(json!({}))).expect("a member can admit any node");
    owned.cli(&["settings", "set", "evil/plan", "x=1", "--wait", "all"]).exits(0);
    fleet[1].set("dns/lan", json!({"port": 5353}));
    fleet[1].set("evil/plan", json!({"found": "by ada"}));

    fleet[0].cli(&["remove", "pve-3"]).exits(0);
    let owned = fleet.take(2);
    let heard = || [fleet[0].fields("evil/plan"), fleet[0].fields("dns/lan")];
    let written = [json!({"x": 1, "found": "by ada"}), json!({"server": "6.6.6.6", "port": 5353})];
    until("pve-1 hears what pve-2 wrote", SOON, heard, |heard| *heard == written);

    let listed = fleet[0].cli(&["settings", "history", "--by", "pve-3"]).exits(0).stdout;
    for deed in ["6.6.6.6", "admitted guest", "peerage remove guest", "peerage invite revoke"] {
        assert!(listed.contains(deed), "{deed}: {listed}");
    }
    let take_back = ["settings", "revert", "--by", "pve-3", "--since", "1h"];
    fleet[0].cli(&take_back).exits(0).says(&["server restored", "guest"]);

    fleet.all_read("dns/lan", &json!({"server": "10.0.0.1", "port": 5353}));
    fleet.all_read("dns/wan", &json!({"server": "10.0.0.2"}));
    fleet.all_read("evil/plan", &json!({"found": "by ada"}));
    assert_eq!(fleet[0].state_of("guest"), "alive", "members are named, and not removed");
    let invites = || fleet[1].client().get("invites").unwrap().as_array().unwrap().clone();
    until("no invitation of pve-3 is open", SOON, invites, |invites| {
        invites.iter().all(|invite| invite["issuer"] != "pve-3" || invite["state"] != "open")
    });
    drop((owned, guest));
}
