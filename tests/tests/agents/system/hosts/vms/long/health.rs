//! The health of VMs, their start at boot, and their shutdown with the host.

use std::fs;

use peerage_tests::hosts::Host;
use peerage_tests::wait::LATER;

use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::site::{SMALL, disk_path, prints, refuses, run, vm_site, wait_for};

const HEALTH: &str = "peerage guest health";
const HEALTHY: &str = "no guest has a known problem";

/// At each tick of the timer, writes one sector, 64 KiB after the last.
const WRITER: &[u8] = b"\x31\xc0\x8e\xd8\xfb\xf4\xbe\x18\x7c\x66\x81\x44\x08\x80\0\0\0\xb8\0\x43\
    \xcd\x13\xeb\xed\x10\0\x01\0\0\x7c";

/// Enables the ACPI power button, waits for it, copies itself to the second sector, and powers off.
pub(super) const ACPI_GUEST: &[u8] = b"\x31\xc0\x8e\xc0\xba\x02\x06\xb8\0\x01\xef\
    \xfb\xf4\xba\0\x06\xed\xf6\xc4\x01\x74\xf5\
    \xb8\x01\x03\xbb\0\x7c\xb9\x02\0\xba\x80\0\xcd\x13\
    \xba\x04\x06\xb8\0\x20\xef\xf4\xeb\xfd";

/// Adds the image `nas1/guest.raw`, with this code in its boot sector.
pub(super) fn add_image(host: &Host, code: &[u8]) {
    let mut disk = code.to_vec();
    disk.resize(1 << 20, 0);
    disk[510..512].copy_from_slice(b"\x55\xaa");
    fs::write(host.path("/srv/guest.raw"), disk).unwrap();
    run(host, "peerage image add nas1 /srv/guest.raw");
}

/// QEMU hangs in the same way while librbd waits for Ceph.
#[test]
fn qemu_that_does_not_answer_is_reported_until_it_does() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    run(host, "peerage image add nas1 /srv/boot.qcow2");
    run(host, "peerage guest create web --image nas1/boot.qcow2 --memory 64M --net none --start");

    run(host, "kill -STOP $(cat /run/libvirt/qemu/web.pid)");
    wait_for(host, "peerage status", "a VM does not answer");
    prints(host, HEALTH, "its QEMU does not answer");

    run(host, "kill -CONT $(cat /run/libvirt/qemu/web.pid)");
    wait_for(host, HEALTH, HEALTHY);
}

/// LXD 9994, volumedriver 84: a storage that came up late left its VMs off.
#[test]
fn failed_start_at_boot_is_reported_and_retried_unless_the_vm_was_stopped() {
    let Some(mut site) = vm_site(1) else { return };
    run(
        &site[0],
        r#"mkdir /srv/device /mnt/data; mount --bind /srv/device /mnt/data
        ip link add lan0 up type bridge
        sed -i 's/^bridges = .*/bridges = ["lan0"]/' /etc/peerage/helper.toml
        peerage storage add data type=dir path=/mnt/data content=images is_mountpoint=yes
        peerage image add nas1 /srv/boot.qcow2
        create='peerage guest create --image nas1/boot.qcow2 --memory 64M --onboot'
        $create late-disk --disk data:8M --net none; $create unwanted --disk data:8M --net none
        $create late-net --disk nas1:8M --net lan0; $create stopped --disk nas1:8M --net none
        ip link delete lan0; systemctl disable peerage"#,
    );
    site[0].reboot();
    site[0].wait_booted();
    let host = &site[0];
    run(host, "virsh destroy stopped; systemctl restart libvirtd; systemctl start peerage");

    wait_for(host, "peerage status", "a guest did not start at boot");
    wait_for(host, "peerage doctor", "late-net: it did not start at boot: the network lan0");
    prints(host, "peerage events", "late-disk: it did not start at boot");
    run(host, "peerage guest stop pve-1/unwanted");
    run(host, "mount --bind /srv/device /mnt/data; ip link add lan0 up type bridge");
    wait_for(host, HEALTH, HEALTHY);
    assert_eq!(run(host, "virsh list --name | sort"), "late-disk\nlate-net");
}

