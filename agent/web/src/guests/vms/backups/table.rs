//! The table of backups, which the Backups page of a VM and the list of all backups share.

use maud::{Markup, html};
use peerage_api::ApiResult;
use peerage_api::guests::backups::{BackupRef, Consistency, VmBackup, VmBackupList};
use peerage_api::guests::snapshots::format_time_ms;
use peerage_api::text::url_encoded;
use peerage_types::time::is_in_future;

use super::list_url::{PATH, restore_url};
use crate::guests::vms::widgets::render_warnings;
use crate::guests::vms::widgets::row_action::RowAction;
use crate::view::View;
use crate::widgets::table::render_action_table;

pub(crate) fn render_list(view: &View, list: &ApiResult<VmBackupList>) -> Markup {
    render_panel(view, list, &Markup::default())
}

/// Renders the list with a heading, for a page that has other lists too.
pub(crate) fn render_titled_list(view: &View, list: &ApiResult<VmBackupList>) -> Markup {
    render_panel(view, list, &html! { header { h2 { (view.messages().vm_backups.vm_backups) } } })
}

fn render_panel(view: &View, list: &ApiResult<VmBackupList>, header: &Markup) -> Markup {
    let labels = &view.messages().vm_backups;
    let list = match list {
        Ok(list) => list,
        Err(error) => return view.render_error(error),
    };
    let headings = [labels.vm, labels.time, labels.kind, labels.size, labels.state];
    let rows = html! { @for backup in &list.backups { (render_row(view, &list.node, backup)) } };
    let if_empty = if list.problems.is_empty() { labels.no_backups } else { labels.none_listed };
    html! {
        (render_warnings(view, &list.problems))
        section.panel #backups aria-label=(labels.backups) {
            (header)
            (render_action_table(view, &headings, &rows, if_empty))
        }
    }
}

fn render_row(view: &View, node: &str, details: &VmBackup) -> Markup {
    let labels = &view.messages().vm_backups;
    let VmBackup { id: BackupRef { storage, uuid, backup }, origin, .. } = details;
    // The consistency is the state that the guest's file systems were in during the backup.
    let consistency = match origin.consistency {
        Consistency::Stopped => labels.stopped,
        Consistency::Frozen => labels.frozen,
        Consistency::Crash => labels.crash,
    };
    let is_time_unknown = origin.time_ms == 0;
    let is_incremental = origin.parent.is_some();
    html! {
        tr data-key=(details.id) {
            td.lead-c.break {
                b title=(uuid) { (details.name) }
                span.sub2 {
                    (storage)
                    @if let Some(holder) = &details.stored_on {
                        (view.messages().guests.on_node) (holder)
                    }
                    @if let Some(job) = &origin.job { " · " (job) }
                }
            }
            // If the time is unknown, the ID of the backup replaces the time, kind and size.
            @if is_time_unknown {
                td colspan="3" { (backup) }
            } @else {
                td.nowrap data-th=(labels.time) {
                    (view.render_time(&format_time_ms(origin.time_ms)))
                    @if is_in_future(origin.time_ms, view.agent.now_ms()) {
                        span.sub2 { (labels.in_future) }
                    } @else if details.out_of_order {
                        span.sub2 { (labels.out_of_order) }
                    }
                }
                td data-th=(labels.kind) {
                    (if is_incremental { labels.incremental } else { labels.full })
                    span.sub2 { (consistency) }
                    @if !details.left_out.is_empty() {
                        span.sub2 { ((view.messages().containers.left_out)(&details.left_out.join(", "))) }
                    }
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
            (render_actions_cell(view, node, details))
        }
    }
}

fn render_actions_cell(view: &View, node: &str, details: &VmBackup) -> Markup {
    let labels = &view.messages().vm_backups;
    let BackupRef { storage, uuid, backup } = &details.id;
    let holder = details.stored_on.as_deref().unwrap_or(node);
    let fields = [
        ("node", holder),
        ("storage", storage),
        ("vm", uuid.as_str()),
        ("backup", backup.as_str()),
    ];
    // The action returns to this page, and adds the parameter `task` for its own task.
    let back = view.url_with(&["task", "back"], None);
    let url = format!("{PATH}?back={}", url_encoded(back.trim_end_matches('?'), false));
    let row = RowAction { view, url: &url, fields: &fields };
    html! {
        td.do {
            @if details.problem.is_none() {
                a.btn.quiet.s-btn href=(restore_url(node, &details.id)) { (labels.restore) }
                a.btn.quiet.s-btn href={ (restore_url(holder, &details.id)) "/files" } { (labels.files) }
            }
            (row.immediate("verify", labels.verify))
            @let consequence = (labels.remove_means)(&details.label());
            (row.confirmed("remove", view.messages().lists.remove, &consequence))
        }
    }
}
