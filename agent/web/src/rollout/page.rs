//! The progress of a rollout, and the buttons that control it.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::rollout::{
    CancelRollout, ContinueRollout, GetRollout, PauseRollout, RolloutState, RolloutStatus,
    RolloutStep, StepPhase,
};
use peerage_api::text::list_names;
use peerage_api::{ApiError, ErrorCode, Operation as _};
use serde::Deserialize;

use crate::menu::Page;
use crate::page::with_error_status;
use crate::view::View;

/// The page that follows a rollout. The Updates page does not, since it asks every node.
pub(super) const PATH: &str = "/updates/rollout";

#[derive(Deserialize)]
pub(super) struct ControlForm {
    action: ControlAction,
    #[serde(default)]
    force: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ControlAction {
    Pause,
    Continue,
    Skip,
    Cancel,
}

pub(super) async fn show_rollout(view: View) -> Response {
    render_page(&view, None, Vec::new()).await
}

pub(super) async fn control_rollout(
    view: View,
    Form(ControlForm { action, force }): Form<ControlForm>,
) -> Response {
    let result = match action {
        ControlAction::Pause => view.call(PauseRollout {}).await.map(|details| details.unconfirmed),
        ControlAction::Continue | ControlAction::Skip => {
            let skip = action == ControlAction::Skip;
            view.call(ContinueRollout { skip, force }).await.map(|_| Vec::new())
        }
        ControlAction::Cancel => {
            view.call(CancelRollout {}).await.map(|details| details.unconfirmed)
        }
    };
    match result {
        Ok(unconfirmed) if unconfirmed.is_empty() => Redirect::to(PATH).into_response(),
        Ok(unconfirmed) => render_page(&view, None, unconfirmed).await,
        Err(error) => render_page(&view, Some((action, &error)), Vec::new()).await,
    }
}

async fn render_page(
    view: &View,
    refused: Option<(ControlAction, &ApiError)>,
    unconfirmed: Vec<String>,
) -> Response {
    let (action, error) = refused.unzip();
    let is_live = error.is_none() && unconfirmed.is_empty();
    let status = match view.call(GetRollout {}).await {
        Ok(Some(status)) => status,
        Ok(None) => return Redirect::to(Page::Updates.path()).into_response(),
        Err(error) => return view.render_error_page(&error),
    };
    let labels = &view.messages().updates;
    let content = html! {
        div.stack {
            @if let Some(error) = error {
                (view.render_error(error))
                @if error.code == ErrorCode::NeedsForce {
                    form method="post" action=(PATH) {
                        input type="hidden" name="action" value=(if action == Some(ControlAction::Skip) { "skip" } else { "continue" });
                        button.btn name="force" value="true" { (labels.force) }
                    }
                }
            }
            @if !unconfirmed.is_empty() {
                div.notice.warned #unconfirmed { i.g.warn aria-hidden="true" {} div { p { ((labels.unconfirmed)(&list_names(unconfirmed))) } } }
            }
            (render_panel(view, &status, is_live))
        }
    };
    let back = html! { a.btn href=(Page::Updates.path()) { (labels.pending) } };
    let response =
        view.render_section_page(Page::Updates, &html! { li { (labels.fact) } }, &back, &content);
    with_error_status(error, response)
}

/// Renders the latest rollout, unless it has ended or the user may not see it.
pub(crate) async fn render_unfinished_rollout(view: &View) -> Markup {
    let latest = view.call(GetRollout {}).await.ok().flatten();
    let unfinished = latest
        .filter(|rollout| !matches!(rollout.state, RolloutState::Done | RolloutState::Cancelled));
    let is_live = false;
    html! { @if let Some(status) = unfinished { (render_panel(view, &status, is_live)) } }
}

pub(super) fn render_panel(view: &View, status: &RolloutStatus, is_live: bool) -> Markup {
    let labels = &view.messages().updates;
    let tasks = &view.messages().tasks;
    let (class, state) = match status.state {
        RolloutState::Running if status.stopping => ("turning", labels.stopping),
        RolloutState::Paused => ("warn", labels.paused),
        RolloutState::Failed => ("down", tasks.failed),
        RolloutState::Done => ("pass", labels.done),
        RolloutState::Cancelled => ("left", labels.cancelled),
        _ => ("turning", tasks.running),
    };
    let cancel = ("cancel", labels.cancel);
    let mut actions = match status.state {
        RolloutState::Running if !status.stopping => vec![("pause", labels.pause), cancel],
        RolloutState::Running => vec![cancel],
        RolloutState::Paused => vec![("continue", labels.go_on), cancel],
        RolloutState::Failed => vec![("continue", labels.retry), ("skip", labels.skip), cancel],
        _ => Vec::new(),
    };
    if !view.is_allowed(PauseRollout {}.requirement()) {
        actions.clear();
    }
    let done = status.steps.iter().filter(|step| step.phase == StepPhase::Done).count();
    html! {
        section.panel #rollout data-live[is_live && status.state == RolloutState::Running] {
            header.ruled {
                h2 { a href=(PATH) { ((labels.title)(&status.command)) } }
                span.s.(class) #rollout-state { (state) }
                small { ((labels.progress)(done, status.steps.len())) " · " ((labels.started_by)(&status.by)) " · " (view.render_time(&status.started)) }
            }
            div.body { (render_steps(view, &status.steps)) }
            form.foot method="post" action=(PATH) {
                a.btn href="/tasks?action=rollout" { (labels.output) }
                @for (action, label) in actions { button.btn name="action" value=(action) { (label) } }
            }
        }
    }
}

pub(super) fn render_steps(view: &View, steps: &[RolloutStep]) -> Markup {
    html! {
        ol.rollout {
            @for step in steps {
                @let (reached, class, label) = phase_badge(view, step.phase);
                li data-key=(step.id) {
                    progress max="6" value=(reached) aria-label=(step.node) {}
                    a href={ "/nodes/" (step.id) "/tasks" } { b { (step.node) } }
                    span.s.(class) { (label) }
                    @if !step.message.is_empty() { p { (view.render_message(&step.message)) } }
                }
            }
        }
    }
}

/// Returns how far through its phases a node is, and the class and label of its badge.
fn phase_badge(view: &View, phase: StepPhase) -> (u8, &'static str, &'static str) {
    let labels = &view.messages().updates;
    let tasks = &view.messages().tasks;
    match phase {
        StepPhase::Waiting => (0, "left", labels.waiting),
        StepPhase::Skipped => (0, "removed", labels.skipped),
        StepPhase::Failed => (0, "down", tasks.failed),
        StepPhase::Draining => (1, "turning", labels.draining),
        StepPhase::Running => (2, "turning", tasks.running),
        StepPhase::Rebooting => (3, "turning", labels.rebooting),
        StepPhase::Checking => (4, "turning", labels.checking),
        StepPhase::Resuming => (5, "turning", labels.resuming),
        StepPhase::Done => (6, "pass", labels.done),
        _ => (0, "turning", tasks.running),
    }
}
