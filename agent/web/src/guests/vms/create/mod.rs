//! The wizards Create VM and Create Container: a form, a review of the plan from a dry run, and then
//! the creation.

pub(crate) mod clone;
mod errors;
pub(crate) mod import;
mod import_review;

use std::collections::BTreeSet;

use axum::extract::{Form, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::guests::Kind;
use peerage_api::guests::vms::fields::VM_FIELDS;
use peerage_api::guests::vms::{CreateVm, GetVmHost, ImageRef, VmOptions};
use peerage_server::api::NodeOutline;
use serde::Deserialize;

use self::errors::add_further_errors;
use super::container::render_create_fields;
use super::create_fields::{NodeOffer, node_field, render_fields, render_node_select};
use super::job::follow_job;
use super::node_choice::{eligible_nodes, preselect_node};
use super::offers::{ImageOffers, warning_if_no_network, warning_if_no_storage};
use super::passthrough::parse_device_group;
use super::review::{STEP, Step, render_edit_step, render_review};
use super::widgets::choices::NONE;
use super::widgets::entries::{Entries, EntryError, with_rejection_status};
use super::widgets::{Widgets, render_advice, render_warning};
use crate::icons::Icon;
use crate::menu::Page;
use crate::view::View;
use crate::widgets::form::render_stages;
use crate::widgets::guest_kind::{NEW_CONTAINER_PATH, NEW_VM_PATH};
use crate::widgets::setup::{
    Need, Survey, best_bridge_to_allow, bridges_to_allow, has_working_network, render_bridge_remedy,
};

/// The fields that a link may preselect. If a link could fill in any field, its author could slip
/// their own SSH key into the form.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Preselection {
    node: String,
    image: String,
    pool: String,
}

/// Renders the button that opens the wizard, for the node with this ID or for any.
pub(crate) fn render_create_button(view: &View, node: Option<&str>) -> Markup {
    html! {
        @if may_create(view, node) {
            a.btn.primary #create-vm href={ (NEW_VM_PATH) @if let Some(id) = node { "?node=" (id) } } {
                (Icon::PLUS) (view.messages().vms.create_vm)
            }
        }
    }
}

/// Renders the button Create Container.
pub(crate) fn render_container_button(view: &View, node: Option<&str>) -> Markup {
    html! {
        @if may_create(view, node) {
            a.btn #create-container href={ (NEW_CONTAINER_PATH) @if let Some(id) = node { "?node=" (id) } } {
                (Icon::PLUS) (view.messages().containers.create)
            }
        }
    }
}

fn may_create(view: &View, node: Option<&str>) -> bool {
    eligible_nodes(view).any(|eligible| node.is_none_or(|id| id == eligible.id))
}

pub(super) async fn show_form(view: View, Query(query): Query<Preselection>) -> Response {
    let mut entries = Entries::default();
    entries.set("node", query.node);
    entries.set("image", query.image);
    entries.set("pool", query.pool);
    entries.set("start", true);
    load_form(&view.without_live_updates(), &entries, None).await
}

pub(super) async fn review_or_create(view: View, Form(mut entries): Form<Entries>) -> Response {
    entries.keep_password(&view);
    let key_check = entries.reject_and_erase_private_key(&view);
    if entries.step() == Step::Edit {
        return load_form(&view, &entries, key_check.err().as_ref()).await;
    }

    // `entries` goes back to the browser, so only this copy gets the kept password.
    let mut to_submit = match entries.with_password(&view) {
        Ok(to_submit) => to_submit,
        Err(error) => return load_form(&view, &entries, Some(&error)).await,
    };
    to_submit.append_units();
    let outcome = match key_check.and_then(|()| parse_request(&view, &to_submit)) {
        Ok(request) => submit(&view, &entries, request).await,
        Err(error) => Err(error),
    };
    match outcome {
        Ok(next) => next,
        Err(mut error) => {
            add_further_errors(&view, to_submit, parse_request, &mut error).await;
            load_form(&view, &entries, Some(&error)).await
        }
    }
}

