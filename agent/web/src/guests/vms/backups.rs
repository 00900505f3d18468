//! The lists of backups: those of one VM, with the form that makes one, and all that a node sees.

use axum::extract::{Form, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::snapshots::format_time_ms;
use peerage_api::text::url_encoded;
use peerage_api::vm_backups::{
    BackUpVm, BackupRef, Consistency, ListVmBackups, RemoveVmBackup, VerifyVmBackup, VmBackup,
    VmBackupList,
};
use peerage_model::access::Privilege;
use peerage_server::api::ApiResult;

use super::backup_list_url::PATH;
use super::entries::{Entries, EntryError};
use super::job::follow_job;
use super::target::VmView;
use super::widgets::{RowAction, Widgets, choices, render_warning};
use crate::menu::Page;
use crate::page::with_error_status;
use crate::table::Column;
use crate::view::View;

/// The values of the field `do`.
const ACTIONS: &[(&str, Action)] = &[("remove", Action::Remove), ("verify", Action::Verify)];

#[derive(Clone, Copy)]
enum Action {
    Remove,
    Verify,
}

pub(super) async fn show_vm_backups(page: VmView) -> Response {
    render_vm_page(&page.without_live_updates(), &Entries::default(), None).await
}

pub(super) async fn back_up(page: VmView, Form(entries): Form<Entries>) -> Response {
    let request = BackUpVm {
        node: page.guest.node_id.clone(),
        uuid: page.vm.id.clone(),
        storage: entries.text("storage"),
        full: entries.is_on("full"),
        no_freeze: entries.is_on("no_freeze"),
    };
    let outcome = match page.view.call(request).await {
        Ok(accepted) => follow_job(&page.view, &accepted.task).await,
        Err(error) => Err(error),
    };
    match outcome {
        Ok(next) => next,
        Err(error) => render_vm_page(&page, &entries, Some(&error.into())).await,
    }
}

async fn render_vm_page(page: &VmView, entries: &Entries, error: Option<&EntryError>) -> Response {
    let VmView { view, guest, vm } = page;
    let labels = &page.view.messages().vm_backups;
    let request = ListVmBackups {
        node: Some(guest.node_id.clone()),
        storage: None,
        vm: Some(vm.id.to_string()),
    };
    let list = view.call(request).await;

    let panels = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            @if let Ok(list) = &list {
                @if !list.storages.is_empty() { (render_backup_form(widgets, list)) }
            }
            (render_list(view, &list))
        }
    });
    let content = html! { div.stack { (page.if_permitted(Privilege::GuestBackup, panels)) } };
    with_error_status(
        error.map(|rejection| &rejection.error),
        page.render_page(labels.backups, &Markup::default(), &content),
    )
}

fn render_backup_form(widgets: &Widgets<'_>, list: &VmBackupList) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().vm_backups;
    let storages = choices(&[], &list.storages);
    html! {
        form.panel.form #back-up method="post" action=(view.current_path()) {
            div.body.fields.two {
                (widgets.select("storage", labels.storage, &storages, labels.not_encrypted))
                div.wide { (widgets.checkbox("full", labels.force_full, labels.force_full_help)) }
                div.wide {
                    (widgets.checkbox("no_freeze", labels.no_freeze, labels.no_freeze_help))
                }
            }
            div.foot { button.btn.primary { (labels.back_up) } }
        }
    }
}

pub(super) async fn show_all_backups(view: View, Query(entries): Query<Entries>) -> Response {
    render_all(&view.without_live_updates(), entries, None).await
}

pub(super) async fn verify_or_remove(view: View, Form(entries): Form<Entries>) -> Response {
    match submit_row_action(&view, &entries).await {
        Ok(next) => next,
        Err(error) => render_all(&view, entries, Some(error)).await,
    }
}

/// Starts the removal or the verification of a backup, as the field `do` says.
async fn submit_row_action(view: &View, entries: &Entries) -> Result<Response, EntryError> {
    let node = entries.raw("node").to_owned();
    let storage = entries.raw("storage").to_owned();
    let missing = view.messages().vms.enter_value;
    let uuid = entries.require("vm", missing)?;
    let backup = entries.require("backup", missing)?;
    let accepted = match entries.action(ACTIONS)? {
        Action::Remove => view.call(RemoveVmBackup { node, storage, uuid, backup }).await?,
        Action::Verify => view.call(VerifyVmBackup { node, storage, uuid, backup }).await?,
    };
    Ok(follow_job(view, &accepted.task).await?)
}

