//! The firewall and port forwards, as users meet them, on containers that send real packets.

use std::net::UdpSocket;
use std::time::Duration;

use peerage_tests::hosts::{Host, Site};
use peerage_tests::wait::{LATER, eventually};

use super::site::{Engine, TINY, container_site, inside, wait_until_applied};
use crate::system::hosts::vms::site::{prints, refuses, run, try_run, wait_for};

const FIRST_HOST: &str = "10.77.0.1";
const SECOND_HOST: &str = "10.77.0.2";

pub(super) const SERVE: &str =
    "echo hello >/srv/index.html; for port in 22 80; do httpd -p $port -h /srv; done";

/// Returns two hosts with the subnet 10.7.0.0/24, `web` at .5 on the first, and `db` at .6 on the second.
pub(super) fn site_with_guests() -> Option<Site> {
    let site = container_site(Engine::Lxd, 2)?;
    run(
        &site[0],
        "peerage network add backend4 type=subnet vnet=backend cidr=10.7.0.0/24 gateway=10.7.0.1 snat=true",
    );
    wait_until_applied(&site, "network/backend4");
    for (guest, address) in [("pve-1/web", 5), ("pve-2/db", 6)] {
        run(
            &site[0],
            &format!(
                "peerage guest create {guest} {TINY} --ip 10.7.0.{address}/24 --gateway 10.7.0.1 --start"
            ),
        );
        run(&site[0], &inside(guest, SERVE));
    }
    wait_for(&site[0], &fetch("web", "10.7.0.6:80"), "hello");
    Some(site)
}

pub(super) fn fetch(guest: &str, address: &str) -> String {
    inside(guest, &format!("timeout 2 wget -qO- http://{address}/ || echo dropped"))
}

fn fetch_on_host(host: &Host, address: &str, expected: &str) {
    wait_for(
        host,
        &format!("timeout 2 busybox wget -qO- http://{address}/ || echo dropped"),
        expected,
    );
}

#[test]
fn rules_follow_tags_survive_a_flush_and_move_with_their_guest() {
    let Some(site) = site_with_guests() else { return };
    let (first, second) = (&site[0], &site[1]);

    // A guest on a vnet cannot take its neighbour's address, even with its firewall off.
    let steal = "ip address add 10.7.0.6/32 dev eth0; ping -c 1 -W 1 -I 10.7.0.6 10.7.0.1 || true; ip address del 10.7.0.6/32 dev eth0";
    run(first, &inside("web", steal));
    prints(second, "peerage firewall show web | tr -s ' '", "spoofed 10.7.0.6");

    run(first, "peerage guest set db --firewall true");
    prints(first, &fetch("web", "10.7.0.6:80"), "dropped");
    prints(first, &fetch("db", "10.7.0.5:80"), "hello");
    prints(first, "peerage firewall test web db tcp/80", "into db is dropped: no rule allows it");
    refuses(first, "peerage firewall allow db tcp/99999", "is not a service");
    refuses(first, "peerage firewall allow db http --from set:office", "there is no set office");
    run(first, "peerage firewall allow db http --from tag:frontend");
    prints(first, &fetch("web", "10.7.0.6:80"), "dropped");
    run(first, "peerage guest tag web --add frontend");
    wait_for(first, &fetch("web", "10.7.0.6:80"), "hello");
    prints(
        first,
        "peerage firewall test web db http",
        "rule 1 of db: allow in http from tag:frontend",
    );
    prints(first, "peerage firewall show db | tr -s ' '", "1 allow in http from tag:frontend 1 ");
    prints(first, "peerage firewall show db | tr -s ' '", "in 10.7.0.5 10.7.0.6 tcp/80");

    // The Data Center's rules come first, and need no switch.
    run(first, "peerage firewall drop tag:frontend tcp/80 --to db");
    wait_for(first, &fetch("web", "10.7.0.6:80"), "dropped");
    prints(
        first,
        "peerage firewall allow web tcp/80 --to db 2>&1",
        "rule 1 of the Data Center comes first",
    );
    refuses(first, "peerage firewall remove tag:other 1", "that list has no rule 1");
    run(first, "peerage firewall remove tag:frontend 1");
    prints(first, "peerage settings status network/overlay", "this host, encrypted");

    // The failsafe holds while the guard is stopped, and the guard needs no agent.
    wait_for(second, "nft list tables", "peerage_failsafe");
    run(
        second,
        "systemctl stop peerage; pkill -STOP -f '^/usr/bin/peerage @firewall-guard'; nft flush ruleset",
    );
    prints(first, &fetch("pve-1/web", "10.7.0.6:22"), "dropped");
    run(second, "pkill -CONT -f '^/usr/bin/peerage @firewall-guard'");
    wait_for(first, &fetch("pve-1/web", "10.7.0.6:80"), "hello");
    prints(first, &fetch("pve-1/web", "10.7.0.6:22"), "dropped");
    run(second, "systemctl start peerage");

    // A forward keeps the client's address, and follows the guest.
    refuses(first, "peerage network forward add pve-1 udp/4747 db:80", "pve-1 itself listens");
    wait_for(
        first,
        "peerage network forward add pve-1 tcp/8080 db:22",
        "firewall of db drops that port",
    );
    let published = format!("{FIRST_HOST}:8080");
    run(first, &format!("peerage firewall allow db ssh --from {FIRST_HOST}"));
    fetch_on_host(first, &published, "hello");
    wait_for(
        second,
        "peerage network forward list | tr -s ' '",
        "pve-1 tcp/8080 db:22 10.7.0.6 active",
    );
    run(
        first,
        &format!(
            "peerage firewall allow db ssh --from {SECOND_HOST}; peerage guest migrate db pve-1"
        ),
    );
    run(first, &inside("db", SERVE));
    fetch_on_host(second, &published, "hello");
    prints(first, &fetch("web", "10.7.0.6:22"), "dropped");
    prints(first, &fetch("web", "10.7.0.6:80"), "hello");

    run(
        first,
        "peerage network forward add pve-2 tcp/8081 db:80; peerage network forward remove pve-2 tcp/8081",
    );
    run(first, "peerage guest kill db");
    wait_for(first, "peerage network forward list", "the guest is stopped");
    run(first, "peerage guest clone db copy; peerage guest remove db --yes");
    wait_for(first, "peerage firewall show web 2>&1", "which no node has any more");
    prints(first, "peerage firewall show copy", "allow in http from tag:frontend");
    prints(first, "peerage network forward list", "there are no port forwards");
}