/// Returns the review, or the page of the started job.
async fn submit(view: &View, entries: &Entries, request: CreateVm) -> Result<Response, EntryError> {
    let accepted = view.call(request).await?;
    // A dry run starts no task.
    let Some(task) = &accepted.task else {
        return Ok(render_page(view, Step::Review, &render_review(view, entries, &accepted)));
    };
    let job_page = follow_job(view, task).await?;
    entries.forget_password(view);
    Ok(job_page)
}

fn parse_request(view: &View, entries: &Entries) -> Result<CreateVm, EntryError> {
    let labels = &view.messages().vms;
    let name = entries.require("name", labels.enter_value)?;
    let Media { image, iso } = parse_media(view, entries)?;

    // `VM_FIELDS` lists the hardware fields, such as memory and cores, each with its parser.
    let mut hardware = VmOptions::default();
    for field in VM_FIELDS {
        entries.parse_into(view, field.item.as_str(), field.create.set, &mut hardware)?;
    }
    let container = match view.kind_to_create() {
        Kind::Vm => None,
        Kind::Container => Some(entries.parse_container(view)?),
    };
    let options = VmOptions {
        container,
        image,
        iso,
        drivers: entries.parse("drivers")?,
        linked: entries.is_on("linked"),
        disks: vec![entries.parse_disk(view)?],
        nets: match entries.raw("network") {
            // Without a choice, the default applies.
            "" => None,
            NONE => Some(Vec::new()),
            _ => Some(vec![entries.parse_card(view)?]),
        },
        devices: parse_device_group(view, entries)?,
        cloud_init: entries.parse_cloud_init(view)?,
        onboot: entries.is_on("onboot"),
        start: entries.is_on("start"),
        ..hardware
    };
    let dry_run = entries.step() == Step::Review;
    Ok(CreateVm {
        node: entries.text("node"),
        name,
        options,
        pool: entries.text("pool"),
        tags: Vec::new(),
        dry_run,
    })
}

/// What a new VM starts with: the image for its disk, and the ISO in its CD drive.
struct Media {
    image: Option<ImageRef>,
    iso: Option<ImageRef>,
}

fn parse_media(view: &View, entries: &Entries) -> Result<Media, EntryError> {
    let labels = &view.messages().vms;
    let image: Option<ImageRef> = match entries.raw("image") {
        NONE => None,
        _ => Some(entries.require("image", view.messages().forms.choose_one)?),
    };
    let iso: Option<ImageRef> = entries.parse("iso")?;

    let is_image_an_iso = image.as_ref().is_some_and(|image| image.name().is_iso());
    if !is_image_an_iso {
        return Ok(Media { image, iso });
    }

    // An ISO that was chosen as the image goes into the VM's only CD drive instead.
    if iso.is_some() && iso != image {
        return Err(EntryError::at("iso", labels.one_cd));
    }
    Ok(Media { image: None, iso: image })
}

async fn load_form(view: &View, entries: &Entries, error: Option<&EntryError>) -> Response {
    let panels = load_panels(view, entries, error).await;
    let page = render_page(view, Step::Edit, &panels);
    with_rejection_status(error, page)
}

/// Renders the form for the chosen or preselected node, or the reason why there is no form.
async fn load_panels(view: &View, entries: &Entries, error: Option<&EntryError>) -> Markup {
    if let Some(denied) = view.render_denied_notice(Privilege::GuestCreate.on(Resource::Anywhere)) {
        return denied;
    }
    let kind = view.kind_to_create();
    let node = match view.find_node(entries.raw("node")) {
        Ok(node) => Some(node),
        Err(_) => preselect_node(view, kind).await,
    };
    let Some(node) = node else {
        return render_warning(&html! { (view.messages().vms.no_node) });
    };

    // Ask the node what it offers. If it fails, the user can only choose another node.
    let (host, images, survey) = tokio::join!(
        view.call(GetVmHost::new(node.id.clone(), kind)),
        ImageOffers::load(view, &node.name, kind),
        Survey::ask(view, Need::Vms, |other| other.id == node.id)
    );
    let host = match host {
        Ok(host) => host,
        Err(_) if kind == Kind::Vm && survey.lacks(&node.name) => {
            return load_setup_notice(view, entries, node).await;
        }
        Err(load_error) => {
            // If the submission has failed for the same reason, that error is already on the page.
            let is_repeated = error.is_some_and(|rejection| rejection.error == load_error);
            return Widgets::render_form(view, entries, error, |widgets| {
                html! {
                    @if !is_repeated { (view.render_error(&load_error)) }
                    (render_node_only_form(widgets, node))
                }
            });
        }
    };

    let mut entries = entries.clone();
    if entries.raw("image").is_empty() && error.is_none() {
        entries.set("image", images.default_image().unwrap_or_default());
    }

    // A node without a working network gets advice on one bridge. The form lists the others.
    let setup = survey.ready.first().map(|(_, setup)| setup);
    let advised_bridge = match setup {
        Some(setup) if !has_working_network(setup) => best_bridge_to_allow(setup),
        _ => None,
    };
    let mut other_bridges = Vec::from_iter(setup.into_iter().flat_map(bridges_to_allow));
    other_bridges.retain(|bridge| Some(*bridge) != advised_bridge);
    let offer = NodeOffer {
        node,
        host: &host,
        images: &images,
        advised_bridge,
        other_bridges: &other_bridges,
    };
    Widgets::render_form(view, &entries, error, |widgets| render_full_form(widgets, &offer))
}

