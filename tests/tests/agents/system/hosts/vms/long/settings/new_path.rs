//! A storage gets a new path, and its VMs follow.

use crate::system::hosts::vms::backup_site::{backup_site, disk_io};
use crate::system::hosts::vms::migration_site::{start_counter, wait_for_counter};
use crate::system::hosts::vms::site::{console, prints, refuses, run, wait_for};

const MOVE: &str = "peerage storage set nas1 path=/mnt/big";
const COPY: &str = "cp -aT /mnt/nas1 /mnt/big";

/// virsh-external-snapshots 2: moved files left backing paths behind. xen-api 1963: snapshots kept
/// their links to the former disks.
#[test]
fn vms_follow_with_their_snapshots_bases_cds_and_jobs() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(
        host,
        "peerage storage set nas1 content=images,iso,backup; peerage image add nas1 /srv/cd.iso",
    );
    drop(start_counter(host, "pve-1/a", "nas1", "--iso nas1/cd.iso"));
    run(
        host,
        "peerage guest snapshot add pve-1/a warm --memory; peerage guest snapshot add pve-1/a cold
        peerage guest create pve-1/base --image nas1/counter.raw --disk nas1:8M --memory 64M --net none
        peerage guest set pve-1/base --template true; peerage guest clone pve-1/base clone --linked
        peerage guest backup-job add nightly --storage nas1 --target name:a --schedule 2-29",
    );

    run(host, COPY);
    refuses(host, MOVE, "pve-1/a cannot follow the storage: the VM is running");
    run(host, &format!("virsh destroy a; {COPY}; rm /mnt/big/template/iso/cd.iso"));
    refuses(host, MOVE, "cd.iso does not exist");
    disk_io(host, "a", 0, "write -P 1 4M 1k");
    run(host, COPY);
    disk_io(host, "a", 0, "write -P 2 4M 1k");
    refuses(host, MOVE, "differs from /mnt/nas1");
    prints(host, "peerage storage show nas1", "/mnt/nas1");

    run(host, COPY);
    run(host, "peerage grant add --to local:others --role SettingsEditor --path /settings");
    let as_editor = format!("setpriv --reuid 65534 --regid 65534 --clear-groups {MOVE}");
    refuses(host, &as_editor, "guest.modify");
    let output = run(host, MOVE);
    assert!(output.contains("pve-1/clone") && !output.contains("warning"), "{output}");

    run(host, "rm -r /mnt/nas1; peerage guest start pve-1/clone");
    wait_for_counter(&mut console(host, "pve-1/clone"), 0);
    disk_io(host, "a", 0, "read -P 2 4M 1k");
    prints(host, "virsh snapshot-current a --name", "cold");
    run(host, "peerage guest snapshot rollback pve-1/a warm --yes");
    wait_for_counter(&mut console(host, "pve-1/a"), 1);
    prints(host, "virsh domblklist a", "/mnt/big/template/iso/cd.iso");
    run(host, "peerage guest backup-job run nightly");
    wait_for(host, "ls /mnt/big/dump/peerage-vms/*/*", "manifest.json");
}
