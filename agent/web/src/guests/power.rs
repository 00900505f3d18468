//! Bulk power actions on guests: a preview, then the outcomes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::extract::Form;
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use maud::html;
use peerage_api::guests::{Action, Guest, ListGuests, Need, PowerGuest, Powered};
use peerage_api::target::Target;
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::Verb;
use peerage_server::api::Answer;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::parts::{TOPIC, action_word, list_of, table, value_of};
use crate::page::{amiss, coded, sentence};
use crate::state::page_of_guest;
use crate::view::View;

pub(super) const PATH: &str = "/guests/power";

/// Maximum number of guests per bulk action. `AT_ONCE` limits the concurrency.
const GUESTS_MAX: usize = 500;
const AT_ONCE: usize = 8;

/// How long the page waits for outcomes. The actions continue afterwards.
const PATIENCE: Duration = Duration::from_secs(20);

pub(super) async fn act(view: View, Form(fields): Form<Vec<(String, String)>>) -> Response {
    let value =
        |name: &str| fields.iter().find(|field| field.0 == name).map(|field| field.1.as_str());
    let Some(action) =
        Action::ALL.into_iter().find(|action| Some(action.word()) == value("action"))
    else {
        return view.failed(&ApiError::new(ErrorCode::BadRequest, "there is no such action"));
    };
    let filter = value("q").unwrap_or_default();
    let ticked: BTreeSet<&str> =
        fields.iter().filter(|field| field.0 == "guest").map(|field| &*field.1).collect();
    // The preview lists each guest explicitly, so a guest that starts to match the filter later is
    // not affected.
    let operation = value("operation");
    let target =
        Target::of_guests(filter).ok().filter(|_| value("all").is_some() && operation.is_none());
    let mut guests = view.listed(ListGuests::default()).await;
    guests.retain(|guest| {
        target.as_ref().map_or_else(|| ticked.contains(&*value_of(guest)), |it| it.picks(guest))
    });
    let back = list_of(filter);
    match operation {
        Some(operation) if guests.len() <= GUESTS_MAX => {
            let missing = ticked.len().saturating_sub(guests.len());
            outcomes(&view, action, (&guests, missing), operation, &back).await
        }
        _ => preview(&view, action, guests, filter),
    }
}

fn preview(view: &View, action: Action, guests: Vec<Guest>, filter: &str) -> Response {
    let words = &view.words().guests;
    let (mut chosen, mut left) = (Vec::new(), Vec::new());
    for guest in guests {
        let need = if guest.age_s.is_some() {
            Need::Engine
        } else {
            action.need(guest.engine, guest.state)
        };
        match (view.why_not(Verb::POWER.on(guest.resource())), need) {
            (None, Need::Engine) => chosen.push(guest),
            (None, Need::Nothing) => left.push((guest, html! { (words.as_wanted) })),
            (None, Need::Impossible(why)) => {
                left.push((guest, html! { span lang="en" { (sentence(why)) } }))
            }
            (Some(why), _) => left.push((guest, html! { span lang="en" { (sentence(&why)) } })),
        }
    }
    let title = (words.do_to)(action_word(view, action), chosen.len());
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if chosen.len() > GUESTS_MAX { (amiss(&(words.too_many)(GUESTS_MAX))) }
            @else if chosen.is_empty() && left.is_empty() { (amiss(words.none_chosen)) }
            form.panel method="post" action=(PATH) {
                @let is_ready = (1..=GUESTS_MAX).contains(&chosen.len());
                @if is_ready {
                    (table(view, chosen.iter(), false))
                    @for guest in &chosen { input type="hidden" name="guest" value=(value_of(guest)); }
                    input type="hidden" name="q" value=(filter);
                    input type="hidden" name="operation" value=(new_id());
                }
                div.foot {
                    @if is_ready {
                        button.btn.primary.danger[action == Action::Kill] name="action" value=(action) { (title) }
                    }
                    a.btn href=(list_of(filter)) { (view.words().shell.cancel) }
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
    view.framed(&title, TOPIC, None, &content)
}

async fn outcomes(
    view: &View,
    action: Action,
    (guests, missing): (&[Guest], usize),
    operation: &str,
    back: &str,
) -> Response {
    let (words, outcomes) =
        (&view.words().guests, carry_out(view, action, guests, operation, PATIENCE).await);
    let title = (words.do_to)(action_word(view, action), guests.len());
    let content = html! {
        header.head { h1 { (title) } div.acts { a.btn href=(back) { (words.back) } } }
        @if missing > 0 { (amiss(&(words.missing)(missing))) }
        section.panel #outcomes {
            table.cards {
                thead { tr { th { (words.guest) } th colspan="2" { (words.outcome) } } }
                tbody {
                    @for (at, guest) in guests.iter().enumerate() {
                        tr {
                            td.lead-c { a href=(page_of_guest(guest)) { b { (guest.full_name()) } } }
                            @match outcomes.get(&at) {
                                Some(Ok(powered)) => { td { span.s.pass { (words.done) } } td lang="en" { (sentence(&powered.message)) } }
                                Some(Err(error)) => {
                                    td { span.s.fail { (words.failed) } }
                                    td lang="en" { (sentence(&error.message)) " " (coded(&error.hint.as_deref().map(sentence).unwrap_or_default())) }
                                }
                                None => td colspan="2" { span.s.wrap.turning { (words.goes_on) } },
                            }
                        }
                    }
                }
            }
        }
    };
    view.framed(&title, TOPIC, None, &content)
}

/// Returns a random operation ID, which makes resubmitting a form idempotent.
pub(super) fn new_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}

/// Runs an action on these guests. Returns the outcomes that arrive in time, keyed by index in
/// `guests`.
pub(super) async fn carry_out(
    view: &View,
    action: Action,
    guests: &[Guest],
    operation: &str,
    patience: Duration,
) -> BTreeMap<usize, Answer<Powered>> {
    let ask = |(at, guest): (usize, &Guest)| {
        let (node, engine, key) = (guest.node_id.clone(), guest.engine, guest.key.clone());
        let asked = view.asked(PowerGuest {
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
    let tell = move |outcome| {
        // The page may have been sent already.
        let _ = sender.try_send(outcome);
        async {}
    };
    tokio::spawn(stream::iter(asked).buffer_unordered(AT_ONCE).for_each(tell));
    let (deadline, mut outcomes) = (Instant::now() + patience, BTreeMap::new());
    while let Ok(Some((at, outcome))) = timeout_at(deadline, ended.recv()).await {
        outcomes.insert(at, outcome);
    }
    outcomes
}
