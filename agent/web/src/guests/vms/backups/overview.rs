//! The panels of Data Center > Backup for VMs: the jobs, and the state of each VM.
//!
//! The API calls that state *coverage*: which jobs select a VM, and when its last good backup was
//! made.

use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::guests::backups::{
    BackupCoverage, BackupJobDetails, BackupState, GetBackupCoverage, ListBackupJobs, VmCoverage,
};
use peerage_api::{ApiError, ErrorCode};

use super::job_schedule::describe_retention;
use super::job_selection::describe;
use super::{job, list_url, readiness};
use crate::guests::vms::widgets::render_warning;
use crate::guests::vms::widgets::row_action::RowAction;
use crate::state::render_node_link;
use crate::view::View;
use crate::widgets::table::{Column, render_action_table};

/// Number of VMs that the table shows at first. It starts with the most urgent.
const ROWS_MAX: usize = 200;

pub(crate) async fn render_backup_panels(view: &View) -> Markup {
    let (jobs, coverage) =
        tokio::join!(view.call(ListBackupJobs {}), view.call(GetBackupCoverage {}));
    let coverage = match coverage {
        Ok(coverage) => coverage,
        Err(error) => return render_unless_forbidden(view, &error),
    };
    let jobs_panel = match jobs {
        Ok(jobs) => render_jobs(view, &jobs, &coverage),
        Err(error) => render_unless_forbidden(view, &error),
    };
    html! {
        (readiness::load_notice(view, &coverage).await)
        (jobs_panel)
        (render_coverage(view, &coverage))
    }
}

/// Renders an error in place of a panel. A panel that the user may not see is just left out.
fn render_unless_forbidden(view: &View, error: &ApiError) -> Markup {
    html! { @if error.code != ErrorCode::Forbidden { (view.render_error(error)) } }
}

fn render_jobs(view: &View, jobs: &[BackupJobDetails], coverage: &BackupCoverage) -> Markup {
    let labels = &view.messages().vm_backups;
    let may_write = view.is_allowed(Privilege::GuestBackup.on(Resource::Root));
    let headings = [labels.job, labels.schedule, labels.target, labels.storage, labels.retention];
    let rows = html! { @for job in jobs { (render_job(view, job, coverage, may_write)) } };
    html! {
        section.panel #backup-jobs {
            header {
                h2 { (labels.jobs) }
                @if may_write { a.btn.primary #add-job href=(job::PATH) { (labels.add_job) } }
            }
            (render_action_table(view, &headings, &rows, labels.no_jobs))
        }
    }
}

fn render_job(
    view: &View,
    job: &BackupJobDetails,
    coverage: &BackupCoverage,
    may_write: bool,
) -> Markup {
    let labels = &view.messages().vm_backups;
    let job_id = &job.job;
    let row = RowAction { view, url: job::PATH, fields: &[("job", job_id)] };
    let selects_any_vm = coverage.vms.iter().any(|vm| vm.jobs.contains(job_id));
    html! {
        tr data-key=(job_id) {
            td.lead-c.break { b { (job_id) } span.sub2 { (job.comment) } }
            td data-th=(labels.schedule) {
                code { (job.schedule) }
                span.sub2 {
                    @match &job.next {
                        Some(next_run) => (view.render_time(next_run)),
                        None => (labels.disabled)
                    }
                }
            }
            td.break data-th=(labels.target) {
                (describe(view, &job.target, &coverage.vms))
                @if !job.exclude.is_empty() {
                    span.sub2 { (labels.exclude) " " (describe(view, &job.exclude, &coverage.vms)) }
                }
                @if !selects_any_vm { span.sub2 { (labels.selects_none) } }
            }
            td.break data-th=(labels.storage) {
                @match &job.problem {
                    Some(why) => {
                        span.s.warn { (job.storage) }
                        span.sub2 { (view.render_message(why)) }
                    }
                    None => (job.storage),
                }
            }
            td.break data-th=(labels.retention) { (describe_retention(view, &job.retention)) }
            td.do { @if may_write {
                (row.immediate("run", labels.run))
                a.btn.quiet.s-btn href={ (job::PATH) "?job=" (job_id) } { (labels.edit) }
                @let consequence = (labels.remove_job_means)(job_id);
                (row.confirmed("remove", view.messages().lists.remove, &consequence))
            } }
        }
    }
}

fn render_coverage(view: &View, coverage: &BackupCoverage) -> Markup {
    let BackupCoverage { vms, missing: unknown_nodes } = coverage;
    // While a backup is due, `data-live` makes the browser keep refreshing the page.
    let is_any_due = vms.iter().any(|vm| vm.state == BackupState::Due);
    let labels = &view.messages().vm_backups;
    let shown = if view.query_value("all").is_some() { vms.len() } else { ROWS_MAX };
    let may_browse = view.is_allowed(Privilege::GuestBackup.on(Resource::Anywhere));
    let columns = [labels.vm, labels.node, labels.state, labels.jobs, labels.last_good]
        .map(|label| Column::new("", label));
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
                table.list.cards {
                    thead { tr { (view.render_headings(&columns)) } }
                    tbody { @for vm in vms.iter().take(shown) { (render_vm(view, vm)) } }
                }
            }
            @if vms.len() > shown {
                div.foot { a href="?all=1" { ((view.messages().guests.more)(vms.len() - shown)) } }
            }
        }
    }
}

fn render_vm(view: &View, vm: &VmCoverage) -> Markup {
    let labels = &view.messages().vm_backups;
    let (class, state) = match vm.state {
        BackupState::Failed => ("s warn", labels.failed),
        BackupState::Overdue => ("s warn", labels.overdue),
        BackupState::Due => ("s turning", labels.due),
        BackupState::Uncovered => ("soft", labels.uncovered),
        BackupState::Scheduled => ("soft", labels.scheduled),
        BackupState::Ok => ("s pass", labels.ok),
    };
    let class = if vm.problem.is_some() { "s warn" } else { class };
    html! {
        tr data-key={ (vm.node_id) "/" (vm.uuid) } {
            td.lead-c.break {
                a href={ "/guests/" (vm.node_id) "/" (vm.uuid.engine()) "/" (vm.uuid) "/backups" } { (vm.name) }
            }
            td data-th=(labels.node) { (render_node_link(&vm.node_id, &vm.node)) }
            td.break {
                span class=(class) { (state) }
                @if let Some(why) = &vm.problem { span.sub2 { (view.render_message(why)) } }
            }
            td.break data-th=(labels.jobs) { (vm.jobs.join(", ")) }
            td data-th=(labels.last_good) {
                @match &vm.last {
                    Some(last) => {
                        (view.render_relative_time(&last.time))
                        span.sub2 { (last.storage) }
                    }
                    None => (labels.none),
                }
            }
        }
    }
}
