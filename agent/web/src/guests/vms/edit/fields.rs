//! The fields of each form that changes a VM. `EditKind::to_changes` reads them back by name.
//!
//! Most hardware fields come from tables such as `DISK_FIELDS`. There, `control` describes the
//! input of a field, and `get` returns its current value as text.

use maud::{Markup, html};
use peerage_api::guests::devices::{DeviceKind, NamedDevice};
use peerage_api::guests::vms::fields::{
    CD_FIELDS, DISK_FIELDS, DISK_SIZE, NIC_FIELDS, VmField, fields_in_row,
};
use peerage_api::guests::vms::{
    CdDetails, DiskDetails, HardwareItem, NicDetails, VmDetails, VmHost,
};

use super::hardware::render_changes;
use super::kind::{EditKind, FINGERPRINT_FIELD, boot_devices, boot_field, removal_fingerprint};
use crate::guests::vms::container::{render_mount_fields, render_nesting_field};
use crate::guests::vms::details::{
    VmStage, has_field, render_card, render_disk, render_removed_disk,
};
use crate::guests::vms::fields::{device_controls, is_prefilled, value_label};
use crate::guests::vms::offers::{ImageOffers, warning_if_no_network, warning_if_no_storage};
use crate::guests::vms::passthrough::{render_new_device_fields, render_option_fields};
use crate::guests::vms::target::VmView;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::{Widgets, render_warning};
use crate::guests::vms::{cloud_init_edit, failover, startup};
use crate::view::View;

pub(super) fn render_fields(
    page: &VmView,
    kind: EditKind<'_>,
    widgets: &Widgets<'_>,
    host: &VmHost,
    images: &ImageOffers,
    devices: &[NamedDevice],
) -> Markup {
    let VmView { view, vm, .. } = page;
    let labels = &view.messages().vms;
    match kind {
        EditKind::Fields(row) => render_row_fields(widgets, host, vm, row),
        EditKind::Name => {
            widgets.field("name", labels.name).help(view.messages().vm_changes.rename_help).input()
        }
        EditKind::Notes => widgets.field("notes", view.messages().vm_import.notes).textarea(),
        EditKind::Startup => startup::render_fields(widgets),
        EditKind::Failover => failover::render_fields(widgets, vm),
        EditKind::Revert => render_reverted(view, vm),
        EditKind::MoveDisk(disk) => render_move_fields(widgets, host, vm, disk),
        EditKind::Cdrom => html! {
            (render_image_field(widgets, vm.iso.as_ref(), images))
            @if let Some(cd) = vm.cds.first() { (render_cd_fields(widgets, host, Some(cd))) }
        },
        EditKind::SetCd(cd) => html! {
            (render_image_field(widgets, cd.iso.as_ref(), images))
            (render_cd_fields(widgets, host, Some(cd)))
        },
        EditKind::AddCd => html! {
            (render_image_field(widgets, None, images))
            (render_cd_fields(widgets, host, None))
        },
        EditKind::RemoveCd(_) => html! { p { (labels.remove_cd_means) } },
        EditKind::UpgradeHardware => html! { p { (labels.upgrade_means) } },
        EditKind::Boot => render_boot_fields(widgets, vm),
        EditKind::Onboot => {
            widgets.field("onboot", labels.onboot).help(labels.onboot_help).checkbox()
        }
        EditKind::Protection => {
            widgets.field("protection", labels.protection).help(labels.protection_help).checkbox()
        }
        EditKind::Secrets => {
            let labels = &widgets.view.messages().vm_recovery;
            let field = widgets.field("secrets", labels.store_secrets);
            field.help(labels.store_secrets_help).checkbox()
        }
        EditKind::Template => html! {
            (page.warning_if_running())
            p { (describe_conversion(view, vm)) }
            input type="hidden" name="template" value=(!vm.template);
        },
        EditKind::CloudInit => cloud_init_edit::render_fields(widgets, vm),
        EditKind::AddDisk => render_new_disk_fields(widgets, host, vm),
        EditKind::SetDisk(disk) => {
            // These are all that the form has, so none is folded away.
            html! {
                @for field in DISK_FIELDS.iter().filter(|field| field.name != DISK_SIZE) {
                    @let current = (field.get)(disk);
                    (widgets.control_with_default(host, field.name, &field.control, current.as_deref()))
                }
            }
        }
        EditKind::GrowDisk(disk) => {
            let help = (labels.grow_help)(&disk.size.to_string());
            widgets.field("size", labels.new_size).help(&help).input()
        }
        EditKind::AttachDisk(disk) => html! {
            p { (labels.attach_means) }
            div.break { (render_disk(view, disk, VmStage::Existing)) }
        },
        EditKind::RemoveDisk(disk) => html! {
            p { b { (labels.delete_disk_means) } @if vm.running { " " (labels.detach_disk_means) } }
            div.break { (render_removed_disk(view, disk)) }
            // The submission is rejected if the VM's state or the disk has changed meanwhile.
            input type="hidden" name=(FINGERPRINT_FIELD) value=(removal_fingerprint(vm, disk));
        },
        EditKind::AddCard => html! {
            (warning_if_no_network(view, host))
            (render_card_fields(widgets, host, vm, None))
        },
        EditKind::SetCard(card) => render_card_fields(widgets, host, vm, Some(card)),
        EditKind::Nesting => render_nesting_field(widgets, host),
        EditKind::AddMount => render_mount_fields(widgets, host),
        EditKind::RemoveMount(mount) => html! {
            p { (view.messages().containers.remove_directory_means) }
            div.break { code { (mount.source) } }
        },
        EditKind::AddDevice => render_new_device_fields(page, widgets, devices),
        EditKind::SetDevice(_) => render_option_fields(widgets, page.vm.id.kind()),
        EditKind::RemoveDevice(device) if device.kind == DeviceKind::Char => {
            html! { p { (view.messages().passthrough.container_remove_means) } }
        }
        EditKind::RemoveDevice(_) => html! { p { (view.messages().passthrough.remove_means) } },
        EditKind::RemoveCard(card) => html! {
            p { (labels.remove_card_means) }
            div { (render_card(view, card, VmStage::Existing)) }
        },
    }
}

