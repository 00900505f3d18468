//! The changes that the Hardware page offers. Each has its own form, so that saving one cannot
//! undo what somebody else has changed meanwhile.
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
    let own = disks.chain(["cdrom"]).chain(further_cds).chain(cards).map(str::to_owned);
    let of_host = vm.devices.iter().filter(|device| device.kind == DeviceKind::Pci);
    own.chain(of_host.map(|device| device.name.item())).collect()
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
        let of_host = vm.devices.iter().find(|other| other.name.item() == device);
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
            "set-device" => Self::SetDevice(of_host?),
            "remove-device" => Self::RemoveDevice(of_host?),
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
        let save =
            |title: &str| FormLabels { title: title.to_owned(), button: messages.forms.save };
        let add = |title: &str| FormLabels { title: title.to_owned(), button: messages.forms.add };
        let on_device = |action: &'static str, name: &str| FormLabels {
            title: format!("{action} {name}"),
            button: action,
        };
        match self {
            Self::Fields(row) => save(row_label(view, row)),
            Self::Name => save(labels.name),
            Self::Notes => save(messages.vm_import.notes),
            Self::Startup => save(messages.vm_changes.startup),
            Self::Failover => save(messages.failover.title),
            Self::Revert => {
                let action = messages.vm_changes.revert;
                FormLabels { title: action.to_owned(), button: action }
            }
            Self::MoveDisk(disk) => on_device(messages.vm_changes.move_disk, &disk.name),
            Self::Cdrom => save(labels.cdrom),
            Self::Boot => save(labels.boot),
            Self::Onboot => save(labels.onboot),
            Self::Protection => save(labels.protection),
            Self::Secrets => save(view.messages().vm_recovery.store_secrets),
            Self::Template => {
                let action = if vm.template {
                    view.kind_texts(vm.id.kind()).from_template
                } else {
                    labels.to_template
                };
                FormLabels { title: action.to_owned(), button: action }
            }
            Self::CloudInit => save(cloud_init_title(view, vm)),
            Self::Nesting => save(messages.containers.nesting),
            Self::AddMount => add(messages.containers.add_directory),
            Self::RemoveMount(mount) => on_device(messages.lists.remove, &mount.path),
            Self::UpgradeHardware => {
                on_device(labels.upgrade, item_label(view, &HardwareItem::HardwareRevision))
            }
            Self::AddCd => add(labels.add_cd),
            Self::SetCd(cd) => save(&format!("{} ({})", labels.cdrom, cd.name)),
            Self::RemoveCd(cd) => on_device(messages.lists.remove, &cd.name),
            Self::AddDisk => add(labels.add_disk),
            Self::SetDisk(disk) => save(&format!("{} ({})", labels.disk, disk.name)),
            Self::AddCard => add(labels.add_card),
            Self::AddDevice => add(messages.passthrough.add_device),
            Self::SetDevice(device) => {
                save(&format!("{} ({})", messages.passthrough.host_device, device.name))
            }
            Self::RemoveDevice(device) => on_device(messages.lists.remove, device.name.as_str()),
            Self::GrowDisk(disk) => on_device(labels.grow, &disk.name),
            Self::AttachDisk(disk) => on_device(labels.attach, &disk.name),
            Self::RemoveDisk(disk) => on_device(messages.lists.remove, &disk.name),
            Self::RemoveCard(card) => on_device(messages.lists.remove, &card.name),
            Self::SetCard(card) => save(&format!("{} ({})", labels.card, card.name)),
        }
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
            Self::Failover => failover::parse_changes(view, vm, entries, &mut changes),
            Self::Revert => changes.revert = true,
            Self::MoveDisk(disk) => {
                let storage = entries.require("storage", labels.enter_value)?;
                changes.move_disks.push(DiskMove { disk: disk.name.clone(), storage });
            }
            Self::Cdrom => {
                let mut to = entries.parse_cd(view, vm.iso.as_deref())?;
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

        // Only these settings have a usual value. Sending one that is unchanged could undo what the
        // change of another field brings with it.
        if let Some(usual) = field.control.usual
            && is_prefilled(&field.control)
            && let Some(current) = (field.get)(vm)
            && entries.has(name)
        {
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
