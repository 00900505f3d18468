//! Backups that are damaged or lost while nobody verifies them.

use crate::system::hosts::vms::backup_site::{TWO_DISKS, backup_site, backups, directory, label};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

const STATE: &str = "peerage guest backup status | awk 'NR == 2 { print $2, $4 }'";

#[test]
fn run_reports_a_truncated_file_or_a_lost_base_once() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(
        host,
        &format!(
            "peerage guest create pve-1/a {TWO_DISKS}; peerage guest backup-job add job --storage san --schedule 2-29 --disable"
        ),
    );
    let run_job = |state| {
        let runs = "peerage task list --json | grep -o '\"guest.backup\"' | wc -l";
        let count = run(host, runs).parse::<u32>().unwrap() + 1;
        run(host, "peerage guest backup-job run job");
        wait_for(host, runs, &count.to_string());
        wait_for(
            host,
            "peerage task list --status running --json | grep -c guest.backup || true",
            "0",
        );
        wait_for(host, STATE, state);
    };
    run_job("uncovered");
    run_job("uncovered");
    for (base, damage, error) in [
        (0, "truncate -s -1 disk0.qcow2", "bytes instead of"),
        (2, "rm -r $PWD", "which is missing"),
    ] {
        run(host, &format!("cd {}; {damage}", directory(&backups(host, "a")[base])));
        run_job("failed");
        prints(host, "peerage guest backup status", error);
        run_job("uncovered");
    }
}

#[test]
fn status_follows_what_a_restore_or_a_list_has_found() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, &format!("peerage guest create pve-1/a {TWO_DISKS}; peerage guest backup pve-1/a"));
    run(
        host,
        &format!("qemu-io -c 'write 0 1k' {}/disk0.qcow2", directory(&backups(host, "a")[0])),
    );
    refuses(host, "peerage guest restore san/a b", "its checksum differs");
    prints(host, STATE, "failed none");
    run(host, "peerage guest backup pve-1/a; rm -r /mnt/san/dump/*; peerage guest backup list");
    prints(host, STATE, "missing none");
}

#[test]
fn possible_base_of_an_unreadable_manifest_is_not_removed() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(
        host,
        &format!(
            "peerage guest create pve-1/a {TWO_DISKS}; for it in 1 2; do peerage guest backup pve-1/a; done"
        ),
    );
    let all = backups(host, "a");
    let [base, child] =
        [0, 1].map(|it| format!("peerage guest backup remove {} --yes", label(&all[it])));
    refuses(host, &format!("rm {}/B3SUMS; {base}", directory(&all[1])), "cannot be read");
    run(host, &format!("{child}; {base}"));
}
