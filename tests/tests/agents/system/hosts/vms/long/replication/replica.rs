//! Creates, observes and reads the replica of a site's only VM.

use std::error::Error;
use std::fs::{self, File};
use std::time::{SystemTime, UNIX_EPOCH};

use peerage_tests::hosts::{Host, Site};
use peerage_tests::wait::{LATER, eventually, until};
use serde_json::Value;

use crate::system::hosts::vms::backup_site::disk_io;
use crate::system::hosts::vms::site::{run, wait_for};

pub(super) const MIB: u64 = 1 << 20;

/// Prints the IDs of a host's workers.
pub(super) const WORKERS: &str = "pgrep -f '^/usr/bin/peerage @vm-worker'";

pub(super) const RECOVER: &str = "peerage guest recover a --owner-is-off --yes";

/// Creates the VM `pve-1/a` without an OS, with random data on all of its second disk. Returns its
/// UUID.
pub(super) fn create_vm(host: &Host, mebibytes: u64, options: &str) -> String {
    let disks = format!("--disk nas1:8M --disk nas1:{mebibytes}M");
    run(host, &format!("peerage guest create pve-1/a {disks} --net backend {options}"));
    write(host, 1, &format!("-s /dev/urandom 0 {mebibytes}M"));
    run(host, "virsh domuuid a")
}

/// Writes to a disk of the VM `a`, with the arguments of qemu-io's `write`.
#[track_caller]
pub(super) fn write(host: &Host, disk: u8, arguments: &str) {
    // A round locks the images of a stopped VM.
    let is_free = format!("virsh domstate a | grep -q off && {WORKERS} || echo free");
    wait_for(host, &is_free, "free");
    disk_io(host, "a", disk, &format!("write {arguments}"));
}

/// Replicates the VM `a` to pve-2, and waits for a fresh replica.
#[track_caller]
pub(super) fn replicate(host: &Host) {
    run(host, "peerage guest replicate a --to pve-2 --every 15s --wait");
}

/// Returns the replicated guests, or none if the agent does not answer.
pub(super) fn replicated_guests(host: &Host) -> Vec<Value> {
    let replication = host.client().get("replication").unwrap_or_default();
    replication["guests"].as_array().cloned().unwrap_or_default()
}

/// Returns the status of the replica on `node`, or null.
pub(super) fn status(host: &Host, node: &str) -> Value {
    let guests = replicated_guests(host);
    let mut replicas = guests.iter().filter_map(|guest| guest["replicas"].as_array()).flatten();
    replicas.find(|replica| replica["node"] == node).cloned().unwrap_or_default()
}

/// Waits for a status of the replica on `node`, for long enough that it can become late.
#[track_caller]
pub(super) fn wait_for_status(
    host: &Host,
    node: &str,
    predicate: impl Fn(&Value) -> bool,
) -> Value {
    until("the replica has the expected status", 2 * LATER, || status(host, node), predicate)
}

/// Waits until the schedule alone has brought the replica on `node` up to date.
#[track_caller]
pub(super) fn wait_for_round(host: &Host, node: &str) {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    wait_for_status(host, node, |replica| {
        replica["state"] == "ok" && replica["time_ms"].as_u64() >= Some(now_ms)
    });
}

pub(super) fn has_notice(host: &Host) -> bool {
    let status = host.client().get("status").unwrap();
    status["notices"].as_array().unwrap().iter().any(|notice| notice["kind"] == "replication")
}

/// Returns what a host's interface has received. Unlike `sent`, that covers every round.
pub(super) fn received_bytes(host: &Host) -> u64 {
    run(host, "awk '$1 == \"eth0:\" { print $2 }' /proc/net/dev").parse().unwrap()
}

/// Runs `action`, and asserts that `host` receives fewer than `bytes_max` meanwhile.
#[track_caller]
pub(super) fn assert_receives_less(host: &Host, bytes_max: u64, action: impl FnOnce()) {
    let before = received_bytes(host);
    action();
    let bytes = received_bytes(host) - before;
    assert!(bytes < bytes_max, "{} has received {bytes} bytes", host.name());
}

/// Locks the replica, if its volumes are merged.
fn lock_merged(target: &Host, uuid: &str) -> Result<File, Box<dyn Error>> {
    let path = format!("/var/lib/peerage-vms/{uuid}.replica");
    let lock = File::open(target.path(&format!("{path}.lock")))?;
    lock.try_lock()?;
    let record: Value = fs::read_to_string(target.path(&path))?.parse()?;
    if !record["log"].is_null() {
        return Err(format!("the log is not merged: {record}").into());
    }
    Ok(lock)
}

/// Copies the replica's volumes to raw files that are named after their disks. Returns those names.
#[track_caller]
pub(super) fn copy_replica(target: &Host, uuid: &str, directory: &str) -> Vec<String> {
    let _lock = eventually("the replica is merged", LATER, || lock_merged(target, uuid));
    let script = format!(
        "mkdir -p {directory}; for volume in /mnt/*/images/{uuid}/disk*.qcow2; do
            name=$(basename $volume .qcow2 | sed 's/[a-z]$//')
            qemu-img convert -U -O raw $volume {directory}/$name; echo $name
        done"
    );
    let mut names = Vec::from_iter(run(target, &script).lines().map(str::to_owned));
    names.sort();
    names
}

/// Asserts that the target has exactly the VM's disks, with their current data.
#[track_caller]
pub(super) fn assert_replica_equal(source: &Host, target: &Host, uuid: &str) {
    let copied = copy_replica(target, uuid, "/mnt/san/replica");
    let name = run(source, &format!("virsh domname {uuid}"));
    let guest = format!("{}/{name}", source.name());
    let vm = source.cli(&["guest", "hardware", &guest, "--json"]).assert_exit(0).json();

    let mut names = Vec::new();
    for disk in vm["disks"].as_array().unwrap() {
        let name = disk["name"].as_str().unwrap();
        run(source, &format!("qemu-img compare -U /mnt/san/replica/{name} {}", disk["path"]));
        names.push(name);
    }
    names.sort();
    assert_eq!(copied, names);
}

#[track_caller]
pub(super) fn wait_until_deleted(target: &Host) {
    let remains =
        "find /mnt/*/images /var/lib/peerage-vms -name 'disk*.qcow2' -o -name '*.replica'";
    wait_for(target, &format!("{remains} | grep . || echo is deleted"), "is deleted");
}

/// Cuts the power of pve-1, and waits until pve-2 has noticed.
pub(super) fn kill_source(site: &mut Site) {
    site[0].power_cut();
    site.wait_for_state("pve-1", &["down"], LATER);
}
