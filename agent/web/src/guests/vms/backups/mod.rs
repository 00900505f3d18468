//! The Backups page of a VM: its backups, and the form that makes one.

pub(crate) mod coverage;
pub(crate) mod files;
pub(crate) mod job;
mod job_schedule;
mod job_selection;
mod layout;
pub(crate) mod list;
pub(crate) mod list_url;
pub(crate) mod overview;
mod readiness;
pub(crate) mod restore;
pub(crate) mod restore_all;
pub(crate) mod restore_disk;
pub(crate) mod table;

use axum::extract::Form;
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::ApiResult;
use peerage_api::guests::backups::{BackUpVm, ListVmBackups, VmBackupList};
use peerage_api::guests::{Guest, Kind, State};

use self::readiness::render_no_storage_warning;
use self::table::render_list;
use super::job::follow_job;
use super::target::VmView;
use super::widgets::choices::Choices;
use super::widgets::entries::{Entries, EntryError, with_rejection_status};
use super::widgets::{Widgets, render_warning};
use crate::view::View;
use crate::widgets::setup::{Need, notice_for_node};

pub(super) async fn show_vm_backups(page: VmView) -> Response {
    load_page(&page.without_live_updates(), &Entries::default(), None).await
}

pub(super) async fn back_up(page: VmView, Form(entries): Form<Entries>) -> Response {
    match start_backup(&page, &entries).await {
        Ok(next) => next,
        Err(error) => load_page(&page, &entries, Some(&error.into())).await,
    }
}

/// Starts a backup on the VM's node, and returns to this page, which shows its progress.
async fn start_backup(page: &VmView, entries: &Entries) -> ApiResult<Response> {
    let request = BackUpVm {
        node: page.guest.node_id.clone(),
        uuid: page.vm.id.clone(),
        storage: entries.text("storage"),
        stored_on: entries.text("stored_on"),
        full: entries.is_on("full"),
        no_freeze: entries.is_on("no_freeze"),
    };
    let accepted = page.view.call(request).await?;
    follow_job(&page.view, &accepted.task).await
}

/// Fetches the VM's backups and renders the page. After a rejected submission, the form shows the
/// user's `entries` again, with the `error`.
async fn load_page(page: &VmView, entries: &Entries, error: Option<&EntryError>) -> Response {
    let VmView { view, guest, vm } = page;
    let request = ListVmBackups {
        node: Some(guest.node_id.clone()),
        storage: None,
        vm: Some(vm.id.to_string()),
        all_nodes: true,
    };
    let (mut list, not_set_up) =
        tokio::join!(view.call(request), notice_for_node(view, Need::Backups, &guest.node_id));
    let mut entries = entries.clone();
    if let Ok(VmBackupList { backups, .. }) = &mut list {
        // Newest first. The node sorts by the VM's name, which may have changed between backups.
        backups.sort_by(|a, b| b.id.backup.cmp(&a.id.backup));
        if let Some(newest) = backups.first()
            && !entries.has("storage")
        {
            entries.set("storage", &newest.id.storage);
            entries.set("stored_on", newest.stored_on.as_deref().unwrap_or_default());
        }
    }

    let other_nodes = other_nodes(view, &guest.node_id);
    if !entries.has("stored_on") && !entries.has("storage") {
        propose_place(view, &other_nodes, &mut entries);
    }

    // Other nodes can have backups of this VM.
    let has_backups = list.as_ref().is_ok_and(|list| !list.backups.is_empty());

    let panels = Widgets::render_form(view, &entries, error, |widgets| {
        html! {
            @if let Some(notice) = &not_set_up {
                (notice)
            } @else if let Ok(list) = &list {
                @if !list.storages.is_empty() {
                    (render_pause_warning(view, std::slice::from_ref(guest)))
                    (render_backup_form(widgets, list, &other_nodes))
                } @else if view.can_modify_setting("storage") {
                    (render_no_storage_warning(view))
                }
            }
            @if not_set_up.is_none() || has_backups { (render_list(view, &list)) }
        }
    });
    let content = html! { div.stack { (page.if_permitted(Privilege::GuestBackup, panels)) } };
    with_rejection_status(error, view.render_guest_layout(guest, &content))
}

/// Names those of `guests` that a backup may pause.
pub(crate) fn render_pause_warning(view: &View, guests: &[Guest]) -> Markup {
    let mut names = Vec::new();
    for guest in guests {
        if guest.kind == Kind::Container && guest.state == State::Running {
            names.push(guest.name.as_str());
        }
    }
    if names.is_empty() {
        return Markup::default();
    }
    render_warning(&html! { ((view.messages().containers.backup_pause)(&view.list_names(&names))) })
}

fn other_nodes(view: &View, own_id: &str) -> Vec<String> {
    let nodes = view.permitted_nodes();
    nodes.iter().filter(|node| &*node.id != own_id).map(|node| node.name.clone()).collect()
}

/// Proposes a place that outlasts the guest's host: a shared storage, or else another node.
fn propose_place(view: &View, other_nodes: &[String], entries: &mut Entries) {
    if let Some(storage) = job::shared_storage(view) {
        entries.set("storage", &storage);
    } else if let Some(node) = other_nodes.first() {
        entries.set("stored_on", node);
    }
}

fn render_backup_form(
    widgets: &Widgets<'_>,
    list: &VmBackupList,
    other_nodes: &[String],
) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().vm_backups;
    let storages = Choices::from_names(&list.storages);
    html! {
        form.panel.form #back-up method="post" action=(view.current_path()) {
            div.body.fields.two {
                (widgets.field("storage", labels.storage)
                    .help(labels.not_encrypted)
                    .select(&storages))
                @if !other_nodes.is_empty() {
                    (widgets.field("stored_on", labels.stored_on)
                        .help(labels.stored_on_help)
                        .select(&Choices::blank(labels.own_node).names(other_nodes)))
                }
                div.wide {
                    (widgets.field("full", labels.force_full)
                        .help(labels.force_full_help)
                        .checkbox())
                }
                div.wide {
                    (widgets.field("no_freeze", labels.no_freeze)
                        .help(labels.no_freeze_help)
                        .checkbox())
                }
            }
            div.foot { button.btn.primary { (labels.back_up) } }
        }
    }
}