mod long {
    use super::*;

    #[test]
    fn rules_are_in_force_at_boot_without_the_agent_and_after_a_restore() {
        let Some(mut site) = site_with_guests() else { return };
        run(
            &site[0],
            "peerage guest set db --firewall true --onboot true; peerage firewall allow db ping
            peerage firewall drop db any --to 10.7.0.1; peerage guest backup db --storage san",
        );
        run(&site[1], "systemctl mask peerage peerage-hands.socket");
        site[1].reboot();
        site[1].wait_booted();
        wait_for(&site[0], &inside("pve-1/web", "ping -c 1 -W 1 10.7.0.6"), "1 packets received");
        prints(&site[1], "nft list table bridge peerage_firewall", "ip daddr 10.7.0.1");
        // A closed port would refuse at once.
        prints(
            &site[0],
            &inside("pve-1/web", "timeout 2 nc 10.7.0.6 22 2>&1 || echo status $?"),
            "status 143",
        );
        wait_for(&site[0], "peerage firewall show pve-2/db | tr -s ' '", "state unknown");
        run(
            &site[1],
            "systemctl unmask peerage peerage-hands.socket; systemctl start peerage-hands.socket peerage",
        );

        wait_for(
            &site[0],
            "peerage guest kill db && peerage guest remove db --yes && echo gone",
            "gone",
        );
        run(&site[0], "peerage guest restore san/db pve-1/db --start");
        prints(&site[0], "peerage firewall show db", "drop out any to 10.7.0.1");
        assert_ne!(try_run(&site[0], &inside("db", "ping -c 1 -W 1 10.7.0.1")).0, 0);

        // Without nft, a filtered container does not start.
        run(
            &site[0],
            "peerage guest kill db; pkill -f '^/usr/bin/peerage @firewall-guard'; nft flush ruleset; mv /usr/sbin/nft /srv",
        );
        refuses(&site[0], "peerage guest start db", "its firewall cannot be loaded");
        wait_for(&site[0], "peerage status", "firewall cannot be loaded");
        run(&site[0], "peerage guest set db --memory 96M; peerage guest set web --memory 96M");
        run(&site[0], "mv /srv/nft /usr/sbin; peerage guest start db");
    }

