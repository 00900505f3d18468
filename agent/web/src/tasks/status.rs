//! The state of a task, with the progress and the Cancel button of a running job.

use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::monitor::jobs::CancelTask;
use peerage_api::monitor::tasks::{Task, TaskStatus};
use peerage_api::text::url_encoded;
use peerage_monitor_proto::tasks::warnings_in;
use serde::de::IgnoredAny;

use super::actions::action_label;
use crate::menu::Page;
use crate::page::try_page;
use crate::view::View;

pub(super) const CANCEL_PATH: &str = "/tasks/{id}/cancel";

/// Returns the CSS class and the label of a state.
pub(super) fn status_badge(view: &View, status: TaskStatus) -> (&'static str, &'static str) {
    let labels = &view.messages().tasks;
    match status {
        TaskStatus::Running => ("turning", labels.running),
        TaskStatus::Ok => ("pass", labels.ok),
        TaskStatus::Failed => ("down", labels.failed),
        TaskStatus::Interrupted => ("warn", labels.interrupted),
        _ => ("stale", labels.unknown),
    }
}

pub(super) fn render_badge(view: &View, task: &Task) -> Markup {
    let labels = &view.messages().tasks;
    let status = task.record.status;
    let is_cancelled = task.job.as_ref().is_some_and(|job| job.cancelled_by.is_some());
    let (class, label) = status_badge(view, status);
    let label = match status {
        TaskStatus::Running if is_cancelled => labels.cancelling,
        TaskStatus::Interrupted if is_cancelled => labels.cancelled,
        _ => label,
    };
    html! { span.s.(class) { (label) } }
}

pub(super) fn render_progress(view: &View, task: &Task) -> Markup {
    html! {
        @if let Some(progress) = task.job.as_ref().and_then(|job| job.progress) {
            progress max="100" value=(progress.percent()) aria-label=(view.messages().tasks.progress) {}
            small.soft { (progress.percent()) "%" }
        }
    }
}

impl View {
    /// Renders a task that the user has just started, above the page of what it changes.
    pub(crate) fn render_task_notice(&self, task: &Task) -> Markup {
        let record = &task.record;
        let outcome = task.outcome::<IgnoredAny>();
        // The Hardware page shows the warnings of a change among those of the VM.
        let warnings =
            if record.action == "guest.set" { Vec::new() } else { warnings_in(&record.output) };
        let last_line = record.output.lines().next_back();
        html! {
            section.panel.followed #job data-live[outcome.is_none()] aria-label=(self.messages().tasks.tasks) {
                div.tools {
                    div role="status" { (render_status(self, task)) }
                    p.break #output {
                        @match (&outcome, last_line) {
                            (Some(Ok(_)), Some(line)) => (self.render_message(line)),
                            (None, Some(line)) => {
                                b { (action_label(self, &record.action)) } " "
                                span.soft { (self.render_phrase(line)) }
                            }
                            _ => b { (action_label(self, &record.action)) },
                        }
                    }
                    @if self.can_open(Page::Tasks) {
                        a.btn.quiet.s-btn href=(task_url(&record.id)) { (self.messages().tasks.show_task) }
                    }
                }
                @if let Some(Err(error)) = &outcome { div.body { (self.render_error(error)) } }
                @for warning in &warnings {
                    p.body.break { span.s.warn.wrap { span { (self.render_message(warning)) } } }
                }
            }
        }
    }
}

pub(crate) fn render_status(view: &View, task: &Task) -> Markup {
    let record = &task.record;
    let job = task.job.as_ref();
    html! {
        div.task-status data-running[record.status == TaskStatus::Running] {
            (render_badge(view, task))
            (render_progress(view, task))
            @if job.is_some_and(|job| job.can_cancel) {
                form method="post" action=(CANCEL_PATH.replace("{id}", &record.id)) {
                    button.btn.s-btn { (view.messages().shell.cancel) }
                }
            }
        }
    }
}

/// Returns the address of the Tasks page with this task opened.
pub(crate) fn task_url(id: &str) -> String {
    format!("{}?open={id}#t{id}", Page::Tasks.path(), id = url_encoded(id, false))
}

/// Cancels a task, and says what may still take effect.
pub(super) async fn cancel_task(view: View, Path(id): Path<String>) -> Response {
    let labels = &view.messages().tasks;
    let url = task_url(&id);
    let accepted = try_page!(view, view.call(CancelTask { id }).await);
    let content = html! {
        header.head { h1 { (labels.cancel_requested) } }
        section.panel #cancellation {
            div.body { p { (view.render_message(&accepted.message)) } }
            div.foot { a.btn href=(url) autofocus { (labels.show_task) } }
        }
    };
    view.page_with_sidebar(labels.cancel_requested, Page::Tasks.guide_topic(), None, &content)
}
