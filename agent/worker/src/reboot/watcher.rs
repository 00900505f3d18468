//! Turns a reboot into a fresh start, while a VM has a disk that it must not boot with.
//!
//! A reset, and a reboot from inside the guest, keep all hot-plugged devices. The guest has written its
//! data by then, and its firmware runs. The watcher is a transient unit, and ends once the disk is gone.

use std::io::{self, BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use peerage_guest::vm::VmId;
use peerage_vm::domain::Domain;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use crate::error::{AtPath as _, invalid_arguments};
use crate::hypervisor::Hypervisor as _;
use crate::libvirt::Libvirt;
use crate::log;

/// The hook refuses a start while an operation has the VM's lock.
const START_ATTEMPTS: u32 = 12;
const START_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the watcher with its arguments: the UUID, and the path of the disk.
///
/// # Errors
/// The arguments are invalid, or libvirt fails.
pub fn reboot_watcher_main(arguments: &[String]) -> Result<()> {
    log::begin(io::stderr);
    let [id, path] = arguments else { return Err(invalid_arguments()) };
    let id: VmId = id.parse().map_err(|_| invalid_arguments())?;
    let libvirt = Libvirt::new()?;
    if !has_temporary_disk(&libvirt, &id, path)? {
        return Ok(());
    }

    // systemd ends virsh together with this process.
    let mut virsh = Command::new("virsh");
    virsh.args(["--connect", "qemu:///system", "event", id.as_str(), "--all", "--loop"]);
    let child = virsh.env("LC_ALL", "C").stdout(Stdio::piped()).spawn().at("virsh")?;
    for line in child.stdout.into_iter().flat_map(|events| BufReader::new(events).lines()) {
        let is_reboot = line.at("virsh")?.starts_with(r"event 'reboot'");
        if !has_temporary_disk(&libvirt, &id, path)? {
            return Ok(());
        }
        if is_reboot {
            info!(vm = %id, path, "starting the VM again without its restored disk");
            libvirt.destroy(&id)?;
            return start_with_retries(&libvirt, &id);
        }
    }
    fail!(Failed, "libvirt no longer reports events")
}

/// Starts the VM. A restart of this process would find it stopped, and leave it so.
fn start_with_retries(libvirt: &Libvirt, id: &VmId) -> Result<()> {
    for _ in 1..START_ATTEMPTS {
        let Err(error) = libvirt.start(id) else { return Ok(()) };
        warn!(vm = %id, %error, "cannot start the VM yet");
        thread::sleep(START_INTERVAL);
    }
    libvirt.start(id)
}

/// Returns whether the VM runs with the disk, and its definition lacks it.
fn has_temporary_disk(libvirt: &Libvirt, id: &VmId, path: &str) -> Result<bool> {
    let Some(state) = libvirt.state(id)? else { return Ok(false) };
    let Some(live_xml) = &state.live_xml else { return Ok(false) };
    Ok(Domain::parse(live_xml)?.sources.contains(path)
        && !Domain::parse(&state.xml)?.sources.contains(path))
}
