//! Describes the parts of a VM, for its Hardware page and for the review of a new one.
//!
//! The tables `VM_FIELDS`, `DISK_FIELDS` and `NIC_FIELDS` give each hardware field a label, and a
//! function `get` that returns its value as text. Related fields, such as the cores and the CPU
//! model, share a row, which is named after its *main* field.

use maud::{Markup, html};
use peerage_api::guests::vms::container::{ContainerDetails, HostMount};
use peerage_api::guests::vms::fields::{
    Control, DISK_FIELDS, DISK_SIZE, DeviceField, NIC_FIELDS, Placement, VM_FIELDS, VmField,
    fields_in_row,
};
use peerage_api::guests::vms::{CdDetails, DiskDetails, HardwareItem, NicDetails, VmDetails};

use super::cloud_init_edit::join;
use super::fields::{row_label, value_label};
use crate::view::View;

/// The names of the hardware fields of a VM that a container has too.
const CONTAINER_FIELDS: [&str; 5] = ["memory", "cores", DISK_SIZE, "tag", "mac"];

/// The start of the name of a mount's row. The path in the container follows.
const MOUNT_PREFIX: &str = "mount:";

/// Whether a VM exists, or is only the result of a dry run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum VmStage {
    Planned,
    Existing,
}

/// A part of a VM.
pub(super) struct Row {
    pub(super) item: HardwareItem,
    pub(super) label: String,
    pub(super) value: Markup,
}

fn row(item: HardwareItem, label: &str, value: Markup) -> Row {
    Row { item, label: label.to_owned(), value }
}

pub(super) fn named_row(name: &str, label: &str, value: Markup) -> Row {
    row(HardwareItem::Named(name.to_owned()), label, value)
}

/// Returns the row that shows a hardware field and the fields that are related to it.
fn field_row(view: &View, vm: &VmDetails, item: &HardwareItem) -> Row {
    let forms = &view.messages().forms;
    let mut parts = Vec::new();
    for field in fields_in_row(item).into_iter().filter(|field| has_field(vm, field.item.as_str()))
    {
        let Some(value) = (field.get)(vm) else { continue };
        let is_main_field = field.item == *item;
        if !is_main_field && field.control.usual == Some(value.as_str()) {
            continue;
        }
        let text = match &field.item {
            HardwareItem::Cores => (view.messages().vms.core_count)(vm.cores),
            HardwareItem::Cpu => value,
            HardwareItem::Spice => {
                let port = vm.spice_port.as_ref().map(|port| format!(" ({port})"));
                format!("SPICE{}", port.unwrap_or_default())
            }
            // The row already has the label of its main field.
            _ if is_main_field => value_label(view, &field.control, &value).to_owned(),
            _ => labelled_value(view, &field.control, &value),
        };
        parts.push(text);
    }
    // `vm.tpm` says whether there is a TPM, and `vm.hardware.tpm` is its model, if reported.
    if *item == HardwareItem::Firmware && vm.tpm && vm.hardware.tpm.is_none() {
        parts.push("TPM".to_owned());
    }
    if parts.is_empty() {
        parts.push(forms.not_set.to_owned());
    }
    row(item.clone(), row_label(view, item), html! { (parts.join(forms.separator)) })
}

fn labelled_value(view: &View, control: &Control, value: &str) -> String {
    format!("{} {}", view.language.pick(control.label), value_label(view, control, value))
}

/// Renders the fields of a device, except those that the caller has `shown` in its own way.
fn render_other_fields<Options, Details>(
    view: &View,
    fields: &[DeviceField<Options, Details>],
    device: &Details,
    shown: &[&str],
) -> Markup {
    html! {
        @for field in fields.iter().filter(|field| !shown.contains(&field.name)) {
            @if let Some(value) = field.control.notable((field.get)(device)) {
                (view.messages().forms.separator) (labelled_value(view, &field.control, &value))
            }
        }
    }
}

/// Returns the main field of each row that the VM's node reports.
fn main_fields(vm: &VmDetails) -> impl Iterator<Item = &'static VmField> {
    let fields = VM_FIELDS.iter().filter(|field| has_field(vm, field.item.as_str()));
    fields.filter(|field| field.row == field.item && (field.get)(vm).is_some())
}

/// Returns whether this kind of guest has the hardware field with this name.
pub(super) fn has_field(vm: &VmDetails, name: &str) -> bool {
    vm.id.capabilities().has_virtual_hardware || container_has_field(name)
}

