//! Bulk power actions on guests: a preview, then the outcomes.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::Form;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::guests::{Action, Guest, ListGuests, PowerRequirement, Powered};
use peerage_api::pools::PooledGuest;
use peerage_api::target::Target;
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::Privilege;
use peerage_server::api::ApiResult;

use super::components::{
    Rows, TOPIC, action_label, guest_form_value, guest_list_url, render_guest_table,
};
use super::power_runner::{new_operation_id, run_power_action};
use crate::page::render_validation_error;
use crate::state::guest_url;
use crate::view::View;

pub(super) const PATH: &str = "/guests/power";

/// Maximum number of guests per bulk action.
const GUESTS_MAX: usize = 500;

/// How long the page waits for outcomes. The actions continue afterwards.
const OUTCOME_WAIT: Duration = Duration::from_secs(20);

pub(super) async fn preview_or_run_bulk_action(
    view: View,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    let action_name = field_value(&fields, "action");
    let Some(action) = Action::ALL.into_iter().find(|action| Some(action.as_str()) == action_name)
    else {
        let error = ApiError::new(ErrorCode::BadRequest, "there is no such action");
        return view.render_error_page(&error);
    };
    let filter = field_value(&fields, "q").unwrap_or_default();
    let ticked: BTreeSet<&str> = fields
        .iter()
        .filter(|(name, _)| name == "guest")
        .map(|(_, value)| value.as_str())
        .collect();

    // A form with an operation ID comes from the preview, which lists each guest explicitly. The
    // filter is then ignored, so a guest that has started to match it since is not affected.
    let operation = field_value(&fields, "operation");
    let selects_by_filter = field_value(&fields, "all").is_some() && operation.is_none();
    let target = if selects_by_filter { Target::of_guests(filter).ok() } else { None };
    let mut guests = view.visible_items(ListGuests::default()).await;
    let access = view.agent.sign_in().rights().policy().access;
    guests.retain(|guest| match &target {
        Some(target) => target.matches(&PooledGuest::new(guest, &access)),
        None => ticked.contains(guest_form_value(guest).as_str()),
    });

    let back = guest_list_url(filter);
    match operation {
        Some(operation) if guests.len() <= GUESTS_MAX => {
            let missing = ticked.len().saturating_sub(guests.len());
            run_and_render_outcomes(&view, action, &guests, missing, operation, &back).await
        }
        _ => render_bulk_preview(&view, action, guests, filter),
    }
}

/// Returns the value of the first form field with this name.
fn field_value<'f>(fields: &'f [(String, String)], name: &str) -> Option<&'f str> {
    let (_, value) = fields.iter().find(|(key, _)| key == name)?;
    Some(value.as_str())
}

/// Returns why a bulk action leaves a guest out, or `None` if the action applies to the guest.
fn reason_to_skip(view: &View, action: Action, guest: &Guest) -> Option<Markup> {
    if let Some(why) = view.denial_reason(Privilege::GuestPower.on(guest.resource())) {
        return Some(html! { span { (view.render_message(&why)) } });
    }
    // A stale state does not show whether the action is needed, so the action is tried.
    if guest.age_s.is_some() {
        return None;
    }
    match action.requirement(guest.engine, guest.kind, guest.state) {
        PowerRequirement::Engine => None,
        PowerRequirement::Nothing => Some(html! { (view.messages().guests.as_wanted) }),
        PowerRequirement::Impossible(why) => Some(html! { span { (view.render_message(why)) } }),
    }
}

fn render_bulk_preview(view: &View, action: Action, guests: Vec<Guest>, filter: &str) -> Response {
    let labels = &view.messages().guests;
    let mut chosen = Vec::new();
    let mut skipped = Vec::new();
    for guest in guests {
        match reason_to_skip(view, action, &guest) {
            Some(why) => skipped.push((guest, why)),
            None => chosen.push(guest),
        }
    }

    let title = (labels.do_to)(action_label(view, action), chosen.len());
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if chosen.len() > GUESTS_MAX {
                (render_validation_error(&(labels.too_many)(GUESTS_MAX)))
            } @else if chosen.is_empty() && skipped.is_empty() {
                (render_validation_error(labels.none_chosen))
            }
            form.panel method="post" action=(PATH) {
                @let is_ready = (1..=GUESTS_MAX).contains(&chosen.len());
                @if is_ready {
                    (render_guest_table(view, chosen.iter(), Rows::Plain))
                    @for guest in &chosen {
                        input type="hidden" name="guest" value=(guest_form_value(guest));
                    }
                    input type="hidden" name="q" value=(filter);
                    input type="hidden" name="operation" value=(new_operation_id());
                }
                div.foot {
                    @if is_ready {
                        button.btn.primary.danger[action == Action::Kill] name="action"
                            value=(action)
                        {
                            (title)
                        }
                    }
                    a.btn href=(guest_list_url(filter)) autofocus { (view.messages().shell.cancel) }
                }
            }
            @if !skipped.is_empty() { (render_skipped(view, &skipped)) }
        }
    };
    view.page_with_sidebar(&title, TOPIC, None, &content)
}

/// Renders the guests that the action leaves out, each with the reason.
fn render_skipped(view: &View, skipped: &[(Guest, Markup)]) -> Markup {
    let labels = &view.messages().guests;
    html! {
        section.panel {
            header { h2 { (labels.left_out) } span.age { ((labels.count)(skipped.len())) } }
            table.cards {
                tbody {
                    @for (guest, why) in skipped.iter().take(GUESTS_MAX) {
                        tr { td.lead-c { (guest.full_name()) } td { (why) } }
                    }
                }
            }
        }
    }
}

/// Runs the action and renders its outcomes. `missing` counts the selected guests that are no
/// longer listed, and `back` is the URL of the list.
async fn run_and_render_outcomes(
    view: &View,
    action: Action,
    guests: &[Guest],
    missing: usize,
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
                    @for (index, guest) in guests.iter().enumerate() {
                        tr {
                            td.lead-c { a href=(guest_url(guest)) { b { (guest.full_name()) } } }
                            (render_outcome_cells(view, outcomes.get(&index)))
                        }
                    }
                }
            }
        }
    };
    view.page_with_sidebar(&title, TOPIC, None, &content)
}

/// Renders the result for one guest. `None` means that the action is still running.
fn render_outcome_cells(view: &View, outcome: Option<&ApiResult<Powered>>) -> Markup {
    let labels = &view.messages().guests;
    html! {
        @match outcome {
            Some(Ok(powered)) => {
                td { span.s.pass { (labels.done) } }
                td { (view.render_message(&powered.message)) }
            }
            Some(Err(error)) => {
                td { span.s.fail { (labels.failed) } }
                td {
                    (view.render_message(&error.message))
                    " "
                    (view.render_message(error.hint.as_deref().unwrap_or_default()))
                }
            }
            None => td colspan="2" { span.s.wrap.turning { (labels.goes_on) } },
        }
    }
}
