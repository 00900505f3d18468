//! The pages of the settings, and here All Settings, which lists every document.
//!
//! `lists` has a page for each section. `editor` edits a document with the form of its schema, and
//! `document` edits one as raw fields. `change` and `trial` handle what follows a write.

mod all_settings;
mod apply_status;
mod approval;
pub(crate) mod change;
mod conflicts;
mod document;
mod editor;
mod history;
pub(crate) mod impact;
pub(crate) mod lists;
mod network;
mod replication_status;
mod reveal;
mod section;
pub(crate) mod trial;

use std::collections::{BTreeMap, BTreeSet};

use axum::Router;
use axum::extract::Query;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::settings::secrets::{
    BACKUP_SCHEDULE_PATH, ExposedSecret, ListExposed, USER_PATH_PREFIX,
};
use peerage_api::settings::{Conflict, Document, ListConflicts, ListDocuments};
use peerage_api::text::url_encoded;
use peerage_certs_proto::{ACCOUNTS, AUTHORITY};
use peerage_server::api::Agent;
use serde::Deserialize;
use tokio::task::yield_now;

use super::menu::Page;
use super::page::{redirect_home, render_field, render_warning, try_page, with_inline_code};
use super::view::View;
use crate::widgets::filter::Filter;
use crate::widgets::form::render_summary;
use crate::widgets::input::non_empty;
use crate::widgets::table::{Column, SortKey};
use crate::widgets::value::format_inline;

/// Maximum number of sections in the navigation.
const SECTIONS_MAX: usize = 24;

/// Maximum number of documents shown.
const SHOWN_MAX: usize = 500;

/// Maximum number of characters searched in a document's fields.
const SEARCHED_CHARS_MAX: usize = 4000;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SettingsListQuery {
    /// The filter expression from the search box.
    q: String,
    /// The section: the part of a path before the first `/`.
    section: String,
    /// A document to open.
    path: Option<String>,
}

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route("/settings", get(show_settings_list))
        .route(
            "/settings/{*path}",
            get(editor::show_document).post(document::preview_or_save_document),
        )
        .route("/add/{*section}", get(editor::show_new_form))
        .route("/edit/{*section}", get(editor::show_new_form).post(editor::review_or_save))
        .route(
            "/remove-document/{*path}",
            get(change::confirm_or_remove).post(change::confirm_or_remove),
        )
        .route("/revert/{*path}", post(change::handle_revert_form).get(redirect_home))
        .route("/undo/{*path}", post(change::undo_change).get(redirect_home))
        .route("/confirm/{*path}", post(trial::confirm_trial).get(redirect_home))
        .route("/approve/{*path}", post(approval::approve_destination).get(redirect_home))
        .route("/reveal/{*path}", post(reveal::reveal_secrets).get(redirect_home))
        .route("/history/{*path}", get(history::show_history))
        .route(
            "/apply-status/{*path}",
            get(apply_status::show_apply_status).post(apply_status::send_test_message),
        )
        .route("/conflicts", get(conflicts::show_conflicts).post(conflicts::resolve_conflict))
        .merge(all_settings::routes())
        .merge(lists::routes())
}

/// Returns the URL of a document's page.
pub(super) fn document_url(path: &str) -> String {
    format!("{}/{}", Page::Settings.path(), url_encoded(path, true))
}

/// Renders the breadcrumbs of a document's page.
pub(super) fn render_document_breadcrumbs(view: &View, path: &str) -> Markup {
    let section = section_of_path(path);
    let list = Page::listing(path).filter(|page| view.can_open(*page));
    html! {
        p.crumb {
            @let page = list.unwrap_or(Page::Settings);
            a href=(page.path()) { (page.label(view.language)) }
            @if list.is_none() { a href={ (page.path()) "?section=" (url_encoded(section, false)) } { (section) } }
        }
    }
}

/// Renders the Edit and Remove buttons of a document in a list, if the user may change it.
pub(super) fn render_row_buttons(view: &View, path: &str) -> Markup {
    let labels = &view.messages().lists;
    html! {
        @if view.can_modify_setting(path) {
            a.btn.quiet.s-btn href=(document_url(path)) aria-label={ (labels.edit) " " (path) } { (labels.edit) }
            a.btn.quiet.s-btn href={ "/remove-document/" (url_encoded(path, true)) } aria-label={ (labels.remove) " " (path) } { (labels.remove) }
        }
    }
}

/// Renders the mark beside a value that is in conflict, as a link to where it is resolved.
fn render_conflict_mark(view: &View) -> Markup {
    html! { " " a href=(Page::Conflicts.path()) { span.s.conflict { (view.messages().settings.in_conflict) } } }
}

