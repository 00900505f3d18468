//! The guests of a trial rebuild stay off at boot, because their originals may still run.

use std::fs;

use peerage_tests::hosts::{Host, HostKit};

use super::rebuild::{
    CONTAINER, SHARED_DIR, VM, container_states, create_cluster, standalone_hosts,
    wait_until_applied,
};
use crate::system::hosts::vms::site::{prints, run, wait_for};

#[test]
fn guests_of_a_trial_stay_off_at_boot_until_started_or_confirmed() {
    let Some(kit) = HostKit::with_lxd() else { return };
    let mut site = standalone_hosts(&kit, 2);
    create_cluster(&site[..1], SHARED_DIR);
    run(
        &site[0],
        &format!(
            "peerage guest create web {VM} --onboot --start
            peerage guest create db {CONTAINER} --onboot --start
            peerage guest backup web --storage vault; peerage guest backup db --storage vault
            peerage recovery-kit /mnt/san/kit.toml"
        ),
    );
    wait_for(&site[0], "peerage backup-schedule show", ".age");
    site[0].power_cut();

    run(&site[1], "peerage restore /mnt/san/kit.toml --node-name pve-1");
    wait_until_applied(&site[1..]);
    let host = &mut site[1];
    prints(host, "peerage guest restore --all vault", "backups stay paused");

    // The VM ignores the power button, and would delay a reboot.
    let drop_ins = host.path("/etc/systemd/system/peerage-vms.service.d");
    fs::create_dir_all(&drop_ins).unwrap();
    let timeout = "[Service]\nEnvironment=PEERAGE_SHUTDOWN_TIMEOUT=1\n";
    fs::write(drop_ins.join("timeout.conf"), timeout).unwrap();

    reboot_and_wait_for_onboot(host);
    assert_eq!(run(host, "virsh domstate web"), "shut off");
    assert_eq!(container_states(host), "STOPPED");

    run(host, "peerage guest start web");
    reboot_and_wait_for_onboot(host);
    wait_for(host, "virsh domstate web", "running");
    assert_eq!(container_states(host), "STOPPED");

    run(host, "peerage guest restore --all vault --owner-is-off");
    wait_for(host, "peerage guest list name:db --json", r#""state":"running""#);
    assert_eq!(container_states(host), "RUNNING");
}

/// Reboots the host, and waits until it has started its VMs and both guests show `onboot`.
#[track_caller]
fn reboot_and_wait_for_onboot(host: &mut Host) {
    host.reboot();
    host.wait_booted();
    host.wait_ready();
    wait_for(host, "systemctl is-active peerage-vms-start", "inactive");
    for guest in ["web", "db"] {
        wait_for(host, &format!("peerage guest hardware {guest} --json"), r#""onboot":true"#);
    }
}