/// Says what it means to convert a guest to a template, or a template back.
fn describe_conversion(view: &View, vm: &VmDetails) -> &'static str {
    let texts = view.kind_texts(vm.id.kind());
    if vm.template { texts.from_template_means } else { texts.to_template_means }
}

/// Renders what a revert does, which is the reverse of each pending change.
fn render_reverted(view: &View, vm: &VmDetails) -> Markup {
    let labels = &view.messages().vm_changes;
    let (kept, mut reverted): (Vec<_>, Vec<_>) =
        vm.pending.iter().cloned().partition(|change| change.item == HardwareItem::CloudInit);
    for change in &mut reverted {
        std::mem::swap(&mut change.current, &mut change.next);
    }
    html! {
        p { (labels.revert_means) }
        (render_changes(view, &reverted))
        @if !kept.is_empty() { (render_warning(&html! { (labels.cloud_init_stays) })) }
    }
}

fn render_move_fields(
    widgets: &Widgets<'_>,
    host: &VmHost,
    vm: &VmDetails,
    disk: &DiskDetails,
) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().vm_changes;
    let mut storages = host.storages.clone();
    // Within its storage, a move turns a linked disk into a full one, or renames an adopted one.
    let is_linked = disk.base.is_some();
    let is_adopted = !disk.path.contains(vm.id.as_str());
    let may_stay = vm.id.capabilities().has_linked_clones && (is_linked || is_adopted);
    storages.retain(|id| disk.storage.as_ref() != Some(id) || may_stay);
    html! {
        p { (view.kind_texts(vm.id.kind()).move_disk_means) }
        div.break { (render_disk(view, disk, VmStage::Existing)) }
        @if storages.is_empty() { (render_warning(&html! { (labels.no_other_storage) })) }
        (widgets.field("storage", view.messages().vms.storage).select(&Choices::from_names(&storages)))
    }
}

