//! The conflicts page: shows competing edits side by side and lets the user choose one.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::settings::impact::concerns_vms;
use peerage_api::settings::{Conflict, Edit, ListConflicts, SettleConflict, WrittenChange};
use peerage_api::{ApiError, ApiResult, values};
use serde::Deserialize;

use super::change::redirect_after_write;
use super::document_url;
use crate::menu::Page;
use crate::page::{try_page, with_error_status};
use crate::view::View;
use crate::widgets::input::bad_request;
use crate::widgets::value::{format_inline, format_value, truncate};

/// Maximum number of conflicts shown.
const SHOWN_MAX: usize = 50;

/// Maximum number of characters shown of a value.
const VALUE_CHARS_MAX: usize = 2000;

/// The value of the form's `take` field that means "use the typed value" instead of one of the
/// conflicting edits.
const OTHER: &str = "other";

pub(crate) async fn show_conflicts(view: View) -> Response {
    render_conflicts_page(&view, None, &ConflictForm::default()).await
}

/// The form that resolves one conflict.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ConflictForm {
    path: String,
    field: String,
    /// The stamp (change ID) of the edit that the user chose, or [`OTHER`] to use the typed value.
    take: String,
    value: String,
}

pub(crate) async fn resolve_conflict(view: View, Form(choice): Form<ConflictForm>) -> Response {
    let settled = match to_resolve_request(&choice) {
        Ok(request) => view.call(request).await,
        Err(error) => Err(error),
    };
    match settled {
        // The confirmation of a write names the VMs that it affects.
        Ok(written) if concerns_vms(&written.path) => {
            redirect_after_write(&view, &written.path, &written)
        }
        Ok(_) => Redirect::to(Page::Conflicts.path()).into_response(),
        Err(error) => render_conflicts_page(&view, Some(&error), &choice).await,
    }
}

/// Converts the form to a request. A typed value is valid only if no edit is selected.
fn to_resolve_request(choice: &ConflictForm) -> ApiResult<SettleConflict> {
    let ConflictForm { path, field, take, value } = choice.clone();
    let request = SettleConflict { path, field, ..SettleConflict::default() };
    match (take.as_str(), value.trim()) {
        ("", "") => Err(bad_request("select one of the values, or enter a new one")),
        ("" | OTHER, _) => match values::parse_cli_value(&value) {
            Ok(value) => Ok(SettleConflict { value: Some(value), ..request }),
            Err(error) => Err(bad_request(error)),
        },
        (_, "") => Ok(SettleConflict { take: Some(take), ..request }),
        _ => Err(bad_request(
            "you selected an existing value and also entered a new one: choose one",
        )),
    }
}

async fn render_conflicts_page(
    view: &View,
    error: Option<&ApiError>,
    choice: &ConflictForm,
) -> Response {
    let conflicts = try_page!(view, view.iter_visible(ListConflicts {}).await);
    let conflicts: Vec<Conflict> = conflicts.take(SHOWN_MAX).collect();
    let labels = &view.messages().settings;
    let content = html! {
        @if let Some(error) = error { (view.render_error(error)) }
        @if conflicts.is_empty() {
            section.panel.nil { h2 { (labels.no_conflicts) } p { (labels.no_conflicts_how) } }
        } @else {
            p.lead { (labels.conflicts_lead) }
            div.stack { @for conflict in &conflicts { (render_conflict_panel(view, conflict, choice)) } }
        }
    };
    let response =
        view.render_section_page(Page::Conflicts, &Markup::default(), &Markup::default(), &content);
    with_error_status(error, response)
}

fn render_conflict_panel(view: &View, conflict: &Conflict, choice: &ConflictForm) -> Markup {
    let labels = &view.messages().settings;
    let Conflict { path, field, winner, losers } = conflict;
    let denial = view.render_denied_notice(Privilege::SettingsModify.on(Resource::Setting(path)));
    let id = format!("{path} {field}");
    let typed = (choice.path == *path && choice.field == *field).then_some(&choice.value);
    html! {
        form.panel method="post" action=(Page::Conflicts.path()) data-key=(id) {
            header { h2 { span.s.conflict { a href=(document_url(path)) { (path) } " · " (field) } } }
            div.body {
                input type="hidden" name="path" value=(path);
                input type="hidden" name="field" value=(field);
                div.sides {
                    (render_competing_edit(view, winner, None, &id))
                    @for loser in losers { (render_competing_edit(view, &loser.edit, Some(&loser.change), &id)) }
                }
                @if denial.is_none() {
                    div.neither {
                        label.check { input type="radio" name="take" value=(OTHER); span { (labels.neither) } }
                        input.mono name="value" value=[typed] aria-label=(labels.value) spellcheck="false" autocomplete="off";
                    }
                }
            }
            div.foot {
                @match denial {
                    Some(why) => (why),
                    None => { button.btn.primary { (labels.settle) } span.why { (labels.settle_means) } }
                }
            }
        }
    }
}

/// Renders one of the competing edits of a conflict. `change` is `None` for the winning edit, whose
/// value is currently in effect.
fn render_competing_edit(
    view: &View,
    edit: &Edit,
    change: Option<&WrittenChange>,
    conflict_id: &str,
) -> Markup {
    let labels = &view.messages().settings;
    let is_winner = change.is_none();
    let id = format!("{conflict_id} {}", edit.stamp);
    html! {
        section.side.shows[is_winner] {
            header {
                input type="radio" id=(id) name="take" value=(edit.stamp);
                label for=(id) { b { (if is_winner { labels.shows_now } else { labels.does_not_show }) } }
            }
            div.body {
                p.value {
                    @match &edit.value { Some(value) => (truncate(&format_value(value), VALUE_CHARS_MAX)), None => (labels.taken_away) }
                }
                dl.kv {
                    dt { (labels.who) } dd { (edit.actor) }
                    dt { (labels.when) } dd { (view.render_relative_time(&edit.at)) (view.messages().shell.comma) ((labels.by_clock_of)(&edit.writer)) }
                    @if let Some(change) = change.filter(|change| change.set.len() > 1) {
                        dt { (labels.along_with) } dd { code { (format_inline(&change.set, VALUE_CHARS_MAX)) } }
                    }
                }
            }
        }
    }
}
