//! Renders the control of a field.

use maud::{Markup, html};
use peerage_settings::{Kind, Rule, Widget};

use super::choices::Choices;
use super::display::{describe_value, field_label};
use super::draft::{CLEAR, Draft, STORED};
use super::errors::{ErrorText, FormErrors};
use super::inputs::{SCOPE, column_names};
use crate::page::with_inline_code;
use crate::view::View;

/// Number of nodes above which the node picker gets a filter.
const UNFILTERED_NODES_MAX: usize = 12;

/// Renders the fields of one form.
pub(super) struct Widgets<'w> {
    pub(super) view: &'w View,
    pub(super) draft: &'w Draft,
    pub(super) errors: &'w FormErrors,
    pub(super) choices: &'w Choices,
    /// The top-level field that gets the focus.
    pub(super) focus: Option<&'w str>,
    /// The fields that are in conflict.
    pub(super) conflicts: &'w [String],
}

/// One input element.
struct Control<'c> {
    name: &'c str,
    kind: Kind,
    value: &'c str,
    rule: &'c Rule,
    cell: Option<Cell<'c>>,
}

/// The place of an input in the rows of a list or map.
#[derive(Clone, Copy)]
struct Cell<'c> {
    /// Its accessible name.
    label: &'c str,
    /// Whether it is the first of its field, and so takes the focus.
    is_first: bool,
}

