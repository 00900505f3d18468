//! The changes that the Hardware page offers. Each has its own form.
//!
//! [`EditKind`] identifies a form, and provides its labels, its initial values and its parser.
//! Simple fields, such as memory and cores, need no code here. The tables `VM_FIELDS` and
//! `NIC_FIELDS` describe them, with functions that `get` and `set` their values as text.

use peerage_api::guests::devices::{DeviceDetails, DeviceKind};
use peerage_api::guests::vms::container::HostMount;
use peerage_api::guests::vms::fields::{Blank, Input, NIC_FIELDS, VM_FIELDS, fields_in_row};
use peerage_api::guests::vms::{
    ByteSize, CdChange, CdDetails, CdOptions, DiskChange, DiskDetails, DiskGrowth, DiskMove,
    DiskOptions, HardwareItem, NicChange, NicDetails, VmChanges, VmDetails,
};

use crate::guests::vms::details::{cloud_init_title, find_mount};
use crate::guests::vms::fields::{is_prefilled, item_label, row_label};
use crate::guests::vms::widgets::entries::{Entries, EntryError};
use crate::guests::vms::{cloud_init_edit, failover, passthrough, startup};
use crate::view::View;

/// The hidden field that carries the [`removal_fingerprint`].
pub(super) const FINGERPRINT_FIELD: &str = "seen";

