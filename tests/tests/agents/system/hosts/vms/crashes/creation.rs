//! Kills each participant at each step of creating, changing and removing a VM.

use std::fs;

use peerage_tests::hosts::Host;
use peerage_tests::wait::{LATER, until};

use super::stepping::{WORKER, WRAPPER, interrupt};
use crate::system::hosts::vms::site::{SMALL, hardware, remains, run, vm_site, wait_for};

#[test]
fn worker_is_killed_at_every_third_step() {
    interrupt_steps(&format!("pkill -KILL {WORKER}"), 3);
}

fn interrupt_each_step(fault: &str) {
    interrupt_steps(fault, 1);
}

/// Injects the fault at one of every `stride` steps.
fn interrupt_steps(fault: &str, stride: usize) {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    fs::write(host.path("/usr/local/sbin/systemd-run"), WRAPPER).unwrap();
    let (create, remove) = (
        format!("peerage guest create pve-1/a {SMALL} --linked"),
        "peerage guest remove pve-1/a --yes",
    );
    run(
        host,
        &format!(
            "chmod +x /usr/local/sbin/systemd-run; peerage image add nas1 /srv/boot.qcow2; {create}; {remove}"
        ),
    );
    let change = "peerage guest set pve-1/a --add-disk 4M --remove-disk disk0 --yes";
    let mut counts = [0; 3];
    // An atomic write has two fsyncs, so this stops before and after each rename.
    for step in (1..).step_by(stride) {
        let before = counts;
        for (command, count) in [&create, change, remove].into_iter().zip(&mut counts) {
            *count += usize::from(interrupt(host, command, step, fault));
            match (assert_whole_or_gone(host), command == remove) {
                (true, true) => drop(run(host, remove)),
                (false, false) => {
                    assert_eq!(command, create, "a change has lost the VM");
                    println!("{}", run(host, &create));
                }
                _ => {}
            }
        }
        if counts == before {
            break;
        }
    }
    assert!(counts.iter().all(|count| count * stride >= 5), "too few steps: {counts:?}");
}

/// Waits for the recovery, and returns whether the VM exists.
fn assert_whole_or_gone(host: &Host) -> bool {
    let unsettled = format!(
        "{{ pgrep {WORKER} || grep -s '\"other\": {{' /var/lib/peerage-vms/*.json; }} || echo settled"
    );
    wait_for(host, &unsettled, "settled");
    wait_for(host, "virsh version", "QEMU");
    let id = run(host, "virsh list --all --uuid");
    println!("libvirt has {id:?}");
    let is_current =
        |guests: &serde_json::Value| guests[0]["key"].as_str().unwrap_or_default() == id;
    let list = || host.client().get("guests?target=engine:libvirt");
    until("the list is current", LATER, list, |it| it.as_ref().is_ok_and(is_current)).unwrap();
    if id.is_empty() {
        until("nothing is left", LATER, || remains(host), String::is_empty);
        return false;
    }
    let details = hardware(host, "a");
    let [disk] = &details["disks"].as_array().unwrap()[..] else { panic!("{details}") };
    assert_eq!(details["warnings"].as_array().unwrap().len(), 1, "{details}");
    // The next write of a record reuses its temporary file, and the removal of the VM deletes it.
    let volumes = run(host, "find /mnt/nas1/images -type f ! -name '*.json' ! -name '*.json.new'");
    assert_eq!(disk["path"], volumes);
    run(host, &format!("qemu-img check {}", disk["path"]));
    true
}

#[cfg(feature = "system")]
mod long {
    use super::*;

    #[test]
    fn agent_is_killed() {
        interrupt_each_step(
            "systemctl kill -s KILL peerage; systemctl reset-failed; systemctl restart peerage",
        );
    }

    #[test]
    fn helper_is_killed() {
        interrupt_each_step("systemctl kill -s KILL peerage-hands.service");
    }

    #[test]
    fn libvirtd_is_killed() {
        interrupt_each_step(
            "systemctl reset-failed; systemctl kill -s KILL --kill-whom main libvirtd",
        );
    }

    #[test]
    fn job_is_cancelled() {
        interrupt_each_step("peerage task cancel $task");
    }

    #[test]
    fn worker_is_killed() {
        interrupt_each_step(&format!("pkill -KILL {WORKER}"));
    }
}
