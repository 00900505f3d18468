//! The history page of a document: what each change wrote, and a preview of reverting to it.

use axum::extract::{Path, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::settings::{Fields, GetDocument, GetHistory, HistoryEntry};
use peerage_api::text::url_encoded;
use peerage_server::api::Lazy;
use peerage_settings::Section;
use serde::Deserialize;
use serde_json::Value;

use super::{document_url, render_document_breadcrumbs};
use crate::page::{render_panel, try_page};
use crate::view::View;
use crate::widgets::form::{describe_value, field_label};
use crate::widgets::value::format_value;

/// Maximum number of changes listed, newest first.
const SHOWN_MAX: usize = 500;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct HistoryQuery {
    /// The stamp (change ID) of the selected change. `None` selects the latest.
    at: Option<String>,
}

pub(crate) async fn show_history(
    view: View,
    Path(path): Path<String>,
    Query(query): Query<HistoryQuery>,
) -> Response {
    let history = try_page!(view, view.call(GetHistory { path: path.clone() }).await);
    let labels = &view.messages().settings;
    // Values may be large, so keep them only for the selected change.
    let mut entries = Vec::new();
    let mut chosen = None;
    for mut entry in history.into_iter().map(Lazy::make).take(SHOWN_MAX) {
        if query.at.as_ref().is_none_or(|at| *at == entry.stamp) && chosen.is_none() {
            chosen = Some(entry.clone());
        }
        entry.set.values_mut().for_each(|value| *value = Value::Null);
        entries.push(entry);
    }
    let chosen = chosen.as_ref();
    let chosen_stamp = chosen.map(|chosen| &chosen.stamp);
    let title = (labels.history_of)(&path);
    let content = html! {
        (render_document_breadcrumbs(&view, &path))
        header.head {
            div { h1 { (title) } }
            div.acts { a.btn href=(document_url(&path)) { (labels.to_form) } }
        }
        div.grid {
            section.panel.w5 {
                header { h2 { (labels.history) } span.soft { (labels.newest_first) } }
                ol.line-up {
                    @for (index, entry) in entries.iter().enumerate() {
                        (render_history_entry(&view, &path, &entries[..index], entry, chosen_stamp == Some(&entry.stamp)))
                    }
                }
            }
            @if let Some(entry) = chosen {
                div.w7.stack { (render_change_panel(&view, &path, entry)) (render_revert_preview(&view, &path, entry).await) }
            }
        }
    };
    view.page_with_sidebar(&title, "settings", None, &content)
}

/// Renders one history entry. `newer` holds the entries that came after it.
fn render_history_entry(
    view: &View,
    path: &str,
    newer: &[HistoryEntry],
    entry: &HistoryEntry,
    is_chosen: bool,
) -> Markup {
    let labels = &view.messages().settings;
    let mut still_in_effect = Vec::new();
    for field in entry.set.keys() {
        if !newer.iter().any(|later| later.set.contains_key(field) || later.unset.contains(field)) {
            still_in_effect.push(label(view, path, field));
        }
    }
    let tag = match still_in_effect.len() {
        0 => None,
        _ if !entry.current => None,
        count if count == entry.set.len() => Some(labels.shows_now.to_owned()),
        _ => Some((labels.still_shows)(&still_in_effect.join(", "))),
    };
    let url =
        format!("/history/{}?at={}", url_encoded(path, true), url_encoded(&entry.stamp, false));
    let fields: Vec<&str> =
        entry.set.keys().chain(&entry.unset).map(|field| label(view, path, field)).collect();
    html! {
        li.cur[is_chosen] data-key=(entry.stamp) aria-current=[is_chosen.then_some("true")] {
            a href=(url) { @if entry.removed { (labels.removed) } @else { (fields.join(", ")) } }
            @if let Some(tag) = tag { " " span.tag { (tag) } }
            br;
            span.soft.small { (view.render_relative_time(&entry.at)) (view.messages().shell.comma) ((labels.by_on)(&entry.actor, &entry.writer)) }
        }
    }
}

fn render_change_panel(view: &View, path: &str, entry: &HistoryEntry) -> Markup {
    let labels = &view.messages().settings;
    let body = html! {
        dl.kv {
            dt { (labels.when) } dd { (view.render_relative_time(&entry.at)) (view.messages().shell.comma) ((labels.by_clock_of)(&entry.writer)) }
            dt { (labels.who) } dd { (entry.actor) }
        }
        dl.diff {
            @for (field, value) in &entry.set { dt { (label(view, path, field)) } dd { ins { (describe(view, path, field, value)) } } }
            @for field in &entry.unset { dt { (label(view, path, field)) } dd { del { (labels.unset) } } }
        }
        @if entry.removed { p { (labels.removed) } }
        @if !entry.left_out.is_empty() {
            p.soft { ((labels.left_out)(&entry.left_out.join(", "))) }
        }
    };
    render_panel(labels.wrote, &body)
}

/// Renders a preview of reverting the document to its state after `entry`.
async fn render_revert_preview(view: &View, path: &str, entry: &HistoryEntry) -> Markup {
    let labels = &view.messages().settings;
    let restored = match fetch_fields(view, path, Some(entry.stamp.clone())).await {
        Ok(restored) => restored,
        Err(error) => return view.render_error(&error),
    };
    let current = fetch_fields(view, path, None).await.unwrap_or_default();
    if current == restored {
        return Markup::default();
    }
    html! {
        section.panel {
            header { h2 { (labels.as_then) } }
            div.body {
                (render_field_diff(view, path, &current, &restored))
                @match view.render_denied_notice(Privilege::SettingsModify.on(Resource::Setting(path))) {
                    Some(why) => (why),
                    None => p.small.soft { (labels.revert_means) },
                }
            }
            @if view.can_modify_setting(path) {
                form.foot method="post" action={ "/revert/" (url_encoded(path, true)) } {
                    input type="hidden" name="stamp" value=(entry.stamp);
                    button.btn.primary { (labels.revert) }
                }
            }
        }
    }
}

async fn fetch_fields(view: &View, path: &str, at: Option<String>) -> ApiResult<Fields> {
    let request = GetDocument { path: path.to_owned(), at, ..GetDocument::default() };
    view.call(request).await.map(|document| document.make().fields)
}

/// Renders the fields that differ, with their current and their restored values.
fn render_field_diff(view: &View, path: &str, current: &Fields, restored: &Fields) -> Markup {
    let mut names: Vec<&String> = current.keys().chain(restored.keys()).collect();
    names.sort();
    names.dedup();
    names.retain(|name| current.get(*name) != restored.get(*name));
    html! {
        dl.diff {
            @for name in names {
                dt { (label(view, path, name)) }
                dd {
                    @if let Some(value) = current.get(name) { del { (describe(view, path, name, value)) } }
                    @if let Some(value) = restored.get(name) { ins { (describe(view, path, name, value)) } }
                }
            }
        }
    }
}

fn label<'f>(view: &View, path: &str, field: &'f str) -> &'f str {
    field_label(view, Section::of(path), None, field)
}

/// Describes a value. That of a document without a schema keeps its exact type.
fn describe(view: &View, path: &str, field: &str, value: &Value) -> String {
    let Some(section) = Section::of(path) else { return format_value(value) };
    describe_value(view, Some(section), field, value)
}
