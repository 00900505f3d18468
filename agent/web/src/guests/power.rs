//! Bulk power actions on guests: a preview, then the outcomes.

use std::time::Duration;

use axum::extract::Form;
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::ApiResult;
use peerage_api::guests::{Action, Guest, PowerRequirement, Powered};

use super::components::{
    Rows, Statistics, TOPIC, action_label, guest_list_url, render_guest_table,
};
use super::power_runner::run_power_action;
use super::selection::{GUESTS_MAX, Preview, SelectionForm};
use crate::page::render_validation_error;
use crate::state::{guest_url, is_template};
use crate::view::View;
use crate::widgets::input::bad_request;

pub(super) const PATH: &str = "/guests/power";

/// How long the page waits for outcomes. The actions continue afterwards.
const OUTCOME_WAIT: Duration = Duration::from_secs(20);

pub(super) async fn preview_or_run_bulk_action(
    view: View,
    Form(form): Form<SelectionForm>,
) -> Response {
    let action_name = form.value("action");
    let Some(action) = Action::ALL.into_iter().find(|action| action.as_str() == action_name) else {
        return view.render_error_page(&bad_request("there is no such action"));
    };
    let filter = form.value("q");
    let guests = form.load_guests(&view).await;

    let back = guest_list_url(filter);
    // Only the form of a preview has an operation ID, so it means that the user has confirmed.
    match form.operation() {
        Some(operation) if guests.len() <= GUESTS_MAX => {
            let missing = form.ticked().len().saturating_sub(guests.len());
            run_and_render_outcomes(&view, action, &guests, missing, operation, &back).await
        }
        _ => render_bulk_preview(&view, action, guests, filter).await,
    }
}

/// Returns why a bulk action leaves a guest out, or `None` if the action applies to the guest.
fn reason_to_skip(view: &View, action: Action, guest: &Guest) -> Option<Markup> {
    if let Some(why) = view.denial_reason(Privilege::GuestPower.on(guest.resource())) {
        return Some(html! { span { (view.render_message(&why)) } });
    }
    if is_template(guest) {
        return Some(html! { (view.messages().guests.is_template) });
    }
    if let Some(why) = view.offline_reason(guest) {
        return Some(html! { (why) });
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

async fn render_bulk_preview(
    view: &View,
    action: Action,
    guests: Vec<Guest>,
    filter: &str,
) -> Response {
    let preview = Preview::new(guests, |guest| reason_to_skip(view, action, guest));
    let statistics = Statistics::load(view, None).await;
    let title = (view.messages().guests.do_to)(action_label(view, action), preview.chosen.len());
    let is_ready = preview.is_ready();
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            (preview.render_error(view))
            form.panel method="post" action=(PATH) {
                @if is_ready {
                    (render_guest_table(view, preview.chosen.iter(), &statistics, Rows::Plain))
                    (preview.render_inputs(filter))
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
            (preview.render_skipped(view))
        }
    };
    view.page_with_sidebar(&title, TOPIC, None, &content)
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
