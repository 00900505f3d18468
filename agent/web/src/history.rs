//! The history page of a document: what each change wrote, and a preview of reverting to it.

use axum::extract::{Path, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::settings::{Fields, GetDocument, GetHistory, HistoryEntry};
use peerage_api::text::url_encoded;
use peerage_model::access::{Area, Resource, Verb};
use peerage_server::api::Lazy;
use serde::Deserialize;
use serde_json::Value;

use super::page::{error_notice, panel};
use super::settings::{crumbs, page_of};
use super::value::format_value;
use super::view::View;

/// Maximum number of changes listed, newest first.
const SHOWN_MAX: usize = 500;

/// The query parameters of the page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct HistoryQuery {
    /// The stamp (change ID) of the selected change. `None` selects the latest.
    at: Option<String>,
}

pub(super) async fn show(
    view: View,
    Path(path): Path<String>,
    Query(query): Query<HistoryQuery>,
) -> Response {
    let made = match view.call(GetHistory { path: path.clone() }).await {
        Ok(entries) => entries.into_iter().map(Lazy::make),
        Err(error) => return view.error_page(&error),
    };
    let words = &view.messages().settings;
    // Values may be large, so keep them only for the selected change.
    let (mut entries, mut chosen) = (Vec::new(), None);
    for mut entry in made.take(SHOWN_MAX) {
        if query.at.as_ref().is_none_or(|at| *at == entry.stamp) && chosen.is_none() {
            chosen = Some(entry.clone());
        }
        entry.set.values_mut().for_each(|value| *value = Value::Null);
        entries.push(entry);
    }
    let chosen = chosen.as_ref();
    let is_chosen = |entry: &HistoryEntry| chosen.is_some_and(|chosen| chosen.stamp == entry.stamp);
    let title = (words.history_of)(&path);
    let content = html! {
        (crumbs(&view, &path))
        header.head {
            div { h1 { (title) } }
            div.acts { a.btn href=(page_of(&path)) { (words.to_form) } }
        }
        div.grid {
            section.panel.w5 {
                header { h2 { (words.history) } span.soft { (words.newest_first) } }
                ol.line-up {
                    @for (index, entry) in entries.iter().enumerate() {
                        (entry_item(&view, &path, &entries[..index], entry, is_chosen(entry)))
                    }
                }
            }
            @if let Some(entry) = chosen {
                div.w7.stack { (change_panel(&view, entry)) (revert_panel(&view, &path, entry).await) }
            }
        }
    };
    view.page_with_sidebar(&title, "settings", None, &content)
}

/// Renders one history entry. `newer` holds the entries that came after it.
fn entry_item(
    view: &View,
    path: &str,
    newer: &[HistoryEntry],
    entry: &HistoryEntry,
    is_chosen: bool,
) -> Markup {
    let words = &view.messages().settings;
    let is_written_since = |field: &&String| {
        newer.iter().any(|later| later.set.contains_key(*field) || later.unset.contains(field))
    };
    let shows: Vec<&str> =
        entry.set.keys().filter(|field| !is_written_since(field)).map(String::as_str).collect();
    let tag = match shows.len() {
        0 => None,
        _ if !entry.current => None,
        all if all == entry.set.len() => Some(words.shows_now.to_owned()),
        _ => Some((words.still_shows)(&shows.join(", "))),
    };
    let way =
        format!("/history/{}?at={}", url_encoded(path, true), url_encoded(&entry.stamp, false));
    let fields: Vec<&str> = entry.set.keys().chain(&entry.unset).map(String::as_str).collect();
    html! {
        li.cur[is_chosen] data-key=(entry.stamp) aria-current=[is_chosen.then_some("true")] {
            a href=(way) { @if entry.removed { (words.removed) } @else { (fields.join(", ")) } }
            @if let Some(tag) = tag { " " span.tag { (tag) } }
            br;
            span.soft.small { (view.time(&entry.at)) (view.messages().shell.comma) ((words.by_on)(&entry.actor, &entry.writer)) }
        }
    }
}

fn change_panel(view: &View, entry: &HistoryEntry) -> Markup {
    let words = &view.messages().settings;
    panel(
        words.wrote,
        &html! {
            dl.kv {
                dt { (words.when) } dd { (view.time(&entry.at)) (view.messages().shell.comma) ((words.by_clock_of)(&entry.writer)) }
                dt { (words.who) } dd { (entry.actor) }
            }
            dl.diff {
                @for (field, value) in &entry.set { dt { (field) } dd { ins { (format_value(value)) } } }
                @for field in &entry.unset { dt { (field) } dd { del { (words.unset) } } }
            }
            @if entry.removed { p { (words.removed) } }
            @if !entry.left_out.is_empty() {
                p.soft { ((words.left_out)(&entry.left_out.join(", "))) }
            }
        },
    )
}

/// Renders a preview of reverting the document to its state after `entry`.
async fn revert_panel(view: &View, path: &str, entry: &HistoryEntry) -> Markup {
    let words = &view.messages().settings;
    let read = async |at: Option<String>| {
        let request = GetDocument { path: path.to_owned(), at, ..GetDocument::default() };
        view.call(request).await.map(|document| document.make().fields)
    };
    let then = match read(Some(entry.stamp.clone())).await {
        Ok(then) => then,
        Err(error) => return error_notice(&error),
    };
    let now = read(None).await.unwrap_or_default();
    if now == then {
        return Markup::default();
    }
    html! {
        section.panel {
            header { h2 { (words.as_then) } }
            div.body {
                (field_diff(&now, &then))
                @match view.denied_notice(Verb::modify(Area::Settings).on(Resource::Setting(path))) {
                    Some(why) => (why),
                    None => p.small.soft { (words.revert_means) },
                }
            }
            @if view.denial_reason(Verb::modify(Area::Settings).on(Resource::Setting(path))).is_none() {
                form.foot method="post" action={ "/revert/" (url_encoded(path, true)) } {
                    input type="hidden" name="stamp" value=(entry.stamp);
                    button.btn.primary { (words.revert) }
                }
            }
        }
    }
}

/// Renders the fields that differ, with their current and their restored values.
fn field_diff(now: &Fields, then: &Fields) -> Markup {
    let mut names: Vec<&String> = now.keys().chain(then.keys()).collect();
    names.sort();
    names.dedup();
    names.retain(|name| now.get(*name) != then.get(*name));
    html! {
        dl.diff {
            @for name in names {
                dt { (name) }
                dd {
                    @if let Some(value) = now.get(name) { del { (format_value(value)) } }
                    @if let Some(value) = then.get(name) { ins { (format_value(value)) } }
                }
            }
        }
    }
}
