//! The panels of Data Center > Backup for VMs: the jobs, and the state of each VM.
//!
//! The API calls that state *coverage*: which jobs select a VM, and when its last good backup was
//! made.

use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::guests::backups::{
    BackupCoverage, BackupJobDetails, GetBackupCoverage, ListBackupJobs,
};
use peerage_api::{ApiError, ErrorCode};

use super::job_schedule::describe_retention;
use super::job_selection::describe;
use super::{coverage, job, readiness};
use crate::guests::vms::widgets::row_action::RowAction;
use crate::view::View;
use crate::widgets::table::render_action_table;

pub(crate) async fn render_backup_panels(view: &View) -> Markup {
    // A check writes to the records, which causes a live update. That must not check again.
    let request = GetBackupCoverage { recheck: !view.is_refresh, brief: false };
    let (jobs, coverage) = tokio::join!(view.call(ListBackupJobs {}), view.call(request));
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
        (coverage::render_panel(view, &coverage))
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
