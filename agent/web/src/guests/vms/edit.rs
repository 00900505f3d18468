//! The forms that change a VM.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::vms::fields::{DISK_FIELDS, DISK_SIZE, NIC_FIELDS, VmField, fields_in_row};
use peerage_api::vms::{ChangeVm, NicDetails, VmChanges, VmDetails, VmHost};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::Privilege;

use super::details::{VmStage, render_card, render_disk, render_removed_disk};
use super::edit_kind::{EditKind, boot_devices, boot_field, removal_state};
use super::entries::{Entries, EntryError, error_to_show};
use super::fields::{is_prefilled, value_label};
use super::job::follow_job;
use super::offers::{ImageOffers, render_network_advice, render_storage_advice};
use super::target::VmView;
use super::widgets::{Widgets, choices};
use crate::page::with_error_status;

pub(super) async fn show_form(page: VmView) -> Response {
    let page = page.without_live_updates();
    match requested_edit(&page) {
        Ok(kind) => render_form(&page, kind, &kind.current_entries(&page.vm), None).await,
        Err(error) => page.view.render_error_page(&error),
    }
}

pub(super) async fn change_vm(page: VmView, Form(entries): Form<Entries>) -> Response {
    let kind = match requested_edit(&page) {
        Ok(kind) => kind,
        Err(error) => return page.view.render_error_page(&error),
    };
    match submit(&page, kind, &entries).await {
        Ok(next) => next,
        Err(error) => render_form(&page, kind, &entries, Some(&error)).await,
    }
}

/// Returns the change that the URL asks for, by its last segment and its parameter `device`.
fn requested_edit(VmView { view, vm, .. }: &VmView) -> Result<EditKind<'_>, ApiError> {
    let segment = view.current_path().rsplit('/').next().unwrap_or_default();
    let device = view.query_value("device").unwrap_or_default();
    EditKind::parse(segment, &device, vm)
        .ok_or_else(|| ApiError::new(ErrorCode::NotFound, view.messages().vms.no_device))
}

async fn submit(
    page: &VmView,
    kind: EditKind<'_>,
    entries: &Entries,
) -> Result<Response, EntryError> {
    let VmView { view, guest, vm } = page;
    let changes = kind.to_changes(view, vm, entries)?;
    if changes == VmChanges::default() {
        return Ok(Redirect::to(&page.hardware_url()).into_response());
    }
    let node = guest.node_id.clone();
    let uuid = vm.id.clone();
    let task = view.submit(ChangeVm { node, uuid, changes, dry_run: false }).await?.task;
    Ok(follow_job(view, &task.unwrap_or_default()).await?)
}

async fn render_form(
    page: &VmView,
    kind: EditKind<'_>,
    entries: &Entries,
    error: Option<&EntryError>,
) -> Response {
    let VmView { view, guest, vm } = page;
    let host = match page.host().await {
        Ok(host) => host,
        Err(problem) => return view.render_error_page(error_to_show(error, &problem)),
    };
    let images = match kind {
        EditKind::Cdrom => ImageOffers::load(view, &guest.node).await,
        _ => ImageOffers::default(),
    };

    let labels = &view.messages().vms;
    let (title, button) = kind.labels(view, vm);
    let is_removal = matches!(kind, EditKind::RemoveDisk(_) | EditKind::RemoveCard(_));
    let is_option = matches!(kind, EditKind::Onboot | EditKind::Protection | EditKind::Template);
    let offers_force = entries.is_on("force")
        || error.is_some_and(|rejection| rejection.error.code == ErrorCode::NeedsForce);

    let form = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            form.panel.form #edit method="post" action=(view.current_url) {
                div.body.fields {
                    (render_fields(page, kind, widgets, &host, &images))
                    @if offers_force { (widgets.checkbox("force", labels.force, "")) }
                }
                div.foot {
                    button.btn.primary.danger[is_removal] { (button) }
                    a.btn href=(page.hardware_url()) autofocus[is_removal] {
                        (view.messages().shell.cancel)
                    }
                    @if vm.running && !is_option { span.why { (labels.may_be_pending) } }
                }
            }
        }
    });
    let content =
        html! { div.stack.page-narrow { (page.if_permitted(Privilege::GuestModify, form)) } };
    let response = page.render_page(&title, &Markup::default(), &content);
    with_error_status(error.map(|rejection| &rejection.error), response)
}

