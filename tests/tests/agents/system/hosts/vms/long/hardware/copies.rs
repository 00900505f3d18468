//! The hardware options in snapshots, backups and changes of the firmware.

use peerage_tests::hosts::Host;

use super::{qemu_arguments, settled_details};
use crate::system::hosts::vms::backup_site::{backup_site, backups, directory, disk_file, disk_io};
use crate::system::hosts::vms::migration_site::{start_counter, wait_for_counter};
use crate::system::hosts::vms::site::{console, disk_path, prints, refuses, run};

/// Returns the generation ID that QEMU shows to the guest, which must be that of the spec.
#[track_caller]
fn generation_id(host: &Host, name: &str) -> String {
    let id = run(host, &format!("virsh qemu-monitor-command {name} --hmp info vm-generation-id"));
    assert_eq!(settled_details(host, name)["hardware"]["generation_id"], id);
    id
}

/// xen-api 4625: a revert to a snapshot with memory kept the old ID.
#[test]
fn generation_id_changes_exactly_when_the_guest_goes_back_in_time() {
    let Some(site) = backup_site(2) else { return };
    let host = &site[0];
    drop(start_counter(host, "pve-1/a", "san", ""));
    let mut seen = vec![generation_id(host, "a")];
    let restart = "peerage guest kill pve-1/a; peerage guest start pve-1/a";
    run(host, "peerage guest migrate pve-1/a pve-2; peerage guest migrate pve-2/a pve-1");
    run(
        host,
        "peerage guest snapshot add pve-1/a warm --memory; peerage guest snapshot add pve-1/a cold
        peerage guest backup pve-1/a",
    );
    assert_eq!(generation_id(host, "a"), seen[0]);

    let steps = [
        "peerage guest snapshot rollback pve-1/a warm --yes",
        "peerage guest snapshot rollback pve-1/a warm --yes",
        "peerage guest snapshot rollback pve-1/a cold --yes",
        "peerage guest snapshot remove pve-1/a warm --yes
        peerage guest snapshot remove pve-1/a cold --yes; peerage guest kill pve-1/a
        peerage guest restore san/a --in-place --yes; peerage guest start pve-1/a",
    ];
    for step in steps {
        run(host, step);
        let id = generation_id(host, "a");
        assert!(!seen.contains(&id), "{step}");
        run(host, restart);
        assert_eq!(generation_id(host, "a"), id, "{step}");
        seen.push(id);
    }
}

#[test]
fn excluded_disk_is_in_no_backup_and_survives_a_restore() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    drop(start_counter(host, "pve-1/a", "san", "--disk san:4M,bus=scsi,backup=0"));
    let scratch = disk_path(host, "a", 1);
    let newest_files =
        || run(host, &format!("ls {}", directory(&backups(host, "a").pop().unwrap())));

    prints(host, "peerage guest backup a", "disk1 is excluded from backups");
    run(host, "peerage guest backup a");
    assert!(!backups(host, "a")[1]["parent"].is_null() && !newest_files().contains("disk1"));
    prints(host, "peerage guest restore san/a b --dry-run", "disk1 was excluded from this backup");

    run(host, &format!("peerage guest kill a; qemu-io -c 'write -P 7 0 4k' {scratch}"));
    prints(host, "peerage guest restore san/a --in-place --yes", "keeps its current data");
    run(host, &format!("qemu-io -c 'read -P 7 0 4k' {scratch}; peerage guest start a"));
    assert!(qemu_arguments(host, "a").contains(&scratch));

    run(host, "peerage guest backup a; peerage guest set a --set-disk disk1,backup=1");
    settled_details(host, "a");
    prints(host, "peerage guest backup a", "this is a full backup");
    assert!(newest_files().contains("disk1"));

    run(host, "peerage guest set a --set-disk disk0,backup=0 --set-disk disk1,backup=0");
    refuses(host, "peerage guest backup a", "backup=true");
}

#[test]
fn restore_detaches_the_excluded_disks_that_are_lost() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    drop(start_counter(host, "pve-1/a", "san", &"--disk san:4M,backup=0 ".repeat(2)));
    let returning = disk_path(host, "a", 1);
    run(host, "peerage guest backup a; peerage guest kill a; mv /mnt/san/images/*/disk* /srv");

    prints(host, "peerage guest restore san/a --in-place --start --yes", "disk1.qcow2 is missing");
    wait_for_counter(&mut console(host, "pve-1/a"), 0);
    run(host, "peerage guest set a --remove-disk disk2 --keep-disks --yes");
    run(host, &format!("mv /srv/disk1.qcow2 {returning}; peerage guest set a --attach-disk disk1"));
    run(host, "peerage guest kill a; peerage guest start a");
    assert!(qemu_arguments(host, "a").contains(&returning));
}

