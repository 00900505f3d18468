//! Describes the parts of a VM, for its Hardware page and for the review of a new one.

use maud::{Markup, html};
use peerage_api::vms::{CloudInitDetails, DiskDetails, Firmware, NicDetails, OsType, VmDetails};

use super::widgets::render_warning;
use crate::view::View;

/// Whether a VM exists, or is only the result of a dry run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum VmStage {
    Planned,
    Existing,
}

/// A part of a VM.
pub(super) struct Row<'r> {
    /// Its name in pending changes, such as `memory` or `disk0`.
    pub(super) item: &'r str,
    pub(super) label: String,
    pub(super) value: Markup,
}

fn row<'r>(item: &'r str, label: &str, value: Markup) -> Row<'r> {
    Row { item, label: label.to_owned(), value }
}

/// Returns the hardware. A plan leaves out paths and MAC addresses, which are only examples.
pub(super) fn hardware_rows<'r>(view: &View, vm: &'r VmDetails, stage: VmStage) -> Vec<Row<'r>> {
    let labels = &view.messages().vms;
    let comma = view.messages().forms.separator;
    let mut rows = vec![
        row("memory", view.messages().guests.memory, html! { (vm.memory) }),
        row("cores", labels.processors, html! { ((labels.core_count)(vm.cores)) (comma) (vm.cpu) }),
        row(
            "firmware",
            labels.firmware,
            html! { (firmware_label(view, vm.firmware)) @if vm.tpm { (comma) "TPM" } },
        ),
        row(
            "machine",
            labels.machine,
            html! { (vm.machine) (comma) (if vm.kvm { "KVM" } else { labels.emulated }) },
        ),
    ];
    for disk in &vm.disks {
        let label = format!("{} ({})", labels.disk, disk.name);
        rows.push(row(&disk.name, &label, render_disk(view, disk, stage)));
    }
    rows.push(row("cdrom", labels.cdrom, html! { (vm.iso.as_deref().unwrap_or(labels.no_cd)) }));
    if vm.nets.is_empty() {
        rows.push(row("network", labels.network, html! { (labels.no_card) }));
    }
    for card in &vm.nets {
        let label = format!("{} ({})", labels.card, card.name);
        rows.push(row(&card.name, &label, render_card(view, card, stage)));
    }
    rows
}

pub(super) fn option_rows(view: &View, vm: &VmDetails) -> Vec<Row<'static>> {
    let labels = &view.messages().vms;
    let comma = view.messages().forms.separator;
    vec![
        row("os", labels.os, html! { (os_label(view, vm.os)) }),
        row("boot", labels.boot, html! { (vm.boot.join(comma)) }),
        row("onboot", labels.onboot, render_flag(view, vm.onboot)),
        row("protection", labels.protection, render_flag(view, vm.protection)),
    ]
}

pub(super) fn cloud_init_rows(view: &View, init: &CloudInitDetails) -> Vec<Row<'static>> {
    let labels = &view.messages().vms;
    let forms = &view.messages().forms;
    let addresses =
        html! { (init.addresses.join(forms.separator)) @if init.addresses.is_empty() { "DHCP" } };
    let mut rows = vec![
        row("hostname", labels.hostname, html! { (init.hostname) }),
        row("ip", labels.ip, addresses),
    ];
    if init.has_user_data {
        rows.push(row("user-data", labels.user_data, html! { (labels.is_set) }));
        return rows;
    }
    let user = init.user.clone().unwrap_or_else(|| (forms.default)(labels.user_of_image));
    let password = if init.has_password { labels.is_set } else { forms.not_set };
    rows.push(row("user", labels.user, html! { (user) }));
    rows.push(row("password", labels.password, html! { (password) }));
    rows.push(row("keys", labels.ssh_keys, html! { (init.ssh_keys) }));
    rows
}

pub(super) fn render_disk(view: &View, disk: &DiskDetails, stage: VmStage) -> Markup {
    let labels = &view.messages().vms;
    html! {
        (disk.size)
        @if let Some(storage) = &disk.storage { (view.messages().forms.separator) (storage) }
        @if disk.detached { " " span.tag { (labels.detached) } }
        @if stage == VmStage::Existing { div.small.soft { code { (disk.path) } } }
        @if let Some(base) = &disk.base {
            div.small.soft { (labels.linked_to) " " code { (base) } }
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
        @if stage == VmStage::Existing { div.small.soft { code { (card.mac) } } }
    }
}

pub(super) fn render_flag(view: &View, is_on: bool) -> Markup {
    html! { (if is_on { view.messages().forms.yes } else { view.messages().forms.no }) }
}

pub(super) fn render_warnings(view: &View, vm: &VmDetails) -> Markup {
    html! { @for warning in &vm.warnings { (render_warning(&view.render_message(warning))) } }
}

pub(super) fn os_label(view: &View, os: OsType) -> &'static str {
    match os {
        OsType::Linux => view.messages().vms.linux,
        OsType::Windows => "Windows",
    }
}

pub(super) fn firmware_label(view: &View, firmware: Firmware) -> &'static str {
    match firmware {
        Firmware::Bios => "BIOS",
        Firmware::Uefi => "UEFI",
        Firmware::UefiSecure => view.messages().vms.secure_boot,
    }
}
