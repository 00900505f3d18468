//! A document that is being added or edited.

use peerage_api::settings::Fields;
use peerage_settings::{FieldGroup, Rule, Section, TYPE, normalize_fields};
use peerage_types::sealing::is_sealed;
use serde_json::Value;

use super::inputs::{Inputs, column_names};

/// The prefix of the hidden input with the stored value of a field, as JSON.
pub(super) const STORED: &str = "_was.";

/// The prefix of the checkbox that removes a stored secret.
pub(super) const CLEAR: &str = "_clear.";

/// The button with which a form was submitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Button {
    Review,
    Save,
    /// Save, and revert unless the change is confirmed.
    Try,
    /// Show the form again: the user went back, or added a row.
    Edit,
}

/// The fields that a draft writes.
#[derive(Debug, Default, Clone)]
pub(crate) struct Changes {
    pub(crate) set: Fields,
    pub(crate) unset: Vec<String>,
}

impl Changes {
    pub(crate) fn is_empty(&self) -> bool {
        self.set.is_empty() && self.unset.is_empty()
    }

    /// Returns the value that `field` has once these changes are applied to `current`.
    pub(super) fn value_after<'f>(&'f self, current: &'f Fields, field: &str) -> Option<&'f Value> {
        if self.contains(field) { self.set.get(field) } else { current.get(field) }
    }

    /// Returns the fields of a document once these changes are applied to it.
    pub(crate) fn applied_to(&self, current: &Fields) -> Fields {
        let mut fields = current.clone();
        fields.retain(|name, _| !self.unset.contains(name));
        fields.extend(self.set.clone());
        fields
    }

    pub(super) fn contains(&self, field: &str) -> bool {
        self.set.contains_key(field) || self.unset.iter().any(|name| name == field)
    }
}

#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) section: &'static Section,
    pub(crate) type_name: Option<&'static str>,
    pub(crate) id: String,
    pub(crate) is_new: bool,
    pub(super) inputs: Inputs,
    /// The values when the form was opened. A secret is `null`.
    pub(super) stored: Fields,
    /// The field that gets the focus.
    pub(crate) focus: Option<String>,
}

impl Draft {
    /// Starts a new document. `suggestions` are values for its ID and fields, by name.
    pub(crate) fn blank(
        section: &'static Section,
        type_name: Option<&str>,
        suggestions: &[(String, String)],
    ) -> Self {
        let type_name =
            type_name.and_then(|name| section.of_type(name)).map(|of_type| of_type.name);
        let mut draft = Self {
            section,
            type_name,
            id: String::new(),
            is_new: true,
            inputs: Inputs::default(),
            stored: Fields::new(),
            focus: None,
        };
        for (name, text) in suggestions {
            match draft.rules().into_iter().find(|rule| rule.name == name && !rule.secret) {
                Some(rule) => {
                    draft.inputs.encode(name, rule, &rule.kind.coerce(text.as_str().into()))
                }
                None if name == "id" => draft.id.clone_from(text),
                None => {}
            }
        }
        draft
    }

    /// Starts to edit a stored document.
    pub(crate) fn editing(section: &'static Section, id: &str, fields: &Fields) -> Self {
        let mut draft = Self::blank(section, fields.get(TYPE).and_then(Value::as_str), &[]);
        draft.id = id.to_owned();
        draft.is_new = false;
        for rule in draft.rules() {
            let Some(value) = fields.get(rule.name) else { continue };
            if !is_secret(rule, value) {
                draft.inputs.encode(rule.name, rule, value);
            }
            draft.stored.insert(rule.name.to_owned(), without_secret(rule, value));
        }
        draft
    }

    /// Reads a submitted form. `_type`, `_id` and `_new` identify the document, `_do` is the button
    /// that was pressed, and `_row` names the list that gets another row.
    pub(crate) fn submitted(
        section: &'static Section,
        pairs: &[(String, String)],
    ) -> (Self, Button) {
        let mut draft = Self::blank(section, first_value(pairs, "_type"), &[]);
        draft.id = first_value(pairs, "_id").unwrap_or_default().to_owned();
        draft.is_new = first_value(pairs, "_new").is_some();
        for (name, text) in pairs {
            if let Some(field) = name.strip_prefix(STORED) {
                if let Ok(value) = serde_json::from_str(text) {
                    draft.stored.insert(field.to_owned(), value);
                }
            } else if !["_id", "_type", "_new", "_do", "_row"].contains(&name.as_str()) {
                draft.inputs.push(name, text);
            }
        }
        draft.focus = first_value(pairs, "_row").map(str::to_owned);
        let button = match first_value(pairs, "_do") {
            Some("save") => Button::Save,
            Some("try") => Button::Try,
            Some("back") => Button::Edit,
            _ if draft.focus.is_some() => Button::Edit,
            _ => Button::Review,
        };
        draft.add_row();
        (draft, button)
    }

