//! Decides how a running VM gets the disks and network cards of its spec without a restart.
//!
//! A change names the devices that it has touched in a [`HotplugIntent`]. The steps for each follow
//! from the committed spec and the running domain alone, so they can be derived again after a crash,
//! and do nothing once the two agree. What cannot be done now stays a pending change.

use std::collections::BTreeSet;

use peerage_guest::vm::VmChanges;
use peerage_guest::vm::hardware::BuiltInDevice;
use serde::{Deserialize, Serialize};

use crate::domain::{Domain, Port};
use crate::format::{FIRST_FORMAT, Stored};
use crate::models::DiskBus;
use crate::render::{card_alias, controller_xml, disk_xml, unplug_disk_xml};
use crate::spec::{DEFAULT_MTU, Disk, Nic, PciAddress, VmSpec};
use crate::{Result, fail};

/// The devices that a change has added, removed or reconnected. Its JSON is a stored format.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotplugIntent {
    /// The indexes of the disks.
    pub disks: BTreeSet<u8>,
    /// The MAC addresses of the cards.
    pub cards: BTreeSet<String>,
}

impl Stored for HotplugIntent {
    fn lowest_format(&self) -> u32 {
        FIRST_FORMAT
    }
}

/// One call of libvirt that changes the disks of a running VM.
#[derive(Debug, PartialEq, Eq)]
pub enum DiskStep {
    /// Plugs in a SCSI controller or a disk, with this XML.
    Plug(String),
    /// Asks the guest to release the device with this XML.
    Unplug(String),
}

/// What is done to a card of a running VM.
#[derive(Debug)]
pub enum CardStep {
    /// Plugs it in.
    Plug(Port),
    /// Asks the guest to release it.
    Unplug(Port),
    /// Connects it to the network and the VLAN that it has here.
    Reconnect(Port),
}

impl HotplugIntent {
    /// Returns what `changes` have touched on the way from `old` to `new`. A device that they name
    /// counts even if it is unchanged, so that a user can repeat a step that has failed.
    pub fn of_change(old: &VmSpec, new: &VmSpec, changes: &VmChanges) -> Self {
        let mut intent = Self::default();
        if changes.no_hotplug {
            return intent;
        }

        for disk in &new.disks {
            let name = disk.name();
            let lists = [&changes.attach_disks, &changes.detach_disks, &changes.remove_disks];
            let is_named = lists.iter().any(|names| names.contains(&name));
            if is_named || old.disk_on(&disk.volume_id()).is_none() {
                intent.disks.insert(disk.index);
            }
        }

        let (removed, kept): (Vec<&Nic>, Vec<&Nic>) =
            old.nics.iter().partition(|nic| changes.remove_nets.contains(&nic.name()));
        intent.cards.extend(removed.iter().map(|nic| nic.mac.clone()));
        for nic in &new.nics {
            let is_kept = kept.iter().any(|other| other.index == nic.index);
            let is_named = changes.set_nets.iter().any(|change| change.net == nic.name());
            let is_added = !is_kept && !changes.add_nets.is_empty();
            if is_named || is_added {
                intent.cards.insert(nic.mac.clone());
            }
        }
        intent
    }

    /// Returns whether it names no device.
    pub fn is_empty(&self) -> bool {
        self.disks.is_empty() && self.cards.is_empty()
    }
}

/// Returns the steps that plug in or unplug a disk of `spec`. There are none if `live` agrees.
///
/// # Errors
/// The VM's hardware does not allow that while it runs.
pub fn disk_steps(spec: &VmSpec, live: &Domain, disk: &Disk) -> Result<Vec<DiskStep>> {
    match (live.drive_of(disk), disk.is_detached) {
        (None, false) => plug_disk(spec, live, disk),
        (Some(drive), true) => {
            check_bus(&drive.bus)?;
            if drive.bus == DiskBus::Virtio {
                check_can_unplug(live, drive.address)?;
            }
            Ok(vec![DiskStep::Unplug(unplug_disk_xml(disk, &drive.target, &drive.bus))])
        }
        (None, true) | (Some(_), false) => Ok(Vec::new()),
    }
}

fn plug_disk(spec: &VmSpec, live: &Domain, disk: &Disk) -> Result<Vec<DiskStep>> {
    check_bus(&disk.bus)?;
    if disk.bus == DiskBus::Virtio {
        check_can_plug(spec, live, disk.address)?;
    }

    // The XML is rendered for the running hardware plus this disk, without other pending changes.
    let mut running = live.running_spec(spec);
    running.disks.retain(|other| other.index != disk.index);
    running.disks.push(disk.clone());
    let configured = &spec.platform.settings;
    let settings = &mut running.platform.settings;
    settings.io_thread_count = Some(live.io_thread_count);
    let has_same_revision = running.platform.revision == spec.platform.revision;
    settings.io_threads |= configured.io_threads && has_same_revision;
    if disk.bus != DiskBus::Scsi {
        return Ok(vec![DiskStep::Plug(disk_xml(&running, disk))]);
    }

    let live_controllers = scsi_controller_count(live);
    if live_controllers > 0 && settings.scsi_controller != configured.scsi_controller {
        fail!(Refused, "the change of its SCSI controller is pending");
    }
    settings.scsi_controller = configured.scsi_controller;
    settings.pci_addresses.clone_from(&configured.pci_addresses);

    // libvirt would add a missing controller itself, of another model and at another address.
    let mut steps = Vec::new();
    let needed_controllers = running.controller_count(&DiskBus::Scsi, running.attached_disks());
    for index in live_controllers..needed_controllers {
        let address = configured.pci_addresses.0.get(&BuiltInDevice::Scsi(index));
        check_can_plug(spec, live, address.map(|address| address.0))?;
        steps.push(DiskStep::Plug(controller_xml(&running, index)));
    }
    steps.push(DiskStep::Plug(disk_xml(&running, disk)));
    Ok(steps)
}

