//! Pages that act on all settings at once: import, rollback, and checks of replication and history.

pub(super) mod checks;
pub(super) mod earlier;
pub(super) mod import;

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::settings::Fields;

use super::datacenter::Tab;
use super::page::{answering, wrong};
use super::value::in_line;
use super::view::View;

/// Maximum number of documents in a preview. `FIELDS_CHARS_MAX` limits the characters of each.
const SHOWN_MAX: usize = 500;
const FIELDS_CHARS_MAX: usize = 400;

/// Renders the panel that links to these pages.
pub(super) fn panel(view: &View) -> Markup {
    let words = &view.words().all_settings;
    html! {
        section.panel {
            header { h2 { (words.title) } }
            div.foot {
                a.btn href=(import::PATH) { (words.import) }
                a.btn href="/api/v1/settings" download="settings.json" { (words.export) }
                a.btn href=(earlier::PATH) { (words.earlier) }
                a.btn href=(checks::PATH) { (words.check) }
            }
        }
    }
}

/// Renders the common layout of these pages.
fn page(view: &View, title: &str, error: Option<&ApiError>, panels: &Markup) -> Response {
    let content = html! {
        p.crumb {
            a href="/" { (view.datacenter()) }
            a href=(Tab::Settings.path()) { (view.words().shell.settings) }
        }
        header.head { h1 { (title) } }
        div.stack { @if let Some(error) = error { (wrong(error)) } (panels) }
    };
    answering(error, view.framed(title, "settings", None, &content))
}

/// What a write would do to one document.
struct Difference {
    path: String,
    before: Fields,
    after: Fields,
}

/// Renders the first differences of a write to `count` documents, above its submit button.
fn preview(view: &View, first: &[Difference], count: usize, button: &Markup) -> Markup {
    let words = view.words();
    html! {
        header { h2 { (words.settings.would_change) } }
        div.body {
            @if count == 0 { p.soft { (words.settings.unchanged) } }
            dl.diff {
                @for Difference { path, before, after } in first {
                    dt { (path) }
                    dd {
                        @if !before.is_empty() { del { (in_line(before, FIELDS_CHARS_MAX)) } }
                        @if !after.is_empty() { ins { (in_line(after, FIELDS_CHARS_MAX)) } }
                    }
                }
            }
            @if count > first.len() { p { ((words.deeds.more)(count - first.len())) } }
        }
        @if count > 0 { div.foot { (button) } }
    }
}

/// Renders the result page of a write to `count` documents.
fn written(view: &View, title: &str, count: usize) -> Response {
    let heading = (view.words().all_settings.written)(count);
    page(view, title, None, &super::page::panel(&heading, &view.receipt()))
}
