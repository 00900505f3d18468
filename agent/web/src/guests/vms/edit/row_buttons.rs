//! The buttons in each row of the Hardware page, which lead to the forms that change that row.

use maud::{Markup, html};
use peerage_api::guests::devices::DeviceKind;
use peerage_api::guests::vms::HardwareItem;
use peerage_api::guests::vms::fields::fields_in_row;
use peerage_api::guests::vms::hardware::NEWEST_REVISION;
use peerage_api::text::url_encoded;

use crate::guests::vms::details::find_mount;
use crate::guests::vms::passthrough::may_pass_devices;
use crate::guests::vms::target::VmView;

pub(super) fn render_row_buttons(page: &VmView, item: &HardwareItem, label: &str) -> Markup {
    html! {
        @for RowButton { form_path, action } in row_buttons(page, item) {
            " "
            a.btn.s-btn href={ (page.hardware_url()) "/" (form_path) }
                aria-label={ (action) " " (label) }
            {
                (action)
            }
        }
    }
}

/// A link from a row to a form that changes it.
struct RowButton {
    /// The address of the form, relative to the Hardware page.
    form_path: String,
    /// The text of the button.
    action: &'static str,
}

impl RowButton {
    fn new(edit: &str, device: &str, action: &'static str) -> Self {
        Self { form_path: format!("{edit}?device={}", url_encoded(device, false)), action }
    }
}

fn row_buttons(page: &VmView, item: &HardwareItem) -> Vec<RowButton> {
    let name = item.as_str();
    if *item == HardwareItem::HardwareRevision {
        let action = page.view.messages().vms.upgrade;
        let is_old = page.vm.hardware_revision.is_some_and(|revision| revision < NEWEST_REVISION);
        let upgrade = RowButton { form_path: "upgrade".to_owned(), action };
        return if is_old { vec![upgrade] } else { Vec::new() };
    }
    if has_edit_form(item) {
        let action = page.view.messages().lists.edit;
        return vec![RowButton { form_path: name.to_owned(), action }];
    }
    device_buttons(page, name)
}

fn has_edit_form(item: &HardwareItem) -> bool {
    match item {
        HardwareItem::Cdrom
        | HardwareItem::Boot
        | HardwareItem::Onboot
        | HardwareItem::Protection
        | HardwareItem::Secrets
        | HardwareItem::Firmware
        | HardwareItem::Machine => true,
        HardwareItem::Named(name) => {
            ["name", "startup", "failover", "nesting"].contains(&name.as_str())
        }
        // A row can show several fields. Those without `change` are fixed when the VM is created.
        row => fields_in_row(row).iter().any(|field| field.change.is_some()),
    }
}

/// Returns the buttons of the device with this name. Any other row has none.
fn device_buttons(page: &VmView, name: &str) -> Vec<RowButton> {
    let VmView { view, vm, .. } = page;
    let labels = &view.messages().vms;
    let lists = &view.messages().lists;

    if find_mount(vm, name).is_some() {
        return vec![RowButton::new("remove-mount", name, lists.remove)];
    }
    if let Some(disk) = vm.disks.iter().find(|disk| disk.name == name) {
        let move_disk = RowButton::new("move-disk", name, view.messages().vm_changes.move_disk);
        let grow = RowButton::new("grow-disk", name, labels.grow);
        if !vm.id.capabilities().has_virtual_hardware {
            return vec![move_disk, grow];
        }
        let mut buttons = vec![RowButton::new("set-disk", name, lists.edit), move_disk];
        if vm.template {
            return buttons;
        }
        let attach_or_grow =
            if disk.detached { RowButton::new("attach-disk", name, labels.attach) } else { grow };
        buttons.extend([attach_or_grow, RowButton::new("remove-disk", name, lists.remove)]);
        return buttons;
    }
    if vm.cds.iter().any(|cd| cd.name == name) {
        return vec![
            RowButton::new("set-cd", name, lists.edit),
            RowButton::new("remove-cd", name, lists.remove),
        ];
    }
    if let Some(device) = vm.devices.iter().find(|device| device.name.item() == name) {
        let remove = RowButton::new("remove-device", name, lists.remove);
        if device.kind != DeviceKind::Usb && may_pass_devices(page) {
            return vec![RowButton::new("set-device", name, lists.edit), remove];
        }
        return vec![remove];
    }
    if vm.nets.iter().any(|card| card.name == name) {
        return vec![
            RowButton::new("set-net", name, lists.edit),
            RowButton::new("remove-net", name, lists.remove),
        ];
    }
    Vec::new()
}
