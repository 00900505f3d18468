//! Reset, and the restart that applies pending changes.

use peerage_tests::hosts::Host;
use peerage_tests::wait::{LATER, until};
use rustix::process::Signal;
use serde_json::json;

use super::super::migration_site::{migration_site, read_counter, start_counter};
use super::super::site::{SMALL, hardware, prints, refuses, run, try_run, vm_site, wait_for};
use super::health::{ACPI_GUEST, add_image};

/// Returns libvirt's number for the VM's current process.
fn domain_number(host: &Host, vm: &str) -> String {
    run(host, &format!("virsh domid {vm}"))
}

/// Waits until the guest has enabled its power button. It ignores an earlier request to shut down.
fn wait_for_acpi(host: &Host, vm: &str) {
    wait_for(host, &format!("virsh qemu-monitor-command {vm} --hmp i/h 0x602"), "= 0x0100");
}

/// Begins a restart, and returns its task once the guest has been asked to shut down.
fn begin_restart(host: &Host, vm: &str) -> String {
    let count_requests = || {
        let events = host.event_messages("guest-power", "pve-1");
        events.iter().filter(|event| event.contains("has accepted the shutdown")).count()
    };
    let before = count_requests();
    let started =
        host.cli(&["guest", "restart", vm, "--timeout", "10m", "--detach"]).assert_exit(0);
    until("the shutdown is requested", LATER, count_requests, |count| *count > before);
    started.stdout.trim().to_owned()
}

#[test]
fn reset_boots_the_guest_again_in_the_same_process() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    let other = &site[1];
    let mut serial = start_counter(host, "pve-1/web", "nas1", "");
    let number = domain_number(host, "web");
    run(host, "peerage guest set web --memory 96M");

    prints(other, "peerage guest reset web", "it was reset");
    assert_eq!(read_counter(&mut serial), 0);
    assert_eq!(domain_number(host, "web"), number);
    assert_ne!(hardware(host, "web")["pending"], json!([]));
    prints(other, "peerage task list", "guest.reset");

    // `vms` covers the VMs that peerage manages, and `guests` all of them.
    run(host, "peerage helper deny guests; peerage guest reset web; peerage helper deny vms");
    refuses(other, "peerage guest reset pve-1/web", "helper allow");
    run(host, "peerage helper allow vms --yes; peerage guest pause web");
    refuses(other, "peerage guest reset web", "peerage guest resume pve-1/libvirt:web");
    run(host, "peerage guest kill web");
    refuses(other, "peerage guest reset web", "peerage guest start pve-1/libvirt:web");
    prints(other, "peerage guest reset node:pve-1", "skipped: it is not running");
}

#[test]
fn restart_applies_pending_changes_and_otherwise_only_reboots() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    add_image(host, ACPI_GUEST);
    run(
        host,
        "peerage guest create web --image nas1/guest.raw --disk nas1:8M --memory 64M --start",
    );
    wait_for_acpi(host, "web");
    let number = domain_number(host, "web");
    prints(host, "peerage guest restart web", "the reboot was requested");
    wait_for(host, "virsh domstate web --reason", "running");
    assert_eq!(domain_number(host, "web"), number);

    run(
        host,
        "peerage guest kill web; peerage guest start web; peerage guest set web --memory 96M",
    );
    wait_for_acpi(host, "web");
    // A backup holds this lock, without which the VM could not start again.
    let locked = "flock /var/lib/peerage-vms/$(virsh domuuid web | head -1).lock";
    refuses(host, &format!("{locked} peerage guest restart web"), "another operation on the VM");
    prints(host, "virsh domstate web", "running");
    prints(host, "peerage guest restart web --operation once", "applied its pending changes");
    assert_eq!(hardware(host, "web")["pending"], json!([]));
    prints(host, "virsh dominfo web | grep 'Max memory'", "98304");
    let number = domain_number(host, "web");
    run(host, "peerage guest restart web --operation once");
    assert_eq!(domain_number(host, "web"), number);
    assert!(!run(host, "peerage guest health").contains("web"));

    // The start fails, because a disk is gone.
    run(host, "peerage guest set web --memory 64M");
    wait_for_acpi(host, "web");
    let disk = hardware(host, "web")["disks"][0]["path"].as_str().unwrap().to_owned();
    run(host, &format!("mv {disk} /mnt/nas1/away"));
    let (code, output) = try_run(host, "peerage guest restart web");
    assert!(code == 1 && output.contains("could not be started again"), "{output}");
    assert!(output.contains("peerage guest start pve-1/libvirt:web"), "{output}");
    run(host, &format!("mv /mnt/nas1/away {disk}; peerage guest start web"));
}

/// The guest ignores the power button, and `virsh destroy` stands for its late shutdown.
#[test]
fn restart_forces_nothing_yields_to_a_kill_and_survives_a_crash_of_the_agent() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    run(host, "peerage image add nas1 /srv/boot.qcow2");
    run(
        host,
        &format!("peerage guest create deaf {SMALL} --start; peerage guest set deaf --memory 96M"),
    );
    let number = domain_number(host, "deaf");
    refuses(host, "peerage guest restart deaf --timeout 2s", "its changes are still pending");
    assert_eq!(domain_number(host, "deaf"), number);

    let task = begin_restart(host, "deaf");
    run(host, "peerage guest kill deaf");
    refuses(host, &format!("peerage task follow {task}"), "has replaced this restart");
    prints(host, "virsh domstate deaf", "shut off");

    // The guest shuts down while the agent is gone, and then only after it is back.
    for (memory, is_off_first) in [("64M", true), ("96M", false)] {
        run(host, &format!("peerage guest start deaf; peerage guest set deaf --memory {memory}"));
        begin_restart(host, "deaf");
        let agent = host.agent_pid();
        if is_off_first {
            host.signal_agent(Signal::STOP);
            run(host, "virsh destroy deaf");
        }
        host.signal_agent(Signal::KILL);
        let current = || try_run(host, "peerage status").0 == 0 && host.agent_pid() != agent;
        until("the next agent runs", LATER, current, |is_new| *is_new);
        if !is_off_first {
            run(host, "virsh destroy deaf");
        }
        wait_for(host, "peerage guest show deaf", "applied its pending changes");
        prints(host, "virsh domstate deaf", "running");
        assert_eq!(hardware(host, "deaf")["pending"], json!([]));
    }

    // Nothing is left that could start the VM later.
    wait_for(host, "ls /var/lib/peerage/guests | grep restarts || echo none", "none");
}
