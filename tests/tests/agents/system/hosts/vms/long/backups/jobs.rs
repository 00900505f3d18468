//! Backup jobs on two hosts.

use crate::system::hosts::vms::backup_site::{
    TWO_DISKS, assert_same_disks, backup_site, backups, directory, disk_io,
};
use crate::system::hosts::vms::site::{prints, run, wait_for};

/// borg 3908: pruning treated all sources as one. OpenNebula 7002: it failed on two disks. LXD 11599:
/// what had expired stayed.
#[test]
fn job_prunes_only_its_own_and_follows_a_migration() {
    let Some(site) = backup_site(2) else { return };
    let (first, second, options) = (&site[0], &site[1], TWO_DISKS.replace("nas1", "san"));
    run(first, &format!(
        "for it in a b c; do peerage guest create pve-1/$it {options}; done; peerage guest tag pve-1/a pve-1/b --add prod
        peerage guest backup pve-1/b; touch /mnt/san/dump/vzdump-qemu-100.vma
        peerage guest backup-job add nightly --storage san --target tag:prod --schedule 2-29 --retention keep-last=1 --verify-days 7"
    ));
    let states = "peerage guest backup status | awk 'NR > 1 { print $2 }' | xargs";
    let run_job = |counts: [usize; 2]| {
        run(second, "peerage guest backup-job run nightly");
        wait_for(second, states, "uncovered unprotected unprotected");
        assert_eq!(["a", "b"].map(|it| backups(second, it).len()), counts);
    };
    run_job([1, 2]);
    let base = directory(&backups(first, "a")[0]);
    // An unfinished backup of another cluster, and a file of an operator.
    let foreign = format!("{base}/../2001-01-01T000000Z-0ther000");
    run(first, &format!("mkdir {foreign}; touch {foreign}/incomplete {base}/notes.txt"));
    disk_io(first, "a", 1, "write -P 1 0 1k");
    run(first, "peerage guest migrate pve-1/a pve-2");
    run_job([2, 3]);
    run(
        first,
        "peerage guest set pve-2/a --grow-disk disk1=8M; peerage guest set pve-1/b --grow-disk disk1=8M",
    );
    run_job([1, 2]);
    assert_same_disks(second, &backups(second, "a")[0], "a");
    assert!(
        backups(first, "b")[0]["job"].is_null() && backups(first, "b")[1]["verified_ms"].is_u64()
    );
    assert_eq!(
        run(first, &format!("ls {foreign}; ls {base}; ls /mnt/san/dump")),
        "incomplete\nnotes.txt\npeerage-vms\nvzdump-qemu-100.vma"
    );

    // The scheduled verification finds a base that has decayed, and the retry begins a new chain.
    let base = directory(&backups(first, "a")[0]);
    run(
        first,
        &format!(
            "cd {base}; qemu-io -c 'write 0 1k' disk0.qcow2; echo '{{\"time_ms\": 1}}' >verified.json; peerage guest backup-job run nightly"
        ),
    );
    wait_for(first, "peerage guest backup status", "its checksum differs");
    wait_for(first, "peerage doctor", "has failed or is overdue on pve-2");
    run(second, "peerage guest backup-job set nightly --comment again");
    wait_for(second, states, "uncovered unprotected unprotected");
    prints(first, "peerage guest backup verify san/a", "is intact");
}

#[test]
fn retention_reads_the_chain_that_stays_before_it_deletes_another() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, &format!(
        "peerage guest create pve-1/a {}
        peerage guest backup-job add nightly --storage san --target name:a --schedule 2-29 --retention keep-last=9",
        TWO_DISKS.replace("nas1", "san")
    ));
    let run_job = "peerage guest backup-job run nightly";
    let count = "peerage guest backup list --json | grep -o '\"consistency\"' | wc -l";
    run(host, run_job);
    wait_for(host, count, "1");
    // A larger disk begins a new chain.
    wait_for(host, "peerage guest set pve-1/a --grow-disk disk1=8M", "changed");
    run(host, run_job);
    wait_for(host, count, "2");

    let [older, newer] = [0, 1].map(|position| directory(&backups(host, "a")[position]));
    run(
        host,
        &format!(
            "printf damage | dd of={newer}/disk0.qcow2 bs=1 seek=2000 conv=notrunc
        peerage guest backup-job set nightly --retention keep-last=1; {run_job}"
        ),
    );
    wait_for(host, "peerage guest backup status", "its checksum differs");
    run(host, &format!("test -e {older}/disk0.qcow2"));
}