fn render_fields(
    page: &VmView,
    kind: EditKind<'_>,
    widgets: &Widgets<'_>,
    host: &VmHost,
    images: &ImageOffers,
) -> Markup {
    let view = &page.view;
    let vm = &page.vm;
    let labels = &page.view.messages().vms;
    match kind {
        EditKind::Fields(row) => html! {
            @for field in fields_in_row(row) {
                @if field.change.is_some() { (render_vm_field(widgets, host, vm, field)) }
            }
        },
        EditKind::Cdrom => html! {
            (images.problems)
            @if images.isos.is_empty() && images.problems.0.is_empty() {
                (images.render_advice(view))
            }
            @let isos = with_current(&images.isos, vm.iso.as_ref());
            (widgets.select("iso", labels.cdrom, &choices(&[("", labels.no_cd)], &isos), ""))
        },
        EditKind::Boot => {
            let devices = boot_devices(vm);
            let options = choices(&[("", view.messages().forms.not_set)], &devices);
            html! {
                @for place in 1..=devices.len() {
                    (widgets.select(&boot_field(place), &(labels.boot_device)(place), &options, ""))
                }
            }
        }
        EditKind::Onboot => widgets.checkbox("onboot", labels.onboot, labels.onboot_help),
        EditKind::Protection => {
            widgets.checkbox("protection", labels.protection, labels.protection_help)
        }
        EditKind::Template => html! {
            (page.render_stop_advice())
            p { (if vm.template { labels.to_vm_means } else { labels.to_template_means }) }
            input type="hidden" name="template" value=(!vm.template);
        },
        EditKind::AddDisk => {
            let default_size = vm.os.default_disk_size().to_string();
            html! {
                (render_storage_advice(view, host))
                (widgets.storage(host, labels.storage_of_first_disk))
                @for field in DISK_FIELDS {
                    @let known = (field.name == DISK_SIZE).then_some(default_size.as_str());
                    (widgets.control_with_default(host, field.name, &field.control, known))
                }
            }
        }
        EditKind::GrowDisk(disk) => {
            widgets.input("size", labels.new_size, "", &(labels.grow_help)(&disk.size.to_string()))
        }
        EditKind::AttachDisk(disk) => {
            html! {
                p { (labels.attach_means) }
                div.break { (render_disk(view, disk, VmStage::Existing)) }
            }
        }
        EditKind::RemoveDisk(disk) => html! {
            p { b { (labels.delete_disk_means) } @if vm.running { " " (labels.detach_disk_means) } }
            div.break { (render_removed_disk(view, disk)) }
            input type="hidden" name="seen" value=(removal_state(vm, disk));
        },
        EditKind::AddCard => {
            html! {
                (render_network_advice(view, host))
                (render_card_fields(widgets, host, None))
            }
        }
        EditKind::SetCard(card) => render_card_fields(widgets, host, Some(card)),
        EditKind::RemoveCard(card) => {
            html! {
                p { (labels.remove_card_means) }
                div { (render_card(view, card, VmStage::Existing)) }
            }
        }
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
    match (field.get)(vm) {
        None => widgets.control(host, name, control, widgets.view.messages().forms.not_set),
        Some(_) if is_prefilled(control) => widgets.control(host, name, control, ""),
        Some(value) => {
            widgets.control(host, name, control, value_label(widgets.view, control, &value))
        }
    }
}

/// Renders the fields of an existing network card, or else of a new one.
fn render_card_fields(widgets: &Widgets<'_>, host: &VmHost, card: Option<&NicDetails>) -> Markup {
    let labels = &widgets.view.messages().vms;
    let networks = with_current(&host.networks, card.map(|card| &card.network));
    html! {
        (widgets.select("network", labels.network, &choices(&[], &networks), ""))
        @for field in NIC_FIELDS {
            @let current = card.and_then(field.get);
            (widgets.control_with_default(host, field.name, &field.control, current.as_deref()))
        }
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