/// Returns the steps that unplug the SCSI controllers that neither `spec` nor a drive of `live` needs.
pub fn idle_controller_steps(spec: &VmSpec, live: &Domain) -> Vec<DiskStep> {
    let mut running = live.running_spec(spec);
    running.platform.settings.quirks.clone_from(&spec.platform.settings.quirks);
    let in_use = running.controller_count(&DiskBus::Scsi, running.attached_disks());
    let needed = in_use.max(spec.controller_count(&DiskBus::Scsi, spec.attached_disks()));

    let addresses = &live.platform.settings.pci_addresses.0;
    let mut steps = Vec::new();
    for index in (needed..scsi_controller_count(live)).rev() {
        let address = addresses.get(&BuiltInDevice::Scsi(index)).map(|address| address.0);
        if check_can_unplug(live, address).is_err() {
            break;
        }
        steps.push(DiskStep::Unplug(controller_xml(&running, index)));
    }
    steps
}

fn scsi_controller_count(live: &Domain) -> u8 {
    let devices = live.platform.settings.pci_addresses.0.keys();
    devices.filter(|device| matches!(device, BuiltInDevice::Scsi(_))).count() as u8
}

/// Returns the steps that give the card with this MAC address the state that it has in `spec`.
///
/// # Errors
/// The VM's hardware does not allow that while it runs.
pub fn card_steps(spec: &VmSpec, live: &Domain, mac: &str) -> Result<Vec<CardStep>> {
    let configured = spec.nics.iter().find(|nic| nic.mac == mac);
    match (configured, live.ports.iter().find(|port| port.nic.mac == mac)) {
        (Some(nic), Some(port)) => reconnect_card(live, nic, port),
        (Some(nic), None) => {
            if live.ports.iter().any(|port| port.nic.index == nic.index) {
                fail!(Refused, "the running VM has it with another MAC address");
            }
            check_can_plug(spec, live, nic.address)?;
            Ok(vec![CardStep::Plug(new_port(nic.clone()))])
        }
        (None, Some(port)) => {
            check_can_unplug(live, port.nic.address)?;
            Ok(vec![CardStep::Unplug(port.clone())])
        }
        (None, None) => Ok(Vec::new()),
    }
}

/// Changes only what the card is connected to. Its model and its address stay until the next start.
fn reconnect_card(live: &Domain, configured: &Nic, port: &Port) -> Result<Vec<CardStep>> {
    let current = &port.nic;
    let nic = Nic {
        network: configured.network.clone(),
        is_libvirt_network: configured.is_libvirt_network,
        tag: configured.tag,
        ..current.clone()
    };
    // A guest reads the MTU only when it finds the card.
    if configured.mtu.unwrap_or(DEFAULT_MTU) != current.mtu.unwrap_or(DEFAULT_MTU) {
        if check_can_unplug(live, current.address).is_err() {
            fail!(Refused, "its new network has another MTU, and the card cannot be unplugged");
        }
        let replacement = new_port(Nic { mtu: configured.mtu, ..nic });
        let replacement = Port { boot_order: port.boot_order, ..replacement };
        return Ok(vec![CardStep::Unplug(port.clone()), CardStep::Plug(replacement)]);
    }
    if nic == *current && port.is_link_up {
        return Ok(Vec::new());
    }
    Ok(vec![CardStep::Reconnect(Port { nic, ..port.clone() })])
}

fn new_port(nic: Nic) -> Port {
    Port { alias: Some(card_alias(&nic)), nic, tap: None, is_link_up: true, boot_order: None }
}

fn check_bus(bus: &DiskBus) -> Result<()> {
    if !matches!(bus, DiskBus::Virtio | DiskBus::Scsi) {
        fail!(Refused, "the bus {bus} does not allow hot-plugging");
    }
    Ok(())
}

fn check_can_plug(spec: &VmSpec, live: &Domain, address: Option<PciAddress>) -> Result<()> {
    let Some(address) = address.filter(|address| spec.platform.allows_hotplug_at(*address)) else {
        fail!(
            Refused,
            "its PCI address does not allow hot-plugging; a VM gets such addresses with `peerage \
             guest set {name} --upgrade-hardware`",
            name = spec.name
        );
    };
    // The running VM may have libvirt's own controller for that bus.
    let [bus, ..] = address;
    let has_same_bus = live.platform.is_q35() == spec.platform.is_q35()
        && live.platform.controller_of_bus(bus) == spec.platform.controller_of_bus(bus);
    if !has_same_bus {
        fail!(Refused, "the running VM does not have its PCI bus yet");
    }
    Ok(())
}

fn check_can_unplug(live: &Domain, address: Option<PciAddress>) -> Result<()> {
    if !address.is_some_and(|address| live.platform.allows_hotplug_at(address)) {
        fail!(Refused, "its PCI address does not allow hot-plugging");
    }
    Ok(())
}
