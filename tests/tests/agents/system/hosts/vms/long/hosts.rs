//! VMs through another node, across a reboot, with UEFI, and many at once.

use std::thread;

use serde_json::json;

use crate::system::hosts::vms::life_cycle::run_life_cycle;
use crate::system::hosts::vms::site::{
    SMALL, hardware, prints, remains, run, try_run, vm_site, wait_for,
};

#[test]
fn life_cycle_works_through_another_node() {
    let Some(site) = vm_site(2) else { return };
    run_life_cycle(&site[1], &site[0]);
}

/// volumedriver 84: a VM was started before its storage and its bridge were ready.
#[test]
fn vm_runs_and_starts_at_boot_without_the_agent() {
    let Some(mut site) = vm_site(1) else { return };
    run(
        &site[0],
        &format!(
            "peerage image add nas1 /srv/boot.qcow2; peerage guest create web {SMALL} --linked --onboot --start"
        ),
    );
    let stop = "systemctl mask --now peerage peerage-hands.socket peerage-hands.service; virsh domstate web";
    prints(&site[0], stop, "running");
    run(&site[0], "virsh destroy web; ip link delete dev backend");
    site[0].reboot();
    site[0].wait_booted();
    wait_for(&site[0], "virsh domstate web", "running");
    prints(&site[0], "virsh destroy web; rm /usr/bin/peerage; virsh start web", "started");
}

/// ravada 2009: clones shared their UEFI variables. cockpit 10187: removal failed on them.
#[test]
fn uefi_and_windows_vms_start_and_their_clones_have_their_own_variables() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    run(host, "peerage image add nas1 /srv/cd.iso");
    for options in ["--firmware uefi", "--os windows"] {
        run(
            host,
            &format!(
                "peerage guest create a --iso nas1/cd.iso --disk 8M --memory 256M {options} --start"
            ),
        );
        run(host, "peerage guest set pve-1/a --protection false");
        let details = hardware(host, "a");
        assert_eq!(
            (&details["pending"], details["warnings"].as_array().unwrap().len()),
            (&json!([]), 1),
            "{details}"
        );
        run(host, "virsh destroy a; peerage guest clone pve-1/a b; set /var/lib/libvirt/qemu/nvram/*; cmp $1 ${2?}
            peerage guest remove pve-1/a --yes; virsh start b; virsh destroy b; peerage guest remove pve-1/b --yes");
        assert_eq!(remains(host), "");
    }
}

/// virt-manager 498: concurrent creations failed on a busy pool.
#[test]
fn concurrent_creations_succeed_once_for_each_name() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    run(host, "peerage image add nas1 /srv/boot.qcow2");
    let create =
        |name| try_run(host, &format!("peerage guest create pve-1/{name} {SMALL} --linked"));
    let results = thread::scope(|scope| {
        ["a", "b", "c", "d", "e", "f", "f", "f"]
            .map(|name| scope.spawn(move || create(name)))
            .map(|it| it.join().unwrap())
    });
    assert_eq!(results.iter().filter(|(code, _)| *code == 0).count(), 6, "{results:#?}");
    assert_eq!(run(host, "virsh -q list --all | wc -l; ls /mnt/nas1/images | wc -l"), "6\n6");
}