/// Returns the rows of the hardware that few users change.
pub(super) fn rare_rows(view: &View, vm: &VmDetails) -> Vec<Row> {
    let fields = main_fields(vm).filter(|field| field.control.placement == Placement::Rare);
    fields.map(|field| field_row(view, vm, &field.item)).collect()
}

/// Returns the rows of the hardware table. For a planned VM, they leave out the paths and MAC
/// addresses, because those of a dry run are only examples.
pub(super) fn hardware_rows(view: &View, vm: &VmDetails, stage: VmStage) -> Vec<Row> {
    let labels = &view.messages().vms;
    let comma = view.messages().forms.separator;
    let mut rows = Vec::new();
    for field in main_fields(vm).filter(|field| field.control.placement != Placement::Rare) {
        // The operating system is shown by `option_rows` instead.
        if !matches!(field.item, HardwareItem::Os | HardwareItem::Machine) {
            rows.push(field_row(view, vm, &field.item));
        }
    }
    if vm.container.is_none() {
        let machine = html! { (vm.machine) (comma) (if vm.kvm { "KVM" } else { labels.emulated }) };
        rows.push(row(HardwareItem::Machine, labels.machine, machine));
    }

    for disk in &vm.disks {
        let label = format!("{} ({})", labels.disk, disk.name);
        rows.push(named_row(&disk.name, &label, render_disk(view, disk, stage)));
    }
    if let Some(details) = &vm.container {
        rows.extend(mount_rows(view, details));
    } else {
        let first_cd = render_cd(view, vm.iso.as_deref(), vm.cds.first(), stage);
        rows.push(row(HardwareItem::Cdrom, labels.cdrom, first_cd));
    }
    for cd in vm.cds.iter().skip(1) {
        let label = format!("{} ({})", labels.cdrom, cd.name);
        rows.push(named_row(&cd.name, &label, render_cd(view, cd.iso.as_deref(), Some(cd), stage)));
    }
    if vm.nets.is_empty() {
        rows.push(named_row("network", labels.network, html! { (labels.no_card) }));
    }
    for card in &vm.nets {
        let label = format!("{} ({})", labels.card, card.name);
        rows.push(named_row(&card.name, &label, render_card(view, card, stage)));
    }
    for device in &vm.devices {
        let label = format!("{} ({})", view.messages().passthrough.host_device, device.name);
        rows.push(named_row(&device.name.item(), &label, html! { (device) }));
    }
    rows
}

pub(super) fn option_rows(view: &View, vm: &VmDetails) -> Vec<Row> {
    let labels = &view.messages().vms;
    let comma = view.messages().forms.separator;
    let onboot = row(HardwareItem::Onboot, labels.onboot, render_flag(view, vm.onboot));
    let protection =
        row(HardwareItem::Protection, labels.protection, render_flag(view, vm.protection));
    if let Some(details) = &vm.container {
        let labels = &view.messages().containers;
        let nesting = named_row("nesting", labels.nesting, render_flag(view, details.nesting));
        let mut rows = vec![onboot, protection, nesting];
        if let Some(uid) = details.root_uid {
            rows.push(named_row("root-uid", labels.root_uid, html! { (uid) }));
        }
        return rows;
    }

    let mut rows = vec![
        field_row(view, vm, &HardwareItem::Os),
        row(HardwareItem::Boot, labels.boot, html! { (vm.boot.join(comma)) }),
        onboot,
        protection,
        row(
            HardwareItem::Secrets,
            view.messages().vm_recovery.store_secrets,
            render_flag(view, vm.store_secrets),
        ),
    ];
    if !vm.quirks.is_empty() {
        let label = view.messages().vm_import.quirks;
        rows.push(named_row("quirks", label, html! { (vm.quirks.join(comma)) }));
    }
    rows
}

/// Returns the heading of a guest's cloud-init settings, which a container gets without cloud-init.
pub(super) fn cloud_init_title(view: &View, vm: &VmDetails) -> &'static str {
    view.kind_texts(vm.id.kind()).settings_title
}

