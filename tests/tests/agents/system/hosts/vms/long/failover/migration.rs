//! A host dies during a migration. The lease record decides where the VM runs, without an operator.

use std::process::{Child, Stdio};

use peerage_tests::hosts::{Host, Site, Watchdog};
use peerage_tests::wait::{LATER, until};

use super::share::{HANG, RETURN, share_site};
use crate::system::hosts::vms::crashes::stepping::{WORKER, phase, trace_workers};
use crate::system::hosts::vms::failover_site::{
    AFTER_EXPIRY, assert_counter, boot, failover_site, start_protected, wait_for_only_copy,
    wait_until_ready, wait_until_running,
};
use crate::system::hosts::vms::site::{run, try_run};

const SOURCE: usize = 0;
const TARGET: usize = 1;

/// Starts a migration, and stops the worker of `side` once its record has a phase.
fn migrate_until(site: &Site, side: usize, at_phase: &str) -> Child {
    trace_workers(site);
    run(&site[side], "echo 1+ >/run/step");
    let mut command = site[SOURCE].command(&["peerage", "guest", "migrate", "pve-1/a", "pve-2"]);
    let command = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let step = || {
        let current = phase(&site[side]);
        if current != at_phase {
            try_run(&site[side], &format!("pkill -CONT {WORKER}"));
        }
        current
    };
    until("the migration has its phase", LATER, step, |current| current == at_phase);
    run(&site[side], "rm /run/step");
    command
}

fn keep_workers_going(host: &Host) {
    run(host, &format!("systemd-run sh -c \"while sleep 0.1; do pkill -CONT {WORKER}; done\""));
}

/// Cuts the power of `victim` once the record of `side` has a phase. The guest's counter then shows
/// whether its memory has survived.
fn cut_power(side: usize, at_phase: &str, victim: usize, counter: u16) {
    let Some((mut site, _watchdogs)) = failover_site(2) else { return };
    start_protected(&site, "a", "san", "");
    let mut command = migrate_until(&site, side, at_phase);

    site[victim].power_cut();
    let survivor = 1 - victim;
    keep_workers_going(&site[survivor]);
    wait_until_running(&site[survivor..=survivor], "a");
    assert_counter(&site[survivor], "a", counter);

    boot(&mut site[victim]);
    wait_for_only_copy(&site, "a", &format!("{} running", site[survivor].name()));
    wait_until_ready(&site[survivor], "a");
    command.wait().unwrap();
    let nodes = format!("{}/a {}", site[survivor].name(), site[victim].name());
    let script = format!("sleep 1; peerage guest migrate {nodes}");
    until("it migrates again", LATER, || try_run(&site[survivor], &script), |(code, _)| *code == 0);
}

#[test]
fn source_dies_before_the_commit() {
    cut_power(TARGET, "ready", SOURCE, 1);
}

#[test]
fn source_dies_after_the_commit() {
    cut_power(SOURCE, "released", SOURCE, 2);
}

#[test]
fn target_dies_before_the_commit() {
    cut_power(TARGET, "ready", TARGET, 2);
}

#[test]
fn target_dies_after_the_commit() {
    cut_power(TARGET, "activating", TARGET, 1);
}

#[test]
fn target_that_loses_the_storage_after_the_commit_discards_its_paused_copy() {
    let Some((site, watchdogs)) = share_site() else { return };
    let mut command = migrate_until(&site, SOURCE, "released");
    run(&site[TARGET], HANG);
    keep_workers_going(&site[SOURCE]);

    let takeovers =
        || run(&site[SOURCE], "sleep 1; peerage task list --action guest.failover --status ok");
    until("the source takes the VM back", AFTER_EXPIRY, takeovers, |tasks| {
        tasks.contains("libvirt:a")
    });
    run(&site[TARGET], RETURN);

    wait_for_only_copy(&site, "a", "pve-1 running");
    assert_counter(&site[SOURCE], "a", 1);
    assert!(!watchdogs.iter().any(Watchdog::has_fired));
    command.wait().unwrap();
}
