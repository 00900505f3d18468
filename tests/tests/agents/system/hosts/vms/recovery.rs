//! The VM of a dead host is recovered from shared storage, and the host returns.

use peerage_tests::hosts::{Host, Site};

use super::migration_site::{copies, migration_site, start_counter, wait_for_counter};
use super::site::{console, prints, refuses, run, wait_for};

const RECOVER: &str = "peerage guest recover pve-1/a pve-2 --owner-is-off --start";

/// Prints the inode of each disk.
const INODES: &str = "stat -c %i /mnt/san/images/*/disk*";

fn kill_first_host(site: &mut Site) {
    site[0].power_cut();
    wait_for(&site[1], "peerage node list | grep pve-1", "down");
}

fn boot_first_host(site: &mut Site) {
    site[0].power_on();
    site[0].wait_booted();
}

fn identity(host: &Host) -> String {
    run(host, "virsh dumpxml a | grep -E '<uuid>|<mac '")
}

#[test]
fn vm_is_recovered_with_its_last_write_and_the_returning_host_gives_it_up() {
    let Some(mut site) = migration_site(2) else { return };
    start_counter(&site[0], "pve-1/a", "san", "--onboot").type_text("w+").expect("=0002;");
    let uuid = run(&site[0], "virsh domuuid a");
    site[1].wait_for_guest("libvirt", "a", |guest| guest["state"] == "running");
    run(
        &site[1],
        &format!(
            "peerage guest tag pve-1/a --add prod; peerage user add ada
            peerage grant add --to user:ada --role GuestOperator \
                --path /nodes/pve-1/guests/libvirt/{uuid}"
        ),
    );
    let old_identity = identity(&site[0]);
    let inodes = run(&site[0], INODES);
    refuses(&site[1], RECOVER, "pve-1 is online and has a");

    kill_first_host(&mut site);
    let target = &site[1];
    prints(target, "peerage guest recover", "pve-1/a");
    refuses(target, "peerage guest recover pve-1/a pve-2", "--owner-is-off");
    run(target, RECOVER);
    wait_for_counter(&mut console(target, "pve-2/a"), 1);
    assert_eq!(identity(target), old_identity);
    assert_eq!(run(target, INODES), inodes);
    let tagged = run(target, "peerage guest list tag:prod 2>/dev/null");
    assert!(tagged.contains("pve-2") && !tagged.contains("pve-1"), "{tagged}");
    let can = format!("peerage user can ada guest.power /nodes/pve-2/guests/libvirt/{uuid}");
    prints(target, &can, "yes");

    boot_first_host(&mut site);
    wait_for(&site[0], "peerage task list --action guest.check-owner --status ok", "libvirt:a");
    assert_eq!(copies(&site, "a"), ["pve-2 running"]);
    assert_eq!(run(&site[0], INODES), inodes);
}

mod long {

    use peerage_tests::wait::LATER;

    use super::*;
    use crate::long::rollouts::in_browser;

    use crate::system::hosts::vms::migration_site::wait_until_settled;

