//! The progress of a job on a VM, and where it leads.

use std::time::Duration;

use axum::extract::Path;
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use peerage_api::guests::Engine;
use peerage_api::jobs::FollowTask;
use peerage_api::migration::MigrationResult;
use peerage_api::tasks::Task;
use peerage_api::text::url_encoded;
use peerage_api::vms::VmResult;
use peerage_server::api::ApiResult;
use serde::de::IgnoredAny;
use tokio::time::{sleep, timeout};

use super::backup_list_url;
use crate::menu::Page;
use crate::tasks::{action_label, render_status};
use crate::view::View;

pub(super) const PATH: &str = "/guests/jobs/{id}";

/// How long a form waits for its job, so that it keeps its input if the job fails early.
const FORM_WAIT: Duration = Duration::from_secs(2);

/// Minimum time between requests for the state of a job.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Redirects to the page of a job, unless it fails at once.
pub(crate) async fn follow_job(view: &View, id: &str) -> ApiResult<Response> {
    let outcome = async {
        loop {
            match view.call(FollowTask::until_end(id)).await.ok()?.outcome::<IgnoredAny>() {
                None => sleep(POLL_INTERVAL).await,
                ended => return ended,
            }
        }
    };
    timeout(FORM_WAIT, outcome).await.ok().flatten().transpose()?;
    Ok(Redirect::to(&PATH.replace("{id}", &url_encoded(id, false))).into_response())
}

/// Returns the warnings of the change that has led to the Hardware page.
pub(super) async fn warnings_of_change(view: &View) -> Option<Vec<String>> {
    let details = view.call(FollowTask::after(&view.query_value("task")?, 0)).await.ok()?;
    let lines = details.task.record.output.lines().filter_map(|it| it.strip_prefix("warning:"));
    Some(lines.map(|warning| warning.trim().to_owned()).collect())
}

pub(super) async fn show_job(view: View, Path(id): Path<String>) -> Response {
    let details = match view.call(FollowTask::after(&id, 0)).await {
        Ok(details) => details,
        Err(error) => return view.render_error_page(&error),
    };
    let labels = &view.messages().vms;
    let Task { node, node_id, record, .. } = &details.task;
    let title = action_label(&view, &record.action);
    let outcome = details.outcome::<IgnoredAny>();
    let vm = match record.action.as_str() {
        "guest.remove" => None,
        "guest.migrate" => details.outcome::<MigrationResult>().and_then(Result::ok).map(|it| {
            (
                it.name,
                format!(
                    "/guests/{}/{}/{}",
                    url_encoded(&it.node_id, false),
                    it.engine,
                    url_encoded(&it.key, false)
                ),
            )
        }),
        _ => details
            .outcome::<VmResult>()
            .and_then(Result::ok)
            .map(|it| (it.name, format!("/guests/{node_id}/{}/{}", Engine::Libvirt, it.id))),
    };
    if let Some((_, url)) = vm.as_ref().filter(|_| record.action == "guest.set") {
        return Redirect::to(&format!("{url}/hardware?task={}", url_encoded(&id, false)))
            .into_response();
    }
    let list = list_of_task(&view, &details.task);
    let content = html! {
        header.head { div { h1 { (title) } ul.facts { li { (node) } li { (record.user) } } } }
        div.stack.page-form {
            @if let Some(Err(error)) = &outcome { (view.render_error(error)) }
            section.panel #job data-live[outcome.is_none()] {
                header.ruled { h2.break { (record.target) } div role="status" { (render_status(&view, &details)) } }
                @if !record.output.is_empty() {
                    div.task-output #output { @for line in record.output.lines() { p { (view.render_phrase(line)) } } }
                }
                div.foot {
                    @if let Some((name, url)) = &vm { a.btn.primary #open-vm href=(url) { ((labels.open)(name)) } }
                    @if let Some((label, url)) = &list { a.btn.primary #open-list href=(url) { (label) } }
                    a.btn href=(Page::Guests.path()) { (Page::Guests.label(view.language)) }
                    @if outcome.is_none() {
                        a.btn.no-js href=(view.current_url) { (view.messages().shell.reload) }
                        span.why { (labels.continues) }
                    }
                }
            }
        }
    };
    view.page_with_sidebar(&title, "vms", None, &content)
}

/// Returns the label and the address of the snapshots or backups that a task has changed.
fn list_of_task(
    view: &View,
    Task { node, node_id, record, .. }: &Task,
) -> Option<(&'static str, String)> {
    let labels = &view.messages().vm_backups;
    let (engine, key) = record.subject.strip_prefix("guest/")?.split_once('/')?;
    let of_guest = |page| {
        format!(
            "/guests/{node_id}/{}/{}/{page}",
            url_encoded(engine, false),
            url_encoded(key, false)
        )
    };
    match record.action.split_once('.')? {
        ("snapshot", _) => Some((labels.snapshots, of_guest("snapshots"))),
        ("guest", "backup") => Some((labels.backups, of_guest("backups"))),
        ("backup", _) => Some((labels.backups, backup_list_url::url(node, key))),
        _ => None,
    }
}
