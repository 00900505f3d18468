//! The lists of a host's interfaces and of the guests on a network.

use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::site::Site;

#[test]
fn removal_names_the_guests_before_and_after() {
    let Some(site) = Site::ipv4(2, 2) else { return };
    site.add_overlay();
    site.wait_until_active("lan");
    let guest = site.attach_guest(1, "lan", "10.5.0.9/24");
    let attached = site.fleet[0].client().get("attached-guests/network/overlay").unwrap();
    assert_eq!(attached, json!([{"node": "pve-2", "ports": 1, "guests": ["guest0"]}]));

    let removal = site.fleet[0].run_cli(&["settings", "unset", "network/lan"]).assert_exit(0);
    assert!(removal.stderr.contains("detaches its guests on pve-2: guest0"), "{}", removal.stderr);
    let notices = || site.fleet[1].status()["notices"].to_string();
    until("it is a warning", LATER, notices, |it| it.contains("guests have no network"));
    site.wait_for_reason(1, "lan", "1 of its guests' ports have no network");
    drop(guest);
    until("the warning ends", LATER, notices, |notices| notices == "[]");
}

#[test]
fn interfaces_of_another_node_are_listed() {
    let Some(site) = Site::ipv4(2, 2) else { return };
    site.add_plain_overlay();
    site.wait_until_active("lan");
    let _guest = site.attach_guest(1, "lan", "10.5.0.9/24");
    site.shell(1, "ip link add name spare type veth peer name spare2; ip link set dev spare up");

    let list = || {
        site.fleet[0].run_cli(&["links", "pve-2", "--interfaces", "--json"]).assert_exit(0).json()
    };
    let rows = || {
        let row = |it: &serde_json::Value| {
            json!([it["name"], it["state"], it["master"], it["guest_ports"], it["managed"]])
        };
        json!(Vec::from_iter(list().as_array().unwrap().iter().map(row)))
    };
    let expected = json!([
        ["eth0", "up", null, 0, false],
        ["pvx100", "up", "lan", 0, true],
        ["lan", "up", null, 1, true],
        ["spare2", "down", null, 0, false],
        ["spare", "no_carrier", null, 0, false],
    ]);
    until("they are listed", LATER, rows, |rows| *rows == expected);
    assert_eq!(list()[0]["addresses"], json!(["10.77.0.2/16"]));
}
