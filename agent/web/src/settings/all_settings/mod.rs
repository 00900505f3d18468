//! Pages that act on all settings at once: import, rollback, and checks of replication and history.

mod checks;
mod import;
mod rollback;

use axum::Router;
use axum::response::Response;
use axum::routing::get;
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::settings::Fields;
use peerage_server::api::Agent;

use crate::menu::Page;
use crate::page::{render_panel, with_error_status};
use crate::view::View;
use crate::widgets::value::format_inline;

/// Maximum number of documents in a preview. `FIELDS_CHARS_MAX` limits the characters of each.
const PREVIEW_DOCUMENTS_MAX: usize = 500;
const FIELDS_CHARS_MAX: usize = 400;

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route(import::PATH, get(import::show_import_form).post(import::preview_or_import))
        .route(
            rollback::PATH,
            get(rollback::show_rollback_form).post(rollback::preview_or_roll_back),
        )
        .route(checks::PATH, get(checks::show_checks).post(checks::verify_signatures))
}

/// Renders the panel with links to import, export, roll back and verify the settings.
pub(crate) fn render_links_panel(view: &View) -> Markup {
    let labels = &view.messages().all_settings;
    html! {
        section.panel {
            header { h2 { (labels.title) } }
            div.foot {
                a.btn href=(import::PATH) { (labels.import) }
                a.btn href="/api/v1/settings" download="settings.json" { (labels.export) }
                a.btn href=(rollback::PATH) { (labels.earlier) }
                a.btn href=(checks::PATH) { (labels.check) }
            }
        }
    }
}

/// Renders the common layout of the import, rollback and verification pages.
fn render_all_settings_page(
    view: &View,
    title: &str,
    error: Option<&ApiError>,
    panels: &Markup,
) -> Response {
    let content = html! {
        p.crumb {
            a href="/" { (view.cluster_name()) }
            a href=(Page::Settings.path()) { (view.messages().shell.settings) }
        }
        header.head { h1 { (title) } }
        div.stack { @if let Some(error) = error { (view.render_error(error)) } (panels) }
    };
    with_error_status(error, view.page_with_sidebar(title, "settings", None, &content))
}

/// What a write would do to one document.
struct Difference {
    path: String,
    before: Fields,
    after: Fields,
}

/// Renders the preview of a write to `count` documents: the differences in `shown`, followed by the
/// submit button.
fn render_write_preview(
    view: &View,
    shown: &[Difference],
    count: usize,
    button: &Markup,
) -> Markup {
    let labels = view.messages();
    html! {
        header { h2 { (labels.settings.would_change) } }
        div.body {
            @if count == 0 { p.soft { (labels.settings.unchanged) } }
            dl.diff {
                @for Difference { path, before, after } in shown {
                    dt { (path) }
                    dd {
                        @if !before.is_empty() { del { (format_inline(before, FIELDS_CHARS_MAX)) } }
                        @if !after.is_empty() { ins { (format_inline(after, FIELDS_CHARS_MAX)) } }
                    }
                }
            }
            @if count > shown.len() { p { ((labels.audit.more)(count - shown.len())) } }
        }
        @if count > 0 { div.foot { (button) } }
    }
}

/// Renders the result page of a write to `count` documents.
fn render_result_page(view: &View, title: &str, count: usize) -> Response {
    let heading = (view.messages().all_settings.written)(count);
    let panel = render_panel(&heading, &view.render_replication_status());
    render_all_settings_page(view, title, None, &panel)
}
