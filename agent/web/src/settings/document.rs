//! The page of a document without a schema: its raw fields as a form, and a preview of changes.
//!
//! Only fields that were changed in the form are written, so a concurrent edit of another field is
//! preserved.

use std::collections::BTreeSet;

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::settings::{Fields, SetFields, StampedDocument};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ApiResult, ErrorCode, Span};
use peerage_crdt::Field;
use peerage_settings::{Section, TYPE, is_secret};
use peerage_types::sealing::is_sealed;

use super::change::{fetch_document, redirect_after_write, render_write_confirmation};
use super::lists::nodes_failing_trial;
use super::section::{self, format_field, parse_form_value};
use super::trial::{TRY_SECONDS, render_trial_notice};
use super::{document_url, render_document_breadcrumbs};
use crate::menu::Page;
use crate::page::{render_panel, try_page, with_error_status};
use crate::view::View;
use crate::widgets::form::{describe_value, field_label};
use crate::widgets::input::bad_request;
use crate::widgets::value::{HIDDEN, format_value, truncate};

/// Number of blank rows for new fields.
const BLANK_ROWS: usize = 8;

/// Length in characters above which a value gets a textarea.
const LONG_CHARS: usize = 60;

/// Maximum number of fields of a document that can be edited in a form. [`VALUES_BYTES_MAX`] limits
/// the total size of its values; it is low because a browser sends each value twice and
/// percent-encoding can triple the size.
const ROWS_MAX: usize = 500;
const VALUES_BYTES_MAX: usize = 256 * 1024;

/// Renders a document as it is stored.
pub(crate) async fn render_stored_document(
    view: &View,
    path: &str,
    document: Option<&StampedDocument>,
) -> Response {
    let fields = document.iter().flat_map(|document| &document.fields);
    let rows = Vec::from_iter(fields.map(|(field, value)| {
        let text = format_field(path, field, value);
        Row { field: field.clone(), original: Some(text.clone()), value: text }
    }));
    RawForm { view, path, document, rows: &rows }.render(None, &Markup::default()).await
}

/// One row of the form.
#[derive(Debug, Default, Clone)]
struct Row {
    field: String,
    /// The value when the page was rendered. `None` for a new field.
    original: Option<String>,
    value: String,
}

impl Row {
    fn is_changed(&self) -> bool {
        self.original_value() != self.value
    }

    fn original_value(&self) -> &str {
        self.original.as_deref().unwrap_or_default()
    }

    /// Returns whether this is an untouched blank row.
    fn is_blank(&self) -> bool {
        self.original.is_none() && self.field.is_empty() && self.value.is_empty()
    }
}

/// Parses a submitted form into its rows and the names of its other inputs, such as the button.
/// A row is a `field` input, followed by `was` unless the field is new, and by `value`.
fn parse_rows(fields: Vec<(String, String)>) -> (Vec<Row>, BTreeSet<String>) {
    let mut rows = Vec::<Row>::new();
    let mut others = BTreeSet::new();
    for (name, text) in fields {
        let text = text.replace("\r\n", "\n");
        match (name.as_str(), rows.last_mut()) {
            ("field", _) => rows.push(Row { field: text.trim().to_owned(), ..Row::default() }),
            ("was", Some(row)) => row.original = Some(text),
            ("value", Some(row)) => row.value = text,
            _ => _ = others.insert(name),
        }
    }
    rows.retain(|row| !row.is_blank());
    (rows, others)
}

/// Returns the fields that the changed rows set and unset.
fn changed_fields(path: &str, rows: &[Row]) -> ApiResult<(Fields, Vec<String>)> {
    let mut set = Fields::new();
    let mut unset = Vec::new();
    for row in rows.iter().filter(|row| row.is_changed()) {
        if row.field.is_empty() {
            let message =
                format!("enter a field name for the value {:?}", truncate(&row.value, 40));
            return Err(bad_request(message));
        }
        Field::named(&row.field).map_err(bad_request)?;
        if row.value.is_empty() {
            unset.push(row.field.clone());
            continue;
        }
        let value = parse_form_value(path, &row.field, &row.value)
            .map_err(|error| bad_request(format!("{}: {error}", row.field)))?;
        if set.insert(row.field.clone(), value).is_some() {
            return Err(bad_request(format!("the field {:?} is given twice", row.field)));
        }
    }
    Ok((set, unset))
}

