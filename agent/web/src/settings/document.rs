//! The page of a document without a schema: its raw fields as a form, and a preview of changes.
//!
//! Only fields that were changed in the form are written, so a concurrent edit of another field is
//! preserved.

use std::collections::BTreeMap;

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

use super::change::{
    TRY_SECONDS, fetch_document, redirect_after_write, render_trial_notice,
    render_write_confirmation,
};
use super::lists::nodes_failing_trial;
use super::section::{self, format_field, parse_form_value};
use super::{document_url, render_document_breadcrumbs};
use crate::menu::Page;
use crate::page::{render_panel, with_error_status};
use crate::view::View;
use crate::widgets::form::describe_field;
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
    let rows =
        Vec::from_iter(fields.map(|(field, value)| {
            Row::from_stored_value(field, &format_field(path, field, value))
        }));
    render_document_page(view, path, document, &rows, None, &Markup::default()).await
}

/// One row of the form.
#[derive(Debug, Default, Clone)]
pub(crate) struct Row {
    pub(crate) field: String,
    /// The value when the page was rendered. `None` for a new field.
    original: Option<String>,
    pub(crate) value: String,
}

impl Row {
    pub(crate) fn from_stored_value(field: &str, text: &str) -> Self {
        Self { field: field.to_owned(), original: Some(text.to_owned()), value: text.to_owned() }
    }

    fn is_changed(&self) -> bool {
        self.original_value() != self.value
    }

    pub(crate) fn original_value(&self) -> &str {
        self.original.as_deref().unwrap_or_default()
    }

    /// Returns whether this is an untouched blank row.
    fn is_blank(&self) -> bool {
        self.original.is_none() && self.field.is_empty() && self.value.is_empty()
    }
}

/// Parses a submitted form into its rows and its other fields.
pub(crate) fn parse_rows(fields: Vec<(String, String)>) -> (Vec<Row>, BTreeMap<String, String>) {
    let mut rows = Vec::<Row>::new();
    let mut others = BTreeMap::new();
    for (name, text) in fields {
        let text = text.replace("\r\n", "\n");
        match (name.as_str(), rows.last_mut()) {
            ("field", _) => rows.push(Row { field: text.trim().to_owned(), ..Row::default() }),
            ("was", Some(row)) => row.original = Some(text),
            ("value", Some(row)) => row.value = text,
            _ => drop(others.insert(name, text)),
        }
    }
    rows.retain(|row| !row.is_blank());
    (rows, others)
}

