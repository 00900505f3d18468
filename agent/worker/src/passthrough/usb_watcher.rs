//! Attaches the USB devices of a running VM, and attaches them again whenever they are plugged in.
//!
//! libvirt looks a USB device up only once, and a device that is replugged or resets itself stays
//! with the host. So the hook starts one watcher for each VM that has USB devices, in a transient
//! unit. It needs neither the agent nor the helper, and ends with the VM's QEMU.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{io, thread};

use peerage_base::transient_unit::installed_binary;
use peerage_guest::vm::VmId;
use peerage_guest::vm::passthrough::{DeviceKind, DeviceMapping, DeviceMappings};
use peerage_helper::vms::read_devices;
use peerage_vm::domain::Domain;
use peerage_vm::passthrough::{DomainDevices, Inventory, Peripheral, UsbHostdev};
use peerage_vm::render::usb_hostdev_xml;
use peerage_vm::{Result, fail};
use rustix::process::{Pid, test_kill_process};
use tracing::{info, warn};

use super::sysfs::{read_named, read_usb_addresses};
use crate::error::invalid_arguments;
use crate::error::{AtPath as _, run};
use crate::hypervisor::{Hypervisor as _, LiveChanges as _};
use crate::libvirt::{Libvirt, qemu_pid};
use crate::log;
use crate::state::StateDir;

/// The first argument that selects the watcher.
pub const USB_WATCHER: &str = "@vm-usb";

/// How often the USB devices and the allowlist are read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a device waits after a failure, or while the host uses it.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

/// Starts the watcher of a domain whose QEMU runs, if it has USB devices.
pub(crate) fn spawn(state: &StateDir, id: &VmId, domain: &Domain) -> Result<()> {
    if domain.devices.declared.iter().all(|device| device.kind != DeviceKind::Usb) {
        return Ok(());
    }
    let Some(pid) = qemu_pid(&domain.name) else {
        fail!(Failed, "the VM's USB devices cannot be attached, because its QEMU was not found");
    };
    let pid = pid.as_raw_nonzero().to_string();
    // The watcher of the previous start may not have ended yet, so the name has the process too.
    run(&[
        "systemd-run",
        "--no-block",
        "--collect",
        "--quiet",
        &format!("--unit=peerage-usb-{id}-{pid}"),
        "--property=Restart=on-failure",
        "--property=RestartSec=15",
        &installed_binary().at("peerage")?.to_string_lossy(),
        USB_WATCHER,
        &state.0.to_string_lossy(),
        id.as_str(),
        &pid,
    ])
    .map(drop)
}

/// Runs the watcher with its arguments: the state directory, the UUID, and QEMU's process ID.
///
/// # Errors
/// The arguments are invalid.
pub fn usb_watcher_main(arguments: &[String]) -> Result<()> {
    log::begin(io::stderr);
    let [state_path, id, pid] = arguments else { return Err(invalid_arguments()) };
    let id: VmId = id.parse().map_err(|_| invalid_arguments())?;
    let qemu = pid.parse().ok().and_then(Pid::from_raw).ok_or_else(invalid_arguments)?;

    let mut watcher = Watcher { id, seen: None, retry_at: None };
    while test_kill_process(qemu).is_ok() {
        watcher.poll(Path::new(state_path));
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

struct Watcher {
    id: VmId,
    /// The names and the devices at the last attempt.
    seen: Option<(DeviceMappings, Vec<Peripheral>)>,
    retry_at: Option<Instant>,
}

impl Watcher {
    /// Calls libvirt only if something has changed, or a retry is due.
    fn poll(&mut self, state_path: &Path) {
        // An allowlist that root is editing, or has broken, must not take a device away.
        let Ok(mappings) = read_devices(state_path) else { return };
        let Ok(peripherals) = read_usb_addresses(Path::new("/")) else { return };
        let current = (mappings, peripherals);
        let is_retry_due = self.retry_at.is_some_and(|time| time <= Instant::now());
        if self.seen.as_ref() == Some(&current) && !is_retry_due {
            return;
        }

        self.retry_at = None;
        let (mappings, _) = &current;
        if let Err(error) = self.reconcile(mappings) {
            // A retry follows a failure that has been logged already.
            if !is_retry_due {
                warn!(vm = %self.id, %error, "cannot attach all USB devices");
            }
            self.retry_at = Some(Instant::now() + RETRY_INTERVAL);
        }
        self.seen = Some(current);
    }

    /// Makes the domain's USB devices match their names. One failure does not stop the others.
    fn reconcile(&self, mappings: &DeviceMappings) -> Result<()> {
        let libvirt = Libvirt::new()?;
        let live_xml = libvirt.state(&self.id)?.and_then(|state| state.live_xml);
        let Some(live_xml) = live_xml else { return Ok(()) };
        let inventory = read_named(Path::new("/"), mappings)?;
        let UsbChanges { detach, attach, mut result } =
            UsbChanges::plan(&DomainDevices::parse(&live_xml)?, mappings, &inventory);

        for hostdev in detach {
            info!(vm = %self.id, ?hostdev, "detaching a USB device");
            result = result.and(libvirt.detach_device(&self.id, &usb_hostdev_xml(&hostdev, None)));
        }
        for (hostdev, port) in attach {
            info!(vm = %self.id, ?hostdev, "attaching a USB device");
            let xml = usb_hostdev_xml(&hostdev, Some(port));
            result = result.and(libvirt.attach_device(&self.id, &xml));
        }
        result
    }
}

/// What makes a running domain's USB devices match their names.
pub(crate) struct UsbChanges {
    pub(crate) detach: Vec<UsbHostdev>,
    /// The devices to attach, each with its port in the guest.
    pub(crate) attach: Vec<(UsbHostdev, usize)>,
    /// Why a device that is plugged in cannot be attached.
    pub(crate) result: Result<()>,
}

impl UsbChanges {
    pub(crate) fn plan(
        domain: &DomainDevices,
        mappings: &DeviceMappings,
        inventory: &Inventory,
    ) -> Self {
        let mut changes = Self { detach: Vec::new(), attach: Vec::new(), result: Ok(()) };
        let declared = domain.declared.iter().filter(|device| device.kind == DeviceKind::Usb);
        for (device, port) in declared.zip(1..) {
            let name = &device.name;
            let attached = domain.usb.iter().find(|hostdev| hostdev.name.as_ref() == Some(name));
            let Some(DeviceMapping::Usb(selector)) = mappings.get(name) else {
                changes.detach.extend(attached.cloned());
                continue;
            };

            // The VM keeps its device, even if a second one with the same ID is plugged in.
            if let Some(hostdev) = attached {
                if inventory.peripherals(selector).iter().any(|plugged| hostdev.is(plugged)) {
                    continue;
                }
                changes.detach.push(hostdev.clone());
            }
            match inventory.resolve_usb(name, selector) {
                Ok(Some(plugged)) => changes.attach.push((UsbHostdev::new(name, plugged), port)),
                Ok(None) => {}
                Err(why) => changes.result = Err(why),
            }
        }
        changes
    }
}