/// One of the forms, with the disk or network card that it is about.
#[derive(Clone, Copy)]
pub(super) enum EditKind<'e> {
    /// The fields that share one row of the Hardware page. A row is named after its main field.
    Fields(&'static HardwareItem),
    Name,
    Notes,
    Startup,
    Failover,
    Revert,
    Cdrom,
    Boot,
    Onboot,
    Protection,
    Secrets,
    Template,
    CloudInit,
    UpgradeHardware,
    AddCd,
    SetCd(&'e CdDetails),
    RemoveCd(&'e CdDetails),
    AddDisk,
    SetDisk(&'e DiskDetails),
    GrowDisk(&'e DiskDetails),
    MoveDisk(&'e DiskDetails),
    AttachDisk(&'e DiskDetails),
    RemoveDisk(&'e DiskDetails),
    AddCard,
    SetCard(&'e NicDetails),
    RemoveCard(&'e NicDetails),
    AddDevice,
    SetDevice(&'e DeviceDetails),
    RemoveDevice(&'e DeviceDetails),
    Nesting,
    AddMount,
    RemoveMount(&'e HostMount),
}

/// The heading of a form, and the label of its submit button.
pub(super) struct FormLabels {
    pub(super) title: String,
    pub(super) button: &'static str,
}

/// Returns the devices that a VM can boot from.
pub(super) fn boot_devices(vm: &VmDetails) -> Vec<String> {
    let disks = vm.disks.iter().filter(|disk| !disk.detached).map(|disk| disk.name.as_str());
    let cards = vm.nets.iter().map(|card| card.name.as_str());
    let further_cds = vm.cds.iter().skip(1).map(|cd| cd.name.as_str());
    let emulated = disks.chain(["cdrom"]).chain(further_cds).chain(cards).map(str::to_owned);
    let host_devices = vm.devices.iter().filter(|device| device.kind == DeviceKind::Pci);
    emulated.chain(host_devices.map(|device| device.name.item())).collect()
}

/// Returns the name of the field for a place in the boot order, counted from 1.
pub(super) fn boot_field(place: usize) -> String {
    format!("boot-{place}")
}

/// Returns a fingerprint of the state that decides what removing a disk does: a disk that the
/// running VM uses is only detached, and any other is deleted. The form sends the fingerprint back,
/// so that a stale or repeated submission cannot delete a disk that it was meant to detach.
pub(super) fn removal_fingerprint(vm: &VmDetails, disk: &DiskDetails) -> String {
    format!("{}:{}:{}:{}", vm.running, disk.detached, disk.size.0, disk.path)
}

impl<'e> EditKind<'e> {
    /// Parses the last segment of a form's path. Returns `None` if the VM lacks the device.
    pub(super) fn parse(segment: &str, device: &str, vm: &'e VmDetails) -> Option<Self> {
        let disk = vm.disks.iter().find(|disk| disk.name == device);
        let card = vm.nets.iter().find(|card| card.name == device);
        let cd = vm.cds.iter().find(|cd| cd.name == device);
        let host_device = vm.devices.iter().find(|other| other.name.item() == device);
        Some(match segment {
            "name" => Self::Name,
            "notes" => Self::Notes,
            "startup" => Self::Startup,
            "failover" => Self::Failover,
            "revert" => Self::Revert,
            "cdrom" => Self::Cdrom,
            "boot" => Self::Boot,
            "onboot" => Self::Onboot,
            "protection" => Self::Protection,
            "secrets" => Self::Secrets,
            "template" => Self::Template,
            "cloud-init" => Self::CloudInit,
            "upgrade" => Self::UpgradeHardware,
            "add-cd" => Self::AddCd,
            "set-cd" => Self::SetCd(cd?),
            "remove-cd" => Self::RemoveCd(cd?),
            "add-disk" => Self::AddDisk,
            "set-disk" => Self::SetDisk(disk?),
            "grow-disk" => Self::GrowDisk(disk?),
            "move-disk" => Self::MoveDisk(disk?),
            "attach-disk" => Self::AttachDisk(disk?),
            "remove-disk" => Self::RemoveDisk(disk?),
            "add-net" => Self::AddCard,
            "set-net" => Self::SetCard(card?),
            "remove-net" => Self::RemoveCard(card?),
            "add-device" => Self::AddDevice,
            "set-device" => Self::SetDevice(host_device?),
            "remove-device" => Self::RemoveDevice(host_device?),
            "nesting" => Self::Nesting,
            "add-mount" => Self::AddMount,
            "remove-mount" => Self::RemoveMount(find_mount(vm, device)?),
            _ => {
                let mut changeable = VM_FIELDS.iter().filter(|field| field.change.is_some());
                let field = changeable.find(|field| field.row.as_str() == segment)?;
                Self::Fields(&field.row)
            }
        })
    }

    pub(super) fn labels(self, view: &View, vm: &VmDetails) -> FormLabels {
        let messages = view.messages();
        let labels = &messages.vms;
        let save = messages.forms.save;
        let add = messages.forms.add;
        let remove = messages.lists.remove;
        let move_disk = messages.vm_changes.move_disk;
        let (title, button): (&str, _) = match self {
            Self::Fields(row) => (row_label(view, row), save),
            Self::Name => (labels.name, save),
            Self::Notes => (messages.vm_import.notes, save),
            Self::Startup => (messages.vm_changes.startup, save),
            Self::Failover => (messages.failover.title, save),
            Self::Revert => (messages.vm_changes.revert, messages.vm_changes.revert),
            Self::Cdrom => (labels.cdrom, save),
            Self::Boot => (labels.boot, save),
            Self::Onboot => (labels.onboot, save),
            Self::Protection => (labels.protection, save),
            Self::Secrets => (messages.vm_recovery.store_secrets, save),
            Self::Template if vm.template => {
                let action = view.kind_texts(vm.id.kind()).from_template;
                (action, action)
            }
            Self::Template => (labels.to_template, labels.to_template),
            Self::CloudInit => (cloud_init_title(view, vm), save),
            Self::UpgradeHardware => {
                let revision = item_label(view, &HardwareItem::HardwareRevision);
                (&format!("{} {revision}", labels.upgrade), labels.upgrade)
            }
            Self::AddCd => (labels.add_cd, add),
            Self::SetCd(cd) => (&format!("{} ({})", labels.cdrom, cd.name), save),
            Self::RemoveCd(cd) => (&format!("{remove} {}", cd.name), remove),
            Self::AddDisk => (labels.add_disk, add),
            Self::SetDisk(disk) => (&format!("{} ({})", labels.disk, disk.name), save),
            Self::GrowDisk(disk) => (&format!("{} {}", labels.grow, disk.name), labels.grow),
            Self::MoveDisk(disk) => (&format!("{move_disk} {}", disk.name), move_disk),
            Self::AttachDisk(disk) => (&format!("{} {}", labels.attach, disk.name), labels.attach),
            Self::RemoveDisk(disk) => (&format!("{remove} {}", disk.name), remove),
            Self::AddCard => (labels.add_card, add),
            Self::SetCard(card) => (&format!("{} ({})", labels.card, card.name), save),
            Self::RemoveCard(card) => (&format!("{remove} {}", card.name), remove),
            Self::AddDevice => (messages.passthrough.add_device, add),
            Self::SetDevice(device) => {
                (&format!("{} ({})", messages.passthrough.host_device, device.name), save)
            }
            Self::RemoveDevice(device) => (&format!("{remove} {}", device.name.as_str()), remove),
            Self::Nesting => (messages.containers.nesting, save),
            Self::AddMount => (messages.containers.add_directory, add),
            Self::RemoveMount(mount) => (&format!("{remove} {}", mount.path), remove),
        };
        FormLabels { title: title.to_owned(), button }
    }

    /// Returns the VM's current values, with which the form is prefilled. They include the values
    /// for the other forms, which this form ignores.
    pub(super) fn current_entries(self, vm: &VmDetails) -> Entries {
        if let Self::CloudInit = self {
            return cloud_init_edit::current_entries(vm);
        }
        let mut entries = Entries::default();
        for field in VM_FIELDS.iter().filter(|field| is_prefilled(&field.control)) {
            entries.set(field.item.as_str(), (field.get)(vm).unwrap_or_default());
        }
        entries.split_units();
        let iso = match self {
            Self::AddCd => &None,
            Self::SetCd(cd) => &cd.iso,
            _ => &vm.iso,
        };
        entries.set("iso", iso.as_deref().unwrap_or_default());
        entries.set("name", &vm.name);
        entries.set("notes", vm.notes.as_deref().unwrap_or_default());
        startup::prefill(vm, &mut entries);
        failover::prefill(vm, &mut entries);
        entries.set("onboot", vm.onboot);
        entries.set("protection", vm.protection);
        entries.set("secrets", vm.store_secrets);
        entries.set("nesting", vm.container.as_ref().is_some_and(|container| container.nesting));
        for (index, device) in vm.boot.iter().enumerate() {
            entries.set(&boot_field(index + 1), device);
        }
        if let Self::SetDevice(device) = self {
            passthrough::prefill(device, &mut entries);
        }
        if let Self::SetCard(card) = self {
            entries.set("network", &card.network);
            // A field that a blank entry would clear must start with its current value.
            for field in NIC_FIELDS {
                if matches!(field.control.blank, Blank::Unset(_)) {
                    entries.set(field.name, (field.get)(card).unwrap_or_default());
                }
            }
        }
        entries
    }

    /// Converts the submitted form into the changes for the API.
    pub(super) fn to_changes(
        self,
        view: &View,
        vm: &VmDetails,
        entries: &Entries,
    ) -> Result<VmChanges, EntryError> {
        let labels = &view.messages().vms;
        let mut changes = VmChanges { force: entries.is_on("force"), ..VmChanges::default() };
        match self {
            Self::Fields(row) => parse_row_into(view, vm, row, entries, &mut changes)?,
            Self::Name => changes.name = Some(entries.require("name", labels.enter_value)?),
            Self::Notes => changes.notes = Some(entries.raw("notes").to_owned()),
            Self::Startup => {
                changes.startup = Some(startup::parse(view, entries)?);
                changes.onboot = Some(entries.is_on("onboot"));
            }
            Self::Failover => failover::parse_changes(view, vm, entries, &mut changes)?,
            Self::Revert => changes.revert = true,
            Self::MoveDisk(disk) => {
                let storage = entries.require("storage", labels.enter_value)?;
                changes.move_disks.push(DiskMove { disk: disk.name.clone(), storage });
            }
            Self::Cdrom => {
                let mut to = entries.parse_cd(view, vm.iso.as_deref())?;
                // The first drive's medium goes into `iso` and `eject`, the rest into `set_cds`.
                changes.iso = to.iso.take();
                changes.eject = std::mem::take(&mut to.eject);
                if to != CdOptions::default() {
                    changes.set_cds.push(CdChange { cd: HardwareItem::Cdrom.to_string(), to });
                }
            }
            Self::Boot => {
                let places = 1..=boot_devices(vm).len();
                let order = places.filter_map(|place| entries.text(&boot_field(place))).collect();
                changes.boot = Some(order);
            }
            Self::Onboot => changes.onboot = Some(entries.is_on("onboot")),
            Self::Protection => changes.protection = Some(entries.is_on("protection")),
            Self::Secrets => changes.store_secrets = Some(entries.is_on("secrets")),
            Self::Template => changes.template = Some(entries.is_on("template")),
            Self::CloudInit => cloud_init_edit::parse_changes(view, vm, entries, &mut changes)?,
            Self::UpgradeHardware => changes.upgrade_hardware = true,
            Self::AddCd => changes.add_cds.push(entries.parse_cd(view, None)?),
            Self::SetCd(cd) => {
                let to = entries.parse_cd(view, cd.iso.as_deref())?;
                changes.set_cds.push(CdChange { cd: cd.name.clone(), to });
            }
            Self::RemoveCd(cd) => changes.remove_cds.push(cd.name.clone()),
            Self::SetDisk(disk) => {
                let to = entries.parse_disk(view)?;
                if to != DiskOptions::default() {
                    changes.set_disks.push(DiskChange { disk: disk.name.clone(), to });
                }
            }
            Self::AddDisk => changes.add_disks.push(entries.parse_disk(view)?),
            Self::GrowDisk(disk) => {
                let text: String = entries.require("size", labels.enter_value)?;
                changes.grow_disks.push(parse_growth(disk, &text)?);
            }
            Self::AttachDisk(disk) => changes.attach_disks.push(disk.name.clone()),
            Self::RemoveDisk(disk) => {
                let is_stale = entries.raw(FINGERPRINT_FIELD) != removal_fingerprint(vm, disk);
                if is_stale {
                    return Err(EntryError::at(FINGERPRINT_FIELD, labels.changed_meanwhile));
                }
                changes.remove_disks.push(disk.name.clone());
            }
            Self::AddCard => changes.add_nets.push(entries.parse_card(view)?),
            Self::SetCard(card) => {
                let change = NicChange { net: card.name.clone(), to: entries.parse_card(view)? };
                changes.set_nets.push(change);
            }
            Self::RemoveCard(card) => changes.remove_nets.push(card.name.clone()),
            Self::AddDevice => {
                let name = entries.require("device", labels.enter_value)?;
                changes.add_devices.push(passthrough::parse_options(name, entries)?);
            }
            Self::SetDevice(device) => {
                changes.add_devices.push(passthrough::parse_options(device.name.clone(), entries)?);
            }
            Self::Nesting => changes.nesting = Some(entries.is_on("nesting")),
            Self::AddMount => changes.add_mounts.push(entries.parse_mount(view)?),
            Self::RemoveMount(mount) => changes.remove_mounts.push(mount.path.clone()),
            Self::RemoveDevice(device) => changes.remove_devices.push(device.name.clone()),
        }
        Ok(changes)
    }
}

/// Parses the changeable fields of a row into `changes`. A main field which is a size, such as the
/// memory, is required. Any other blank field is skipped, unless the user has erased its value.
fn parse_row_into(
    view: &View,
    vm: &VmDetails,
    row: &HardwareItem,
    entries: &Entries,
    changes: &mut VmChanges,
) -> Result<(), EntryError> {
    for field in fields_in_row(row) {
        let Some(setter) = &field.change else { continue };
        let name = field.item.as_str();
        let is_main_field = field.item == *row;
        let is_required = is_main_field && matches!(field.control.input, Input::Size(_));
        if is_required && entries.text(name).is_none() {
            return Err(EntryError::at(name, view.messages().vms.enter_value));
        }

        // A prefilled field with a usual value is sent only if the user has changed it. Otherwise it
        // could undo a side effect of another field's change.
        if let Some(usual) = field.control.usual
            && is_prefilled(&field.control)
            && let Some(current) = (field.get)(vm)
            && entries.has(name)
        {
            // An erased value means the usual one.
            let entered = entries.text(name).unwrap_or_else(|| usual.to_owned());
            if entered != current {
                let mut entry = Entries::default();
                entry.set(name, entered);
                entry.parse_into(view, name, setter.set, changes)?;
            }
            continue;
        }
        entries.parse_into(view, name, setter.set, changes)?;
    }
    Ok(())
}

/// Parses the new size of a disk. With a leading `+`, the size is the amount to add.
fn parse_growth(disk: &DiskDetails, text: &str) -> Result<DiskGrowth, EntryError> {
    let relative = text.starts_with('+');
    let amount = text.strip_prefix('+').unwrap_or(text);
    let size = ByteSize::parse_disk(amount).map_err(|why| EntryError::at("size", why))?;
    Ok(DiskGrowth { disk: disk.name.clone(), size, relative })
}
