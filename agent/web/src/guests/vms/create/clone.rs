//! The form that clones a VM or a template.
//!
//! A *full* clone gets copies of the disks. A *linked* clone, which only a template can have, gets
//! overlays on the template's disks. The first submission is a dry run, whose plan the user
//! reviews. The second one starts the job.

use axum::extract::Form;
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::guests::vms::{CloneOptions, CloneVm, GetVmHost, VmHost};

use crate::guests::vms::cloud_init;
use crate::guests::vms::container::render_clone_settings;
use crate::guests::vms::job::follow_job;
use crate::guests::vms::node_choice::eligible_nodes;
use crate::guests::vms::review::{Step, render_edit_step, render_review};
use crate::guests::vms::target::VmView;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{
    Entries, EntryError, error_to_show, with_rejection_status,
};
use crate::guests::vms::widgets::{Group, Widgets};
use crate::state::guest_url;
use crate::widgets::form::render_stages;

pub(crate) async fn show_form(page: VmView) -> Response {
    load_form(&page.without_live_updates(), &Entries::default(), None).await
}

pub(crate) async fn review_or_clone(page: VmView, Form(mut entries): Form<Entries>) -> Response {
    match submit(&page, &mut entries).await {
        Ok(next) => next,
        Err(error) => load_form(&page, &entries, Some(&error)).await,
    }
}

/// Returns the page for the requested step: the form again, the review, or the started job.
/// Removes a pasted private key from `entries`.
async fn submit(page: &VmView, entries: &mut Entries) -> Result<Response, EntryError> {
    let view = &page.view;
    entries.keep_password(view);
    entries.reject_and_erase_private_key(view)?;
    if entries.step() == Step::Edit {
        return Ok(load_form(page, entries, None).await);
    }

    let request = parse_request(page, &entries.with_password(view)?)?;
    let accepted = view.call(request).await?;

    // A dry run starts no task.
    let next = match accepted.task {
        Some(task) => {
            let job_page = follow_job(view, &task).await?;
            entries.forget_password(view);
            job_page
        }
        None => render_page(page, Step::Review, &render_review(view, entries, &accepted)),
    };
    Ok(next)
}

fn parse_request(page: &VmView, entries: &Entries) -> Result<CloneVm, EntryError> {
    let VmView { view, guest, vm } = page;
    Ok(CloneVm {
        node: guest.node_id.clone(),
        uuid: vm.id.clone(),
        name: entries.require("name", view.messages().vms.enter_value)?,
        options: CloneOptions {
            target: entries.text("target"),
            vmid: None,
            linked: entries.parse("linked")?,
            storage: entries.text("storage"),
            cloud_init: entries.parse_cloud_init(view)?,
            start: entries.is_on("start"),
        },
        pool: entries.text("pool"),
        tags: Vec::new(),
        dry_run: entries.step() == Step::Review,
    })
}

async fn load_form(page: &VmView, entries: &Entries, error: Option<&EntryError>) -> Response {
    let VmView { view, guest, vm } = page;
    // The storages are those of the node that gets the clone.
    let node = entries.text("target").unwrap_or_else(|| guest.node_id.clone());
    let host = match view.call(GetVmHost::new(node, vm.id.kind())).await {
        Ok(host) => host,
        Err(load_error) => return view.render_error_page(error_to_show(error, &load_error)),
    };
    let form = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            @if vm.running { p.soft { (view.kind_texts(vm.id.kind()).live_clone) } }
            (render_edit_step(view, &render_fields(widgets, page, &host), &guest_url(guest)))
        }
    });
    let response = render_page(page, Step::Edit, &page.if_permitted(Privilege::GuestClone, form));
    with_rejection_status(error, response)
}

fn render_fields(widgets: &Widgets<'_>, page: &VmView, host: &VmHost) -> Markup {
    let VmView { view, guest, vm } = page;
    let mut nodes = Choices::blank(&guest.node);
    for node in eligible_nodes(view).filter(|node| node.id != guest.node_id) {
        nodes = nodes.option(&node.id, &node.name);
    }

    let labels = &view.messages().vms;
    let forms = &view.messages().forms;
    let default = widgets.default_label(labels.linked_if_possible);
    let modes = Choices::blank(&default)
        .option("true", labels.linked_clone)
        .option("false", labels.full_clone);

    let inherited_user = vm.cloud_init.as_ref().and_then(|init| init.user.as_deref());
    let default_user = inherited_user.unwrap_or(labels.user_of_image);

    let about = [labels.hostname, labels.dns, labels.user_data].join(forms.separator);
    let is_open = widgets.has_entry_or_error(&cloud_init::ADVANCED);
    let advanced = Group { title: forms.advanced, about: &about, is_open };
    html! {
        div.body.fields.two {
            (widgets.field("name", labels.name).help(labels.name_help).input())
            (widgets.field("target", view.messages().vm_changes.target_node).select(&nodes))
            @if vm.template && vm.id.capabilities().has_linked_clones {
                (widgets.field("linked", labels.mode).help(labels.mode_help).select(&modes))
            }
            (widgets.storage_select(host, labels.storage_of_source))
            (widgets.pool_select(&guest.node_id))
            div.wide { (widgets.field("start", labels.start).checkbox()) }
        }
        @if vm.id.capabilities().has_cloud_init() {
            (widgets.cloud_init_group(labels.cloud_init_inherited, default_user))
            (advanced.render(&widgets.advanced_cloud_init_fields()))
        } @else {
            (render_clone_settings(widgets))
        }
    }
}

fn render_page(page: &VmView, step: Step, panels: &Markup) -> Response {
    let is_review = step == Step::Review;
    let title = format!("{} {}", page.view.messages().vms.clone, page.vm.name);
    let content = html! { div.stack.page-form { (panels) } };
    page.render_page_with_header(&title, &render_stages(&page.view, is_review), &content)
}
