//! Leads from a started job to its VM, whose page shows the progress. A job without a VM, such as
//! a creation or a removal, has a page of its own.
//!
//! A job is a long operation on a node. The API reports it as a task, whose `record` has the
//! action, the user and the output so far.

use std::time::Duration;

use axum::extract::Path;
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use peerage_api::guests::migration::MigrationResult;
use peerage_api::guests::vms::VmTask;
use peerage_api::guests::{Engine, GetGuest};
use peerage_api::monitor::jobs::FollowTask;
use peerage_api::monitor::tasks::Task;
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ApiResult};
use peerage_monitor_proto::tasks::warnings_in;
use serde::de::IgnoredAny;
use tokio::time::{sleep, timeout};

use super::widgets::entries::EntryError;
use crate::menu::Page;
use crate::state::guest_url;
use crate::tasks::{action_label, render_status};
use crate::view::View;

pub(super) const PATH: &str = "/guests/jobs/{id}";

/// How long a submission waits for its job. If the job fails within this time, the form is shown
/// again with the user's input.
const FORM_WAIT: Duration = Duration::from_secs(2);

/// Minimum time between requests for the state of a job.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits up to [`FORM_WAIT`] for a job to end, and then redirects to the page that shows it. If the
/// job fails within that time, this returns its error instead, for the form to show.
pub(crate) async fn follow_job(view: &View, id: &str) -> ApiResult<Response> {
    follow_job_on(view, id, &PATH.replace("{id}", &url_encoded(id, false))).await
}

/// Like [`follow_job`], for the reply to a form's request that was no dry run.
pub(super) async fn follow_vm_task(view: &View, accepted: VmTask) -> Result<Response, EntryError> {
    // Only a dry run has no task ID, so the empty default is never used.
    Ok(follow_job(view, &accepted.task.unwrap_or_default()).await?)
}

/// Like [`follow_job`], but redirects to `url`.
pub(super) async fn follow_job_on(view: &View, id: &str, url: &str) -> ApiResult<Response> {
    if let Ok(Some(error)) = timeout(FORM_WAIT, wait_for_failure(view, id)).await {
        return Err(error);
    }
    Ok(Redirect::to(url).into_response())
}

/// Waits until a job ends, and returns its error. Returns `None` if the job succeeds or cannot be
/// followed.
async fn wait_for_failure(view: &View, id: &str) -> Option<ApiError> {
    loop {
        let details = view.call(FollowTask::until_end(id)).await.ok()?;
        // There is an outcome once the job has ended. `IgnoredAny` skips the value of a success.
        if let Some(outcome) = details.outcome::<IgnoredAny>() {
            return outcome.err();
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Fetches a task with its output from the first line on.
async fn fetch_task(view: &View, id: &str) -> ApiResult<Task> {
    let skipped_lines = 0;
    view.call(FollowTask::after(id, skipped_lines)).await
}

/// Returns the warnings of the job that the URL's parameter `task` names. [`show_job`] sets that
/// parameter when it redirects to the Hardware page after a change.
pub(super) async fn fetch_job_warnings(view: &View) -> Option<Vec<String>> {
    let id = view.query_value("task")?;
    let details = fetch_task(view, &id).await.ok()?;
    Some(warnings_in(&details.record.output))
}

pub(super) async fn show_job(view: View, Path(id): Path<String>) -> Response {
    let details = match fetch_task(&view, &id).await {
        Ok(details) => details,
        Err(error) => return view.render_error_page(&error),
    };

    let has_succeeded = matches!(details.outcome::<IgnoredAny>(), Some(Ok(_)));
    let Some(request) = guest_of_task(&details) else {
        let awaits_vm = false;
        return render_job_page(&view, &details, awaits_vm);
    };
    match view.call(request).await {
        Ok(detail) => {
            let tab = tab_of_action(&details.record.action);
            let url = format!("{}{tab}?task={}", guest_url(&detail.guest), url_encoded(&id, false));
            Redirect::to(&url).into_response()
        }
        // A new VM exists only at the end of its job, and other nodes list it a moment later.
        Err(_) => render_job_page(&view, &details, has_succeeded),
    }
}

/// Returns the guest on whose page a job can be followed.
fn guest_of_task(details: &Task) -> Option<GetGuest> {
    let Task { node_id, record, .. } = details;
    if let Some(Ok(MigrationResult { node_id, engine, key, .. })) = details.outcome() {
        return Some(GetGuest { node: node_id, engine, key });
    }

    // The subject of a task on a guest is `guest/ENGINE/KEY`.
    let (engine, key) = record.subject.strip_prefix("guest/")?.split_once('/')?;
    let engine: Engine = engine.parse().ok()?;
    let loses_its_page = match record.action.as_str() {
        "guest.remove" => true,
        // Only the URL of a guest that peerage migrates follows it to another node.
        "guest.migrate" => !engine.is_manageable(key),
        _ => false,
    };
    (!loses_its_page).then(|| GetGuest { node: node_id.clone(), engine, key: key.to_owned() })
}

/// Returns the path, below a guest's own, of the tab that shows what an action changes.
fn tab_of_action(action: &str) -> &'static str {
    match action.split_once('.') {
        Some(("snapshot", _)) => "/snapshots",
        Some(("guest", "backup") | ("backup", _)) => "/backups",
        Some(("guest", "set")) => "/hardware",
        _ => "",
    }
}

/// Renders the page of a job. It reloads until the job ends, and also while it `awaits_vm`.
fn render_job_page(view: &View, details: &Task, awaits_vm: bool) -> Response {
    let labels = &view.messages().vms;
    let Task { node, record, .. } = details;
    let title = action_label(view, &record.action);
    let outcome = details.outcome::<IgnoredAny>();
    let is_unfinished = outcome.is_none();

    let content = html! {
        header.head { div { h1 { (title) } ul.facts { li { (node) } li { (record.user) } } } }
        div.stack.page-form {
            @if let Some(Err(error)) = &outcome { (view.render_error(error)) }
            section.panel #job data-live[is_unfinished || awaits_vm] {
                header.ruled {
                    h2.break { (record.target) }
                    div role="status" { (render_status(view, details)) }
                }
                @if !record.output.is_empty() {
                    div.task-output #output {
                        @for line in record.output.lines() { p { (view.render_phrase(line)) } }
                    }
                }
                div.foot {
                    a.btn href=(Page::Guests.path()) { (Page::Guests.label(view.language)) }
                    @if is_unfinished {
                        a.btn.no-js href=(view.current_url) { (view.messages().shell.reload) }
                        span.why { (labels.continues) }
                    }
                }
            }
        }
    };
    view.page_with_sidebar(&title, "vms", None, &content)
}
