//! The fields in which the forms of a container differ from those of a VM.

use maud::{Markup, html};
use peerage_api::guests::vms::container::{
    ContainerOptions, DEFAULT_DISK, DEFAULT_MEMORY, HostMount,
};
use peerage_api::guests::vms::fields::{DISK_FIELDS, DISK_SIZE, NIC_FIELDS};
use peerage_api::guests::vms::{HardwareItem, VmHost};

use super::create_fields::{
    NodeOffer, image_choices, render_common, render_network_select, render_node_field,
};
use super::details::container_has_field;
use super::fields::{NamedControl, device_controls, vm_controls};
use super::passthrough::render_device_group;
use super::widgets::entries::{Entries, EntryError};
use super::widgets::{Group, Widgets, render_warning};
use crate::page::with_inline_code;
use crate::view::View;

fn container_controls(mut controls: Vec<NamedControl>) -> Vec<NamedControl> {
    controls.retain(|(name, _)| container_has_field(name));
    controls
}

/// Renders the fields of Create Container. A first container needs only those above the groups.
pub(super) fn render_create_fields(widgets: &Widgets<'_>, offer: &NodeOffer<'_>) -> Markup {
    let messages = widgets.view.messages();
    let labels = &messages.vms;
    let NodeOffer { node, host, images, .. } = *offer;
    let hardware = html! {
        (render_node_field(widgets, offer))
        (widgets.pool_select(&node.id))
        (render_sizes(widgets, host, vm_controls()))
        (widgets.storage_select(host, labels.storage_of_image))
        (render_sizes(widgets, host, device_controls(DISK_FIELDS)))
        (render_network_select(widgets, offer))
        (render_common(widgets, host, container_controls(device_controls(NIC_FIELDS))))
        (widgets.field("start", labels.start).checkbox())
        (widgets.field("onboot", labels.onboot).checkbox())
    };

    html! {
        div.body.fields.two {
            (widgets.field("name", labels.name).help(labels.name_help).input())
            div {
                (widgets.field("image", messages.guests.image)
                    .help(messages.containers.image_help)
                    .select(&image_choices(widgets, images)))
                p.help { (labels.add_image) (images.storage_links) }
            }
            (widgets.keys_field())
            (widgets.password_field(messages.containers.login_help))
        }
        (Group { title: labels.hardware, about: labels.defaults_suffice, is_open: true }.render(&hardware))
        (render_advanced(widgets, host))
        (render_device_group(widgets, &host.devices))
    }
}

/// Renders the controls that apply to a container, each with its default.
fn render_sizes(widgets: &Widgets<'_>, host: &VmHost, controls: Vec<NamedControl>) -> Markup {
    html! {
        @for (name, control) in container_controls(controls) {
            @let default = match name {
                DISK_SIZE => Some(DEFAULT_DISK.to_string()),
                _ if name == HardwareItem::Memory.as_str() => Some(DEFAULT_MEMORY.to_string()),
                "cores" => Some("1".to_owned()),
                _ => None,
            };
            (widgets.control_with_default(host, name, control, default.as_deref()))
        }
    }
}

fn render_advanced(widgets: &Widgets<'_>, host: &VmHost) -> Markup {
    let messages = widgets.view.messages();
    let labels = &messages.vms;
    let allowed = host.container.clone().unwrap_or_default();
    let fields = html! {
        (widgets.address_fields())
        (widgets.hostname_and_dns_fields())
        @if allowed.nesting { div.wide { (render_nesting_field(widgets, host)) } }
        @if !allowed.directories.is_empty() { (render_mount_fields(widgets, host)) }
    };
    let names = ["ip", "gateway", "hostname", "dns", "nesting", "mounts", "path"];
    let about = [labels.ip, labels.hostname, labels.dns].join(messages.forms.separator);
    let is_open = widgets.has_entry_or_error(&names);
    Group { title: messages.forms.advanced, about: &about, is_open }.render(&fields)
}

pub(super) fn render_nesting_field(widgets: &Widgets<'_>, host: &VmHost) -> Markup {
    let labels = &widgets.view.messages().containers;
    html! {
        @if !host.container.as_ref().is_some_and(|allowed| allowed.nesting) {
            (render_warning(&with_inline_code(labels.nesting_not_allowed)))
        }
        (widgets.field("nesting", labels.nesting).help(labels.nesting_help).checkbox())
    }
}

pub(super) fn render_mount_fields(widgets: &Widgets<'_>, host: &VmHost) -> Markup {
    let messages = widgets.view.messages();
    let labels = &messages.containers;
    let listed = host.container.clone().unwrap_or_default().directories;
    if listed.is_empty() {
        return render_warning(&with_inline_code(labels.no_directories));
    }
    let help = (labels.directory_help)(&listed.join(messages.forms.separator));
    html! {
        // The node reports its errors about a mount at this name.
        (widgets.field("mounts", labels.directory).help(&help).input())
        (widgets.field("path", labels.path).help(labels.path_help).input())
        div.wide { (widgets.field("read_only", labels.read_only).checkbox()) }
    }
}

/// Renders the fields of a clone's settings.
pub(super) fn render_clone_settings(widgets: &Widgets<'_>) -> Markup {
    let labels = &widgets.view.messages().containers;
    let fields = html! {
        (widgets.password_field(""))
        (widgets.keys_field())
        (widgets.address_fields())
        (widgets.hostname_and_dns_fields())
    };
    Group { title: labels.settings, about: labels.settings_inherited, is_open: true }
        .render(&fields)
}

impl Entries {
    pub(super) fn parse_mount(&self, view: &View) -> Result<HostMount, EntryError> {
        let if_empty = view.messages().vms.enter_value;
        Ok(HostMount {
            source: self.require("mounts", if_empty)?,
            path: self.require("path", if_empty)?,
            read_only: self.is_on("read_only"),
        })
    }

    pub(super) fn parse_container(&self, view: &View) -> Result<ContainerOptions, EntryError> {
        let mut options = ContainerOptions { nesting: self.is_on("nesting"), mounts: Vec::new() };
        if self.text("mounts").is_some() || self.text("path").is_some() {
            options.mounts.push(self.parse_mount(view)?);
        }
        Ok(options)
    }
}
