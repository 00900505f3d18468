//! The fields of the Create VM form. The module `create` reads them back by name.
//!
//! The hardware fields are not spelled out here. Tables such as `DISK_FIELDS` describe the
//! *control* of each: its label, its kind of input, and whether it is always visible (common) or in
//! one of the collapsed groups.

use maud::{Markup, html};
use peerage_api::guests::vms::fields::{DISK_FIELDS, NIC_FIELDS, Placement};
use peerage_api::guests::vms::{HardwareItem, ImageRef, VmHost};
use peerage_server::api::NodeOutline;

use super::cloud_init;
use super::fields::{NamedControl, device_controls, format_rounded, item_label, vm_controls};
use super::node_choice::eligible_nodes;
use super::offers::ImageOffers;
use super::passthrough::render_device_group;
use super::review::STEP;
use super::widgets::choices::{Choices, NONE};
use super::widgets::{Field, Group, Widgets};
use crate::widgets::setup::render_bridge_remedy;

/// Maximum number of bridges that are listed as not allowed.
const BRIDGES_MAX: usize = 8;

/// Renders the choice of the node. When the choice changes, the script clicks the button beside it,
/// which reloads the form for the new node.
pub(super) fn render_node_select(widgets: &Widgets<'_>, chosen: &NodeOutline) -> Markup {
    let view = widgets.view;
    // The chosen node is listed even if it is not eligible. The list is sorted by name.
    let mut nodes: Vec<_> = eligible_nodes(view).filter(|node| node.id != chosen.id).collect();
    let position = nodes.partition_point(|node| node.name < chosen.name);
    nodes.insert(position, chosen);

    html! {
        div.with-button {
            select #vm-node name="node" data-clicks="reload-node" aria-describedby="help-node"
                autofocus[widgets.entries.raw(STEP) == "reload"]
            {
                @for node in nodes {
                    option value=(node.id) selected[node.id == chosen.id] { (node.name) }
                }
            }
            button.btn #reload-node name=(STEP) value="reload" { (view.messages().vms.reload_node) }
        }
    }
}

pub(super) fn node_field<'f>(widgets: &'f Widgets<'_>) -> Field<'f> {
    widgets.field("node", widgets.view.messages().guests.node)
}

/// What the chosen node has for a new VM.
#[derive(Clone, Copy)]
pub(super) struct NodeOffer<'o> {
    pub(super) node: &'o NodeOutline,
    pub(super) host: &'o VmHost,
    pub(super) images: &'o ImageOffers,
    /// The bridge that root should allow, because the node has no working network.
    pub(super) advised_bridge: Option<&'o str>,
    /// The other bridges of the host that root has not allowed for VMs.
    pub(super) other_bridges: &'o [&'o str],
}

/// Renders the fields. A first VM needs only those above the groups.
pub(super) fn render_fields(widgets: &Widgets<'_>, offer: &NodeOffer<'_>) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().vms;
    let NodeOffer { host, images, .. } = *offer;

    let sources = image_choices(widgets, images).option(NONE, labels.no_image);
    html! {
        div.body.fields.two {
            (widgets.field("name", labels.name).help(labels.name_help).input())
            div {
                (widgets.field("image", view.messages().guests.image)
                    .help(labels.image_help)
                    .select(&sources))
                p.help { (labels.add_image) (images.storage_links) }
            }
            (widgets.keys_field())
            (widgets.password_field(labels.cloud_init_fact))
        }
        (render_hardware(widgets, offer))
        (render_cloud_init(widgets))
        (render_advanced(widgets, host, images))
        (render_rare(widgets, host))
        (render_device_group(widgets, &host.devices))
    }
}

/// Returns the stored images, and those that the node can download.
pub(super) fn image_choices(widgets: &Widgets<'_>, images: &ImageOffers) -> Choices {
    let view = widgets.view;
    let image_names = [images.disks.as_slice(), images.isos.as_slice()].concat();
    let mut sources = Choices::blank(view.messages().forms.choose).names(&image_names);
    for entry in &images.downloads {
        sources = sources.option(entry.name, &(view.messages().images.to_download)(entry.title));
    }
    // An image that was chosen for another node stays chosen. Review says if it is out of reach.
    if let Ok(Some(chosen)) = widgets.entries.parse::<ImageRef>("image") {
        let chosen = chosen.to_string();
        sources = sources.option_if_missing(&chosen, &chosen);
    }
    sources
}

pub(super) fn render_node_field(widgets: &Widgets<'_>, offer: &NodeOffer<'_>) -> Markup {
    let select = render_node_select(widgets, offer.node);
    let help = (widgets.view.messages().vms.node_help)(&format_rounded(offer.host.free_memory));
    node_field(widgets).help(&help).wrap_control(&select)
}