/// Handles the form: shows a preview first, and writes once it is confirmed.
pub(crate) async fn preview_or_save_document(
    view: View,
    Path(path): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    let document = try_page!(view, fetch_document(&view, &path).await);
    let (rows, buttons) = parse_rows(fields);
    let form = RawForm { view: &view, path: &path, document: document.as_ref(), rows: &rows };
    let (set, unset) = match changed_fields(&path, &rows) {
        Ok(changes) => changes,
        Err(error) => return form.render(Some(&error), &Markup::default()).await,
    };
    if buttons.contains("again") {
        return form.render(None, &Markup::default()).await;
    }
    if set.is_empty() && unset.is_empty() {
        let notice = html! { p.soft role="status" { (view.messages().settings.unchanged) } };
        return form.render(None, &notice).await;
    }

    // The preview's buttons are `again` (go back), `seen` (save) and `try` (save on trial).
    let was_edited_concurrently =
        rows.iter().any(|row| row.is_changed() && form.stored_text(row) != row.original_value());
    let is_confirmed = buttons.contains("seen") || buttons.contains("try");
    if !is_confirmed || was_edited_concurrently {
        return form.render_preview(None).await;
    }

    let if_match = document.as_ref().map(|document| document.etag.clone());
    let try_for = buttons.contains("try").then(|| Span::seconds(TRY_SECONDS));
    let request =
        SetFields { path: path.clone(), set, unset, if_match, try_for, ..SetFields::default() };
    match view.call(request).await {
        Ok(written) => redirect_after_write(&view, &path, &written),
        // A concurrent write changed the document. Show the preview again, based on the new values.
        Err(error) if error.code == ErrorCode::Changed => {
            let document = fetch_document(&view, &path).await.ok().flatten();
            RawForm { document: document.as_ref(), ..form }.render_preview(None).await
        }
        Err(error) => form.render_preview(Some(&error)).await,
    }
}

/// The form for the raw fields of a document.
#[derive(Clone, Copy)]
struct RawForm<'f> {
    view: &'f View,
    path: &'f str,
    /// `None` if the document does not exist yet.
    document: Option<&'f StampedDocument>,
    rows: &'f [Row],
}