pub(super) fn cloud_init_rows(view: &View, vm: &VmDetails) -> Vec<Row> {
    let Some(init) = &vm.cloud_init else { return Vec::new() };
    let labels = &view.messages().vms;
    let forms = &view.messages().forms;
    let addresses =
        html! { (init.addresses.join(forms.separator)) @if init.addresses.is_empty() { "DHCP" } };
    let mut rows = vec![
        named_row("hostname", labels.hostname, html! { (init.hostname) }),
        named_row("ip", labels.ip, addresses),
    ];
    for (name, label, addresses) in
        [("gateway", labels.gateway, &init.gateways), ("dns", labels.dns, &init.dns)]
    {
        if !addresses.is_empty() {
            rows.push(named_row(name, label, html! { (join(addresses, forms.separator)) }));
        }
    }
    // A user-data file takes the place of the user, the password and the keys.
    if init.has_user_data {
        rows.push(named_row("user-data", labels.user_data, html! { (labels.is_set) }));
        return rows;
    }
    let user = match init.user.as_deref().or(vm.id.capabilities().fixed_user) {
        Some(user) => user.to_owned(),
        None => (forms.default)(labels.user_of_image),
    };
    let password = if init.has_password { labels.is_set } else { forms.not_set };
    rows.push(named_row("user", labels.user, html! { (user) }));
    rows.push(named_row("password", labels.password, html! { (password) }));
    rows.push(named_row("keys", labels.ssh_keys, html! { (init.ssh_keys) }));
    rows
}

pub(super) fn render_disk(view: &View, disk: &DiskDetails, stage: VmStage) -> Markup {
    let labels = &view.messages().vms;
    html! {
        (disk.size)
        @if let Some(storage) = &disk.storage { (view.messages().forms.separator) (storage) }
        (render_other_fields(view, DISK_FIELDS, disk, &[DISK_SIZE, "bus", "port", "disk_address"]))
        @if disk.detached { " " span.tag { (labels.detached) } }
        @if let Some(bus) = &disk.bus {
            div.small.soft {
                (bus)
                @if let Some(port) = disk.port { " " (port) }
                @if let Some(address) = disk.address { " " (address) }
            }
        }
        @if stage == VmStage::Existing { div.small.soft { code { (disk.path) } } }
        @if let Some(base) = &disk.base {
            div.small.soft { (labels.linked_to) " " code { (base) } }
        }
    }
}

fn render_cd(view: &View, iso: Option<&str>, drive: Option<&CdDetails>, stage: VmStage) -> Markup {
    html! {
        (iso.unwrap_or(view.messages().vms.no_cd))
        @if let Some(drive) = drive.filter(|_| stage == VmStage::Existing) {
            div.small.soft { (drive.bus) " " (drive.port) }
        }
    }
}

/// Renders a disk that is about to be deleted. The base of a linked disk is not deleted, so the
/// base is not shown.
pub(super) fn render_removed_disk(view: &View, disk: &DiskDetails) -> Markup {
    render_disk(view, &DiskDetails { base: None, ..disk.clone() }, VmStage::Existing)
}

pub(super) fn render_card(view: &View, card: &NicDetails, stage: VmStage) -> Markup {
    let comma = view.messages().forms.separator;
    html! {
        (card.network)
        @if let Some(tag) = card.tag { (comma) "VLAN " (tag) }
        @if let Some(mtu) = card.mtu { (comma) "MTU " (mtu) }
        (render_other_fields(view, NIC_FIELDS, card, &["tag", "mac", "net_address"]))
        @if stage == VmStage::Existing {
            div.small.soft {
                code { (card.mac) }
                @if let Some(address) = card.address { " " (address) }
            }
        }
    }
}

pub(super) fn render_flag(view: &View, is_on: bool) -> Markup {
    html! { (if is_on { view.messages().forms.yes } else { view.messages().forms.no }) }
}

/// Returns whether a container has the hardware field with this name.
pub(super) fn container_has_field(name: &str) -> bool {
    CONTAINER_FIELDS.contains(&name)
}

/// Returns the mount that has the row with this name.
pub(super) fn find_mount<'v>(vm: &'v VmDetails, row: &str) -> Option<&'v HostMount> {
    let path = row.strip_prefix(MOUNT_PREFIX)?;
    vm.container.as_ref()?.mounts.iter().find(|mount| mount.path == path)
}

fn mount_rows(view: &View, container: &ContainerDetails) -> Vec<Row> {
    let labels = &view.messages().containers;
    let mut rows = Vec::new();
    for mount in &container.mounts {
        let value = html! {
            code { (mount.source) }
            @if mount.read_only { " " span.tag { (labels.read_only) } }
        };
        let label = format!("{} ({})", labels.directory, mount.path);
        rows.push(named_row(&format!("{MOUNT_PREFIX}{}", mount.path), &label, value));
    }
    rows
}
