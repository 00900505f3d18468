//! Bulk power actions on guests: a preview, then the outcomes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::extract::Form;
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use maud::html;
use peerage_api::guests::{
    Action, Guest, ListGuests, PowerGuest, PowerRequirement, Powered, StartPowerTask,
};
use peerage_api::jobs::FollowTask;
use peerage_api::target::Target;
use peerage_api::tasks::TaskStatus;
use peerage_api::{ApiError, ErrorCode};
use peerage_base::task::spawn;
use peerage_model::access::{Caller, Verb};
use peerage_server::api::{Agent, ApiResult};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::components::{
    TOPIC, action_label, guest_form_value, guest_list_url, render_guest_table,
};
use crate::page::render_validation_error;
use crate::state::guest_url;
use crate::view::View;

pub(super) const PATH: &str = "/guests/power";

/// Maximum number of guests per bulk action. [`CONCURRENCY`] is the number of them that are handled
/// at the same time, unless `max_workers` in the `options` setting is lower.
const GUESTS_MAX: usize = 500;
const CONCURRENCY: usize = 8;

/// How long the page waits for outcomes. The actions continue afterwards.
const OUTCOME_WAIT: Duration = Duration::from_secs(20);

/// The pause between two long polls of a task.
const FOLLOW_DELAY: Duration = Duration::from_millis(50);

pub(super) async fn preview_or_run_bulk_action(
    view: View,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    let value =
        |name: &str| fields.iter().find(|field| field.0 == name).map(|field| field.1.as_str());
    let Some(action) =
        Action::ALL.into_iter().find(|action| Some(action.as_str()) == value("action"))
    else {
        return view
            .render_error_page(&ApiError::new(ErrorCode::BadRequest, "there is no such action"));
    };
    let filter = value("q").unwrap_or_default();
    let ticked: BTreeSet<&str> =
        fields.iter().filter(|field| field.0 == "guest").map(|field| &*field.1).collect();
    // A form with an operation ID comes from the preview, which lists each guest explicitly. The
    // filter is then ignored, so a guest that has started to match it since is not affected.
    let operation = value("operation");
    let target =
        Target::of_guests(filter).ok().filter(|_| value("all").is_some() && operation.is_none());
    let mut guests = view.visible_items(ListGuests::default()).await;
    guests.retain(|guest| {
        target
            .as_ref()
            .map_or_else(|| ticked.contains(&*guest_form_value(guest)), |it| it.matches(guest))
    });
    let back = guest_list_url(filter);
    match operation {
        Some(operation) if guests.len() <= GUESTS_MAX => {
            let missing = ticked.len().saturating_sub(guests.len());
            run_and_render_outcomes(&view, action, (&guests, missing), operation, &back).await
        }
        _ => render_bulk_preview(&view, action, guests, filter),
    }
}

fn render_bulk_preview(view: &View, action: Action, guests: Vec<Guest>, filter: &str) -> Response {
    let labels = &view.messages().guests;
    let mut chosen = Vec::new();
    let mut left = Vec::new();
    for guest in guests {
        let need = if guest.age_s.is_some() {
            PowerRequirement::Engine
        } else {
            action.requirement(guest.engine, guest.kind, guest.state)
        };
        match (view.denial_reason(Verb::POWER.on(guest.resource())), need) {
            (None, PowerRequirement::Engine) => chosen.push(guest),
            (None, PowerRequirement::Nothing) => left.push((guest, html! { (labels.as_wanted) })),
            (None, PowerRequirement::Impossible(why)) => {
                left.push((guest, html! { span { (view.render_message(why)) } }))
            }
            (Some(why), _) => left.push((guest, html! { span { (view.render_message(&why)) } })),
        }
    }
    let title = (labels.do_to)(action_label(view, action), chosen.len());
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if chosen.len() > GUESTS_MAX { (render_validation_error(&(labels.too_many)(GUESTS_MAX))) }
            @else if chosen.is_empty() && left.is_empty() { (render_validation_error(labels.none_chosen)) }
            form.panel method="post" action=(PATH) {
                @let is_ready = (1..=GUESTS_MAX).contains(&chosen.len());
                @if is_ready {
                    (render_guest_table(view, chosen.iter(), false))
                    @for guest in &chosen { input type="hidden" name="guest" value=(guest_form_value(guest)); }
                    input type="hidden" name="q" value=(filter);
                    input type="hidden" name="operation" value=(new_operation_id());
                }
                div.foot {
                    @if is_ready {
                        button.btn.primary.danger[action == Action::Kill] name="action" value=(action) { (title) }
                    }
                    a.btn href=(guest_list_url(filter)) autofocus { (view.messages().shell.cancel) }
                }
            }
            @if !left.is_empty() {
                section.panel {
                    header { h2 { (labels.left_out) } span.age { ((labels.count)(left.len())) } }
                    table.cards { tbody { @for (guest, why) in left.iter().take(GUESTS_MAX) { tr { td.lead-c { (guest.full_name()) } td { (why) } } } } }
                }
            }
        }
    };
    view.page_with_sidebar(&title, TOPIC, None, &content)
}

