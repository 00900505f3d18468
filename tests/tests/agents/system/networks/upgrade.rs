//! Networks that 8b12463e applied.

use peerage_tests::binary::RELEASE_0_2;
use peerage_tests::netlab::{Families, Layout};
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::site::{Site, build_lab, source_seen, wait_for_ping};
use crate::system::versions::old_binary;

/// Prints what decides the traffic of the host and its guests.
const STATE: &str = "ip -details -oneline link | grep -v guest | sed 's/[a-z_]*_timer *[0-9.]*//g; s/<[^>]*>//; s/state [A-Z]*//'; \
    ip -4 -oneline address | grep -v pvx; ip route | sed 's/ linkdown//'; \
    bridge fdb | grep ^00:00:00:00:00:00; cd /proc/sys/net; \
    grep . ipv4/ip_forward ipv4/conf/lan/rp_filter ipv6/conf/lan/accept_ra";

mod long {
    use super::*;

    #[test]
    fn upgrade_changes_nothing_until_a_vnet_is_adopted() {
        let Some(lab) = build_lab(Layout::with_hosts(3).families(Families::V4)) else { return };
        (0..3).for_each(|host| lab.set_interface_mtu(host, 0, 9000));
        (0..3).for_each(|host| lab.set_path_mtu(host, 0, 9000));
        let mut site = Site::in_lab(lab, 2, &old_binary(RELEASE_0_2));
        site.add_overlay();
        site.add_subnet("lan4", "lan", 5, json!({"snat": true}));
        site.set("br0", json!({"type": "bridge", "bridge_ports": ["eth0"]}));
        site.wait_until_active("lan4");
        (0..2).for_each(|host| site.wait_for_reason(host, "br0", "may be its cluster link"));
        let guests =
            [0, 1].map(|host| site.attach_guest(host, "lan", &format!("10.5.0.1{host}/24")));
        let full_size = "-M do -s 8922 10.5.0.11";
        wait_for_ping(&guests[0], full_size);

        for host in 0..2 {
            let before = site.shell(host, STATE);
            site.upgrade(host);
            // The second node answers the probes also while it runs the release.
            site.wait_until_active("lan");
            site.wait_for_round(host, "lan");
            assert_eq!(site.shell(host, STATE), before);
        }
        let status =
            site.fleet[0].run_cli(&["settings", "status", "network/lan"]).assert_exit(0).stderr;
        assert!(status.contains("`peerage settings try network/lan legacy=false`"), "{status}");
        assert!(!site.fleet[0].status()["notices"].to_string().contains("network/lan"));

        site.set("lan", json!({"legacy": false}));
        let is_adopted = |nodes: &Vec<serde_json::Value>| {
            nodes.iter().all(|it| it["state"] == "active" && it["reason"].is_null())
        };
        until("the warning ends", LATER, || site.states("lan"), is_adopted);
        site.wait_for_output(0, "ip address show dev pgw100", "10.5.0.1/24");
        wait_for_ping(&guests[0], full_size);
        assert_eq!(source_seen(&guests[1], site.lab.host(2), "10.77.0.3"), "10.77.0.2");

        site.set("lan", json!({"legacy": true}));
        site.wait_for_output(0, "ip address show dev lan", "10.5.0.1/24");
        wait_for_ping(&guests[0], "10.5.0.1");

        // The release had saved the refused port for the next boot.
        site.boot(1);
        assert!(!site.shell(1, "ip link show dev eth0").contains("master"));
    }
}