/// Renders the backups that the chosen node sees. The default is this node.
async fn render_all(view: &View, mut entries: Entries, error: Option<EntryError>) -> Response {
    let labels = &view.messages().vm_backups;
    if let Some(this_node) = view.current_members().find(|member| member.is_self)
        && entries.raw("node").is_empty()
    {
        entries.set("node", &this_node.name);
    }
    let request =
        ListVmBackups { node: entries.text("node"), storage: None, vm: entries.text("vm") };
    let list = view.call(request).await;

    let nodes: Vec<_> = view.current_members().map(|member| member.name.clone()).collect();
    let panels = Widgets::render_form(view, &entries, error.as_ref(), |widgets| {
        html! {
            form.panel.form #find-backups method="get" action=(PATH) {
                div.body.fields.two {
                    (widgets.select("node", labels.node, &choices(&[], &nodes), labels.node_help))
                    (widgets.input("vm", labels.vm, "", labels.vm_help))
                }
                div.foot { button.btn { (labels.show) } }
            }
            (render_list(view, &list))
        }
    });
    render_page(view, labels.vm_backups, &panels, error.as_ref())
}

/// Renders a page below Data Center > Backup.
pub(super) fn render_page(
    view: &View,
    title: &str,
    panels: &Markup,
    error: Option<&EntryError>,
) -> Response {
    let content = html! {
        header.head {
            div {
                h1.break { (title) }
                ul.facts {
                    li { a href=(Page::Backup.path()) { (Page::Backup.label(view.language)) } }
                }
            }
        }
        div.stack { (panels) }
    };
    with_error_status(
        error.map(|rejection| &rejection.error),
        view.page_with_sidebar(title, "vm-backups", None, &content),
    )
}

fn render_list(view: &View, list: &ApiResult<VmBackupList>) -> Markup {
    let labels = &view.messages().vm_backups;
    let list = match list {
        Ok(list) => list,
        Err(error) => return view.render_error(error),
    };
    let columns = [labels.vm, labels.time, labels.kind, labels.size, labels.state]
        .map(|label| Column::new("", label));
    html! {
        @for why in &list.problems { (render_warning(&view.render_message(why))) }
        section.panel #backups aria-label=(labels.backups) {
            @if list.backups.is_empty() {
                div.body { p.soft { (labels.no_backups) } }
            } @else {
                table.list.cards {
                    thead {
                        tr {
                            (view.render_headings(&columns))
                            (view.render_headings(&[Column::actions(view)]))
                        }
                    }
                    tbody {
                        @for backup in &list.backups { (render_row(view, &list.node, backup)) }
                    }
                }
            }
        }
    }
}

fn render_row(view: &View, node: &str, details: &VmBackup) -> Markup {
    let labels = &view.messages().vm_backups;
    let VmBackup { id: BackupRef { storage, uuid, backup }, origin, .. } = details;
    // In the order of the segments of the Restore page's path.
    let fields =
        [("node", node), ("storage", storage), ("vm", uuid.as_str()), ("backup", backup.as_str())];
    let row = RowAction { view, url: PATH, fields: &fields };
    let consistency = match origin.consistency {
        Consistency::Stopped => labels.stopped,
        Consistency::Frozen => labels.frozen,
        Consistency::Crash => labels.crash,
    };
    html! {
        tr data-key=(details.id) {
            td.lead-c.break {
                b title=(uuid) { (details.name) }
                span.sub2 { (storage) @if let Some(job) = &origin.job { " · " (job) } }
            }
            @if origin.time_ms == 0 {
                td colspan="3" { (backup) }
            } @else {
                td.nowrap data-th=(labels.time) {
                    (view.render_time(&format_time_ms(origin.time_ms)))
                }
                td data-th=(labels.kind) {
                    (if origin.parent.is_some() { labels.incremental } else { labels.full })
                    span.sub2 { (consistency) }
                }
                td.nowrap data-th=(labels.size) { (details.size) }
            }
            td.break {
                @if let Some(why) = &details.problem {
                    span.s.warn { (labels.damaged) }
                    span.sub2 { (view.render_message(why)) }
                } @else if let Some(at_ms) = details.verified_ms {
                    span.s.ok { (labels.verified) }
                    span.sub2 { (view.render_relative_time(&format_time_ms(at_ms))) }
                } @else { span.soft { (labels.not_verified) } }
            }
            td.do {
                @if details.problem.is_none() {
                    a.btn.quiet.s-btn
                        href={ (PATH) @for (_, part) in fields { "/" (url_encoded(part, false)) } }
                    {
                        (labels.restore)
                    }
                }
                (row.immediate("verify", labels.verify))
                @let consequence = (labels.remove_means)(&details.label());
                (row.confirmed("remove", view.messages().lists.remove, &consequence))
            }
        }
    }
}
