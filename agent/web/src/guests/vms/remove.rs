//! The page that removes a VM, once its name has been typed.

use axum::extract::Form;
use axum::response::Response;
use maud::html;
use peerage_access_proto::Privilege;
use peerage_api::guests::vms::RemoveVm;

use super::details::render_removed_disk;
use super::job::follow_vm_task;
use super::target::VmView;
use super::widgets::entries::{Entries, EntryError, with_rejection_status};
use super::widgets::{Widgets, render_warning};
use crate::state::guest_url;

pub(super) async fn show_form(page: VmView) -> Response {
    render_form(&page, &Entries::default(), None)
}

pub(super) async fn remove_vm(page: VmView, Form(entries): Form<Entries>) -> Response {
    match submit(&page, &entries).await {
        Ok(next) => next,
        Err(error) => render_form(&page, &entries, Some(&error)),
    }
}

async fn submit(page: &VmView, entries: &Entries) -> Result<Response, EntryError> {
    let VmView { view, guest, vm } = page;
    if entries.raw("name").trim() != vm.name.trim() {
        return Err(EntryError::at("name", view.messages().vms.wrong_name));
    }

    let request = RemoveVm {
        node: guest.node_id.clone(),
        uuid: vm.id.clone(),
        name: vm.name.clone(),
        keep_disks: false,
        dry_run: false,
    };
    follow_vm_task(view, view.call(request).await?).await
}

fn render_form(page: &VmView, entries: &Entries, error: Option<&EntryError>) -> Response {
    let VmView { view, guest, vm } = page;
    let labels = &view.messages().vms;
    let remove = view.messages().lists.remove;
    let unprotect_advice = html! {
        (labels.unprotect_first) " "
        a href={ (page.hardware_url()) "/protection" } { (labels.protection) }
    };
    let form = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            (page.warning_if_running())
            @if vm.protection { (render_warning(&unprotect_advice)) }
            form.panel.form #remove-vm method="post" action=(view.current_path()) {
                div.body.fields {
                    p.break { ((labels.remove_means)(&vm.name, &guest.node)) }
                    dl.kv {
                        @for disk in &vm.disks {
                            dt { (disk.name) }
                            dd { (render_removed_disk(view, disk)) }
                        }
                    }
                    (widgets.field("name", labels.name).help(&(labels.type_name)(&vm.name)).input())
                }
                div.foot {
                    button.btn.primary.danger { (remove) }
                    a.btn href=(guest_url(guest)) autofocus[error.is_none()] {
                        (view.messages().shell.cancel)
                    }
                }
            }
        }
    });
    let content =
        html! { div.stack.page-narrow { (page.if_permitted(Privilege::GuestModify, form)) } };
    let response = page.render_page(&format!("{remove} {}", vm.name), &content);
    with_rejection_status(error, response)
}
