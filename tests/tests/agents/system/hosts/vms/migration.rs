//! Migrations between hosts with real libvirt. `long::migration` has the faults.

use peerage_tests::hosts::Site;
use serde_json::Value;

use super::migration_site::{
    copies, migration_site, start_counter, wait_for_counter, wait_until_settled,
};
use super::site::{console, prints, refuses, run, wait_for};

fn checks_come_first(site: &Site) {
    let (first, second, migrate) = (&site[0], &site[1], "peerage guest migrate pve-1/a pve-2");
    prints(second, &format!("{migrate} --dry-run"), "which both nodes were seen to share");
    refuses(second, "peerage guest migrate pve-1/a pve-1", "already on pve-1");
    refuses(second, &format!("{migrate} --storage nas9"), "nas9");
    for host in site.iter() {
        run(host, "peerage helper deny migration");
        refuses(first, migrate, &format!("{}: ", host.name()));
        refuses(first, migrate, "helper allow migration");
        run(host, "peerage helper allow migration --yes");
    }
    run(second, "mount -t tmpfs none /mnt/san; mkdir /mnt/san/images");
    refuses(first, migrate, "check its mounts");
    run(second, "umount /mnt/san");
    assert_eq!(copies(site, "a"), ["pve-1 running"]);
}

#[cfg(feature = "system")]
mod long {
    use super::*;

    #[test]
    fn counter_and_console_survive_with_shared_and_copied_disks() {
        let Some(site) = migration_site(2) else { return };
        let (first, second) = (&site[0], &site[1]);
        let mut serial = start_counter(second, "pve-1/a", "san", "--onboot");
        serial.type_text("w+").expect("=0002;");
        run(first, "peerage guest tag pve-1/a --add prod");
        checks_come_first(&site);

        let disks = "find /mnt -name 'disk0.*' | cut -d/ -f3";
        // The owner, the options, and the storages on which the source and the target then see the disk.
        for (counter, (from, options, seen)) in (2..).zip([
            (0, "", ["san", "san"]),
            (1, "--storage nas1", ["", "nas1"]),
            (0, "", ["", "nas1"]),
            (1, "--storage san", ["san", "san"]),
        ]) {
            let (source, target) = (&site[from], &site[1 - from]);
            let line =
                format!("peerage guest migrate {}/a {options} --json 2>/dev/null", source.name());
            let result: Value = run(second, &line).parse().unwrap();
            assert!(result["node"] == target.name() && result["downtime_ms"].is_u64(), "{result}");
            assert_eq!(copies(&site, "a"), [format!("{} running", target.name())]);
            assert_eq!([source, target].map(|it| run(it, disks)), seen);
            wait_for_counter(&mut serial, counter);
            serial.type_text("r").expect(&format!("={:04X};", counter - 1));
            serial.type_text("w+").expect(&format!("={:04X};", counter + 1));
            prints(target, "virsh list --autostart --name", "a");
            prints(source, "peerage guest list tag:prod", &format!("{}  a", target.name()));
        }
        prints(second, "peerage guest show pve-1/a", "a was migrated from pve-1 to pve-2");

        drop(serial);
        // Each command finds the VM where the one before it has left it.
        let output = run(
            first,
            "peerage guest kill pve-1/a; peerage guest migrate pve-1/a pve-2
            peerage guest migrate pve-2/a pve-1; peerage guest migrate pve-1/a pve-2 --storage nas1",
        );
        assert!(!output.contains("does not list"), "{output}");
        assert_eq!(copies(&site, "a"), ["pve-2 shut off"]);
        run(first, "peerage guest start pve-2/a");
        wait_for_counter(&mut console(first, "pve-2/a"), 5);
        wait_until_settled(&site);
        run(first, "peerage guest kill pve-2/a; peerage guest remove pve-2/a --yes");
        for host in site.iter() {
            wait_for(
                host,
                "find /mnt /var/lib/peerage-vms -path '*-????-????-????-*' ! -name '*.removed' | grep . || echo clean",
                "clean",
            );
        }
    }
}
