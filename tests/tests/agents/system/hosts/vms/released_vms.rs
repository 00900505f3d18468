//! The VMs, snapshots and backups that a release wrote, from `tests/golden`.

use std::fs;
use std::path::Path;

use peerage_tests::binary::{RELEASE_0_3, RELEASE_0_4};
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use super::backup_site::{assert_same_disks, backups, directory, disk_io, label, wait_until_clean};
use super::migration_site::wait_for_counter;
use super::site::{console, prints, refuses, run, wait_for};
use crate::store::released_data::{assert_has_fields, golden};

/// Each VM of `tests/golden/make-vms`, with the counter that its guest boots with, if it has a guest.
const VMS: [(&str, Option<u16>); 4] =
    [("bios", Some(3)), ("uefi", None), ("linked", Some(5)), ("adopted", Some(6))];

#[test]
fn vms_of_0_4_keep_their_hardware_and_their_backups_are_restored() {
    let Some(kit) = HostKit::with_engines() else { return };
    check_golden_vms(&kit, &golden(RELEASE_0_4, "vms"));
}

fn check_golden_vms(kit: &HostKit, data: &Path) {
    let site = Site::booted(kit, 1);
    let host = &site[0];
    copy_script(host, "vm-devices");
    fs::copy(data.join("host.tar.gz"), host.path("/srv/host.tar.gz")).unwrap();
    run(
        host,
        "useradd --system peerage; tar -xf /srv/host.tar.gz -C /; systemctl restart libvirtd",
    );
    let released_definitions = definitions(host);

    host.install();
    wait_for(host, "peerage settings status network/backend", "applied on 1 of 1");
    wait_for(host, "peerage settings status storage/nas1", "applied on 1 of 1");

    assert_prints_as_released(host, data);
    assert_eq!(definitions(host), released_definitions);
    assert_vms_start_unchanged(host, data);

    // A change has this version generate each definition from the release's record.
    for (vm, _) in VMS {
        run(host, &format!("peerage guest set pve-1/{vm} --cpu Nehalem"));
        prints(host, &format!("virsh dumpxml {vm}"), "Nehalem");
        let cpu = &read_json(data, vm)["cpu"];
        run(host, &format!("peerage guest set pve-1/{vm} --cpu {cpu}"));
    }
    for (current, released) in definitions(host).iter().zip(&released_definitions) {
        assert_eq!(comparable_parts(current), comparable_parts(released));
    }
    assert_vms_start_unchanged(host, data);
    refuses(host, "peerage guest remove pve-1/base --yes", "linked");

    assert_chain_is_restored(host);
    assert_firmware_state_is_restored(host);
    assert_job_continues_the_chain(host);
    run(host, "peerage guest snapshot rollback pve-1/bios first --yes");
    assert_has_marks(host, "bios", 1);
}

fn copy_script(host: &Host, name: &str) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name);
    fs::copy(script, host.path("/srv").join(name)).unwrap();
}

fn read_json(data: &Path, name: &str) -> Value {
    serde_json::from_slice(&fs::read(data.join(name).with_extension("json")).unwrap()).unwrap()
}

/// Returns libvirt's definition of each VM.
fn definitions(host: &Host) -> [String; VMS.len()] {
    VMS.map(|(vm, _)| run(host, &format!("virsh dumpxml --inactive {vm}")))
}

/// Splits a definition into the elements of its second level, such as devices. They are sorted, because
/// libvirt reorders the controllers when it loads one.
fn comparable_parts(definition: &str) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    // The period of the balloon's statistics is not part of the guest's hardware.
    for line in definition.lines().filter(|line| !line.contains("<stats period=")) {
        let is_inside_part = line.starts_with("      ") || line.starts_with("    </");
        match parts.last_mut() {
            Some(part) if is_inside_part => part.push_str(line),
            _ => parts.push(line.trim().to_owned()),
        }
    }
    // A change pins the firmware build that libvirt has selected. `vm-devices` compares its files.
    let firmware = ["<os", "<firmware", "<loader", "<nvram"];
    parts.retain(|part| !firmware.iter().any(|element| part.starts_with(element)));
    parts.sort();
    parts
}

fn assert_prints_as_released(host: &Host, data: &Path) {
    let check = |command: &str, file: &str| {
        let printed = host.shell(&format!("peerage guest {command} --json")).parse().unwrap();
        assert_has_fields(&printed, &read_json(data, file));
    };
    for (vm, _) in VMS {
        wait_until_stopped(host, vm);
        check(&format!("hardware pve-1/{vm}"), vm);
    }
    check("snapshot list pve-1/bios", "snapshots");
    check("backup list bios", "backups");
    check("backup-job list", "jobs");
}

fn assert_vms_start_unchanged(host: &Host, data: &Path) {
    for (vm, counter) in VMS {
        let guest = format!("pve-1/{vm}");
        run(host, &format!("peerage guest start {guest}"));
        let released = fs::read_to_string(data.join(vm).with_extension("devices")).unwrap();
        assert_eq!(run(host, &format!("/srv/vm-devices {vm}")), released.trim(), "{vm}");
        if let Some(counter) = counter {
            wait_for_counter(&mut console(host, &guest), counter);
        }
        run(host, &format!("peerage guest kill {guest}"));
        wait_until_stopped(host, vm);
    }
}

fn wait_until_stopped(host: &Host, vm: &str) {
    host.wait_for_guest("libvirt", vm, |guest| guest["state"] == "stopped");
}