impl View {
    /// Returns the conflicting fields that the user may see, as (document path, field) pairs.
    async fn list_conflicts(&self) -> impl Iterator<Item = (String, String)> {
        let conflicts = self.iter_visible(ListConflicts {}).await.into_iter().flatten();
        conflicts.map(|Conflict { path, field, .. }| (path, field))
    }

    /// Returns the conflicting fields of one document.
    pub(super) async fn conflicting_fields(&self, path: &str) -> Vec<String> {
        let conflicts = self.list_conflicts().await;
        conflicts.filter(|(document, _)| document == path).map(|(_, field)| field).collect()
    }
}

/// The documents that the user may see, narrowed down by a query.
#[derive(Default)]
struct Listing {
    total: usize,
    total_by_section: BTreeMap<String, usize>,
    matching: usize,
    /// The first [`SHOWN_MAX`] of the matching documents.
    shown: Vec<Document>,
}

impl Listing {
    /// Builds the documents one at a time and keeps only those shown, to bound memory.
    async fn load(view: &View, query: &SettingsListQuery) -> ApiResult<Self> {
        let filter = Filter::parse(&query.q, &[]);
        let request = ListDocuments { full: true, ..ListDocuments::default() };
        let mut listing = Self::default();
        for document in view.iter_visible(request).await? {
            let section = section_of_path(&document.path);
            let is_selected = query.section.is_empty() || section == query.section;
            listing.total += 1;
            *listing.total_by_section.entry(section.to_owned()).or_default() += 1;
            // Yield, so that a long list does not starve other tasks.
            yield_now().await;
            if is_selected && matches_filter(&filter, &document) {
                listing.matching += 1;
                if listing.shown.len() < SHOWN_MAX {
                    listing.shown.push(document);
                }
            }
        }
        Ok(listing)
    }
}

async fn show_settings_list(view: View, Query(query): Query<SettingsListQuery>) -> Response {
    if let Some(path) = query.path.as_deref().and_then(non_empty) {
        return Redirect::to(&document_url(&path)).into_response();
    }
    let Listing { total, total_by_section, matching, mut shown } =
        try_page!(view, Listing::load(&view, &query).await);
    view.sort_rows(&mut shown, |document, column| {
        let fields = document.meta.iter().flat_map(|meta| meta.values());
        match column {
            "changed" => fields.map(|field| SortKey::text(&field.stamp)).max(),
            _ => Some(SortKey::text(&document.path)),
        }
    });

    let labels = &view.messages().settings;
    let conflicts = Vec::from_iter(view.list_conflicts().await);
    let conflict_count = conflicts.len();
    let contested: BTreeSet<_> = conflicts.into_iter().map(|(path, _)| path).collect();
    let sees_all = view.is_allowed(Privilege::SettingsAudit.on(Resource::Path("/settings")));
    let may_add = view.is_allowed(Privilege::SettingsModify.on(Resource::Anywhere));
    let sees_any = sees_all || total > 0;
    let buttons = html! {
        a.btn href=(Page::Conflicts.path()) { (view.messages().shell.conflicts) @if conflict_count > 0 { span.n.rift { (conflict_count) } } }
        @if sees_any && may_add { a.btn.primary href="#path" { (view.messages().forms.add) } }
    };
    let facts = html! { li { ((labels.documents)(total)) } };
    let content = html! {
        @if total > 0 { (render_section_nav(&view, &query, &total_by_section, total)) }
        div.stack {
            (render_exposed_secrets_notice(&view).await)
            section.panel {
                @if total == 0 {
                    div.nil { h2 { (if sees_all { labels.none } else { labels.none_visible }) }
                        p { (labels.none_how) }
                    }
                } @else {
                    form.tools role="search" {
                        input type="hidden" name="section" value=(query.section);
                        div.query {
                            input type="search" name="q" value=(query.q) placeholder=(labels.filter)
                                aria-label=(labels.filter_label) spellcheck="false";
                        }
                        button.btn { (view.messages().nodes.apply) }
                        span role="status" { ((view.messages().nodes.matching)(matching, total)) }
                    }
                    @if shown.is_empty() { div.nil { h2 { (labels.none_fits) } } }
                    @else { (render_document_table(&view, &shown, &contested)) }
                    @if matching > shown.len() {
                        div.foot { span.why { ((labels.more)(matching - shown.len())) } }
                    }
                }
            }
            (render_new_document_form(&view))
            (all_settings::render_links_panel(&view))
        }
    };
    view.render_section_page(Page::Settings, &facts, &buttons, &content)
}