impl RawForm<'_> {
    async fn render(self, error: Option<&ApiError>, notice: &Markup) -> Response {
        let Self { view, path, document, .. } = self;
        let labels = &view.messages().settings;
        let denial =
            view.render_denied_notice(Privilege::SettingsModify.on(Resource::Setting(path)));
        let contested = view.conflicting_fields(path).await;
        let facts = html! {
            @match document {
                Some(document) => {
                    @let latest = document.meta.iter().flat_map(|meta| meta.values());
                    @if let Some(latest) = latest.max_by(|a, b| a.stamp.cmp(&b.stamp)) {
                        li { (labels.changed) " " ((labels.by_on)(&latest.actor, &latest.writer)) }
                    }
                }
                None => { li { (labels.is_new) } }
            }
        };
        let content = html! {
            (render_document_breadcrumbs(view, path))
            header.head {
                div { h1 { (path) } ul.facts { (facts) } }
                div.acts { (render_document_buttons(view, path, document)) }
            }
            div.stack {
                (notice)
                @if let Some(error) = error { (view.render_error(error)) }
                (render_document_notices(view, path, document, &contested).await)
                @match denial {
                    Some(why) => (self.render_read_only(&why)),
                    None if document.is_some_and(|document| is_too_large(&document.fields)) => {
                        (self.render_read_only(&html! { p.soft { (labels.too_large) } }))
                    }
                    None => (self.render_editable(&contested)),
                }
            }
        };
        with_error_status(error, view.page_with_sidebar(path, "settings", None, &content))
    }

    /// Renders the fields read-only, with the reason.
    fn render_read_only(self, why: &Markup) -> Markup {
        let Self { view, path, document, .. } = self;
        let section = Section::of(path);
        let type_name = document.and_then(|document| document.fields.get(TYPE)?.as_str());
        let body = html! {
            dl.kv {
                @for (name, value) in document.iter().flat_map(|document| &document.fields) {
                    dt { (field_label(view, section, type_name, name)) }
                    dd.lines data-mark { (describe_value(view, section, name, value)) }
                }
            }
            (why)
        };
        render_panel(view.messages().settings.fields, &body)
    }

    fn render_editable(self, contested: &[String]) -> Markup {
        let Self { view, path, rows, .. } = self;
        let labels = &view.messages().settings;
        let blank = Row::default();
        let new_rows = rows.iter().filter(|row| row.original.is_none());
        let new_rows = new_rows.chain(std::iter::repeat_n(&blank, BLANK_ROWS));
        html! {
            form.panel method="post" action=(document_url(path)) {
                header { h2 { (labels.fields) } }
                div.body.fields {
                    @for row in rows.iter().filter(|row| row.original.is_some()) {
                        (self.render_input(row, contested.contains(&row.field)))
                    }
                    @for (index, row) in new_rows.enumerate() {
                        div.join-in.further data-key={ "further-" (index) } {
                            input.mono name="field" value=(row.field) aria-label=(labels.field)
                                placeholder=(labels.another) spellcheck="false" autocomplete="off";
                            input.mono name="value" value=(row.value) aria-label=(labels.value)
                                placeholder=(labels.value) spellcheck="false" autocomplete="off";
                        }
                    }
                    p.help { (labels.value_help) }
                }
                div.foot { button.btn.primary { (labels.preview) } }
            }
        }
    }

    /// Returns the hint for a secret field, or `None` for any other.
    fn secret_hint(self, field: &str) -> Option<&'static str> {
        let labels = &self.view.messages().settings;
        if self.document.and_then(|document| document.fields.get(field)).is_some_and(is_sealed) {
            return Some(labels.secret_set);
        }
        is_secret(self.path, field).then_some(labels.secret_new)
    }

    /// Renders the input for an existing field. Live page updates do not overwrite it
    /// while the user types.
    fn render_input(self, row: &Row, is_contested: bool) -> Markup {
        let labels = &self.view.messages().settings;
        let id = format!("field-{}", row.field);
        html! {
            div.field data-key=(id) data-whole {
                label for=(id) {
                    code { (row.field) }
                    @if is_contested { " " span.s.conflict { (labels.in_conflict) } }
                }
                input type="hidden" name="field" value=(row.field);
                input type="hidden" name="was" value=(row.original_value());
                @if let Some(secret) = self.secret_hint(&row.field) {
                    // Browsers drop the first newline in a textarea.
                    textarea.hidden-text id=(id) name="value" rows="2" placeholder=(secret) spellcheck="false"
                        autocomplete="off" { "\n" (row.value) }
                } @else if  row.value.contains('\n') || row.value.chars().count() > LONG_CHARS {
                    // Browsers drop the first newline in a textarea.
                    textarea id=(id) name="value" rows="4" spellcheck="false" { "\n" (row.value) }
                } @else {
                    input.mono id=(id) name="value" value=(row.value)
                        spellcheck="false" autocomplete="off";
                }
                p.meanwhile role="status" { span.s.warn { (labels.meanwhile) } }
            }
        }
    }

    /// Returns the stored value of a row's field as text, or an empty string if it is unset.
    fn stored_text(self, row: &Row) -> String {
        let value = self.document.and_then(|document| document.fields.get(&row.field));
        value.map(|value| format_field(self.path, &row.field, value)).unwrap_or_default()
    }

    async fn render_preview(self, error: Option<&ApiError>) -> Response {
        let Self { view, path, rows, .. } = self;
        let labels = &view.messages().settings;
        let changed: Vec<&Row> = rows.iter().filter(|row| row.is_changed()).collect();
        let contested = view.conflicting_fields(path).await;
        let content = html! {
            (render_document_breadcrumbs(view, path))
            header.head { h1 { (path) } }
            div.stack {
                @if let Some(error) = error { (view.render_error(error)) }
                form.panel method="post" action=(document_url(path)) {
                    header { h2 { (labels.would_change) } }
                    div.body {
                        dl.diff {
                            @for row in &changed {
                                @let stored = self.stored_text(row);
                                dt { (row.field) }
                                dd {
                                    @if !stored.is_empty() { del { (stored) } }
                                    @if self.secret_hint(&row.field).is_some() { ins { (HIDDEN) } }
                                    @else if !row.value.is_empty() { ins { (row.value) } }
                                    @if stored != row.original_value() { span.s.warn { (labels.meanwhile) } }
                                    @if contested.contains(&row.field) { span.s.conflict { (labels.settles) } }
                                }
                            }
                        }
                        // Keep all rows in hidden fields, so that the user can return to the form. Set
                        // `was` to the stored value that this preview shows, to detect later concurrent
                        // changes.
                        @for row in rows {
                            @let stored = self.stored_text(row);
                            @let value = if row.is_changed() { &row.value } else { &stored };
                            input type="hidden" name="field" value=(row.field);
                            @if row.original.is_some() || !stored.is_empty() { input type="hidden" name="was" value=(stored); }
                            input type="hidden" name="value" value=(value);
                        }
                    }
                    div.foot {
                        @let save = (labels.save)(view.current_members().count());
                        @if can_disconnect_hosts(path) {
                            button.btn.primary name="try" value="true" { (labels.try_out) }
                            button.btn name="seen" value="true" { (save) }
                        } @else {
                            button.btn.primary name="seen" value="true" { (save) }
                            button.btn name="try" value="true" { (labels.try_out) }
                        }
                        button.btn name="again" value="true" { (labels.go_back) }
                    }
                }
            }
        };
        with_error_status(error, view.page_with_sidebar(path, "settings", None, &content))
    }
}

