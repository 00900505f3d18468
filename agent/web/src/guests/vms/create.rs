//! The Create VM wizard: a form, a review of the plan from a dry run, and then the creation.

use axum::extract::{Form, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::vms::fields::{DISK_FIELDS, NIC_FIELDS, Placement, VM_FIELDS};
use peerage_api::vms::{CreateVm, GetVmHost, HardwareItem, ImageRef, VmHost, VmOptions};
use peerage_model::access::{Privilege, Resource};
use peerage_server::api::NodeOutline;
use serde::Deserialize;

use super::cloud_init;
use super::entries::{Entries, EntryError};
use super::fields::{device_controls, format_rounded, item_label, vm_controls};
use super::job::follow_job;
use super::offers::{
    ImageOffers, eligible_nodes, preselect_node, render_network_advice, render_storage_advice,
};
use super::review::{STEP, Step, render_draft, render_review};
use super::widgets::{Widgets, choices, render_group, render_warning};
use crate::form::render_stages;
use crate::icons::Icon;
use crate::menu::Page;
use crate::page::with_error_status;
use crate::view::View;

pub(super) const PATH: &str = "/guests/new";

/// The value of the options for no image and no network card. It is not a valid name of either.
const NONE: &str = ":none";

/// The fields that a link may preselect. If a link could fill in any field, its author could slip
/// their own SSH key into the form.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Preselection {
    node: String,
    image: String,
}

/// Renders the button that opens the wizard, for the node with this ID or for any.
pub(crate) fn render_create_button(view: &View, node: Option<&str>) -> Markup {
    let may_create = eligible_nodes(view).any(|eligible| node.is_none_or(|id| id == eligible.id));
    html! {
        @if may_create {
            a.btn.primary #create-vm href={ (PATH) @if let Some(id) = node { "?node=" (id) } } {
                (Icon::PLUS) (view.messages().vms.create_vm)
            }
        }
    }
}

pub(super) async fn show_form(view: View, Query(query): Query<Preselection>) -> Response {
    let mut entries = Entries::default();
    entries.set("node", query.node);
    entries.set("image", query.image);
    entries.set("start", true);
    render_form(&view.without_live_updates(), &entries, None).await
}

pub(super) async fn review_or_create(view: View, Form(mut entries): Form<Entries>) -> Response {
    match submit(&view, &mut entries).await {
        Ok(Some(page)) => page,
        Ok(None) => render_form(&view, &entries, None).await,
        Err(error) => render_form(&view, &entries, Some(&error)).await,
    }
}

/// Returns the next page, or `None` to go back to the form.
async fn submit(view: &View, entries: &mut Entries) -> Result<Option<Response>, EntryError> {
    entries.discard_private_key(view)?;
    if entries.step() == Step::Edit {
        return Ok(None);
    }
    let accepted = view.submit(parse_request(view, entries)?).await?;
    // A dry run starts no task.
    let next = match accepted.task {
        Some(task) => follow_job(view, &task).await?,
        None => render_page(view, Step::Review, &render_review(view, entries, &accepted)),
    };
    Ok(Some(next))
}

fn parse_request(view: &View, entries: &Entries) -> Result<CreateVm, EntryError> {
    let labels = &view.messages().vms;
    let name = entries.require("name", labels.enter_value)?;

    let mut image: Option<ImageRef> = match entries.raw("image") {
        NONE => None,
        _ => Some(entries.require("image", view.messages().forms.choose_one)?),
    };
    let mut iso: Option<ImageRef> = entries.parse("iso")?;
    // An ISO that was chosen as the image goes into the VM's only CD drive instead.
    if let Some(installer) = image.take_if(|image| image.name().is_iso()) {
        if iso.is_some_and(|other| other != installer) {
            return Err(EntryError::at("iso", labels.one_cd));
        }
        iso = Some(installer);
    }

    let mut hardware = VmOptions::default();
    for field in VM_FIELDS {
        entries.apply(view, field.item.as_str(), field.create.set, &mut hardware)?;
    }
    let options = VmOptions {
        image,
        iso,
        linked: entries.is_on("linked"),
        disks: vec![entries.disk(view)?],
        nets: match entries.raw("network") {
            "" => None,
            NONE => Some(Vec::new()),
            _ => Some(vec![entries.card(view)?]),
        },
        cloud_init: entries.cloud_init(view)?,
        onboot: entries.is_on("onboot"),
        start: entries.is_on("start"),
        ..hardware
    };
    let dry_run = entries.step() == Step::Review;
    Ok(CreateVm { node: entries.text("node"), name, options, dry_run })
}

async fn render_form(view: &View, entries: &Entries, error: Option<&EntryError>) -> Response {
    let panels = render_panels(view, entries, error).await;
    let page = render_page(view, Step::Edit, &panels);
    with_error_status(error.map(|rejection| &rejection.error), page)
}

