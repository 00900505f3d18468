//! The table of each guest's newest good backup, on Data Center > Backup and on the Summary.

use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::Since;
use peerage_api::guests::backups::{BackupCoverage, BackupState, GetBackupCoverage, VmCoverage};

use super::list_url;
use crate::guests::vms::widgets::render_warning;
use crate::menu::Page;
use crate::state::render_node_link;
use crate::view::View;
use crate::widgets::table::Column;

/// Number of VMs that the table shows at first, and on the Summary. It starts with the most urgent.
const ROWS_MAX: usize = 200;
const SUMMARY_ROWS_MAX: usize = 10;

/// With more VMs the Summary only links to the table, because each live update would list them all.
const SUMMARY_VMS_MAX: usize = 1000;

/// Renders the panel of Data Center > Backup.
pub(super) fn render_panel(view: &View, coverage: &BackupCoverage) -> Markup {
    let BackupCoverage { vms, missing: unknown_nodes } = coverage;
    // While a backup is due, `data-live` makes the browser keep refreshing the page.
    let is_any_due = vms.iter().any(|vm| vm.state == BackupState::Due);
    let labels = &view.messages().vm_backups;
    let shown = if view.query_value("all").is_some() { vms.len() } else { ROWS_MAX };
    let may_browse = view.is_allowed(Privilege::GuestBackup.on(Resource::Anywhere));
    html! {
        @if !unknown_nodes.is_empty() {
            (render_warning(&html! { ((labels.unknown_nodes)(&unknown_nodes.join(", "))) }))
        }
        section.panel #vm-backups data-live[is_any_due] {
            header {
                h2 { (labels.vm_backups) }
                @if may_browse {
                    a.btn #browse-backups href=(list_url::PATH) { (labels.browse) }
                }
            }
            @if vms.is_empty() {
                div.body { p.soft { (labels.no_vms) } }
            } @else {
                (render_table(view, vms, shown, "?all=1"))
            }
        }
    }
}

/// Renders the panel of the Summary, unless the user sees no VM.
pub(crate) async fn render_backup_summary(view: &View) -> Markup {
    let summaries = view.current_members().filter_map(|member| member.guests);
    let mut vms = Vec::new();
    if summaries.map(|summary| summary.vms as usize).sum::<usize>() <= SUMMARY_VMS_MAX {
        // A slow storage must not hold up the front page. A live update shows what is found later.
        let request = GetBackupCoverage { recheck: !view.is_refresh, brief: true };
        vms = view.call(request).await.unwrap_or_default().vms;
        if vms.is_empty() {
            return Markup::default();
        }
    }

    let page = Page::Backup;
    html! {
        section.panel #vm-backups {
            header.ruled {
                h2 { (view.messages().vm_backups.vm_backups) }
                @if view.can_open(page) { a href=(page.path()) { (page.label(view.language)) } }
            }
            @if !vms.is_empty() { (render_table(view, &vms, SUMMARY_ROWS_MAX, page.path())) }
        }
    }
}

/// Renders the first `shown` VMs, and a link to `more_url` for the others.
fn render_table(view: &View, vms: &[VmCoverage], shown: usize, more_url: &str) -> Markup {
    let labels = &view.messages().vm_backups;
    let columns = [labels.vm, labels.state, labels.last_good, labels.checked, labels.protected]
        .map(|label| Column::new("", label));
    html! {
        table.list.cards {
            thead { tr { (view.render_headings(&columns)) } }
            tbody { @for vm in vms.iter().take(shown) { (render_vm(view, vm)) } }
        }
        @if vms.len() > shown {
            div.foot { a href=(more_url) { ((view.messages().guests.more)(vms.len() - shown)) } }
        }
    }
}

fn render_vm(view: &View, vm: &VmCoverage) -> Markup {
    let labels = &view.messages().vm_backups;
    let (class, state) = match vm.state {
        BackupState::Failed => ("s warn", labels.failed),
        BackupState::Missing => ("s warn", labels.missing),
        BackupState::Overdue => ("s warn", labels.overdue),
        BackupState::Due => ("s turning", labels.due),
        BackupState::Uncovered => ("soft", labels.uncovered),
        BackupState::Scheduled => ("soft", labels.scheduled),
        BackupState::Unprotected => ("soft", labels.unprotected),
        BackupState::Ok => ("s pass", labels.ok),
    };
    let class = if vm.problem.is_some() { "s warn" } else { class };
    let last = vm.last.as_ref();
    html! {
        tr data-key={ (vm.node_id) "/" (vm.uuid) } {
            td.lead-c.break {
                a href={ "/guests/" (vm.node_id) "/" (vm.uuid.engine()) "/" (vm.uuid) "/backups" } { (vm.name) }
                span.sub2 { (render_node_link(&vm.node_id, &vm.node)) }
            }
            td.break {
                span class=(class) { (state) }
                @if !vm.jobs.is_empty() { span.sub2 { (labels.jobs) ": " (vm.jobs.join(", ")) } }
                @if let Some(why) = &vm.problem { span.sub2 { (view.render_message(why)) } }
            }
            td.break data-th=(labels.last_good) {
                @match last {
                    Some(last) => {
                        (view.render_relative_time(&last.time))
                        span.sub2 { (last.storage) @if let Some(node) = &last.node { " (" (node) ")" } }
                    }
                    None => (labels.none),
                }
            }
            td data-th=(labels.checked) {
                @if let Some(last) = last {
                    (render_event(view, labels.seen, last.seen_ms, labels.not_seen))
                    span.sub2 { (render_event(view, labels.verified, last.verified_ms, labels.not_verified)) }
                } @else { "–" }
                @if vm.booted_ms.is_some() {
                    span.sub2 { (render_event(view, labels.booted, vm.booted_ms, "")) }
                }
            }
            td.break data-th=(labels.protected) {
                @if vm.is_protected() {
                    span.s.pass { (labels.is_protected) }
                } @else {
                    span.soft { (labels.is_not_protected) }
                    @if let Some(why) = last.and_then(|last| last.protection.reason()) {
                        span.sub2 { (view.render_message(why)) }
                    }
                }
            }
        }
    }
}

/// Renders how long ago something has happened, or `never` if it has not.
fn render_event(view: &View, label: &str, at_ms: Option<u64>, never: &str) -> Markup {
    let Some(at_ms) = at_ms else { return html! { (never) } };
    // The clock of another node can be a little ahead.
    let time = Since::At(at_ms.min(view.agent.now_ms())).to_string();
    html! { (label) " " (view.render_relative_time(&time)) }
}
