//! Hosts that can back up VMs, and what the tests ask of them.

use peerage_tests::hosts::{Host, Site};
use serde_json::Value;

use super::migration_site::migration_site;
use super::site::{run, wait_for};

/// The options of a VM that boots in a second, and has a second disk.
pub(super) const TWO_DISKS: &str =
    "--image nas1/counter.raw --disk nas1:8M --disk nas1:4M --memory 64M --net backend";

/// Returns a [`migration_site`] whose shared storage `san` also takes backups.
pub(super) fn backup_site(hosts: usize) -> Option<Site> {
    migration_site(hosts).inspect(allow_backups)
}

pub(super) fn allow_backups(site: &Site) {
    site.for_each_parallel(|host| drop(run(host, "peerage helper allow backups --yes")));
    run(&site[0], "peerage storage set san content=images,iso,backup --wait all");
}

/// Adds a storage for backups, after running `mount` with its directory on each host.
pub(super) fn add_storage(site: &Site, id: &str, mount: &str) {
    site.for_each_parallel(|host| {
        drop(run(
            host,
            &format!("mkdir -p /mnt/{id} /mnt/san/{id}; {mount} /mnt/{id} >/dev/null 2>&1"),
        ))
    });
    run(&site[0], &format!("peerage storage add {id} type=dir path=/mnt/{id} content=backup"));
    wait_for(
        &site[0],
        &format!("peerage settings status storage/{id}"),
        &format!("applied on {0} of {0}", site.len()),
    );
}

/// Returns the backups of a VM, the oldest first.
#[track_caller]
pub(super) fn backups(host: &Host, vm: &str) -> Vec<Value> {
    let list = host.cli(&["guest", "backup", "list", vm, "--json"]).assert_exit(0).json();
    list["backups"].as_array().unwrap().iter().rev().cloned().collect()
}

/// Returns how the CLI names a backup.
pub(super) fn label(backup: &Value) -> String {
    ["storage", "uuid", "backup"].map(|it| backup[it].as_str().unwrap()).join("/")
}

pub(super) fn directory(backup: &Value) -> String {
    format!("/mnt/{}", label(backup).replacen('/', "/dump/peerage-vms/", 1))
}

/// Returns the shell's expression for the file of a disk, such as `vda`.
pub(super) fn disk_file(vm: &str, target: &str) -> String {
    format!("$(virsh domblklist {vm} --inactive | awk '$1 == \"{target}\" {{ print $2 }}')")
}

/// Runs a command of qemu-io on a disk of a VM, whether or not it runs.
#[track_caller]
pub(super) fn disk_io(host: &Host, vm: &str, index: u8, command: &str) {
    let file = disk_file(vm, &format!("vd{}", char::from(b'a' + index)));
    run(host, &format!(
        "if virsh domstate {vm} | grep -q off; then qemu-io -d unmap -c '{command}' {file}; else for it in '{command}' flush; do
            test -z \"$(virsh qemu-monitor-command {vm} --hmp qemu-io -d /machine/peripheral/virtio-disk{index}/virtio-backend \"\\\"$it\\\"\")\"
        done; fi"
    ));
}

/// Checks with qemu-img that a backup has what the disks of a VM have now.
#[track_caller]
pub(super) fn assert_same_disks(host: &Host, backup: &Value, vm: &str) {
    run(host, &format!(
        "cd {}; for it in disk*; do target=vd$(echo $it | cut -c5 | tr 0-9 a-j)
            qemu-img compare -U $it $(virsh domblklist {vm} --inactive | awk -v it=$target '$1 == it {{ print $2 }}')
        done",
        directory(backup)
    ));
}

/// Waits until a host has no worker, journal, socket or job of libvirt.
#[track_caller]
pub(super) fn wait_until_clean(host: &Host) {
    let remains = r#"set +e; { pgrep -af '^/usr/bin/peerage @vm-worker'; pgrep -a qemu-nbd; grep -s '"other": {' /var/lib/peerage-vms/*.json
        ls /var/lib/peerage-vms /run/libvirt | grep -E '\.(export|freeze|intent|firmware|scratch)$|^bak......$'
        for it in $(virsh list --name); do virsh -q checkpoint-list $it; virsh domjobinfo $it | grep -v None; done
        } 2>&1 | grep . || echo is clean"#;
    wait_for(host, remains, "is clean");
}
