//! The faults of the handover's simulation, on real libvirt: strace stops one side's worker after
//! each of its fsyncs in turn, and the fault happens there.

use std::collections::BTreeSet;
use std::process::Stdio;

use peerage_tests::hosts::Site;
use peerage_tests::wait::{LATER, until};

use super::stepping::{WORKER, phase, stops, trace_workers};
use crate::system::hosts::vms::migration_site::{
    copies, migration_site, read_counter, start_counter, wait_until_settled,
};
use crate::system::hosts::vms::site::{console, run, try_run, wait_for};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// A command on the stopped side.
    Kill(&'static str),
    PowerCut,
    /// The message that the stopped side is about to send is lost, and all after it.
    Partition,
}

const KILL_WORKER: Fault = Fault::Kill("pkill -KILL -f '^/usr/bin/peerage @vm-worker'");

#[test]
fn worker_is_killed_at_every_ninth_step() {
    cut_steps(KILL_WORKER, 9);
}

fn cut_each_step(fault: Fault) {
    let all =
        ["", "activating", "committed", "deleting", "ready", "receiving", "released", "sending"];
    if let Some(phases) = cut_steps(fault, 1) {
        assert_eq!(phases, all.map(String::from).into());
    }
}

/// Injects the fault at one of every `stride` steps. Returns the phases that it hit, unless the
/// test is skipped.
///
/// The VM has a copied and a shared disk. OpenNebula 5444: the cleanup deleted the shared one.
fn cut_steps(fault: Fault, stride: usize) -> Option<BTreeSet<String>> {
    let mut site = migration_site(2)?;
    drop(start_counter(&site[0], "pve-1/a", "nas1", "--disk san:8M --onboot"));
    trace_workers(&site);
    let (mut owner, mut phases, mut outcomes) = (0, BTreeSet::new(), BTreeSet::new());
    for is_on_source in [true, false] {
        let mut last = (String::new(), 0);
        for step in (1..).step_by(stride) {
            let (source, target) = (owner, 1 - owner);
            let side = if is_on_source { source } else { target };
            let guest = format!("{}/a", site[source].name());
            let mut serial = console(&site[source], &guest);
            let stored = read_counter(&mut serial);
            serial.type_text("w+").expect(&format!("={:04X};", stored + 1));
            drop(serial);

            run(&site[side], &format!(": >/srv/trace; echo {step} >/run/step"));
            let mut command =
                site[source].command(&["peerage", "guest", "migrate", &guest, site[target].name()]);
            let mut command = command.stdout(Stdio::null()).spawn().unwrap();
            let stops_or_ends = || stops(&site[side]) > 0 || command.try_wait().unwrap().is_some();
            until("the worker stops or ends", LATER, stops_or_ends, |it| *it);
            run(&site[side], "rm /run/step");
            let (was_stopped, current) = (stops(&site[side]) > 0, phase(&site[side]));
            last = (current.clone(), if current == last.0 { last.1 + 1 } else { 0 });
            println!("step {step} on {}, in {current:?}", site[side].name());
            // A message follows only the first fsync of a phase, and a partition takes half a minute.
            if was_stopped && (fault != Fault::Partition || last.1 == 0) {
                phases.insert(current);
                inject(&mut site, side, fault);
            }
            try_run(&site[side], &format!("pkill -CONT {WORKER}"));
            let status = command.wait().unwrap();
            owner = assert_one_owner(&site, stored, fault == Fault::PowerCut);
            if !was_stopped {
                assert!(status.success() && owner == target, "an undisturbed migration has failed");
                break;
            }
            outcomes.insert(owner == target);
        }
    }
    assert_eq!(outcomes.len(), 2, "the VM must both stay and move after some fault");
    Some(phases)
}

fn inject(site: &mut Site, side: usize, fault: Fault) {
    match fault {
        Fault::Kill(command) => drop(run(&site[side], command)),
        Fault::PowerCut => {
            site[side].power_cut();
            site[side].power_on();
            site[side].wait_booted();
        }
        Fault::Partition => {
            site.network().partition(&[&[0], &[1]]);
            run(&site[side], &format!("pkill -CONT {WORKER}"));
            let workers = || {
                assert_runs_at_most_once(site);
                site.iter().filter(|it| try_run(it, &format!("pgrep {WORKER}")).0 == 0).count()
            };
            until("both sides give up", LATER, workers, |count| *count == 0);
            site.network().heal();
        }
    }
    assert_runs_at_most_once(site);
}

fn assert_runs_at_most_once(site: &Site) {
    // The first host is asked twice, because the VM may move between two questions.
    let runs = |host: usize| try_run(&site[host], "virsh domstate a").1 == "running";
    assert!(!(runs(0) && runs(1) && runs(0)), "the VM runs twice");
}

/// Waits for the recovery, and returns the owner.
fn assert_one_owner(site: &Site, stored: u16, may_lose_memory: bool) -> usize {
    site.wait_all_alive();
    wait_until_settled(site);
    site.iter().for_each(|host| wait_for(host, "virsh version", "QEMU"));
    let found = until("it runs", LATER, || copies(site, "a"), |it| it.concat().contains("running"));
    let owner = site.iter().position(|it| found == [format!("{} running", it.name())]);
    let owner = owner.unwrap_or_else(|| panic!("{found:?}"));
    let disks = "find /mnt -name 'disk*' | cut -d/ -f3 | sort | xargs";
    assert_eq!([owner, 1 - owner].map(|it| run(&site[it], disks)), ["nas1 san", "san"]);
    let name = site[owner].name();
    wait_for(&site[owner], "peerage guest list state:running", &format!("{name}  a"));
    let mut serial = console(&site[owner], &format!("{name}/a"));
    let counter = read_counter(&mut serial);
    assert!(
        counter == stored + 1 || may_lose_memory && counter == stored,
        "{counter} after {stored}"
    );
    serial.type_text("r").expect(&format!("={stored:04X};"));
    owner
}

#[cfg(feature = "system")]
mod long {
    use super::*;

    #[test]
    fn worker_is_killed() {
        cut_each_step(KILL_WORKER);
    }

    /// KubeVirt 18763: an agent that restarted right after a migration removed the VM.
    #[test]
    fn agent_is_killed() {
        cut_each_step(Fault::Kill(
            "systemctl kill -s KILL peerage; systemctl reset-failed; systemctl restart peerage",
        ));
    }

    #[test]
    fn libvirtd_is_killed() {
        cut_each_step(Fault::Kill(
            "systemctl reset-failed; systemctl kill -s KILL --kill-whom main libvirtd",
        ));
    }

    #[test]
    fn power_is_cut() {
        cut_each_step(Fault::PowerCut);
    }

    #[test]
    fn network_is_cut() {
        cut_each_step(Fault::Partition);
    }
}
