//! The fields of Create VM and of the Hardware page for the devices of a guest's host.

use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::guests::devices::{
    DeviceDetails, DeviceKind, DeviceName, DeviceOptions, ListHostDevices, NamedDevice,
};
use peerage_inventory::Kind;

use super::target::VmView;
use super::widgets::choices::Choices;
use super::widgets::entries::{Entries, EntryError};
use super::widgets::{Group, Widgets, render_warning};
use crate::view::View;

pub(super) fn may_pass_devices(page: &VmView) -> bool {
    let requirement = Privilege::GuestPassthrough.on(Resource::Node(&page.guest.node_id));
    page.view.is_allowed(requirement)
}

/// Returns the named devices of the VM's node that the VM does not have.
pub(super) async fn fetch_offers(page: &VmView) -> ApiResult<Vec<NamedDevice>> {
    let request = ListHostDevices { node: page.guest.node_id.clone() };
    let mut named = page.view.call(request).await?.named;
    named.retain(|offer| page.vm.devices.iter().all(|device| device.name != offer.name));
    named.retain(|offer| offer.kind.guest_kind() == page.vm.id.kind());
    Ok(named)
}

pub(super) fn render_new_device_fields(
    page: &VmView,
    widgets: &Widgets<'_>,
    offers: &[NamedDevice],
) -> Markup {
    let labels = &page.view.messages().passthrough;
    let mut choices = Choices::default();
    for NamedDevice { name, kind, description, in_use, .. } in offers {
        let state = if *in_use { format!(" ({})", labels.in_use) } else { String::new() };
        let label = format!("{name}: {} {description}{state}", kind.label());
        choices = choices.option(name.as_str(), &label);
    }
    let nothing_offered = html! {
        (labels.none_offered) " "
        a href={ "/nodes/" (page.guest.node_id) "/devices" } { (labels.devices) }
    };
    html! {
        @if offers.is_empty() { (render_warning(&nothing_offered)) }
        (render_device_field(widgets, page.vm.id.kind(), &choices))
        @if offers.iter().any(|offer| offer.kind != DeviceKind::Usb) {
            (render_option_fields(widgets, page.vm.id.kind()))
        }
    }
}

fn render_device_field(widgets: &Widgets<'_>, kind: Kind, choices: &Choices) -> Markup {
    let labels = &widgets.view.messages().passthrough;
    let help = match kind {
        Kind::Vm => labels.device_help,
        Kind::Container => labels.container_device_help,
    };
    widgets.field("device", labels.device).help(help).select(choices)
}

/// Renders the group of Create VM that gives the VM one of the `offered` devices, if there are any.
pub(super) fn render_device_group(widgets: &Widgets<'_>, offered: &[DeviceName]) -> Markup {
    let messages = widgets.view.messages();
    let labels = &messages.passthrough;
    let mut names: Vec<String> = offered.iter().map(ToString::to_string).collect();
    let about = names.join(messages.forms.separator);
    // A device that was chosen for another node stays chosen. Review says that this one lacks it.
    if let Some(chosen) = widgets.entries.text("device")
        && !names.contains(&chosen)
    {
        names.push(chosen);
    }
    if names.is_empty() {
        return Markup::default();
    }

    let choices = Choices::blank(messages.forms.not_set).names(&names);
    let fields = html! {
        (render_device_field(widgets, widgets.view.kind_to_create(), &choices))
        (render_option_fields(widgets, widgets.view.kind_to_create()))
    };
    let is_open = widgets.has_entry_or_error(&["device"]);
    Group { title: labels.host_device, about: &about, is_open }.render(&fields)
}

/// Reads the fields of [`render_device_group`].
pub(super) fn parse_device_group(
    view: &View,
    entries: &Entries,
) -> Result<Vec<DeviceOptions>, EntryError> {
    if ["device", "pcie", "rombar", "x_vga", "gid"].iter().all(|name| entries.text(name).is_none())
    {
        return Ok(Vec::new());
    }
    let name = entries.require("device", view.messages().forms.choose_one)?;
    Ok(vec![parse_options(name, entries)?])
}

pub(super) fn render_option_fields(widgets: &Widgets<'_>, kind: Kind) -> Markup {
    let labels = &widgets.view.messages().passthrough;
    if kind == Kind::Container {
        return widgets.field("gid", labels.gid).help(labels.gid_help).input();
    }
    let choices =
        Choices::blank(labels.default).option("true", labels.on).option("false", labels.off);
    html! {
        (widgets.field("pcie", labels.pcie).help(labels.pcie_help).select(&choices))
        (widgets.field("rombar", labels.rombar).help(labels.rombar_help).select(&choices))
        (widgets.field("x_vga", labels.x_vga).help(labels.x_vga_help).select(&choices))
    }
}

pub(super) fn prefill(device: &DeviceDetails, entries: &mut Entries) {
    entries.set("pcie", device.pcie);
    entries.set("rombar", device.rombar);
    entries.set("x_vga", device.x_vga);
    entries.set("gid", device.gid.unwrap_or_default());
}

pub(super) fn parse_options(
    name: DeviceName,
    entries: &Entries,
) -> Result<DeviceOptions, EntryError> {
    Ok(DeviceOptions {
        name,
        pcie: entries.parse("pcie")?,
        rombar: entries.parse("rombar")?,
        x_vga: entries.parse("x_vga")?,
        gid: entries.parse("gid")?,
    })
}