/// Returns whether a mistake in this document can disconnect hosts. If so, the form defaults to a
/// trial write, which is rolled back unless confirmed.
fn can_disconnect_hosts(path: &str) -> bool {
    Section::of(path).is_some_and(|section| section.name.starts_with("network"))
}

/// Renders the buttons beside the heading of a document.
pub(crate) fn render_document_buttons(
    view: &View,
    path: &str,
    document: Option<&StampedDocument>,
) -> Markup {
    let labels = &view.messages().settings;
    let encoded = url_encoded(path, true);
    let has_directory = Page::listing(path) == Some(Page::Storage)
        && document.is_some_and(|document| document.fields.contains_key("path"));
    let can_reveal = document.is_some_and(|document| document.fields.values().any(is_sealed))
        && view.is_allowed(Privilege::SecretsAudit.on(Resource::Setting(path)));
    html! {
        @if document.is_some() { a.btn href={ "/apply-status/" (encoded) } { (labels.effects) } }
        @if can_reveal { form method="post" action={ "/reveal/" (encoded) } { button.btn { (labels.reveal) } } }
        a.btn href={ "/history/" (encoded) } { (labels.history) }
        @if document.is_some() && view.can_modify_setting(path) {
            @if has_directory { a.btn href={ "/move/" (encoded) } { (view.messages().lists.change_path) } }
            a.btn.danger href={ "/remove-document/" (encoded) } { (labels.remove) }
        }
    }
}

/// Renders the confirmation of the last write, and what keeps a document from taking effect.
pub(crate) async fn render_document_notices(
    view: &View,
    path: &str,
    document: Option<&StampedDocument>,
    contested: &[String],
) -> Markup {
    html! {
        (render_write_confirmation(view, path).await.unwrap_or_default())
        (section::render_violations_notice(view, document))
        (super::approval::render_approval_notice(view, path).await)
        @if let Some(document) = document {
            (render_trial_notice(view, document, &nodes_failing_trial(view, document).await))
        }
        @if !contested.is_empty() {
            div.notice.warned {
                i.g.conflict aria-hidden="true" {}
                div {
                    p { ((view.messages().settings.contested)(&contested.join(", "))) }
                    p { a href=(Page::Conflicts.path()) { (view.messages().shell.conflicts) } }
                }
            }
        }
    }
}

/// Returns whether a document is too large for a form.
pub(crate) fn is_too_large(fields: &Fields) -> bool {
    fields.len() > ROWS_MAX
        || fields.values().map(|value| format_value(value).len()).sum::<usize>() > VALUES_BYTES_MAX
}
