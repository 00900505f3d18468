//! The forms that change a VM.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::vms::{ByteSize, ChangeVm, OsType, VmChanges, VmHost};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::Privilege;

use super::details::{VmStage, render_card, render_disk, render_removed_disk};
use super::edit_kind::{EditKind, boot_devices, boot_field, removal_state};
use super::entries::{Entries, EntryError, error_to_show};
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
    let task = view.call(ChangeVm { node, uuid, changes, dry_run: false }).await?.task;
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
        EditKind::Memory => widgets.memory(host, ""),
        EditKind::Processors => html! { (widgets.cores(host, "")) (widgets.cpu(host, &vm.cpu)) },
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
            let default_size = ByteSize::gib(if vm.os == OsType::Windows { 64 } else { 32 });
            html! {
                (render_storage_advice(view, host))
                (widgets.disk(host, labels.storage_of_first_disk, default_size))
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
                (render_card_fields(widgets, &host.networks, labels.random))
            }
        }
        EditKind::SetCard(card) => {
            let networks = with_current(&host.networks, Some(&card.network));
            render_card_fields(widgets, &networks, &card.mac)
        }
        EditKind::RemoveCard(card) => {
            html! {
                p { (labels.remove_card_means) }
                div { (render_card(view, card, VmStage::Existing)) }
            }
        }
    }
}

/// Renders the fields of a network card. `default_mac` says what an empty MAC address stands for.
fn render_card_fields(widgets: &Widgets<'_>, networks: &[String], default_mac: &str) -> Markup {
    let labels = &widgets.view.messages().vms;
    html! {
        (widgets.select("network", labels.network, &choices(&[], networks), ""))
        (widgets.tag())
        (widgets.input("mac", labels.mac, &widgets.default_label(default_mac), ""))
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