/// Says which hosts are not set up, in place of the form for `node`, which is one of them.
async fn load_setup_notice(view: &View, entries: &Entries, node: &NodeOutline) -> Markup {
    let eligible = BTreeSet::from_iter(eligible_nodes(view).map(|node| node.id.as_str()));
    let mut survey = Survey::ask(view, Need::Vms, |other| eligible.contains(&*other.id)).await;
    if !survey.lacks(&node.name) {
        survey.lacking.insert(0, &node.name);
    }
    html! {
        (survey.render_notice(view).unwrap_or_default())
        @if !survey.is_lacking_everywhere() {
            (Widgets::render_form(view, entries, None, |widgets| render_node_only_form(widgets, node)))
        } @else if !view.agent.is_demo() {
            form method="post" action=(NEW_VM_PATH) {
                (entries.render_hidden(|name| !matches!(name, "node" | "password")))
                button.btn name=(STEP) value="reload" { (view.messages().migration.check_again) }
            }
        }
    }
}

/// Renders the form, below a warning about each thing that the node lacks for a VM.
fn render_full_form(widgets: &Widgets<'_>, offer: &NodeOffer<'_>) -> Markup {
    let view = widgets.view;
    let NodeOffer { node, host, images, advised_bridge, .. } = *offer;
    let fields = match view.kind_to_create() {
        Kind::Vm => render_fields(widgets, offer),
        Kind::Container => render_create_fields(widgets, offer),
    };
    let has_no_images =
        images.disks.is_empty() && images.isos.is_empty() && images.downloads.is_empty();
    html! {
        (warning_if_no_storage(view, host))
        (images.render_problems())
        // An image needs a storage first.
        @if has_no_images && images.is_complete() && !host.storages.is_empty() {
            (images.no_images_warning(view))
        }
        @match advised_bridge {
            Some(bridge) => (render_advice(&render_bridge_remedy(view, bridge, &[&node.name]))),
            None => (warning_if_no_network(view, host)),
        }
        (render_edit_step(view, &fields, Page::Guests.path()))
    }
}

/// Lets the user choose another node after the request to `node` has failed. Hidden inputs keep
/// the other entries.
fn render_node_only_form(widgets: &Widgets<'_>, node: &NodeOutline) -> Markup {
    let select = render_node_select(widgets, node);
    html! {
        form.panel.form method="post" action=(widgets.view.current_path()) {
            div.body.fields.two { (node_field(widgets).wrap_control(&select)) }
            (widgets.entries.render_hidden(|name| !matches!(name, "node" | "password")))
        }
    }
}

fn render_page(view: &View, step: Step, panels: &Markup) -> Response {
    let is_review = step == Step::Review;
    let texts = view.kind_texts(view.kind_to_create());
    let content = html! {
        p.crumb { a href=(Page::Guests.path()) { (Page::Guests.label(view.language)) } }
        header.head {
            div {
                h1 { (texts.create_title) }
                @if !is_review { ul.facts { li { (texts.create_fact) } } }
            }
            (render_stages(view, is_review))
        }
        div.stack.page-form { (panels) }
    };
    view.page_with_sidebar(texts.create_title, texts.guide_page, None, &content)
}