fn render_hardware(widgets: &Widgets<'_>, offer: &NodeOffer<'_>) -> Markup {
    let labels = &widgets.view.messages().vms;
    let NodeOffer { node, host, .. } = *offer;
    let fields = html! {
        (render_node_field(widgets, offer))
        (widgets.pool_select(&node.id))
        (render_common(widgets, host, vm_controls()))
        (widgets.storage_select(host, labels.storage_of_image))
        (render_common(widgets, host, device_controls(DISK_FIELDS)))
        (render_network_select(widgets, offer))
        (render_common(widgets, host, device_controls(NIC_FIELDS)))
        (widgets.field("start", labels.start).checkbox())
        (widgets.field("onboot", labels.onboot).checkbox())
    };
    Group { title: labels.hardware, about: labels.defaults_suffice, is_open: true }.render(&fields)
}

/// Renders the user and the addresses. The group starts open if it has an entry or an error.
fn render_cloud_init(widgets: &Widgets<'_>) -> Markup {
    let messages = widgets.view.messages();
    let labels = &messages.vms;
    let fields = html! {
        (widgets.address_fields())
        (widgets.user_field(labels.user_of_image))
    };
    let about = [labels.ip, labels.gateway, labels.user].join(messages.forms.separator);
    let is_open = widgets.has_entry_or_error(&["ip", "gateway", "user"]);
    Group { title: "cloud-init", about: &about, is_open }.render(&fields)
}

/// Renders those of the controls that are not advanced.
pub(super) fn render_common(
    widgets: &Widgets<'_>,
    host: &VmHost,
    mut controls: Vec<NamedControl>,
) -> Markup {
    controls.retain(|(_, control)| matches!(control.placement, Placement::Common(_)));
    controls.sort_by_key(|(_, control)| control.placement);
    widgets.controls_with_defaults(host, &controls)
}

/// Renders the networks, and the bridges that root has yet to allow, each with its command.
pub(super) fn render_network_select(widgets: &Widgets<'_>, offer: &NodeOffer<'_>) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().vms;
    let NodeOffer { node, host, other_bridges, .. } = *offer;

    // On a node without networks, "no card" is not the user's choice. Its value is then empty, so
    // that the default applies if the user switches to another node.
    let no_card = if host.networks.is_empty() { "" } else { NONE };
    let networks = Choices::from_names(&host.networks).option(no_card, labels.no_card);

    html! {
        div {
            (widgets.field("network", labels.network).select(&networks))
            @for bridge in other_bridges.iter().take(BRIDGES_MAX) {
                details.help {
                    summary { (bridge) ": " (view.messages().setup.not_allowed) }
                    (render_bridge_remedy(view, bridge, &[&node.name]))
                }
            }
        }
    }
}

fn placed_in(placement: Placement, mut controls: Vec<NamedControl>) -> Vec<NamedControl> {
    controls.retain(|(_, control)| control.placement == placement);
    controls
}

/// Renders the settings that few VMs need. The group starts open if it has an entry or the error.
fn render_rare(widgets: &Widgets<'_>, host: &VmHost) -> Markup {
    let view = widgets.view;
    let controls =
        [vm_controls(), device_controls(DISK_FIELDS), device_controls(NIC_FIELDS)].concat();
    let controls = placed_in(Placement::Rare, controls);
    let names: Vec<&str> = controls.iter().map(|(name, _)| *name).collect();
    let examples = [HardwareItem::CpuFlags, HardwareItem::Spice, HardwareItem::Watchdog];
    let examples: Vec<&str> = examples.iter().map(|item| item_label(view, item)).collect();
    let group = Group {
        title: view.messages().vms.more_hardware,
        about: &(examples.join(view.messages().forms.separator) + "…"),
        is_open: widgets.has_entry_or_error(&names),
    };
    group.render(&widgets.controls_with_defaults(host, &controls))
}

/// Renders the Advanced group. It starts open if one of its fields has an entry or the error.
fn render_advanced(widgets: &Widgets<'_>, host: &VmHost, images: &ImageOffers) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().vms;
    let forms = &view.messages().forms;
    let vm_advanced = placed_in(Placement::Advanced, vm_controls());
    let disk_and_card = [device_controls(DISK_FIELDS), device_controls(NIC_FIELDS)].concat();
    let device_advanced = placed_in(Placement::Advanced, disk_and_card);
    let isos = Choices::blank(labels.no_cd).names(&images.isos);
    let drivers = Choices::blank(forms.not_set).names(&images.isos);
    let fields = html! {
        (widgets.controls_with_defaults(host, &vm_advanced))
        (widgets.field("iso", labels.cdrom).select(&isos))
        (widgets.field("drivers", labels.drivers).help(labels.drivers_help).select(&drivers))
        (widgets.controls_with_defaults(host, &device_advanced))
        div.wide { (widgets.field("linked", labels.linked).help(labels.linked_help).checkbox()) }
        (widgets.advanced_cloud_init_fields())
    };

    let mut names = vec!["iso", "drivers", "linked"];
    names.extend(vm_advanced.iter().chain(&device_advanced).map(|(name, _)| *name));
    names.extend(cloud_init::ADVANCED);
    let is_open = widgets.has_entry_or_error(&names);

    let examples = [
        item_label(view, &HardwareItem::Cpu),
        item_label(view, &HardwareItem::Firmware),
        labels.dns,
        labels.user_data,
    ]
    .join(forms.separator);
    Group { title: forms.advanced, about: &(examples + "…"), is_open }.render(&fields)
}
