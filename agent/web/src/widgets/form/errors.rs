//! Validates a draft, and attributes each error to a field.

use peerage_api::settings::Fields;
use peerage_api::{ApiError, ErrorCode};
use peerage_datacenter::validation::find_problems;
use peerage_settings::{FieldProblem, Kind, Violation, ViolationKind, Widget};
use serde_json::Value;

use super::draft::{Changes, Draft, borrow_fields};
use crate::view::View;

/// The name of the input for a new document's ID.
pub(super) const ID: &str = "_id";

/// An error in one field.
#[derive(Debug)]
pub(super) struct FieldError {
    /// The name of the field, which can be nested like `prune-backups.keep-last`.
    pub(super) name: String,
    pub(super) text: ErrorText,
}

#[derive(Debug)]
pub(super) enum ErrorText {
    /// Text in the user's language.
    Localized(String),
    /// A message of the agent.
    Message(String),
}

/// The errors of a submitted form.
#[derive(Debug, Default)]
pub(crate) struct FormErrors {
    pub(super) fields: Vec<FieldError>,
    /// An error that concerns no single field.
    pub(super) general: Option<ApiError>,
}

impl FormErrors {
    /// Checks what a draft would write to a document with the `current` fields.
    pub(crate) fn check(view: &View, draft: &Draft, changes: &Changes, current: &Fields) -> Self {
        let labels = &view.messages().forms;
        let mut errors = Self::default();
        if draft.has_id_input() && !current.is_empty() {
            errors.add(ID, (labels.id_taken)(&draft.id));
            return errors;
        }
        for rule in draft.rules() {
            let is_none_picked =
                changes.set.get(rule.name).and_then(Value::as_array).is_some_and(Vec::is_empty);
            if rule.widget() == Widget::NodePicker && is_none_picked {
                errors.add(rule.name, labels.pick_a_node.to_owned());
            } else if draft.inputs.has_bad_keys(rule.name, rule) {
                errors.add(rule.name, labels.bad_keys.to_owned());
            }
        }
        let after = changes.applied_to(current);
        let after = borrow_fields(&after);
        // A new document without any field would otherwise pass for a removal.
        let violations = match draft.has_id_input() {
            true => peerage_settings::section_violations(&draft.path(), &after),
            false => {
                peerage_settings::new_violations(&draft.path(), &borrow_fields(current), &after)
            }
        };
        // A violation without a place is one of the ID.
        let is_id_wrong = violations.iter().any(|violation| violation.place.is_empty());
        let is_default_path =
            draft.inputs.last("path").is_none_or(str::is_empty) && changes.set.contains_key("path");
        for violation in violations {
            // The default mount point contains the ID, so its error would only repeat the ID's.
            let repeats_id_error = is_id_wrong && is_default_path && violation.place == "path";
            if !repeats_id_error {
                errors.add_violation(view, draft, &violation);
            }
        }
        // The server checks documents with stored secrets, because only it can read their names.
        if errors.is_empty() && draft.is_new {
            for problem in find_problems(&draft.path(), &after) {
                errors.add_api_error(draft, problem.into());
            }
        }
        errors
    }

    /// Returns the errors for a write that the API rejected.
    pub(crate) fn rejected(draft: &Draft, error: ApiError) -> Self {
        let mut errors = Self::default();
        errors.add_api_error(draft, error);
        errors
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.fields.is_empty() && self.general.is_none()
    }

    /// Returns the errors of a top-level field, including those of its parts.
    pub(super) fn of<'e>(&'e self, field: &'e str) -> impl Iterator<Item = &'e FieldError> {
        self.fields.iter().filter(move |error| error.name.split('.').next() == Some(field))
    }

    /// Returns the error that determines the HTTP status.
    pub(super) fn status(&self) -> Option<ApiError> {
        if self.general.is_none() && !self.fields.is_empty() {
            return Some(ApiError::new(ErrorCode::BadRequest, ""));
        }
        self.general.clone()
    }

    pub(super) fn add(&mut self, name: &str, text: String) {
        self.fields.push(FieldError { name: name.to_owned(), text: ErrorText::Localized(text) });
    }

    fn add_message(&mut self, name: &str, message: String) {
        self.fields.push(FieldError { name: name.to_owned(), text: ErrorText::Message(message) });
    }

    fn add_api_error(&mut self, draft: &Draft, rejection: ApiError) {
        let name = match rejection.field.as_deref() {
            Some(field) if draft.rules().into_iter().any(|rule| rule.name == field) => field,
            Some("name") if draft.has_id_input() => ID,
            _ => {
                self.general = Some(rejection);
                return;
            }
        };
        // The form already shows the path.
        self.add_message(name, rejection.message_without_path(&draft.path()).to_owned());
    }

    fn add_violation(&mut self, view: &View, draft: &Draft, violation: &Violation) {
        let labels = &view.messages().forms;
        // `dhcp-range[1].start` becomes `dhcp-range.start`.
        let name = String::from_iter(violation.place.split(['[', ']']).step_by(2));
        let (name, kind) = match (draft.rule_at(&name), draft.section.id) {
            (Some(rule), _) => (name.as_str(), rule.kind),
            (None, Some(form)) if name.is_empty() => (ID, Kind::Text(form)),
            (None, _) => {
                return self.add_api_error(draft, FieldProblem::from(violation.clone()).into());
            }
        };
        // The remedy describes a single item of a list or map.
        let mut item = kind;
        while let Kind::List(each) | Kind::Named(each) = item {
            item = *each;
        }
        let remedy = match item {
            Kind::Choice(_) | Kind::Document(..) | Kind::Switch => labels.choose_one.to_owned(),
            Kind::Text(form)
                if form.has_lines() || draft.rule_at(name).is_some_and(|rule| rule.secret) =>
            {
                (labels.enter)(&view.translate(form.expected))
            }
            _ => (labels.enter_such_as)(&view.translate(&item.expected()), &item.example()),
        };
        let is_row = matches!(kind, Kind::List(_)) || violation.place.contains('[');
        match &violation.wrong {
            ViolationKind::Value { found, .. } if is_row => {
                self.add(name, (labels.not_valid)(found, &remedy))
            }
            ViolationKind::Value { .. } | ViolationKind::Missing { .. } => self.add(name, remedy),
            ViolationKind::Twice { value } => self.add(name, (labels.twice)(value)),
            _ => self.add_message(name, violation.to_string()),
        }
    }
}