fn assert_chain_is_restored(host: &Host) {
    let chain = backups(host, "bios");
    assert_eq!(chain.len(), 3);
    for (mark, backup) in (1..).zip(&chain) {
        assert_eq!(backup["parent"].is_null(), mark == 1, "{backup}");
        let copy = format!("copy{mark}");
        run(host, &format!("peerage guest restore {} pve-1/{copy}", label(backup)));
        assert_has_marks(host, &copy, mark);
    }
    wait_until_stopped(host, "copy3");
    run(host, "peerage guest start pve-1/copy3");
    wait_for_counter(&mut console(host, "pve-1/copy3"), 3);
}

/// Checks that a stopped VM's disk has the marks of `make-vms` up to `last`, and no later one.
fn assert_has_marks(host: &Host, vm: &str, last: u8) {
    for mark in 1..=4 {
        let byte = if mark <= last { mark } else { 0 };
        disk_io(host, vm, 0, &format!("read -P {byte} {mark}M 4k"));
    }
}

fn assert_firmware_state_is_restored(host: &Host) {
    run(host, "peerage guest restore nas1/uefi pve-1/uefi-copy");
    let backup = directory(&backups(host, "uefi")[0]);
    let id = run(host, "virsh domuuid uefi-copy");
    run(host, &format!("cmp {backup}/nvram.fd /var/lib/libvirt/qemu/nvram/{id}_VARS.fd"));
    let tpm_state = "tpm2-00.permall";
    run(host, &format!("cmp {backup}/{tpm_state} /var/lib/libvirt/swtpm/{id}/tpm2/{tpm_state}"));
}

fn assert_job_continues_the_chain(host: &Host) {
    disk_io(host, "bios", 0, "write -P 4 4M 4k");
    run(host, "peerage guest backup-job run nightly");
    let chain = until("the job runs", LATER, || backups(host, "bios"), |chain| chain.len() == 4);
    wait_until_clean(host);
    assert_eq!(chain[3]["job"], json!("nightly"));
    assert_eq!(chain[3]["parent"], chain[2]["backup"]);
    assert_same_disks(host, &chain[3], "bios");
}

mod long {
    use std::env;

    use peerage_tests::binary::LATEST_RELEASE;
    use peerage_tests::hosts::counter_guest_disk;
    use peerage_tests::programs::faketime::libfaketime_path;

    use super::*;
    use crate::system::hosts::package::install_release;
    use crate::system::hosts::vms::migration_site::{prepare_migrations, start_counter};
    use crate::system::hosts::vms::site::refuses;

    #[test]
    fn vms_of_0_3_keep_their_hardware_and_their_backups_are_restored() {
        let Some(kit) = HostKit::with_engines() else { return };
        check_golden_vms(&kit, &golden(RELEASE_0_3, "vms"));
    }

    /// `PEERAGE_WRITE_GOLDEN=1` keeps the data, as the golden VMs of the release.
    #[test]
    fn fresh_vms_of_the_latest_release_pass_the_same_checks() {
        let Some(kit) = HostKit::with_engines() else { return };
        let site = Site::booted(&kit, 1);
        let host = &site[0];
        install_release(host, LATEST_RELEASE);
        copy_script(host, "make-vms");
        copy_script(host, "vm-devices");
        fs::copy(libfaketime_path(), host.path("/srv/libfaketime.so")).unwrap();
        fs::write(host.path("/srv/counter.raw"), counter_guest_disk(32)).unwrap();

        assert!(host.command(&["/srv/make-vms"]).status().unwrap().success());

        let data = host.path("/srv/golden");
        if env::var_os("PEERAGE_WRITE_GOLDEN").is_some() {
            let kept = golden(LATEST_RELEASE, "vms");
            fs::create_dir(&kept).expect("the release has golden data, but no golden VMs yet");
            for entry in fs::read_dir(&data).unwrap() {
                let entry = entry.unwrap();
                fs::copy(entry.path(), kept.join(entry.file_name())).unwrap();
            }
        }
        check_golden_vms(&kit, &data);
    }

    #[test]
    fn host_of_0_4_upgrades_under_its_guests_and_closes_only_what_the_steps_name() {
        let Some(kit) = HostKit::with_engines() else { return };
        let site = Site::booted_with_shared_dir(&kit, 2, "/mnt/san");
        site.for_each_parallel(|host| install_release(host, RELEASE_0_4));
        site.create_and_join();
        let site = prepare_migrations(site);
        let first = &site[0];
        drop(start_counter(first, "pve-1/a", "san", ""));
        let hardware = "virsh dumpxml a; virsh dumpxml --inactive a; pgrep qemu-system";
        let before = run(first, hardware);
        let as_nobody = "setpriv --reuid=nobody --regid=nogroup --clear-groups peerage";
        run(first, &format!("{as_nobody} settings get storage/san"));

        for host in site.iter() {
            host.install();
            site.wait_all_alive();
            wait_for(first, "peerage settings status storage/san", "applied on 2 of 2");
            wait_for(first, "peerage settings status network/backend", "applied on 2 of 2");
            assert_eq!(run(first, hardware), before);
            wait_for_counter(&mut console(&site[1], "pve-1/a"), 1);
        }

        run(first, &format!("{as_nobody} status"));
        refuses(first, &format!("{as_nobody} settings get storage/san"), "sudo");
        run(first, "peerage grant add --to local:others --role Auditor --path /");
        run(first, &format!("{as_nobody} settings get storage/san"));
        run(first, "peerage guest migrate pve-1/a pve-2");
        wait_for_counter(&mut console(first, "pve-2/a"), 1);
    }
}
