//! A backup job on a host whose clock is wrong for one run.

use std::fs;

use peerage_tests::programs::faketime::libfaketime_path;

use crate::system::hosts::vms::backup_site::{
    TWO_DISKS, assert_same_disks, backup_site, backups, disk_io, label,
};
use crate::system::hosts::vms::site::{prints, run, wait_for};

/// kopia 3736 and systemd 13513: after one run in the future, the schedule waited for that date.
#[test]
fn job_goes_on_after_a_run_in_the_future_and_reports_a_host_that_denies_it() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    let library = libfaketime_path().replace("libfaketime.so", "libfaketimeMT.so");
    fs::copy(library, host.path("/usr/lib/libfaketime.so")).unwrap();
    let restart = "systemctl stop peerage-hands.service; systemctl restart peerage";
    let wait_for_backups = |count: &str| {
        wait_for(host, "find /mnt/san/dump -name manifest.json | wc -l", count);
        wait_for(host, "peerage guest backup status", " ok ");
    };

    run(host, &format!("peerage guest create pve-1/web {TWO_DISKS}"));
    run(host, "peerage helper deny backups");
    run(host, "peerage guest backup-job add rare --storage san --schedule yearly");
    wait_for(host, "peerage status 2>&1", "a backup job cannot run");
    prints(host, "peerage guest backup status", "peerage helper allow backups");
    run(host, "peerage helper allow backups --yes");
    wait_for(host, "peerage events", "all backup jobs can run");

    let fake = "FAKETIME=+400d DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1";
    run(host, &format!("systemctl set-environment LD_PRELOAD=/usr/lib/libfaketime.so {fake}"));
    run(host, restart);
    wait_for_backups("1");
    run(host, &format!("systemctl unset-environment LD_PRELOAD; {restart}"));
    let restore = "peerage guest restore san/web pve-1/copy --dry-run 2>&1";
    wait_for(host, restore, "dated in the future");

    disk_io(host, "web", 1, "write -P 1 0 1k");
    run(host, "peerage guest backup-job run rare");
    wait_for_backups("2");
    let all = backups(host, "web");
    prints(host, restore, &all[0]["backup"].as_str().unwrap()[..17]);
    run(host, &format!("peerage guest backup remove {} --yes", label(&all[1])));
    assert_same_disks(host, &all[0], "web");
}
