//! Shows and submits the forms that change a VM, at `hardware/{edit}` below the VM's page.
//!
//! [`EditKind`] says which form the URL asks for. A submission starts a job on the VM's node. If it
//! is rejected, the form is shown again with the user's entries and the error.

mod concurrent_edits;
mod fields;
pub(crate) mod hardware;
mod kind;
mod row_buttons;

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::guests::vms::{ChangeVm, VmChanges};
use peerage_api::{ApiError, ErrorCode};

use self::concurrent_edits::{merge_form, opening_entries};
use self::fields::render_fields;
use self::kind::{EditKind, FormLabels};
use super::failover;
use super::failover_checklist::render_checklist;
use super::job::follow_vm_task;
use super::offers::ImageOffers;
use super::passthrough::fetch_offers;
use super::target::VmView;
use super::widgets::Widgets;
use super::widgets::entries::{Entries, EntryError, error_to_show, with_rejection_status};
use crate::widgets::merge::render_originals;

/// The checkbox that confirms the loss of UEFI variables or of a TPM's keys.
const ACCEPT_LOSS: &str = "accept_loss";

pub(super) async fn show_form(page: VmView) -> Response {
    let page = page.without_live_updates();
    match requested_edit(&page) {
        Ok(kind) => load_form(&page, kind, &opening_entries(kind, &page.vm), None).await,
        Err(error) => page.view.render_error_page(&error),
    }
}

pub(super) async fn change_vm(page: VmView, Form(mut entries): Form<Entries>) -> Response {
    let kind = match requested_edit(&page) {
        Ok(kind) => kind,
        Err(error) => return page.view.render_error_page(&error),
    };
    match submit(&page, kind, &mut entries).await {
        Ok(next) => next,
        Err(error) => load_form(&page, kind, &entries, Some(&error)).await,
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
    entries: &mut Entries,
) -> Result<Response, EntryError> {
    let VmView { view, guest, vm } = page;
    entries.reject_and_erase_private_key(view)?;
    merge_form(view, kind, vm, entries)?;
    let mut with_units = entries.clone();
    if matches!(kind, EditKind::Fields(_) | EditKind::AddDisk) {
        with_units.append_units();
    }
    let changes = kind.to_changes(view, vm, &with_units)?;
    if changes == VmChanges::default() {
        return Ok(Redirect::to(&page.hardware_url()).into_response());
    }
    let node = guest.node_id.clone();
    let request = ChangeVm { node, uuid: vm.id.clone(), changes, dry_run: false };
    if let Some(loss) = vm.loss_of_firmware_state(&request.changes)
        && !entries.is_on(ACCEPT_LOSS)
    {
        // A change that the node refuses needs no confirmation.
        view.call(ChangeVm { dry_run: true, ..request }).await?;
        return Err(EntryError::at(ACCEPT_LOSS, loss));
    }

    if request.changes.failover == Some(true) && !entries.is_on(failover::ACCEPT) {
        // As above, a refusal comes before the confirmation.
        view.call(ChangeVm { dry_run: true, ..request }).await?;
        return Err(EntryError::at(failover::ACCEPT, view.messages().failover.must_accept));
    }

    follow_vm_task(view, view.call(request).await?).await
}

async fn load_form(
    page: &VmView,
    kind: EditKind<'_>,
    entries: &Entries,
    error: Option<&EntryError>,
) -> Response {
    let VmView { view, guest, vm } = page;
    let images = async {
        match kind {
            EditKind::Cdrom | EditKind::AddCd | EditKind::SetCd(_) => {
                ImageOffers::load(view, &guest.node, guest.kind).await
            }
            _ => ImageOffers::default(),
        }
    };
    let (host, images) = tokio::join!(page.fetch_host(), images);
    let host = match host {
        Ok(host) => host,
        Err(load_error) => return view.render_error_page(error_to_show(error, &load_error)),
    };
    let devices = match kind {
        EditKind::AddDevice => match fetch_offers(page).await {
            Ok(devices) => devices,
            Err(load_error) => return view.render_error_page(error_to_show(error, &load_error)),
        },
        _ => Vec::new(),
    };

    let needs_consent = error.is_some_and(|error| error.about(failover::ACCEPT).is_some());
    let consequences = if needs_consent { fetch_warnings(page, kind, entries).await } else { None };

    let checklist = match kind {
        EditKind::Failover if vm.failover.is_none() => render_checklist(page).await,
        _ => Markup::default(),
    };

    let labels = &view.messages().vms;
    let FormLabels { title, button } = kind.labels(view, vm);
    let form = Widgets::render_form(view, entries, error, |widgets| {
        let body = html! {
            (render_fields(page, kind, widgets, &host, &images, &devices))
            @if widgets.has_entry_or_error(&[ACCEPT_LOSS]) {
                (widgets.field(ACCEPT_LOSS, labels.accept_loss).checkbox())
            }
            @if let Some(warnings) = &consequences {
                (failover::render_consequences(widgets, warnings))
            }
            (render_originals(&entries.0))
            @if offers_force(entries, error) { (widgets.field("force", labels.force).checkbox()) }
        };
        html! { (checklist) (render_form_element(page, kind, &body, button)) }
    });
    let content =
        html! { div.stack.page-narrow { (page.if_permitted(Privilege::GuestModify, form)) } };
    let response = page.render_page(&title, &content);
    with_rejection_status(error, response)
}

/// Returns the warnings of a dry run of the form's change, unless that is refused.
async fn fetch_warnings(
    page: &VmView,
    kind: EditKind<'_>,
    entries: &Entries,
) -> Option<Vec<String>> {
    let VmView { view, guest, vm } = page;
    let changes = kind.to_changes(view, vm, entries).ok()?;
    let node = guest.node_id.clone();
    let request = ChangeVm { node, uuid: vm.id.clone(), changes, dry_run: true };
    Some(view.call(request).await.ok()?.plan.warnings)
}

/// Returns whether the form has the checkbox `force`, which discards changes made with virsh. It
/// appears once the node has refused a submission without it, and stays while it is ticked.
fn offers_force(entries: &Entries, error: Option<&EntryError>) -> bool {
    entries.is_on("force")
        || error.is_some_and(|rejection| rejection.error.code == ErrorCode::NeedsForce)
}

fn render_form_element(page: &VmView, kind: EditKind<'_>, body: &Markup, button: &str) -> Markup {
    let VmView { view, vm, .. } = page;
    let is_removal = matches!(
        kind,
        EditKind::RemoveDisk(_)
            | EditKind::RemoveCard(_)
            | EditKind::RemoveDevice(_)
            | EditKind::RemoveCd(_)
            | EditKind::RemoveMount(_)
    );
    // A change to the hardware of a running VM may have to wait for the VM's next start.
    let is_hardware = !matches!(
        kind,
        EditKind::Name
            | EditKind::Notes
            | EditKind::Startup
            | EditKind::Failover
            | EditKind::Revert
            | EditKind::MoveDisk(_)
            | EditKind::Onboot
            | EditKind::Protection
            | EditKind::Secrets
            | EditKind::Template
            | EditKind::CloudInit
    );
    let may_be_pending = vm.running && is_hardware;
    html! {
        form.panel.form #edit method="post" action=(view.current_url) {
            div.body.fields { (body) }
            div.foot {
                button.btn.primary.danger[is_removal] { (button) }
                a.btn href=(page.hardware_url()) autofocus[is_removal] {
                    (view.messages().shell.cancel)
                }
                @if may_be_pending { span.why { (view.messages().vms.may_be_pending) } }
            }
        }
    }
}
