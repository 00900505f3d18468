//! Kills a worker at each step of the operations that `driver.sh` lacks.

use std::fs;

use peerage_tests::hosts::{Host, Site};
use peerage_tests::wait::{LATER, until};

use super::site::{ceph_site, image_of, start_counter_on_rbd};
use crate::system::hosts::vms::backup_site::{backups, directory, disk_io, wait_until_clean};
use crate::system::hosts::vms::crashes::stepping::{WORKER, WRAPPER, interrupt};
use crate::system::hosts::vms::failover_site::assert_counter;
use crate::system::hosts::vms::migration_site::{copies, read_counter, wait_until_settled};
use crate::system::hosts::vms::site::{console, prints, run, try_run, wait_for};

/// Runs `command` on `host`, and has `victim` kill its worker at a step of `step.sh`. Returns whether
/// that step was reached.
fn run_until_step(host: &Host, command: &str, victim: &Host, step: usize) -> bool {
    run(
        victim,
        &format!(
            "for name in ceph rados rbd; do install /srv/step.sh /usr/local/sbin/$name; done
            rm -f /run/step-state; : >/run/steps; echo {step} >/run/step"
        ),
    );
    let (code, output) = try_run(host, command);
    let is_reached = try_run(victim, "rm /run/step").0 != 0;
    println!("step {step} on {}: {}", victim.name(), run(victim, "tail -n 1 /run/steps"));
    assert!(is_reached || code == 0, "{output}");
    is_reached
}

/// Waits until the VM runs on one host, and returns that.
fn wait_for_owner(site: &Site) -> usize {
    wait_until_settled(site);
    let has_one_copy = |found: &Vec<String>| found.len() == 1 && found[0].ends_with("running");
    let found = until("one copy runs", LATER, || copies(site, "a"), has_one_copy);
    let owner = usize::from(found[0].starts_with("pve-2"));
    let name = site[owner].name();
    wait_for(&site[owner], "peerage guest list state:running", &format!("{name}  a"));
    owner
}

#[test]
fn migration_leaves_one_writer() {
    let Some(site) = ceph_site(2) else { return };
    start_counter_on_rbd(&site[0]);
    let mut owner = 0;
    let mut counter = 2;

    for is_on_source in [true, false] {
        for step in 1.. {
            let source = &site[owner];
            let target = &site[1 - owner];
            let migrate = format!("peerage guest migrate {}/a {}", source.name(), target.name());
            let victim = if is_on_source { source } else { target };
            let is_reached = run_until_step(source, &migrate, victim, step);

            owner = wait_for_owner(&site);
            let mut serial = console(&site[owner], &format!("{}/a", site[owner].name()));
            assert_eq!(read_counter(&mut serial), counter);
            counter += 1;
            serial.type_text("w+").expect(&format!("={counter:04X};"));
            assert_eq!(run(source, "ceph-admin rbd ls vms | wc -l"), "1");
            if !is_reached {
                assert!(step > 2, "too few steps: {step}");
                break;
            }
        }
    }
}

/// Each attempt goes one step further than the last, on what that has left.
#[test]
fn recovery_from_a_dead_host_can_be_repeated() {
    let Some(mut site) = ceph_site(2) else { return };
    start_counter_on_rbd(&site[0]);
    site[0].power_cut();
    let target = &site[1];
    wait_for(target, "peerage node list | grep pve-1", "down");

    let mut step = 0;
    while try_run(target, "virsh domstate a").0 != 0 {
        step += 1;
        let recover = "peerage guest recover $(peerage guest recover | grep -o 'pve-./a' | head -n 1) pve-2 --owner-is-off";
        run_until_step(target, recover, target, step);
        wait_until_clean(target);
    }

    assert!(step > 4, "too few steps: {step}");
    run(target, "virsh start a");
    assert_counter(target, "a", 1);
    prints(target, "ceph-admin ceph osd blocklist ls", "listed 1 entries");
}

/// The VM has a disk with persistent bitmaps, and one with transient ones.
#[test]
fn backup_is_whole_or_absent_and_the_chain_goes_on() {
    let Some(site) = ceph_site(1) else { return };
    let host = &site[0];
    let wrapper = WRAPPER.replace("strace", "strace -f -b execve");
    fs::write(host.path("/usr/local/sbin/systemd-run"), wrapper).unwrap();
    let backup = "peerage guest backup pve-1/a";
    run(
        host,
        &format!(
            "chmod +x /usr/local/sbin/systemd-run
            peerage guest create pve-1/a --disk rbd:8M --disk nas1:4M --memory 64M --net none --start
            {backup}"
        ),
    );

    for step in 1.. {
        for disk in 0..2 {
            disk_io(host, "a", disk, &format!("write -P {step} {}k 1k", step * 64));
        }
        let is_reached = interrupt(host, backup, step, &format!("pkill -KILL {WORKER}"));
        wait_for(host, &format!("pkill -CONT {WORKER} || echo ended"), "ended");
        wait_until_clean(host);

        let output = run(host, backup);
        let is_expected = ["the incremental backup", "the chain has reached"];
        assert!(is_expected.iter().any(|text| output.contains(text)), "{output}");
        let dir = directory(backups(host, "a").last().unwrap());
        let image = image_of(host, "a", "vda");
        let file = image_of(host, "a", "vdb");
        run(
            host,
            &format!(
                "ceph-admin qemu-img compare {dir}/disk0.qcow2 rbd:{image}
                qemu-img compare -U {dir}/disk1.qcow2 {file}"
            ),
        );
        if !is_reached {
            return assert!(step > 4, "too few steps: {step}");
        }
    }
}
