//! Vnets that are stored with `legacy=true`.

use serde_json::json;

use super::site::{Site, source_seen, wait_for_ping};

mod long {
    use super::*;

    #[test]
    fn legacy_vnet_is_adopted_and_given_back_under_its_guests() {
        let Some(site) = Site::ipv4(3, 2) else { return };
        site.add_plain_overlay();
        site.set("lan", json!({"legacy": true}));
        site.add_subnet("lan4", "lan", 5, json!({"snat": true}));
        site.wait_until_active("lan4");
        site.wait_for_output(0, "ip address show dev lan", "10.5.0.1/24");
        let guests =
            [0, 1].map(|host| site.attach_guest(host, "lan", &format!("10.5.0.1{host}/24")));
        wait_for_ping(&guests[0], "10.5.0.11");

        site.set("lan", json!({"legacy": false}));
        for host in 0..2 {
            site.wait_for_output(host, "ip address show dev pgw100", "10.5.0.1/24");
        }
        site.wait_until_active("lan4");
        wait_for_ping(&guests[0], "10.5.0.11");
        assert_eq!(source_seen(&guests[1], site.lab.host(2), "10.77.0.3"), "10.77.0.2");

        site.set("lan", json!({"legacy": true}));
        site.wait_for_output(0, "ip address show dev lan", "10.5.0.1/24");
        wait_for_ping(&guests[0], "10.5.0.1");
    }
}