impl Widgets<'_> {
    /// Renders a top-level field with its label, help and errors.
    pub(super) fn render_field(&self, rule: &Rule) -> Markup {
        let labels = &self.view.messages().forms;
        let name = rule.name;
        let is_wide = !matches!(
            rule.widget(),
            Widget::Text | Widget::Number | Widget::Select | Widget::Checkbox
        );
        html! {
            div.field.wide[is_wide] data-key=(name) data-whole {
                @if let Some(value) = self.draft.stored.get(name) { input type="hidden" name={ (STORED) (name) } value=(value); }
                (self.render_labelled(name, rule))
                @if self.draft.has_stored_secret(rule) && !rule.required {
                    @let clear = format!("{CLEAR}{name}");
                    label.check { input type="checkbox" name=(clear) value="true" checked[self.draft.inputs.last(&clear).is_some()]; (labels.clear_secret) }
                }
                div id={ "about-" (name) } {
                    (self.render_errors(name))
                    p.help { (self.render_help(rule)) }
                }
                @if self.conflicts.iter().any(|field| field == name) { p { span.s.conflict { (self.view.messages().settings.in_conflict) } } }
                p.meanwhile role="status" { span.s.warn { (self.view.messages().settings.meanwhile) } }
            }
        }
    }

    pub(super) fn render_errors(&self, field: &str) -> Markup {
        html! {
            @for error in self.errors.of(field) {
                p.err {
                    i.g.fail aria-hidden="true" {}
                    span {
                        @if let Some(label) = self.draft.section.field_label(self.draft.type_name, &error.name).filter(|_| error.name != field) {
                            (self.view.language.pick(label)) (self.view.messages().forms.colon)
                        }
                        @match &error.text {
                            ErrorText::Localized(text) => (with_inline_code(text)),
                            // A message that starts with the field's name gets its label instead.
                            ErrorText::Message(message) if message.split(' ').next() == Some(field) => {
                                (self.view.render_message(&self.view.translate(message).replacen(field, self.label(field), 1)))
                            }
                            ErrorText::Message(message) => (self.view.render_message(message)),
                        }
                    }
                }
            }
        }
    }

    fn render_help(&self, rule: &Rule) -> Markup {
        let labels = &self.view.messages().settings;
        let help = self.view.language.pick(rule.help);
        let label = self.label(rule.name).to_lowercase();
        let forms = &self.view.messages().forms;
        let space = forms.space;
        let repeats_label = rule.name == "comment"
            || rule.help.english.split(' ').count() <= 2
            || help.to_lowercase().trim_start_matches("the ") == label;
        html! {
            @if !repeats_label { (with_inline_code(help)) (labels.stop) (space) }
            @if self.draft.section.is_field_stored_only(self.draft.type_name, rule.name) { b { (forms.stored_only) } (space) }
            @if self.draft.has_stored_secret(rule) {
                (if rule.widget() == Widget::KeyValueRows { forms.rows_replace_secret } else { forms.secret_is_kept }) (space)
            }
            @if rule.fixed && rule.name == "path" { (self.view.messages().lists.path_is_fixed) }
            @else if rule.fixed { (labels.fixed) }
        }
    }

    fn label<'n>(&self, name: &'n str) -> &'n str {
        field_label(self.view, Some(self.draft.section), self.draft.type_name, name)
    }

    /// Renders a field, or a part of one, with its label.
    fn render_labelled(&self, name: &str, rule: &Rule) -> Markup {
        let inputs = &self.draft.inputs;
        let labels = &self.view.messages().forms;
        let label = html! { (self.label(name)) @if rule.required { (labels.space) em { (labels.required) } } };
        match (rule.widget(), rule.kind) {
            (Widget::Checkbox, _) => html! {
                input type="hidden" name=(name) value="false";
                label.check {
                    input type="checkbox" id={ "field-" (name) } name=(name) value="true" checked[inputs.last(name).or(rule.default) == Some("true")]
                        autofocus[self.focus == Some(name)] aria-describedby=(description_id(name));
                    b { (label) }
                }
            },
            (_, Kind::Group(_) | Kind::List(_) | Kind::Named(_)) => html! {
                fieldset id={ "field-" (name) } aria-describedby=(description_id(name)) { legend { (label) } (self.render_composite(name, rule)) }
            },
            (_, kind) => html! {
                label for={ "field-" (name) } { (label) }
                (self.render_control(&Control { name, kind, value: inputs.last(name).unwrap_or_default(), rule, cell: None }))
            },
        }
    }

    fn render_composite(&self, name: &str, rule: &Rule) -> Markup {
        match (rule.widget(), rule.kind) {
            (Widget::NodePicker, _) => self.render_node_picker(name),
            (Widget::Checkboxes, Kind::List(each)) => {
                let chosen = self.draft.inputs.all(name);
                html! {
                    div.options {
                        @for (at, (value, label)) in self.options(name, *each, &chosen).into_iter().enumerate() {
                            label.check data-key=(value) {
                                input type="checkbox" name=(name) value=(value) checked[chosen.contains(&&*value)] autofocus[at == 0 && self.focus == Some(name)];
                                (label)
                            }
                        }
                    }
                    (self.render_missing_documents(name, *each))
                }
            }
            (_, Kind::Group(rules)) => html! {
                div.parts {
                    @for inner in rules {
                        div.field.wide[matches!(inner.kind, Kind::List(_) | Kind::Named(_))] { (self.render_labelled(&format!("{name}.{}", inner.name), inner)) }
                    }
                }
            },
            _ => self.render_rows(name, rule),
        }
    }

    fn render_node_picker(&self, name: &str) -> Markup {
        let labels = &self.view.messages().forms;
        let chosen = self.draft.inputs.all(name);
        let scope = format!("{SCOPE}{name}");
        let has_selection = self.draft.inputs.last(&scope) == Some("some");
        let nodes = self.view.permitted_nodes();
        // Keep nodes that the user may not see, and former members.
        let unlisted = chosen.iter().filter(|name| nodes.iter().all(|node| node.name != **name));
        let listed = nodes.iter().map(|node| (node.name.as_str(), Some(&node.state)));
        let choices = listed.chain(unlisted.map(|name| (*name, None)));
        html! {
            div.options {
                label.check { input type="radio" name=(scope) value="all" checked[!has_selection]; (labels.all_nodes) }
                label.check { input type="radio" name=(scope) value="some" checked[has_selection] autofocus[self.focus == Some(name)]; (labels.selected_nodes) }
            }
            div.picker {
                @if nodes.len() > UNFILTERED_NODES_MAX {
                    @let filter = self.view.messages().nodes.filter_label;
                    input.js-only type="search" data-filters="picked-nodes" placeholder=(filter) aria-label=(filter);
                }
                ul #picked-nodes {
                    @for (node, state) in choices {
                        li data-key=(node) {
                            label {
                                input type="checkbox" name=(name) value=(node) checked[chosen.contains(&node)];
                                b { (node) } @if let Some(state) = state { " " (self.view.render_member_state(state)) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn render_rows(&self, name: &str, rule: &Rule) -> Markup {
        let labels = &self.view.messages().forms;
        let columns = column_names(name, rule);
        let cells: Vec<(Kind, &str)> = match rule.kind {
            Kind::List(Kind::Group(rules)) => {
                let headings = columns.iter().map(|name| self.label(name));
                rules.iter().map(|rule| rule.kind).zip(headings).collect()
            }
            // `Kind::Node` stands for the key of a map, whatever that key names.
            Kind::Named(each) => vec![(Kind::Node, labels.key), (*each, labels.value)],
            Kind::List(each) => vec![(*each, self.label(name))],
            _ => Vec::new(),
        };
        let mut rows = self.draft.inputs.rows(&columns);
        if rows.is_empty() {
            rows.push(vec![""; columns.len()]);
        }
        html! {
            div.input-rows {
                @for (row_at, row) in rows.iter().enumerate() {
                    div {
                        @for (at, ((kind, label), value)) in cells.iter().zip(row).enumerate() {
                            @let cell = Some(Cell { label, is_first: row_at == 0 && at == 0 });
                            (self.render_control(&Control { name: &columns[at], kind: *kind, value, rule, cell }))
                        }
                        button.icon.js-only type="button" data-remove-row aria-label=(labels.remove_row) { "×" }
                    }
                }
            }
            button.btn.quiet.s-btn name="_row" value=(name) { (labels.add_row) }
        }
    }

    fn render_control(&self, control: &Control<'_>) -> Markup {
        let &Control { name, kind, value, rule, cell } = control;
        let labels = &self.view.messages().forms;
        let field = name.split('.').next().unwrap_or(name);
        let is_invalid = self.errors.of(field).any(|error| match cell {
            // An error of a whole list or map marks each of its cells.
            Some(_) => name.starts_with(&error.name),
            None => error.name == name,
        });
        let is_error_elsewhere = !is_invalid && self.errors.of(field).next().is_some();
        let has_focus = self.focus == Some(field)
            && cell.is_none_or(|cell| cell.is_first)
            && !is_error_elsewhere;
        let id = cell.is_none().then(|| format!("field-{name}"));
        let invalid = is_invalid.then_some("true");
        let label = cell.map(|cell| cell.label);
        let is_fixed = rule.fixed && !self.draft.is_new && self.draft.stored.contains_key(name);
        // The key of a map is not a secret, even if its value is.
        let is_secret =
            (rule.secret || self.draft.has_stored_secret(rule)) && !matches!(kind, Kind::Node);
        let placeholder = self.placeholder(control, is_secret);
        match kind {
            Kind::Choice(_) | Kind::Document(..) | Kind::Switch => html! {
                select id=[id] name=(name) aria-invalid=[invalid] autofocus[has_focus] aria-describedby=(description_id(name)) {
                    @let options = self.options(name, kind, &[value]);
                    @let preselects_only_option = rule.required && options.len() == 1 && value.is_empty();
                    option value="" selected[value.is_empty() && !preselects_only_option] {
                        @match rule.default {
                            Some(default) => ((labels.default)(&self.describe(name, default))),
                            None => (if rule.required { labels.choose } else { labels.not_set }),
                        }
                    }
                    @for (option, label) in &options { option value=(option) selected[option == value || preselects_only_option] { (label) } }
                }
                (self.render_missing_documents(name, kind))
            },
            _ if value.contains('\n') || matches!(kind, Kind::Text(form) if form.takes_lines()) => {
                html! {
                    // Browsers drop the first line break in a textarea.
                    textarea.hidden-text[is_secret] id=[id] name=(name) rows=(if cell.is_some() { 1 } else { 4 }) placeholder=[placeholder] aria-label=[label]
                        aria-invalid=[invalid] autofocus[has_focus] aria-describedby=(description_id(name)) spellcheck="false" autocomplete="off" { "\n" (value) }
                }
            }
            _ => html! {
                input id=[id] name=(name) value=(value) type=(if is_secret { "password" } else { "text" }) placeholder=[placeholder] aria-label=[label]
                    inputmode=[matches!(kind, Kind::Whole(0.., _)).then_some("numeric")] readonly[is_fixed] aria-invalid=[invalid] autofocus[has_focus]
                    aria-describedby=(description_id(name)) spellcheck="false" autocomplete=(if is_secret { "new-password" } else { "off" });
            },
        }
    }

    fn placeholder(&self, control: &Control<'_>, is_secret: bool) -> Option<String> {
        let &Control { name, kind, rule, cell, .. } = control;
        let labels = &self.view.messages().forms;
        let is_storage = self.draft.section.name == "storage";
        let has_columns = matches!(rule.kind, Kind::Named(_) | Kind::List(Kind::Group(_)));
        match (kind, rule.default) {
            _ if has_columns => cell.map(|cell| cell.label.to_owned()),
            _ if self.draft.has_stored_secret(rule) => Some(labels.unchanged.to_owned()),
            (_, Some(default)) => Some(default.to_owned()),
            _ if is_storage && name == "path" && !rule.required => Some("/mnt/ID".to_owned()),
            // Free text needs no example.
            (Kind::Text(form), _)
                if !is_secret && !form.takes_lines() && !form.fits("any words") =>
            {
                let host = if is_storage { "nas." } else { "host." };
                Some((labels.such_as)(&form.example.replace("nas.", host)))
            }
            _ => None,
        }
    }

    fn describe(&self, name: &str, choice: &str) -> String {
        describe_value(self.view, Some(self.draft.section), name, &choice.into())
    }

    /// Returns the values and labels of a field's choices, including any `chosen` that it lacks.
    fn options(&self, name: &str, kind: Kind, chosen: &[&str]) -> Vec<(String, String)> {
        let labels = &self.view.messages().forms;
        let mut options: Vec<_> = match kind {
            // An empty list of content types already means none.
            Kind::Choice(words) => words
                .iter()
                .filter(|word| (name, **word) != ("content", "none"))
                .map(|word| ((*word).to_owned(), self.describe(name, word)))
                .collect(),
            Kind::Switch => [("true", labels.yes), ("false", labels.no)]
                .map(|(value, label)| (value.to_owned(), label.to_owned()))
                .into(),
            _ => self.choices.of(name).iter().map(|id| (id.clone(), id.clone())).collect(),
        };
        for value in chosen.iter().filter(|value| !value.is_empty()) {
            if options.iter().all(|(option, _)| option != value) {
                options.push(((*value).to_owned(), (*value).to_owned()));
            }
        }
        options
    }

    /// Renders a link to add a document, if a field refers to one and there is none.
    fn render_missing_documents(&self, name: &str, kind: Kind) -> Markup {
        let Kind::Document(section, types) = kind else { return Markup::default() };
        let url = match (section, types) {
            ("acme/accounts", _) => "/acme/add-account".to_owned(),
            ("acme/plugins", _) => "/acme/edit-plugin".to_owned(),
            (_, [only]) => format!("/add/{section}?type={only}"),
            _ => format!("/add/{section}"),
        };
        html! { @if self.choices.of(name).is_empty() { p.help { a href=(url) { (self.view.messages().forms.add_one_first) } } } }
    }
}

/// Returns the ID of the element with the help and the errors of a field.
fn description_id(name: &str) -> String {
    format!("about-{}", name.split('.').next().unwrap_or(name))
}
