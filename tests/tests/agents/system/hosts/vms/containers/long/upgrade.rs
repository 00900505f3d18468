//! A cluster with a VM and a container, upgraded from the latest release one host at a time.

use std::fs;

use peerage_tests::binary::LATEST_RELEASE;
use peerage_tests::hosts::counter_guest_disk;

use super::super::site::{Engine, TINY, container_site_with, inside};
use crate::system::hosts::package::install_release;
use crate::system::hosts::vms::migration_site::{copies, start_counter, wait_for_counter};
use crate::system::hosts::vms::site::{console, prints, run, wait_for};

#[test]
fn each_mixed_state_takes_a_write_a_migration_and_a_backup() {
    let site = container_site_with(Engine::Lxd, 3, |host| install_release(host, LATEST_RELEASE));
    let Some(site) = site else { return };
    site.for_each_parallel(|host| drop(run(host, "peerage helper allow vms guests --yes")));
    fs::write(site[0].path("/srv/counter.raw"), counter_guest_disk(32)).unwrap();
    run(&site[0], "peerage image add san /srv/counter.raw");
    drop(start_counter(&site[0], "pve-1/web", "san", ""));
    run(&site[0], &format!("peerage guest create pve-1/dns {TINY} --start"));
    run(&site[0], &inside("dns", "echo kept >/srv/file"));

    // The guests run on the host that is upgraded. They then leave for the next one, come back and
    // leave again, so that each version sends and receives.
    for (step, host) in site.iter().enumerate() {
        let init = inside("dns", "cut -d\" \" -f22 /proc/1/stat");
        let observe = format!("virsh dumpxml --inactive web; pgrep qemu-system; {init}");
        let before = run(host, &observe);
        host.install();
        host.wait_ready();
        site.wait_all_alive();
        prints(host, "peerage status --json", env!("CARGO_PKG_VERSION"));
        wait_for(host, "peerage guest list name:dns", "running");
        assert_eq!(run(host, &observe), before);

        for (writer, author) in site.iter().enumerate() {
            let value = format!("value-{step}-{writer}");
            run(author, &format!("peerage settings set app/db key={value} --secret --wait all"));
            site.iter()
                .for_each(|node| prints(node, "peerage settings get app/db --reveal", &value));
        }

        let next = (step + 1) % site.len();
        for (target, caller) in [(next, step), (step, next), (next, next)] {
            let node = format!("pve-{}", target + 1);
            for guest in ["web", "dns"] {
                run(&site[caller], &format!("peerage guest migrate {guest} {node}"));
                run(&site[caller], &format!("peerage guest backup {node}/{guest} --storage san"));
            }
            assert_eq!(copies(&site, "web"), [format!("{node} running")]);
            wait_for_counter(&mut console(&site[caller], &format!("{node}/web")), 1);
            prints(&site[caller], &inside("dns", "cat /srv/file"), "kept");
        }
    }

    run(&site[1], "peerage guest restore san/web pve-2/web2 --storage san --net none --start");
    wait_for_counter(&mut console(&site[1], "pve-2/web2"), 0);
    run(&site[1], "peerage guest restore san/dns pve-2/dns2 --storage local --start");
    prints(&site[1], &inside("dns2", "cat /srv/file"), "kept");
}
