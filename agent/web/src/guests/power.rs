//! Bulk power actions on guests: a preview, then the outcomes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::extract::Form;
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use maud::html;
use peerage_api::guests::{Action, Guest, ListGuests, PowerGuest, PowerRequirement, Powered};
use peerage_api::target::Target;
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::Verb;
use peerage_server::api::ApiResult;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::components::{TOPIC, action_label, form_value, list_url, table};
use crate::page::{to_sentence, validation_notice, with_inline_code};
use crate::state::page_of_guest;
use crate::view::View;

pub(super) const PATH: &str = "/guests/power";

/// Maximum number of guests per bulk action. [`CONCURRENCY`] is the number of them that are handled
/// at the same time.
const GUESTS_MAX: usize = 500;
const CONCURRENCY: usize = 8;

/// How long the page waits for outcomes. The actions continue afterwards.
const OUTCOME_WAIT: Duration = Duration::from_secs(20);

pub(super) async fn act(view: View, Form(fields): Form<Vec<(String, String)>>) -> Response {
    let value =
        |name: &str| fields.iter().find(|field| field.0 == name).map(|field| field.1.as_str());
    let Some(action) =
        Action::ALL.into_iter().find(|action| Some(action.as_str()) == value("action"))
    else {
        return view.error_page(&ApiError::new(ErrorCode::BadRequest, "there is no such action"));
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
        target.as_ref().map_or_else(|| ticked.contains(&*form_value(guest)), |it| it.matches(guest))
    });
    let back = list_url(filter);
    match operation {
        Some(operation) if guests.len() <= GUESTS_MAX => {
            let missing = ticked.len().saturating_sub(guests.len());
            outcomes_page(&view, action, (&guests, missing), operation, &back).await
        }
        _ => preview(&view, action, guests, filter),
    }
}

fn preview(view: &View, action: Action, guests: Vec<Guest>, filter: &str) -> Response {
    let words = &view.messages().guests;
    let (mut chosen, mut left) = (Vec::new(), Vec::new());
    for guest in guests {
        let need = if guest.age_s.is_some() {
            PowerRequirement::Engine
        } else {
            action.need(guest.engine, guest.state)
        };
        match (view.denial_reason(Verb::POWER.on(guest.resource())), need) {
            (None, PowerRequirement::Engine) => chosen.push(guest),
            (None, PowerRequirement::Nothing) => left.push((guest, html! { (words.as_wanted) })),
            (None, PowerRequirement::Impossible(why)) => {
                left.push((guest, html! { span lang="en" { (to_sentence(why)) } }))
            }
            (Some(why), _) => left.push((guest, html! { span lang="en" { (to_sentence(&why)) } })),
        }
    }
    let title = (words.do_to)(action_label(view, action), chosen.len());
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if chosen.len() > GUESTS_MAX { (validation_notice(&(words.too_many)(GUESTS_MAX))) }
            @else if chosen.is_empty() && left.is_empty() { (validation_notice(words.none_chosen)) }
            form.panel method="post" action=(PATH) {
                @let is_ready = (1..=GUESTS_MAX).contains(&chosen.len());
                @if is_ready {
                    (table(view, chosen.iter(), false))
                    @for guest in &chosen { input type="hidden" name="guest" value=(form_value(guest)); }
                    input type="hidden" name="q" value=(filter);
                    input type="hidden" name="operation" value=(new_operation_id());
                }
                div.foot {
                    @if is_ready {
                        button.btn.primary.danger[action == Action::Kill] name="action" value=(action) { (title) }
                    }
                    a.btn href=(list_url(filter)) { (view.messages().shell.cancel) }
                }
            }
            @if !left.is_empty() {
                section.panel {
                    header { h2 { (words.left_out) } span.age { ((words.count)(left.len())) } }
                    table.cards { tbody { @for (guest, why) in left.iter().take(GUESTS_MAX) { tr { td.lead-c { (guest.full_name()) } td { (why) } } } } }
                }
            }
        }
    };
    view.page_with_sidebar(&title, TOPIC, None, &content)
}

async fn outcomes_page(
    view: &View,
    action: Action,
    (guests, missing): (&[Guest], usize),
    operation: &str,
    back: &str,
) -> Response {
    let (words, outcomes) =
        (&view.messages().guests, run_action(view, action, guests, operation, OUTCOME_WAIT).await);
    let title = (words.do_to)(action_label(view, action), guests.len());
    let content = html! {
        header.head { h1 { (title) } div.acts { a.btn href=(back) { (words.back) } } }
        @if missing > 0 { (validation_notice(&(words.missing)(missing))) }
        section.panel #outcomes {
            table.cards {
                thead { tr { th { (words.guest) } th colspan="2" { (words.outcome) } } }
                tbody {
                    @for (at, guest) in guests.iter().enumerate() {
                        tr {
                            td.lead-c { a href=(page_of_guest(guest)) { b { (guest.full_name()) } } }
                            @match outcomes.get(&at) {
                                Some(Ok(powered)) => { td { span.s.pass { (words.done) } } td lang="en" { (to_sentence(&powered.message)) } }
                                Some(Err(error)) => {
                                    td { span.s.fail { (words.failed) } }
                                    td lang="en" { (to_sentence(&error.message)) " " (with_inline_code(&error.hint.as_deref().map(to_sentence).unwrap_or_default())) }
                                }
                                None => td colspan="2" { span.s.wrap.turning { (words.goes_on) } },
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
pub(super) async fn run_action(
    view: &View,
    action: Action,
    guests: &[Guest],
    operation: &str,
    wait_max: Duration,
) -> BTreeMap<usize, ApiResult<Powered>> {
    let ask = |(at, guest): (usize, &Guest)| {
        let (node, engine, key) = (guest.node_id.clone(), guest.engine, guest.key.clone());
        let asked = view.call_detached(PowerGuest {
            node,
            engine,
            key,
            action,
            timeout: None,
            operation: Some(operation.to_owned()),
        });
        async move { (at, asked.await) }
    };
    let asked: Vec<_> = guests.iter().enumerate().map(ask).collect();
    let (sender, mut ended) = mpsc::channel(guests.len().max(1));
    let report = move |outcome| {
        // Sending fails if the page stopped waiting for outcomes, which is harmless.
        let _ = sender.try_send(outcome);
        async {}
    };
    tokio::spawn(stream::iter(asked).buffer_unordered(CONCURRENCY).for_each(report));
    let (deadline, mut outcomes) = (Instant::now() + wait_max, BTreeMap::new());
    while let Ok(Some((at, outcome))) = timeout_at(deadline, ended.recv()).await {
        outcomes.insert(at, outcome);
    }
    outcomes
}