/// Renders the fields of a row that the VM's node reports, and so can change.
fn render_row_fields(
    widgets: &Widgets<'_>,
    host: &VmHost,
    vm: &VmDetails,
    row: &HardwareItem,
) -> Markup {
    let mut fields = fields_in_row(row);
    fields.retain(|field| {
        let is_known_to_node = vm.hardware_revision.is_some() || (field.get)(vm).is_some();
        field.change.is_some() && is_known_to_node && has_field(vm, field.item.as_str())
    });
    let controls: Vec<_> =
        fields.iter().map(|field| (field.item.as_str(), &field.control)).collect();
    widgets.with_rare_folded(&controls, |(name, _)| {
        let field = fields.iter().find(|field| field.item.as_str() == name);
        html! { @if let Some(field) = field { (render_vm_field(widgets, host, vm, field)) } }
    })
}

fn render_cd_fields(widgets: &Widgets<'_>, host: &VmHost, cd: Option<&CdDetails>) -> Markup {
    widgets.device_fields(host, &Vec::from_iter(CD_FIELDS), cd)
}

fn render_image_field(
    widgets: &Widgets<'_>,
    current: Option<&String>,
    images: &ImageOffers,
) -> Markup {
    let labels = &widgets.view.messages().vms;
    let isos = with_current(&images.isos, current);
    let choices = Choices::blank(labels.no_cd).names(&isos);
    html! {
        (images.render_problems())
        @if images.isos.is_empty() && images.is_complete() {
            (images.no_images_warning(widgets.view))
        }
        (widgets.field("iso", labels.cdrom).select(&choices))
    }
}

/// Renders a choice of the device for each place in the boot order.
fn render_boot_fields(widgets: &Widgets<'_>, vm: &VmDetails) -> Markup {
    let messages = widgets.view.messages();
    let devices = boot_devices(vm);
    let choices = Choices::blank(messages.forms.not_set).names(&devices);
    html! {
        @for place in 1..=devices.len() {
            @let label = (messages.vms.boot_device)(place);
            (widgets.field(&boot_field(place), &label).select(&choices))
        }
    }
}

fn render_new_disk_fields(widgets: &Widgets<'_>, host: &VmHost, vm: &VmDetails) -> Markup {
    let view = widgets.view;
    let default_size = vm.os.default_disk_size().to_string();
    html! {
        (warning_if_no_storage(view, host))
        (widgets.storage_select(host, view.messages().vms.storage_of_first_disk))
        (widgets.with_rare_folded(&device_controls(DISK_FIELDS), |(name, control)| {
            let known_default = match name {
                DISK_SIZE => Some(default_size.as_str()),
                "bus" => vm.disks.first().and_then(|disk| disk.bus.as_deref()),
                _ => None,
            };
            widgets.control_with_default(host, name, control, known_default)
        }))
    }
}

fn render_vm_field(
    widgets: &Widgets<'_>,
    host: &VmHost,
    vm: &VmDetails,
    field: &VmField,
) -> Markup {
    let name = field.item.as_str();
    let control = &field.control;
    let current = (field.get)(vm);
    let blank_label = match &current {
        None => Some(widgets.view.messages().forms.not_set),
        // The input starts with the current value, so it needs no placeholder.
        Some(_) if is_prefilled(control) => None,
        // A list's blank option keeps the current value, so it is labelled with that value.
        Some(value) => Some(value_label(widgets.view, control, value)),
    };
    widgets.control(host, name, control, blank_label)
}

/// Renders the fields of an existing network card, or else of a new one.
fn render_card_fields(
    widgets: &Widgets<'_>,
    host: &VmHost,
    vm: &VmDetails,
    card: Option<&NicDetails>,
) -> Markup {
    let labels = &widgets.view.messages().vms;
    let fields: Vec<_> = NIC_FIELDS.iter().filter(|field| has_field(vm, field.name)).collect();
    let networks = with_current(&host.networks, card.map(|card| &card.network));
    html! {
        (widgets.field("network", labels.network).select(&Choices::from_names(&networks)))
        (widgets.device_fields(host, &fields, card))
    }
}

/// Adds the current value to those on offer. Without it, the browser would select another value,
/// and saving the form would make a change that nobody asked for.
fn with_current(offered: &[String], current: Option<&String>) -> Vec<String> {
    let mut values = offered.to_vec();
    if let Some(current) = current
        && !offered.contains(current)
    {
        values.push(current.clone());
    }
    values
}