    /// Adds an empty row to the focused list, for a browser without script.
    fn add_row(&mut self) {
        let Some(name) = self.focus.clone() else { return };
        let Some(rule) = self.rule_at(&name) else { return };
        for column in column_names(&name, rule) {
            self.inputs.push(&column, "");
        }
    }

    /// Returns whether the form adds a document with an ID, which the user enters.
    pub(super) fn has_id_input(&self) -> bool {
        self.is_new && self.section.id.is_some()
    }

    /// Returns the path of the document.
    pub(crate) fn path(&self) -> String {
        match self.section.id {
            Some(_) => format!("{}/{}", self.section.name, self.id),
            None => self.section.name.to_owned(),
        }
    }

    /// Returns the fields of the form, in its order.
    pub(super) fn rules(&self) -> Vec<&'static Rule> {
        let mut rules = self.section.form_fields(self.type_name);
        rules.retain(|rule| self.section.field_group(self.type_name, rule) != FieldGroup::Managed);
        rules
    }

    /// Returns the schema of a field, which can be nested like `tag-style.shape`.
    pub(super) fn rule_at(&self, name: &str) -> Option<&'static Rule> {
        use peerage_settings::Kind::{Group, List};
        let mut names = name.split('.');
        let first = names.next()?;
        let outer = self.rules().into_iter().find(|rule| rule.name == first)?;
        Some(names.fold(outer, |rule, name| match rule.kind {
            Group(rules) | List(&Group(rules)) => {
                rules.iter().find(|rule| rule.name == name).unwrap_or(rule)
            }
            _ => rule,
        }))
    }

    /// Returns whether the stored value of a field is a secret, which the form does not show.
    pub(super) fn has_stored_secret(&self, rule: &Rule) -> bool {
        self.stored.get(rule.name).is_some_and(|value| rule.secret || value.is_null())
    }

    /// Returns whether the inputs of a field differ from those with which the form was opened.
    fn is_edited(&self, rule: &Rule) -> bool {
        let mut initial = Inputs::default();
        if let Some(value) = self.stored.get(rule.name)
            && !self.has_stored_secret(rule)
        {
            initial.encode(rule.name, rule, value);
        }
        let is_cleared = self.inputs.last(&format!("{CLEAR}{}", rule.name)).is_some();
        is_cleared || self.inputs.decode(rule.name, rule) != initial.decode(rule.name, rule)
    }

    /// Returns the fields that the user changed, in their stored spelling.
    pub(crate) fn changes(&self, current: &Fields) -> Changes {
        let mut changes = Changes::default();
        for rule in self.rules().into_iter().filter(|rule| self.is_edited(rule)) {
            let Some(mut value) = self.inputs.decode(rule.name, rule) else {
                changes.unset.push(rule.name.to_owned());
                continue;
            };
            // Browsers do not preserve line endings.
            let stored_text = self.stored.get(rule.name).and_then(Value::as_str);
            if let Value::String(text) = &mut value
                && stored_text.is_some_and(|stored| stored.contains("\r\n"))
            {
                *text = text.replace('\n', "\r\n");
            }
            changes.set.insert(rule.name.to_owned(), value);
        }

        // A document without fields does not exist, but `hosts` has an effect with only its defaults.
        if self.section.name == "hosts"
            && changes.set.is_empty()
            && current.keys().all(|name| changes.contains(name))
        {
            changes.unset.retain(|name| name != "members");
            changes.set.insert("members".to_owned(), true.into());
        }
        if self.is_new {
            changes.set.extend(self.type_name.map(|name| (TYPE.to_owned(), name.into())));
        }
        normalize_fields(&self.path(), &borrow_fields(current), &mut changes.set);
        changes
    }

    /// Returns whether someone else has written this field since the form was opened.
    pub(super) fn is_overtaken(&self, rule: &Rule, current: &Fields) -> bool {
        self.stored.get(rule.name).cloned()
            != current.get(rule.name).map(|value| without_secret(rule, value))
    }

    /// Returns whether someone else has written any of the changed fields.
    pub(crate) fn has_overtaken(&self, changes: &Changes, current: &Fields) -> bool {
        self.rules()
            .into_iter()
            .any(|rule| changes.contains(rule.name) && self.is_overtaken(rule, current))
    }

    /// Takes the current values of the changed fields as the starting point, once the user saw them.
    pub(super) fn rebase(&mut self, changes: &Changes, current: &Fields) {
        for rule in self.rules().into_iter().filter(|rule| changes.contains(rule.name)) {
            self.stored.remove(rule.name);
            if let Some(value) = current.get(rule.name) {
                self.stored.insert(rule.name.to_owned(), without_secret(rule, value));
            }
        }
    }
}