async fn run_and_render_outcomes(
    view: &View,
    action: Action,
    (guests, missing): (&[Guest], usize),
    operation: &str,
    back: &str,
) -> Response {
    let labels = &view.messages().guests;
    let outcomes = run_power_action(view, action, guests, operation, OUTCOME_WAIT).await;
    let title = (labels.do_to)(action_label(view, action), guests.len());
    let content = html! {
        header.head { h1 { (title) } div.acts { a.btn href=(back) { (labels.back) } } }
        @if missing > 0 { (render_validation_error(&(labels.missing)(missing))) }
        section.panel #outcomes {
            table.cards {
                thead { tr { th { (labels.guest) } th colspan="2" { (labels.outcome) } } }
                tbody {
                    @for (at, guest) in guests.iter().enumerate() {
                        tr {
                            td.lead-c { a href=(guest_url(guest)) { b { (guest.full_name()) } } }
                            @match outcomes.get(&at) {
                                Some(Ok(powered)) => { td { span.s.pass { (labels.done) } } td { (view.render_message(&powered.message)) } }
                                Some(Err(error)) => {
                                    td { span.s.fail { (labels.failed) } }
                                    td { (view.render_message(&error.message)) " " (view.render_message(error.hint.as_deref().unwrap_or_default())) }
                                }
                                None => td colspan="2" { span.s.wrap.turning { (labels.goes_on) } },
                            }
                        }
                    }
                }
            }
        }
    };
    view.page_with_sidebar(&title, TOPIC, None, &content)
}

/// Returns a random operation ID, which makes resubmitting a form idempotent.
pub(super) fn new_operation_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}

/// Runs an action on these guests. Returns the outcomes that arrive in time, keyed by index in
/// `guests`.
pub(super) async fn run_power_action(
    view: &View,
    action: Action,
    guests: &[Guest],
    operation: &str,
    wait_max: Duration,
) -> BTreeMap<usize, ApiResult<Powered>> {
    let ask = |(at, guest): (usize, &Guest)| {
        let node = guest.node_id.clone();
        let engine = guest.engine;
        let key = guest.key.clone();
        let operation = Some(operation.to_owned());
        let request = PowerGuest { node, engine, key, action, timeout: None, operation };
        let agent = view.agent.clone();
        let caller = view.authorized_caller(false);
        let pending = async move { run_as_task(&agent, &*caller?, request).await };
        async move { (at, pending.await) }
    };
    let pending: Vec<_> = guests.iter().enumerate().map(ask).collect();
    let (sender, mut ended) = mpsc::channel(guests.len().max(1));
    let report = move |outcome| {
        // Sending fails if the page stopped waiting for outcomes, which is harmless.
        let _ = sender.try_send(outcome);
        async {}
    };
    let limit = view.options.get("max_workers").and_then(serde_json::Value::as_u64);
    let concurrency = limit.map_or(CONCURRENCY, |it| it.clamp(1, CONCURRENCY as u64) as usize);
    spawn(stream::iter(pending).buffer_unordered(concurrency).for_each(report));
    let deadline = Instant::now() + wait_max;
    let mut outcomes = BTreeMap::new();
    while let Ok(Some((at, outcome))) = timeout_at(deadline, ended.recv()).await {
        outcomes.insert(at, outcome);
    }
    outcomes
}

/// Starts an action as a task, and follows it. If its node is too old for that, or the task cannot be
/// followed, one request waits instead. The operation ID keeps the action from running twice.
async fn run_as_task(agent: &Agent, caller: &Caller, request: PowerGuest) -> ApiResult<Powered> {
    match agent.serve_form(caller, StartPowerTask::from(request.clone())).await {
        Ok(started) => {
            while let Ok(details) =
                agent.serve_form(caller, FollowTask::until_end(&started.task)).await
            {
                match details.outcome() {
                    Some(outcome) => return outcome,
                    None if details.task.record.status == TaskStatus::Running => {
                        sleep(FOLLOW_DELAY).await
                    }
                    None => break,
                }
            }
        }
        Err(error) if error.code == ErrorCode::NotFound => {}
        Err(error) => return Err(error),
    }
    agent.serve_form(caller, request).await
}