/// Returns the fields that the changed rows set and unset.
pub(crate) fn changed_fields(path: &str, rows: &[Row]) -> ApiResult<(Fields, Vec<String>)> {
    let mut set = Fields::new();
    let mut unset = Vec::new();
    for row in rows.iter().filter(|row| row.is_changed()) {
        if row.field.is_empty() {
            return Err(bad_request(format!(
                "enter a field name for the value {:?}",
                truncate(&row.value, 40)
            )));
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
    let document = match fetch_document(&view, &path).await {
        Ok(document) => document,
        Err(error) => return view.render_error_page(&error),
    };
    let (rows, others) = parse_rows(fields);
    let (set, unset) = match changed_fields(&path, &rows) {
        Ok(wanted) => wanted,
        Err(error) => {
            let none = Markup::default();
            return render_document_page(
                &view,
                &path,
                document.as_ref(),
                &rows,
                Some(&error),
                &none,
            )
            .await;
        }
    };
    if others.contains_key("again") || (set.is_empty() && unset.is_empty()) {
        let labels = &view.messages().settings;
        let notice = html! {
            @if !others.contains_key("again") { p.soft role="status" { (labels.unchanged) } }
        };
        return render_document_page(&view, &path, document.as_ref(), &rows, None, &notice).await;
    }
    let is_overtaken = rows.iter().any(|row| {
        row.is_changed() && stored_text(&path, document.as_ref(), row) != row.original_value()
    });
    let is_seen = ["seen", "try"].iter().any(|button| others.contains_key(*button));
    if !is_seen || is_overtaken {
        return render_write_preview(&view, &path, document.as_ref(), &rows, None).await;
    }
    let if_match = document.as_ref().map(|document| document.etag.clone());
    let try_for = others.contains_key("try").then(|| Span::seconds(TRY_SECONDS));
    let request =
        SetFields { path: path.clone(), set, unset, if_match, try_for, ..SetFields::default() };
    match view.call(request).await {
        Ok(written) => redirect_after_write(&view, &path, &written),
        // A concurrent write changed the document. Show the preview again, based on the new values.
        Err(error) if error.code == ErrorCode::Changed => {
            let document = fetch_document(&view, &path).await.ok().flatten();
            render_write_preview(&view, &path, document.as_ref(), &rows, None).await
        }
        Err(error) => {
            render_write_preview(&view, &path, document.as_ref(), &rows, Some(&error)).await
        }
    }
}

async fn render_document_page(
    view: &View,
    path: &str,
    document: Option<&StampedDocument>,
    rows: &[Row],
    error: Option<&ApiError>,
    notice: &Markup,
) -> Response {
    let labels = &view.messages().settings;
    let may_not = view.render_denied_notice(Privilege::SettingsModify.on(Resource::Setting(path)));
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
            @match may_not {
                Some(why) => (render_read_only_fields(view, path, document, &why)),
                None if document.is_some_and(|document| is_too_large(&document.fields)) => {
                    (render_read_only_fields(view, path, document, &html! { p.soft { (labels.too_large) } }))
                }
                None => (render_document_form(view, path, document, rows, &contested)),
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(path, "settings", None, &content))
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

/// Renders the fields read-only, with the reason.
fn render_read_only_fields(
    view: &View,
    path: &str,
    document: Option<&StampedDocument>,
    why: &Markup,
) -> Markup {
    let type_name = document.and_then(|document| document.fields.get(TYPE)?.as_str());
    let body = html! {
        dl.kv {
            @for (name, value) in document.iter().flat_map(|document| &document.fields) {
                @let (label, value) = describe_field(view, path, type_name, name, value);
                dt { (label) } dd.lines data-mark { (value) }
            }
        }
        (why)
    };
    render_panel(view.messages().settings.fields, &body)
}

fn render_document_form(
    view: &View,
    path: &str,
    document: Option<&StampedDocument>,
    rows: &[Row],
    contested: &[String],
) -> Markup {
    let labels = &view.messages().settings;
    let further = rows.iter().filter(|row| row.original.is_none());
    let blank = Row::default();

    let further = further.chain(std::iter::repeat_n(&blank, BLANK_ROWS));
    html! {
        form.panel method="post" action=(document_url(path)) {
            header { h2 { (labels.fields) } }
            div.body.fields {
                @for row in rows {
                    @if let Some(was) = &row.original {
                        (render_field_input(view, row, was, contested.contains(&row.field), secret_hint(view, path, document, &row.field)))
                    }
                }
                @for (index, row) in further.enumerate() {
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
fn secret_hint(
    view: &View,
    path: &str,
    document: Option<&StampedDocument>,
    field: &str,
) -> Option<&'static str> {
    let labels = &view.messages().settings;
    let stored = document.and_then(|document| document.fields.get(field));
    match stored.is_some_and(is_sealed) {
        true => Some(labels.secret_set),
        false => is_secret(path, field).then_some(labels.secret_new),
    }
}

/// Renders the input for an existing field. Live page updates do not overwrite it
/// while the user types.
fn render_field_input(
    view: &View,
    row: &Row,
    was: &str,
    is_contested: bool,
    secret: Option<&str>,
) -> Markup {
    let labels = &view.messages().settings;
    let id = format!("field-{}", row.field);
    html! {
        div.field data-key=(id) data-whole {
            label for=(id) {
                code { (row.field) }
                @if is_contested { " " span.s.conflict { (labels.in_conflict) } }
            }
            input type="hidden" name="field" value=(row.field);
            input type="hidden" name="was" value=(was);
            @if let Some(secret) = secret {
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
fn stored_text(path: &str, document: Option<&StampedDocument>, row: &Row) -> String {
    let value = document.and_then(|document| document.fields.get(&row.field));
    value.map(|value| format_field(path, &row.field, value)).unwrap_or_default()
}

/// Returns whether a mistake in this document can disconnect hosts. If so, the form defaults to a
/// trial write, which is rolled back unless confirmed.
fn can_disconnect_hosts(path: &str) -> bool {
    Section::of(path).is_some_and(|section| section.name.starts_with("network"))
}

/// Renders the preview of a write.
async fn render_write_preview(
    view: &View,
    path: &str,
    document: Option<&StampedDocument>,
    rows: &[Row],
    error: Option<&ApiError>,
) -> Response {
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
                            @let now = stored_text(path, document, row);
                            dt { (row.field) }
                            dd {
                                @if !now.is_empty() { del { (now) } }
                                @let is_secret = is_secret(path, &row.field)
                                    || document.and_then(|d| d.fields.get(&row.field)).is_some_and(is_sealed);
                                @if is_secret { ins { (HIDDEN) } }
                                @else if !row.value.is_empty() { ins { (row.value) } }
                                @if now != row.original_value() { span.s.warn { (labels.meanwhile) } }
                                @if contested.contains(&row.field) { span.s.conflict { (labels.settles) } }
                            }
                        }
                    }
                    // Keep all rows in hidden fields, so that the user can return to the form. Set
                    // `was` to the stored value that this preview shows, to detect later concurrent
                    // changes.
                    @for row in rows {
                        @let now = stored_text(path, document, row);
                        @let value = if row.is_changed() { &row.value } else { &now };
                        input type="hidden" name="field" value=(row.field);
                        @if row.original.is_some() || !now.is_empty() { input type="hidden" name="was" value=(now); }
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