/// KubeVirt 6600, Harvester 4633: a resumed VM ran for a moment, and halted again.
#[test]
fn halt_crash_and_missing_disk_are_reported_until_they_end() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    add_image(host, WRITER);
    run(
        host,
        "mkdir /mnt/small; mount -t tmpfs -o size=300M disk /mnt/small
        peerage storage add small type=dir path=/mnt/small content=images
        peerage guest create web --image nas1/guest.raw --disk small:200M --memory 64M --start
        ! cat /dev/zero >/mnt/small/filler",
    );
    wait_for(host, "peerage guest list", "I/O error");
    refuses(host, "peerage guest resume pve-1/web", "still halted");
    wait_for(host, "peerage status", "an error has halted a VM");
    run(host, "rm /mnt/small/filler; peerage guest resume pve-1/web");
    wait_for(host, HEALTH, HEALTHY);

    run(host, "kill -KILL $(cat /run/libvirt/qemu/web.pid)");
    wait_for(host, HEALTH, "has crashed");
    run(host, "systemctl restart libvirtd peerage");
    wait_for(host, "peerage doctor", "web: its QEMU has crashed");
    in_browser(host, |browser| {
        browser.open_page("/guests");
        browser.click_text("Health of guests");
        browser.inspect_page("vm-health");
        browser.click_text("pve-1/web");
        browser.click_text("Leave it off");
        browser.wait_for_text_within(LATER, "main", "No guest has a known problem");
    });

    let disk = disk_path(host, "web", 0);
    run(host, &format!("mv {disk} /mnt/small/aside"));
    wait_for(host, "peerage doctor", "web: the disk disk0 is missing");
    run(host, &format!("mv /mnt/small/aside {disk}"));
    wait_for(host, HEALTH, HEALTHY);
}