/// Renders the form for the chosen or preselected node, or the reason why there is no form.
async fn render_panels(view: &View, entries: &Entries, error: Option<&EntryError>) -> Markup {
    if let Some(denied) = view.render_denied_notice(Privilege::GuestCreate.on(Resource::Anywhere)) {
        return denied;
    }
    let node = match view.find_node(entries.raw("node")) {
        Ok(node) => Some(node),
        Err(_) => preselect_node(view).await,
    };
    let Some(node) = node else {
        return render_warning(&html! { (view.messages().vms.no_node) });
    };

    let (host, images) = tokio::join!(
        view.call(GetVmHost { node: node.id.clone() }),
        ImageOffers::load(view, &node.name)
    );
    let has_no_images = images.disks.is_empty() && images.isos.is_empty();
    Widgets::render_form(view, entries, error, |widgets| match &host {
        Ok(host) => html! {
            (render_storage_advice(view, host))
            (images.problems)
            @if has_no_images && images.problems.0.is_empty() { (images.render_advice(view)) }
            (render_network_advice(view, host))
            (render_draft(view, &render_fields(widgets, node, host, &images), Page::Guests.path()))
        },
        // Let the user choose another node, and keep the other entries in hidden inputs.
        Err(problem) => html! {
            @if error.is_none_or(|rejection| rejection.error != *problem) {
                (view.render_error(problem))
            }
            form.panel.form method="post" action=(PATH) {
                div.body.fields.two { (render_node_field(widgets, node, "")) }
                (entries.render_hidden(|name| !matches!(name, "node" | "password")))
            }
        },
    })
}

/// Renders the choice of the node. When the choice changes, the script clicks the button beside it,
/// which reloads the form for the new node.
fn render_node_field(widgets: &Widgets<'_>, chosen: &NodeOutline, help: &str) -> Markup {
    let view = widgets.view;
    // The chosen node is listed even if it is not eligible. The list is sorted by name.
    let mut nodes: Vec<_> = eligible_nodes(view).filter(|node| node.id != chosen.id).collect();
    let position = nodes.partition_point(|node| node.name < chosen.name);
    nodes.insert(position, chosen);

    let control = html! {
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
    };
    widgets.field("node", view.messages().guests.node, help, &control)
}

fn render_fields(
    widgets: &Widgets<'_>,
    node: &NodeOutline,
    host: &VmHost,
    images: &ImageOffers,
) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().vms;
    let forms = &view.messages().forms;

    let image_names = [images.disks.as_slice(), images.isos.as_slice()].concat();
    let mut sources = choices(&[("", forms.choose)], &image_names);
    sources.push((NONE.to_owned(), labels.no_image.to_owned()));

    let mut networks = choices(&[], &host.networks);
    // On a node without networks, "no card" is not the user's choice. Its value is then empty, so
    // that the default applies if the user switches to another node.
    let no_card = if networks.is_empty() { "" } else { NONE };
    networks.push((no_card.to_owned(), labels.no_card.to_owned()));

    let node_help = (labels.node_help)(&format_rounded(host.free_memory));
    html! {
        div.body.fields.two {
            (render_node_field(widgets, node, &node_help))
            (widgets.input("name", labels.name, "", labels.name_help))
            div {
                (widgets.select("image", view.messages().guests.image, &sources, labels.image_help))
                p.help { (labels.add_image) (images.storage_links) }
            }
            (widgets.common_controls(host, vm_controls()))
            (widgets.storage(host, labels.storage_of_image))
            (widgets.common_controls(host, device_controls(DISK_FIELDS)))
            (widgets.select("network", labels.network, &networks, ""))
            (widgets.common_controls(host, device_controls(NIC_FIELDS)))
            (widgets.checkbox("start", labels.start, ""))
            (widgets.checkbox("onboot", labels.onboot, ""))
        }
        (widgets.cloud_init(labels.cloud_init_fact, labels.user_of_image))
        (render_advanced(widgets, host, images))
    }
}

fn render_advanced(widgets: &Widgets<'_>, host: &VmHost, images: &ImageOffers) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().vms;
    let forms = &view.messages().forms;
    let mut of_vm = vm_controls();
    let mut of_devices = [device_controls(DISK_FIELDS), device_controls(NIC_FIELDS)].concat();
    of_vm.retain(|(_, control)| control.placement == Placement::Advanced);
    of_devices.retain(|(_, control)| control.placement == Placement::Advanced);
    let fields = html! {
        (widgets.new_controls(host, &of_vm))
        (widgets.select("iso", labels.cdrom, &choices(&[("", labels.no_cd)], &images.isos), ""))
        (widgets.new_controls(host, &of_devices))
        div.wide { (widgets.checkbox("linked", labels.linked, labels.linked_help)) }
        (widgets.advanced_cloud_init())
    };

    let mut names = vec!["iso", "linked"];
    names.extend(of_vm.iter().chain(&of_devices).map(|(name, _)| *name));
    let is_open = widgets.is_any_used(&names) || widgets.is_any_used(&cloud_init::ADVANCED);
    let about = [
        item_label(view, &HardwareItem::Cpu),
        item_label(view, &HardwareItem::Firmware),
        labels.dns,
        labels.user_data,
    ]
    .join(forms.separator);
    render_group(forms.advanced, &(about + "…"), is_open, &fields)
}

fn render_page(view: &View, step: Step, panels: &Markup) -> Response {
    let is_review = step == Step::Review;
    let labels = &view.messages().vms;
    let content = html! {
        p.crumb { a href=(Page::Guests.path()) { (Page::Guests.label(view.language)) } }
        header.head {
            div {
                h1 { (labels.create_vm) }
                @if !is_review { ul.facts { li { (labels.create_fact) } } }
            }
            (render_stages(view, is_review))
        }
        div.stack.page-form { (panels) }
    };
    view.page_with_sidebar(labels.create_vm, "vms", None, &content)
}
