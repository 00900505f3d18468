//! The conflicts page: shows competing edits side by side and lets the user choose one.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::settings::{Conflict, Edit, ListConflicts, SettleConflict, WrittenChange};
use peerage_api::{ApiError, ErrorCode, values};
use peerage_model::access::{Area, Resource, Verb};
use peerage_server::api::{ApiResult, Lazy};
use serde::Deserialize;

use super::datacenter::Tab;
use super::page::{error_notice, with_error_status};
use super::settings::page_of;
use super::value::{format_inline, format_value, truncate};
use super::view::View;

/// Maximum number of conflicts shown. `VALUE_CHARS_MAX` limits the characters of a value.
const SHOWN_MAX: usize = 50;
const VALUE_CHARS_MAX: usize = 2000;

/// The value of the form's `take` field that means "use the typed value" instead of one of the
/// conflicting edits.
const OTHER: &str = "other";

pub(super) async fn show(view: View) -> Response {
    page(&view, None, &ConflictForm::default()).await
}

/// The form that resolves one conflict.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct ConflictForm {
    path: String,
    field: String,
    /// The stamp (change ID) of the edit that the user chose, or [`OTHER`] to use the typed value.
    take: String,
    value: String,
}

pub(super) async fn resolve(view: View, Form(choice): Form<ConflictForm>) -> Response {
    let settled = match to_request(&choice) {
        Ok(request) => view.call(request).await.map(drop),
        Err(error) => Err(error),
    };
    match settled {
        Ok(()) => Redirect::to(Tab::Conflicts.path()).into_response(),
        Err(error) => page(&view, Some(&error), &choice).await,
    }
}

/// Converts the form to a request. A typed value is valid only if no edit is selected.
fn to_request(choice: &ConflictForm) -> ApiResult<SettleConflict> {
    let ConflictForm { path, field, take, value } = choice.clone();
    let request = SettleConflict { path, field, ..SettleConflict::default() };
    let refused = |message: String| Err(ApiError::new(ErrorCode::BadRequest, message));
    match (take.as_str(), value.trim()) {
        ("", "") => {
            refused("nothing is chosen: choose one of the values, or type another".to_owned())
        }
        ("" | OTHER, _) => match values::parse_cli_value(&value) {
            Ok(value) => Ok(SettleConflict { value: Some(value), ..request }),
            Err(error) => refused(error.to_string()),
        },
        (_, "") => Ok(SettleConflict { take: Some(take), ..request }),
        _ => {
            refused("an edit is chosen, and another value is typed: choose one of them".to_owned())
        }
    }
}

async fn page(view: &View, error: Option<&ApiError>, choice: &ConflictForm) -> Response {
    let listed = view.call(ListConflicts {}).await;
    let (list, sight) = match listed.and_then(|list| Ok((list, view.visibility()?))) {
        Ok(found) => found,
        Err(error) => return view.error_page(&error),
    };
    let conflicts = list.into_iter().map(Lazy::make).filter(|conflict| sight.is_visible(conflict));
    let conflicts: Vec<Conflict> = conflicts.take(SHOWN_MAX).collect();
    let words = &view.messages().settings;
    let content = html! {
        @if let Some(error) = error { (error_notice(error)) }
        @if conflicts.is_empty() {
            section.panel.nil { h2 { (words.no_conflicts) } p { (words.no_conflicts_how) } }
        } @else {
            p.lead { (words.conflicts_lead) }
            div.stack { @for conflict in &conflicts { (conflict_panel(view, conflict, choice)) } }
        }
    };
    with_error_status(error, view.tab_page(Tab::Conflicts, &Markup::default(), &content).await)
}

fn conflict_panel(view: &View, conflict: &Conflict, choice: &ConflictForm) -> Markup {
    let words = &view.messages().settings;
    let Conflict { path, field, winner, losers } = conflict;
    let may_not = view.denied_notice(Verb::modify(Area::Settings).on(Resource::Setting(path)));
    let id = format!("{path} {field}");
    let typed = (choice.path == *path && choice.field == *field).then_some(&choice.value);
    html! {
        form.panel method="post" action=(Tab::Conflicts.path()) data-key=(id) {
            header { h2 { span.s.conflict { a href=(page_of(path)) { (path) } " · " (field) } } }
            div.body {
                input type="hidden" name="path" value=(path);
                input type="hidden" name="field" value=(field);
                div.sides {
                    (side_panel(view, winner, None, &id))
                    @for loser in losers { (side_panel(view, &loser.edit, Some(&loser.change), &id)) }
                }
                @if may_not.is_none() {
                    div.neither {
                        label.check { input type="radio" name="take" value=(OTHER); span { (words.neither) } }
                        input.mono name="value" value=[typed] aria-label=(words.value) spellcheck="false" autocomplete="off";
                    }
                }
            }
            div.foot {
                @match may_not {
                    Some(why) => (why),
                    None => { button.btn.primary { (words.settle) } span.why { (words.settle_means) } }
                }
            }
        }
    }
}

/// Renders one of the competing edits of a conflict. `change` is `None` for the winning edit, whose
/// value is currently in effect.
fn side_panel(view: &View, edit: &Edit, change: Option<&WrittenChange>, of: &str) -> Markup {
    let words = &view.messages().settings;
    let shows = change.is_none();
    let id = format!("{of} {}", edit.stamp);
    html! {
        section.side.shows[shows] {
            header {
                input type="radio" id=(id) name="take" value=(edit.stamp);
                label for=(id) { b { (if shows { words.shows_now } else { words.does_not_show }) } }
            }
            div.body {
                p.value {
                    @match &edit.value { Some(value) => (truncate(&format_value(value), VALUE_CHARS_MAX)), None => (words.taken_away) }
                }
                dl.kv {
                    dt { (words.who) } dd { (edit.actor) }
                    dt { (words.when) } dd { (view.time(&edit.at)) (view.messages().shell.comma) ((words.by_clock_of)(&edit.writer)) }
                    @if let Some(change) = change.filter(|change| change.set.len() > 1) {
                        dt { (words.along_with) } dd { code { (format_inline(&change.set, VALUE_CHARS_MAX)) } }
                    }
                }
            }
        }
    }
}