    #[test]
    fn firmware_snapshots_and_jobs_are_recovered_in_the_browser() {
        let Some(mut site) = migration_site(2) else { return };
        site.for_each_parallel(|host| drop(run(host, "peerage helper allow backups --yes")));
        run(
            &site[0],
            "peerage storage set san content=images,iso,backup --wait all
            peerage guest create pve-1/a --os windows --disk san:8M --memory 128M --net backend
            peerage guest start pve-1/a; peerage guest kill pve-1/a
            peerage guest snapshot add pve-1/a first; peerage guest snapshot add pve-1/a second
            peerage guest tag pve-1/a --add prod
            peerage guest backup-job add nightly --storage san --target tag:prod",
        );
        let firmware = "cd /var/lib/libvirt; md5sum qemu/nvram/* swtpm/*/tpm2/*.permall";
        let old_firmware = run(&site[0], firmware);
        let page = format!("/guests/pve-1/libvirt/{}", run(&site[0], "virsh domuuid a"));
        wait_for(&site[1], "peerage guest backup status", "nightly");

        kill_first_host(&mut site);
        in_browser(&site[1], |browser| {
            browser.open_page("/guests/recover");
            browser.wait_for_text_within(LATER, "#recoverable", "pve-1");
            browser.inspect_page("recovery-list");
            browser.open_page(&page);
            browser.click("#recover-vm");
            browser.click("#recover button");
            browser.wait_for_text_within(LATER, "main", "may still run on pve-1");
            browser.inspect_page("recovery-form");
            browser.click("[name=owner_is_off][type=checkbox]");
            browser.click("[name=start][type=checkbox]");
            browser.click("#recover button");
            browser.wait_for_text_within(LATER, "main", "was recovered");
        });

        let target = &site[1];
        assert_eq!(run(target, firmware), old_firmware);
        prints(target, "virsh snapshot-parent a --current", "first");
        run(target, "peerage guest snapshot rollback pve-2/a first --yes");
        run(target, "peerage guest start pve-2/a; peerage guest kill pve-2/a");
        run(target, "peerage guest backup-job run nightly");
        wait_for(target, "peerage guest backup list", "nightly");
    }

    /// A bindfs mount on each host stands in for a share whose locks stay local.
    #[test]
    fn running_vm_is_refused_by_its_lock_or_else_frozen_on_its_former_host() {
        let Some(site) = migration_site(2) else { return };
        let mount =
            "mkdir -p /mnt/san/x/y /mnt/share; systemd-run bindfs -f /mnt/san/x/y /mnt/share";
        site.for_each_parallel(|host| {
            run(host, mount);
            wait_for(host, "findmnt /mnt/share", "fuse");
        });
        let owner = &site[0];
        let target = &site[1];
        run(
            owner,
            "peerage storage add share type=dir path=/mnt/share content=images shared=true --wait all
            peerage image add share /srv/counter.raw",
        );
        drop(start_counter(owner, "pve-1/a", "share", ""));
        drop(start_counter(owner, "pve-1/b", "san", ""));
        run(owner, "systemctl stop peerage");
        wait_for(target, "peerage node list | grep pve-1", "down");

        refuses(target, "peerage guest recover pve-1/b pve-2 --owner-is-off", "is in use");
        prints(target, RECOVER, "peerage cannot know");
        run(owner, "systemctl start peerage");
        wait_for(target, "peerage doctor", "still running on this node");
        prints(owner, "grep State /proc/$(cat /run/libvirt/qemu/a.pid)/status", "stopped");
        wait_for(owner, "peerage guest kill pve-1/a", "peerage guide recovery");
        refuses(owner, "peerage guest resume pve-1/a", "it is frozen");
        wait_for(owner, "peerage guest health", "it is frozen");
        let advice = run(owner, "peerage doctor 2>&1 || true");
        assert!(advice.contains("reset its host") && !advice.contains("disk back"), "{advice}");
        run(owner, "peerage guest migrate pve-1/b pve-2");
    }

    #[test]
    fn host_with_an_old_system_disk_starts_nothing_unless_root_overrides_it() {
        let Some(site) = migration_site(2) else { return };
        let source = &site[0];
        run(
            source,
            "peerage guest create pve-1/a --disk san:8M --memory 64M --net none
            virsh dumpxml a >/srv/a.xml; cp -a /var/lib/peerage-vms /srv
            peerage guest migrate pve-1/a pve-2",
        );
        wait_until_settled(&site);
        run(
            source,
            "systemctl stop peerage; cp -a /srv/peerage-vms /var/lib; virsh define /srv/a.xml",
        );
        refuses(source, "virsh start a", "names pve-2 as its owner");

        run(source, "touch /var/lib/peerage-vms/$(virsh domuuid a).owner.force; virsh start a");
        run(source, "systemctl start peerage");
        wait_for(source, "cat /mnt/san/images/*/*.owner.json", "pve-1");
        run(&site[1], "systemctl restart peerage");
        wait_for(&site[1], "virsh domstate a", "failed to get domain");
        assert_eq!(copies(&site, "a"), ["pve-1 running"]);
    }
}