/// Renders a warning about secrets that former members still know.
async fn render_exposed_secrets_notice(view: &View) -> Markup {
    let labels = &view.messages().settings;
    let exposed: Vec<ExposedSecret> = view.visible_items(ListExposed {}).await;
    if exposed.is_empty() {
        return Markup::default();
    }
    render_warning(html! {
        p { b { ((labels.exposed)(exposed.len())) } " " (labels.exposed_means) }
        ul {
            @for ExposedSecret { path, field, known_to } in exposed.iter().take(SHOWN_MAX) {
                li {
                    a href=(rotation_url(path)) { (path) } " " code { (field) } ": "
                    @if known_to.is_empty() { (labels.known_to_none) }
                    @else { ((labels.known_to)(&known_to.join(", "))) }
                    @if let Some(remedy) = rotation_hint(view, path, field) { (labels.stop) " " (with_inline_code(&remedy)) }
                }
            }
        }
    })
}

/// Returns a hint with the command that replaces an exposed key of an ACME account or of the
/// internal CA. Returns `None` for other secrets.
fn rotation_hint(view: &View, path: &str, field: &str) -> Option<String> {
    let labels = &view.messages().certs;
    match path.strip_prefix(ACCOUNTS) {
        Some(name) => (field == "key").then(|| (labels.exposed_account)(name)),
        None => (path == AUTHORITY).then(|| labels.exposed_ca.to_owned()),
    }
}

/// Returns the URL of the page on which a secret can be replaced.
fn rotation_url(path: &str) -> String {
    match path {
        BACKUP_SCHEDULE_PATH => Page::Backup.path().to_owned(),
        AUTHORITY => "/ca".to_owned(),
        _ if path.starts_with(USER_PATH_PREFIX) => "/permissions".to_owned(),
        _ => document_url(path),
    }
}

/// Returns whether a document matches a filter, by its path and the start of its fields.
pub(super) fn matches_filter(filter: &Filter<'_>, document: &Document) -> bool {
    filter.matches_text(|| {
        format!("{} {}", document.path, format_inline(&document.fields, SEARCHED_CHARS_MAX))
    })
}

/// Returns the part of a path before the first `/`.
fn section_of_path(path: &str) -> &str {
    path.split('/').next().unwrap_or(path)
}

fn render_section_nav(
    view: &View,
    query: &SettingsListQuery,
    sections: &BTreeMap<String, usize>,
    total: usize,
) -> Markup {
    let labels = &view.messages().settings;
    html! {
        nav.sub aria-label=(view.messages().shell.settings) {
            a href=(Page::Settings.path()) aria-current=[query.section.is_empty().then_some("page")] {
                (labels.everything) " " small { (total) }
            }
            @for (section, count) in sections.iter().take(SECTIONS_MAX) {
                a href={ (Page::Settings.path()) "?section=" (url_encoded(section, false)) }
                    aria-current=[(*section == query.section).then_some("page")]
                { (section) " " small { (count) } }
            }
        }
    }
}

fn render_document_table(
    view: &View,
    documents: &[Document],
    contested: &BTreeSet<String>,
) -> Markup {
    let labels = &view.messages().settings;
    let columns = [
        Column::new("path", labels.document),
        Column::new("", labels.fields),
        Column::new("changed", labels.changed),
        Column::actions(view),
    ];
    html! {
        table.cards.rows {
            thead { tr { (view.render_headings(&columns)) } }
            tbody data-calm {
                @for document in documents {
                    @let latest = document.meta.iter().flat_map(|meta| meta.values());
                    @let latest = latest.max_by(|a, b| a.stamp.cmp(&b.stamp));
                    tr data-key=(document.path) {
                        td.lead-c {
                            a href=(document_url(&document.path)) { b { (document.path) } }
                            @if contested.contains(&document.path) { " " span.s.conflict { (labels.in_conflict) } }
                        }
                        td.break data-th=(labels.fields) {
                            (render_summary(view, &document.path, &document.fields, &[]))
                        }
                        td.soft data-th=(labels.changed) {
                            @if let Some(latest) = latest { ((labels.by_on)(&latest.actor, &latest.writer)) }
                        }
                        td.do { (render_row_buttons(view, &document.path)) }
                    }
                }
            }
        }
    }
}

fn render_new_document_form(view: &View) -> Markup {
    let labels = &view.messages().settings;
    let path = html! {
        input.mono #path name="path" required autocomplete="off" spellcheck="false" placeholder="apps/shop";
    };
    html! {
        form.panel action=(Page::Settings.path()) {
            header { h2 { (labels.new) } }
            @match view.render_denied_notice(Privilege::SettingsModify.on(Resource::Anywhere)) {
                Some(why) => { div.body { (why) } }
                None => {
                    div.body { (render_field("path", labels.path, labels.new_help, &path)) }
                    div.foot { button.btn { (labels.open) } }
                }
            }
        }
    }
}