    #[test]
    fn pool_administrator_manages_own_rules_and_nothing_else() {
        let Some(site) = site_with_guests() else { return };
        let host = &site[0];
        run(host, "peerage pool add team; peerage pool add-guest team db; peerage firewall drop pool:team tcp/22
            peerage firewall allow all ping --from tag:monitor
            useradd ann; peerage grant add --to local:others --role VmAdministrator --path /pools/team");
        let as_ann = |command: &str| {
            format!("setpriv --reuid ann --regid ann --clear-groups peerage {command}")
        };
        run(host, &as_ann("guest set db --firewall true"));
        run(host, &as_ann("firewall allow db any"));
        prints(host, &fetch("web", "10.7.0.6:80"), "hello");
        prints(host, &fetch("web", "10.7.0.6:22"), "dropped");
        prints(host, &as_ann("firewall show db"), "dc 1");
        prints(host, &as_ann("firewall allow db http --from tag:x"), "pool-tag:x");
        for forbidden in [
            "firewall remove all 1",
            "firewall allow pool:team any",
            "firewall set office 10.0.0.0/8",
            "guest set db --router true",
            "guest set db --anti-spoofing false",
            "guest tag db --add monitor",
        ] {
            assert_ne!(try_run(host, &as_ann(forbidden)).0, 0, "{forbidden}");
        }
        refuses(host, &as_ann("firewall allow db http --from web"), "there is no VM or container");
        refuses(host, &as_ann("network forward add pve-1 tcp/8080 db:80"), "node.modify");
        refuses(
            host,
            "peerage pool remove team --yes",
            "a firewall rule of the Data Center names the pool",
        );
    }

    #[test]
    fn recovered_container_has_its_latest_options_and_its_copy_the_restricting_tags() {
        let Some(mut site) = site_with_guests() else { return };
        run(&site[0], "peerage guest backup db --storage san; peerage guest set db --firewall true
            peerage guest tag web --add customer --add blue; peerage firewall drop tag:customer smtp --out
            peerage guest clone web copy");
        prints(&site[0], "peerage firewall show copy", "drop out smtp");
        prints(
            &site[0],
            "peerage guest list tag:blue --json | grep -o '\"copy\"' || echo none",
            "none",
        );
        wait_for(&site[0], "peerage firewall test web db ssh", "no rule allows it");

        site[1].power_cut();
        wait_for(
            &site[0],
            "peerage guest restore san/db pve-1/db --owner-is-off --yes --start",
            "restored",
        );
        prints(&site[0], "peerage guest hardware pve-1/db | tr -s ' '", "firewall on");

        // A damaged record stops no other guest.
        run(
            &site[0],
            "echo { >/var/lib/peerage-vms/$(ls /var/lib/peerage-vms | grep -m 1 container$ | sed 's/^......../00000000/')",
        );
        run(
            &site[0],
            "peerage firewall allow pve-1/db ping; peerage guest kill pve-1/db; peerage guest start pve-1/db",
        );
        wait_for(&site[0], &inside("pve-1/web", "ping -c 1 -W 1 10.7.0.6"), "1 packets received");
    }

    #[test]
    fn fragmented_replies_return_through_a_forward_on_another_node() {
        let Some(mut site) = site_with_guests() else { return };
        run(&site[0], "peerage network forward add pve-1 udp/9000 db:9");
        wait_for(&site[0], "peerage network forward list", "active");
        let pid = run(&site[1], "pgrep -o httpd");
        let path = format!("/proc/{}/root/proc/{pid}/ns/net", site[1].agent_pid());
        let namespace = std::fs::File::open(path).unwrap();
        let server = std::thread::scope(|scope| {
            let inside = scope.spawn(|| {
                rustix::thread::move_into_link_name_space(
                    std::os::fd::AsFd::as_fd(&namespace),
                    None,
                )
                .unwrap();
                UdpSocket::bind("0.0.0.0:9").unwrap()
            });
            inside.join().unwrap()
        });
        let client = site.network().host(0).run_inside(|| UdpSocket::bind("0.0.0.0:0").unwrap());
        for socket in [&server, &client] {
            socket.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        }
        let exchange = || {
            client.send_to(b"?", (FIRST_HOST, 9000))?;
            server.send_to(&[0; 4000], server.recv_from(&mut [0])?.1)?;
            client.recv(&mut [0; 5000])
        };
        assert_eq!(eventually("the reply arrives", LATER, exchange), 4000);
    }
}
