//! The form for a certificate or a plugin, generated from its section's schema. Only changed fields
//! are written.

use maud::{Markup, html};
use peerage_api::settings::Fields;
use peerage_api::{ApiError, ErrorCode};
use peerage_model::settings::{Section, TYPE, is_secret};
use peerage_server::api::ApiResult;
use serde::Deserialize;

use crate::document::{Row, changed_fields, parse_rows, render_field_input, rows_with_schema};
use crate::page::render_field;
use crate::section::{FormSchema, format_field, localized_help};
use crate::view::View;

/// Form fields that are always visible. Fields that are required or have a value are visible too;
/// all others are in a collapsed section.
const COMMON_FIELDS: [&str; 8] =
    ["names", "shape", "nodes", "folder", "reload", "web", "listen", "data"];

/// The query parameters of the certificate or plugin form: the name of the item to edit, or the
/// type of the item to add.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct CertEditQuery {
    pub(super) name: Option<String>,
    #[serde(rename = "type")]
    pub(super) kind: Option<String>,
}

/// The current contents of the form.
pub(super) struct Draft {
    /// The path prefix of the section.
    root: &'static str,
    pub(super) name: String,
    pub(super) kind: String,
    pub(super) is_new: bool,
    rows: Vec<Row>,
}

impl Draft {
    pub(super) fn blank(root: &'static str, kind: &str) -> Self {
        Self { root, name: String::new(), kind: kind.to_owned(), is_new: true, rows: Vec::new() }
    }

    /// Fills in a value that is saved unless the user changes it.
    pub(super) fn suggesting(mut self, field: &str, value: &str) -> Self {
        let mut row = Row::from_stored_value(field, "");
        value.clone_into(&mut row.value);
        self.rows.push(row);
        self
    }

    pub(super) fn from_stored_fields(root: &'static str, name: &str, fields: &Fields) -> Self {
        let path = format!("{root}{name}");
        let rows = fields.iter().map(|(field, value)| {
            Row::from_stored_value(field, &format_field(&path, field, value))
        });
        let kind = fields.get(TYPE).and_then(|kind| kind.as_str()).unwrap_or_default().to_owned();
        Self { root, name: name.to_owned(), kind, is_new: false, rows: rows.collect() }
    }

    /// Parses a submitted form. Also returns the value of the button that was pressed.
    pub(super) fn from_form(root: &'static str, form: Vec<(String, String)>) -> (Self, String) {
        let (rows, others) = parse_rows(form);
        let text = |name: &str| others.get(name).map_or("", |text| text.trim()).to_owned();
        let is_new = others.contains_key("new");
        (Self { root, name: text("name"), kind: text(TYPE), is_new, rows }, text("button"))
    }

    /// Returns a placeholder document path in the draft's settings section. Used to look up the
    /// schema, since a new document has no name yet.
    fn placeholder_path(&self) -> String {
        format!("{}draft", self.root)
    }

    /// Returns the fields to set and to unset. Fails if a new document's name is taken.
    pub(super) fn field_changes(&self, exists: bool) -> ApiResult<(Fields, Vec<String>)> {
        if self.is_new && exists {
            let error =
                ApiError::new(ErrorCode::Refused, format!("the name {} is taken", self.name));
            return Err(error.hint("choose another name"));
        }
        let (mut set, unset) = changed_fields(&self.placeholder_path(), &self.rows)?;
        if self.is_new {
            set.insert(TYPE.to_owned(), self.kind.as_str().into());
        }
        Ok((set, unset))
    }

    /// Renders the form. `choices` lists the allowed values of fields such as `account`.
    pub(super) fn render_form(
        &self,
        view: &View,
        action: &str,
        choices: &[(&str, Vec<String>)],
        foot: &Markup,
    ) -> Markup {
        let (labels, path) = (&view.messages().certs, self.placeholder_path());
        let (Some(section), Some(offer)) =
            (Section::of(&path), FormSchema::for_document(&path, Some(&self.kind)))
        else {
            return Markup::default();
        };
        let rows = rows_with_schema(&self.rows, &offer).into_iter().filter(|row| row.field != TYPE);
        let (usual, rare): (Vec<_>, Vec<_>) = rows.partition(|row| {
            offer.is_field_required(&row.field)
                || COMMON_FIELDS.contains(&row.field.as_str())
                || !row.value.is_empty()
        });
        let of_settings = &view.messages().settings;
        let secret = if self.is_new { of_settings.secret_new } else { of_settings.secret_set };
        let control = |row: &Row| {
            let names =
                choices.iter().find(|(field, names)| *field == row.field && !names.is_empty());
            match names {
                Some((_, names)) => render_select_field(row, names),
                None => render_field_input(
                    view,
                    row,
                    row.original_value(),
                    false,
                    Some(&offer),
                    is_secret(&path, &row.field).then_some(secret),
                ),
            }
        };
        html! {
            @if self.is_new {
                nav.sub aria-label=(labels.kind) {
                    // Do not offer the `manual` type: such certificates can only be imported.
                    @for one in section.types.iter().filter(|one| one.name != "manual") {
                        a href={ (action) "?type=" (one.name) } title=(localized_help(one.help, view.language))
                            aria-current=[(one.name == self.kind).then_some("page")] { (one.name) }
                    }
                }
            }
            form.panel #draft method="post" action=(action) {
                @if let Some(one) = section.of_type(&self.kind) { header { h2 { (localized_help(one.help, view.language)) } } }
                div.body.fields.two {
                    (render_field("name", labels.name, labels.name_help, &html! {
                        input #name name="name" value=(self.name) required readonly[!self.is_new] autocomplete="off";
                    }))
                    @for row in &usual { (control(row)) }
                }
                details {
                    summary.foot { (labels.more_fields) }
                    div.body.fields.two { @for row in &rare { (control(row)) } }
                }
                div.foot { (self.render_hidden_inputs()) (foot) }
            }
        }
    }

    /// Renders the changes, with the whole draft in hidden fields for the next request.
    pub(super) fn render_diff(&self) -> Markup {
        html! {
            dl.diff {
                @for row in self.rows.iter().filter(|row| row.original_value() != row.value) {
                    dt { (row.field) }
                    dd {
                        @if !row.original_value().is_empty() { del { (row.original_value()) } }
                        @if !row.value.is_empty() { ins { (row.value) } }
                    }
                }
            }
            (self.render_hidden_inputs())
            input type="hidden" name="name" value=(self.name);
            @for row in &self.rows { (render_hidden_row_inputs(row)) input type="hidden" name="value" value=(row.value); }
        }
    }

    fn render_hidden_inputs(&self) -> Markup {
        html! {
            input type="hidden" name=(TYPE) value=(self.kind);
            @if self.is_new { input type="hidden" name="new" value="true"; }
        }
    }
}

fn render_hidden_row_inputs(row: &Row) -> Markup {
    html! {
        input type="hidden" name="field" value=(row.field);
        input type="hidden" name="was" value=(row.original_value());
    }
}

fn render_select_field(row: &Row, names: &[String]) -> Markup {
    let id = format!("field-{}", row.field);
    html! {
        div.field data-key=(id) data-whole {
            label for=(id) { code { (row.field) } }
            (render_hidden_row_inputs(row))
            select id=(id) name="value" { @for name in names { option selected[*name == row.value] { (name) } } }
        }
    }
}