#[test]
fn hung_storage_is_unknown_and_hides_no_other_problem() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    run(host, "mkdir /srv/slow /mnt/slow; systemd-run --unit slow bindfs -f /srv/slow /mnt/slow");
    wait_for(host, "findmnt /mnt/slow", "fuse");
    run(
        host,
        &format!(
            "peerage storage add slow type=dir path=/mnt/slow content=images
            peerage image add nas1 /srv/boot.qcow2; peerage guest create web {SMALL}
            peerage guest create db --disk slow:8M --memory 64M
            rm /mnt/nas1/images/*/disk0.qcow2; systemctl kill --signal STOP slow"
        ),
    );
    wait_for(host, "peerage doctor", "db: its disks could not be checked");
    prints(host, HEALTH, "the disk disk0 is missing");
    run(
        host,
        "systemctl kill --signal CONT slow; peerage guest remove pve-1/web --keep-disks --yes",
    );
    wait_for(host, "peerage doctor", HEALTHY);
}

#[test]
fn duplicate_and_restored_copy_are_reported_through_another_node() {
    let Some(site) = vm_site(2) else { return };
    let first = &site[0];
    let second = &site[1];
    site.for_each_parallel(|host| {
        run(host, "peerage helper allow migration backups --yes");
    });
    run(
        first,
        &format!(
            "peerage storage add vault type=dir path=/mnt/vault content=backup
            peerage image add nas1 /srv/boot.qcow2; peerage guest create pve-1/web {SMALL} --start
            peerage guest backup pve-1/web --storage vault
            virsh dumpxml --inactive web >/srv/web.xml; cp /var/lib/peerage-vms/*.json /srv
            peerage guest migrate pve-1/web pve-2
            peerage guest restore vault/web pve-1/copy --start"
        ),
    );
    wait_for(first, HEALTH, "also runs, on pve-1");
    wait_for(first, "peerage doctor", "pve-2: a guest runs at the same time as its restored copy");
    assert!(!run(second, "peerage events").contains("same UUID"));
    prints(first, "peerage guest ack pve-2/web", "acknowledged: its restored copy");
    wait_for(first, HEALTH, HEALTHY);

    // As after a rollback of the host's system disk.
    run(first, "cp /srv/*.json /var/lib/peerage-vms; virsh define /srv/web.xml");
    wait_for(first, HEALTH, "pve-2 has a VM with the same UUID");
    wait_for(second, "peerage status", "a guest also exists on another node");
    run(first, "peerage guest remove pve-1/web --keep-disks --yes");
    wait_for(second, HEALTH, HEALTHY);
    prints(second, "virsh domstate web", "running");
}

/// TrueNAS 18989: guests were stopped in turn. xen-api 2566: their storage was unmounted first.
#[test]
fn vms_shut_down_in_parallel_with_the_host_and_at_no_other_time() {
    let Some(mut site) = vm_site(1) else { return };
    let host = &site[0];
    let unit = "/etc/systemd/system/peerage-vms.service";
    run(host, &format!("test -e {unit}; peerage helper deny vms; test ! -e {unit}"));
    run(host, "peerage helper allow vms --yes; peerage image add nas1 /srv/boot.qcow2");
    add_image(host, ACPI_GUEST);
    run(
        host,
        &format!(
            "peerage guest create deaf-1 {SMALL} --start; peerage guest create deaf-2 {SMALL} --start
            peerage guest create web --image nas1/guest.raw --disk nas1:8M --memory 64M --start
            printf '[Service]\\nEnvironment=PEERAGE_SHUTDOWN_TIMEOUT=15' >{unit}.d/timeout.conf
            systemctl disable --now peerage-vms; systemctl mask libvirt-guests"
        ),
    );
    wait_for(host, "peerage doctor", "peerage-vms.service is not installed or not enabled");
    prints(host, "peerage helper allow vms --yes; virsh domstate web", "running");
    wait_for(host, "peerage doctor | grep vm-shutdown || echo clear", "clear");
    let disk = disk_path(host, "web", 0);
    run(host, "peerage helper deny vms");

    site[0].reboot();
    site[0].wait_booted();
    let host = &site[0];
    run(host, &format!("qemu-io -r -c 'read -P 0xaa 1023 1' {disk}"));
    let log = run(host, "journalctl -b -1 -o cat");
    let parts: Vec<&str> = log.split("is forced off").collect();
    let [before, between, after] = parts[..] else { panic!("{log}") };
    assert!(before.contains("asking the VM") && !between.contains("asking the VM"), "{log}");
    for line in ["Stopping libvirtd", "Stopped target network-online", "Stopped target remote-fs"] {
        assert!(after.contains(line), "{line}: {log}");
    }

    run(host, &format!("virsh start web; dpkg --remove peerage; test ! -e {unit}"));
    prints(host, "virsh domstate web", "running");
}

#[test]
fn paused_vm_is_paused_again_after_a_reboot_of_its_host() {
    let Some(mut site) = vm_site(1) else { return };
    let host = &site[0];
    run(host, "peerage image add nas1 /srv/boot.qcow2");
    run(host, &format!("peerage guest create web {SMALL} --start; peerage guest pause web"));
    let registers = "virsh qemu-monitor-command web --hmp 'info registers'";
    let before = run(host, registers);

    site[0].reboot();
    site[0].wait_booted();
    let host = &site[0];
    wait_for(host, "peerage guest list", "paused");
    assert_eq!(run(host, registers), before);
    wait_for(host, HEALTH, HEALTHY);
    prints(host, "peerage guest resume web; virsh domstate web", "running");
}

#[test]
fn reboot_is_refused_while_the_memory_of_a_paused_vm_does_not_fit_on_the_disk() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    run(host, "peerage image add nas1 /srv/boot.qcow2; peerage helper allow updates");
    run(host, &format!("peerage guest create web {SMALL} --start; peerage guest pause web"));
    run(host, "mount -t tmpfs -o size=1M small /var/lib/libvirt/qemu/save");
    run(host, "systemctl restart peerage-hands");
    refuses(host, "peerage node reboot pve-1 --yes", "would lose its memory");
    prints(host, "virsh domstate web", "paused");
}
