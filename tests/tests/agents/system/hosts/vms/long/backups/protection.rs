//! The status of backups as an observation, and commands that only look like a backup.

use crate::system::hosts::vms::backup_site::{TWO_DISKS, backup_site};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

const STATE: &str = "peerage guest backup status | awk 'NR == 2 { print $2 }'";

#[test]
fn status_follows_the_files_and_the_disks() {
    let Some(site) = backup_site(2) else { return };
    let (first, second) = (&site[0], &site[1]);
    run(
        first,
        &format!(
            "peerage guest create pve-1/a {TWO_DISKS}
            peerage guest backup-job add nightly --storage san --schedule 2-29
            peerage storage set san nodes=pve-1,pve-2; peerage guest backup-job run nightly"
        ),
    );
    wait_for(second, STATE, "ok");

    run(first, "mv /mnt/san/dump/peerage-vms /mnt/san/away");
    prints(second, STATE, "missing");
    wait_for(second, "peerage doctor || true", "are gone or damaged");
    run(first, "mv /mnt/san/away /mnt/san/dump/peerage-vms");
    wait_for(second, STATE, "ok");

    run(first, "peerage guest set pve-1/a --move-disk disk1=san");
    wait_for(second, "peerage guest backup status", "same storage as the guest's disks");
}

#[test]
fn renamed_guest_stays_in_the_job_that_names_it() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(
        host,
        &format!(
            "peerage guest create pve-1/web {TWO_DISKS}
        peerage guest backup-job add nightly --storage san --target name:web --schedule 2-29
        peerage guest set web --name shop; peerage guest backup-job run nightly"
        ),
    );
    wait_for(host, STATE, "ok");
}

#[test]
fn backup_of_the_cluster_refuses_the_name_of_a_guest() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, &format!("peerage guest create pve-1/web {TWO_DISKS}"));
    refuses(host, "cd /srv; peerage backup web", "peerage guest backup web");
    prints(host, "cd /srv; peerage backup ./web 2>&1", "no guests");
}