#[test]
fn each_cd_drive_changes_its_medium_at_once_and_protects_its_image() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, "cp /srv/cd.iso /srv/drivers.iso; peerage image add san /srv/cd.iso");
    run(host, "peerage image add san /srv/drivers.iso");
    drop(start_counter(host, "pve-1/a", "san", "--drivers san/drivers.iso --cd none"));
    refuses(host, "peerage image remove san/drivers.iso --yes", "a");

    run(
        host,
        "peerage guest set a --set-cd cdrom1=none --set-cd cdrom2=san/cd.iso --iso san/cd.iso",
    );
    settled_details(host, "a");
    assert_eq!(run(host, "virsh domblklist a | grep -c -e cd.iso -e drivers.iso"), "2");
    run(host, "peerage image remove san/drivers.iso --yes");

    run(host, "peerage guest set a --boot cdrom2,disk0; peerage guest set a --remove-cd cdrom2");
    prints(host, "peerage guest hardware a", "cdrom2 will be removed");
    refuses(host, "peerage guest set a --remove-cd cdrom", "--iso none");
}

#[test]
fn other_firmware_gets_new_variables_and_a_rollback_brings_the_old_ones_back() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    drop(start_counter(host, "pve-1/a", "san", "--firmware bios"));
    refuses(host, "peerage guest set a --firmware uefi", "stop it");
    let restart_with = |options: &str| {
        run(host, &format!("peerage guest kill a; peerage guest set a {options} --yes"));
        run(host, "peerage guest start a");
        settled_details(host, "a");
    };
    let sizes = || run(host, "find /var/lib/libvirt/qemu/nvram -type f -printf '%s '");

    restart_with("--firmware uefi --firmware-size 4m");
    assert_eq!(sizes(), "540672");
    run(host, "peerage guest kill a; peerage guest snapshot add a uefi; peerage guest start a");

    // Debian 13 has no such build.
    if host.path("/usr/share/OVMF/OVMF_CODE.fd").exists() {
        restart_with("--firmware-size 2m");
        assert_eq!(sizes(), "131072");
    } else {
        refuses(host, "peerage guest create b --firmware uefi --firmware-size 2m", "other size");
    }

    refuses(host, "peerage guest kill a; peerage guest set a --firmware bios", "UEFI variables");
    run(host, "peerage guest start a");
    restart_with("--tpm tis");
    let tpm_states = || run(host, "find /var/lib/libvirt/swtpm -name '*.permall' | wc -l");
    assert_eq!(tpm_states(), "1");
    restart_with("--firmware bios --tpm none");
    assert_eq!(tpm_states(), "0");
    wait_for_counter(&mut console(host, "pve-1/a"), 0);
    assert_eq!(sizes(), "");
    run(host, "peerage guest snapshot rollback a uefi --yes");
    assert_eq!(sizes(), "540672");
}

#[test]
fn vm_with_twenty_disks_boots_migrates_and_is_restored() {
    let Some(site) = backup_site(2) else { return };
    let host = &site[0];
    for (name, bus, machine) in
        [("a", "virtio", "q35"), ("b", "scsi", "i440fx"), ("c", "sata", "q35")]
    {
        let disks = format!(" --disk nas1:1M,bus={bus}").repeat(19);
        let options = format!("--machine {machine}{disks}");
        drop(start_counter(host, &format!("pve-1/{name}"), "nas1", &options));
        assert_eq!(settled_details(host, name)["disks"].as_array().unwrap().len(), 20);
    }
    run(host, "peerage guest kill pve-1/b; peerage guest kill pve-1/c");

    disk_io(host, "a", 19, "write -P 19 0 64k");
    run(host, "peerage guest backup pve-1/a; peerage guest migrate pve-1/a pve-2");
    wait_for_counter(&mut console(host, "pve-2/a"), 1);
    let read = format!("qemu-io -r -U -c 'read -P 19 0 64k' {}", disk_file("a", "vdt"));
    run(&site[1], &read);

    disk_io(&site[1], "a", 19, "write -P 1 0 64k");
    run(&site[1], "peerage guest kill pve-2/a; peerage guest restore san/a --in-place --yes");
    run(&site[1], &read);
}
