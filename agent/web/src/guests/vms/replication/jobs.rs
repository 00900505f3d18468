//! Data Center > Replication: the replicas of all guests, the jobs, and the form of a job.

use axum::extract::Form;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::Resource;
use peerage_api::guests::replication::{
    AddReplicationJob, GetReplication, ListReplicationJobs, RemoveReplicationJob,
    ReplicationJobDetails, SetReplicationJob,
};
use peerage_api::{ApiError, ErrorCode, Operation as _};

use super::{ACTIONS, Action, options, table};
use crate::guests::vms::widgets::Widgets;
use crate::guests::vms::widgets::entries::{Entries, EntryError, with_rejection_status};
use crate::guests::vms::widgets::row_action::RowAction;
use crate::menu::Page;
use crate::view::View;
use crate::widgets::merge::{merge_current, record_originals, render_originals};
use crate::widgets::table::render_action_table;

/// The path of the form. It edits the job that the parameter `job` names, or else adds a job.
pub(crate) const PATH: &str = "/replication/job";

pub(crate) async fn show_overview(view: View) -> Response {
    let (status, jobs) =
        tokio::join!(view.call(GetReplication { uuid: None }), view.call(ListReplicationJobs {}));
    let status = match status {
        Ok(status) => status,
        Err(error) => return view.render_error_page(&error),
    };
    let content = html! {
        div.stack {
            (table::render(&view, &status, view.messages().replication.no_replicas))
            @match &jobs {
                Ok(jobs) => (render_jobs(&view, jobs)),
                Err(error) => { @if error.code != ErrorCode::Forbidden { (view.render_error(error)) } }
            }
        }
    };
    view.render_section_page(Page::Replication, &Markup::default(), &Markup::default(), &content)
}

fn may_write(view: &View) -> bool {
    view.is_allowed(AddReplicationJob::PRIVILEGE.on(Resource::Root))
}

fn render_jobs(view: &View, jobs: &[ReplicationJobDetails]) -> Markup {
    let labels = &view.messages().replication;
    let backups = &view.messages().vm_backups;
    let headings = [labels.job, backups.target, labels.nodes, labels.every, backups.storage];
    let rows = html! { @for job in jobs { (render_job(view, job)) } };
    html! {
        section.panel #replication-jobs {
            header {
                h2 { (labels.jobs) }
                @if may_write(view) { a.btn.primary #add-job href=(PATH) { (backups.add_job) } }
            }
            (render_action_table(view, &headings, &rows, labels.no_jobs))
        }
    }
}

fn render_job(view: &View, job: &ReplicationJobDetails) -> Markup {
    let labels = &view.messages().replication;
    let backups = &view.messages().vm_backups;
    let row = RowAction { view, url: PATH, fields: &[("job", job.job.as_str())] };
    html! {
        tr data-key=(job.job) {
            td.lead-c.break { b { (job.job) } }
            td.break data-th=(backups.target) {
                code { (job.target) }
                @if !job.exclude.is_empty() { span.sub2 { (backups.exclude) " " code { (job.exclude) } } }
            }
            td.break data-th=(labels.nodes) { (job.nodes.join(", ")) }
            td data-th=(labels.every) { (view.format_duration(job.every_s.into())) }
            td.break data-th=(backups.storage) { (job.storage.as_deref().unwrap_or(labels.same_storage)) }
            td.do { @if may_write(view) {
                a.btn.quiet.s-btn href={ (PATH) "?job=" (job.job) } { (backups.edit) }
                (row.confirmed("remove", view.messages().lists.remove, &(labels.remove_job_means)(&job.job)))
            } }
        }
    }
}

pub(crate) async fn show_form(view: View) -> Response {
    let view = view.without_live_updates();
    let Some(id) = view.query_value("job") else {
        let mut entries = Entries::default();
        entries.set("target", "all");
        return render_form(&view, &entries, None);
    };
    let jobs = match view.call(ListReplicationJobs {}).await {
        Ok(jobs) => jobs,
        Err(error) => return view.render_error_page(&error),
    };
    let Some(job) = jobs.iter().find(|details| details.job == id) else {
        let message = (view.messages().replication.no_such_job)(&id);
        return view.render_error_page(&ApiError::new(ErrorCode::NotFound, message));
    };

    let mut entries = to_entries(job);
    record_originals(&mut entries.0);
    render_form(&view, &entries, None)
}

fn to_entries(job: &ReplicationJobDetails) -> Entries {
    let mut entries =
        options::to_entries(&job.nodes, job.every_s, job.storage.as_deref(), job.bwlimit);
    entries.set("job", &job.job);
    entries.set("target", &job.target);
    entries.set("exclude", &job.exclude);
    entries
}

/// Saves or removes a job, as the field `do` says.
pub(crate) async fn change_job(view: View, Form(mut entries): Form<Entries>) -> Response {
    match submit(&view, &mut entries).await {
        Ok(_) => Redirect::to(Page::Replication.path()).into_response(),
        Err(rejection) if entries.has("do") => view.render_error_page(&rejection.error),
        Err(rejection) => render_form(&view, &entries, Some(&rejection)),
    }
}

async fn submit(view: &View, entries: &mut Entries) -> Result<ReplicationJobDetails, EntryError> {
    if let Action::Remove = entries.action(ACTIONS)? {
        return Ok(view.call(RemoveReplicationJob { job: entries.raw("job").to_owned() }).await?);
    }

    if let Some(id) = entries.text("job") {
        let jobs = view.call(ListReplicationJobs {}).await?;
        if let Some(job) = jobs.iter().find(|details| details.job == id) {
            merge_current(view.messages(), &mut entries.0, &to_entries(job).0, &[])?;
        }
    }

    let if_empty = view.messages().vms.enter_value;
    let target = Some(entries.require::<String>("target", if_empty)?);
    let exclude = Some(entries.text("exclude").unwrap_or_default());
    let options = options::parse(view, entries)?;
    let saved = match entries.text("job") {
        Some(job) => view.call(SetReplicationJob { job, target, exclude, options }).await,
        None => {
            let job = entries.require("name", if_empty)?;
            view.call(AddReplicationJob { job, target, exclude, options }).await
        }
    };
    Ok(saved?)
}

fn render_form(view: &View, entries: &Entries, error: Option<&EntryError>) -> Response {
    let messages = view.messages();
    let backups = &messages.vm_backups;
    let job_id = entries.raw("job");
    let form = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            form.panel.form #replication-job method="post" action=(PATH) {
                input type="hidden" name="job" value=(job_id);
                (render_originals(&entries.0))
                div.body.fields.two {
                    @if job_id.is_empty() {
                        div.wide { (widgets.field("name", messages.vms.name).help(backups.snapshot_name_help).input()) }
                    }
                    (widgets.field("target", backups.target).required().help(backups.target_help).input())
                    (widgets.field("exclude", backups.exclude).input())
                    (options::render(widgets, None))
                }
                div.foot {
                    button.btn.primary { (backups.save) }
                    a.btn href=(Page::Replication.path()) { (messages.shell.cancel) }
                }
            }
        }
    });
    let denied = view.render_denied_notice(AddReplicationJob::PRIVILEGE.on(Resource::Root));
    let title = format!("{} {job_id}", messages.replication.job);
    let content = html! {
        header.head { div { h1.break { (title.trim_end()) } } }
        div.stack.page-form { (denied.unwrap_or(form)) }
    };
    let topic = Page::Replication.guide_topic();
    with_rejection_status(error, view.page_with_sidebar(title.trim_end(), topic, None, &content))
}