/// Converts fields to the form that the schema's functions take.
pub(super) fn borrow_fields(fields: &Fields) -> peerage_settings::Fields<'_> {
    fields.iter().map(|(name, value)| (name.as_str(), value)).collect()
}

fn first_value<'p>(pairs: &'p [(String, String)], name: &str) -> Option<&'p str> {
    pairs.iter().find(|pair| pair.0 == name).map(|pair| pair.1.trim())
}

fn is_secret(rule: &Rule, value: &Value) -> bool {
    rule.secret || is_sealed(value)
}

/// Returns a value as the form keeps it. Secrets are replaced with a placeholder.
fn without_secret(rule: &Rule, value: &Value) -> Value {
    if is_secret(rule, value) { Value::Null } else { value.clone() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn fields(value: Value) -> Fields {
        serde_json::from_value(value).unwrap()
    }

    fn edit(path: &str, stored: Value) -> (Draft, Fields) {
        let section = Section::of(path).unwrap();
        let stored = fields(stored);
        (Draft::editing(section, section.id_in(path).unwrap_or_default(), &stored), stored)
    }

    #[test]
    fn untouched_form_changes_nothing() {
        for (path, stored) in [
            (
                "storage/a",
                json!({"type": "nfs", "content": ["iso", "backup"], "disable": false, "nodes": ["b", "a"], "prune-backups": {"keep-all": false, "keep-last": 3}, "content-dirs": {"iso": "x"}}),
            ),
            ("templates/a", json!({"text": "one\r\ntwo\n", "file": "/etc/a", "comment": ""})),
            (
                "network/a",
                json!({"type": "subnet", "dhcp-range": [{"start": "10.0.0.2", "end": "10.0.0.9"}]}),
            ),
            ("hosts", json!({"entries": {"db": ["10.0.0.1", "::1"]}, "members": "not a switch"})),
        ] {
            let (draft, stored) = edit(path, stored);
            assert!(draft.changes(&stored).is_empty(), "{path}: {:?}", draft.changes(&stored));
        }
    }

    #[test]
    fn inputs_become_typed_values_and_empty_ones_unset() {
        let (mut draft, stored) =
            edit("network/a", json!({"type": "subnet", "snat": true, "comment": "x"}));
        for (name, text) in [
            ("snat", "false"),
            ("comment", " "),
            ("dhcp-range.start", "10.0.0.2"),
            ("dhcp-range.end", "10.0.0.9"),
            ("dhcp-range.start", ""),
            ("disable", "true"),
        ] {
            draft.inputs.push(name, text);
        }
        let changes = draft.changes(&stored);
        assert_eq!(
            changes.set,
            fields(
                json!({"disable": true, "dhcp-range": [{"start": "10.0.0.2", "end": "10.0.0.9"}]})
            )
        );
        assert_eq!(changes.unset, ["snat", "comment"]);
    }

    #[test]
    fn secret_is_kept_unless_replaced_or_cleared() {
        let (mut draft, stored) = edit("notify/a", json!({"type": "smtp", "password": "hunter2"}));
        assert!(!format!("{draft:?}").contains("hunter2") && draft.changes(&stored).is_empty());
        draft.inputs.push("_clear.password", "true");
        assert_eq!(draft.changes(&stored).unset, ["password"]);
        draft.inputs.push("password", " new ");
        assert_eq!(draft.changes(&stored).set["password"], " new ");
    }

    #[test]
    fn hosts_is_not_removed_by_returning_to_its_defaults() {
        let (mut draft, stored) = edit("hosts", json!({"members": false}));
        draft.inputs.push("members", "true");
        let changes = draft.changes(&stored);
        assert_eq!((changes.set, changes.unset), (fields(json!({"members": true})), Vec::new()));
    }

    #[test]
    fn edited_text_keeps_its_line_endings() {
        let (mut draft, stored) = edit("templates/a", json!({"text": "one\r\ntwo"}));
        draft.inputs.push("text", "one\r\nthree");
        assert_eq!(draft.changes(&stored).set["text"], "one\r\nthree");
    }
}
