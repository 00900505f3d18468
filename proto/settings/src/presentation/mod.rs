//! How forms present the schema: a label, a group and a widget for each field.
//!
//! The tables are keyed by a *scope*: `section:type`, `section`, or empty for all sections. The most
//! specific entry applies. A nested field is named like `prune-backups.keep-last`.

mod choices;
mod fields;
mod types;

use super::{Form, Help, Kind, Rule, Section};

/// A table of labels: a scope, and in it each name with its English and Chinese label.
type Labels = [(&'static str, &'static [(&'static str, &'static str, &'static str)])];

/// The part of a form in which a field appears.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldGroup {
    /// Always visible.
    Essential,
    /// Collapsed at first.
    Advanced,
    /// Written by peerage, and left out of forms.
    Managed,
}

impl FieldGroup {
    /// Returns the name used in the JSON Schema.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Essential => "essential",
            Self::Advanced => "advanced",
            Self::Managed => "managed",
        }
    }
}

/// The control with which a field is edited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Widget {
    /// One line of text.
    Text,
    /// Several lines of text.
    TextArea,
    /// An integer.
    Number,
    /// On or off.
    Checkbox,
    /// One of several choices.
    Select,
    /// Any number of choices.
    Checkboxes,
    /// All nodes, or some of them.
    NodePicker,
    /// A row for each item of a list.
    Rows,
    /// A row for each key of a map.
    KeyValueRows,
    /// A control for each field of an object.
    Fieldset,
}

impl Widget {
    /// Returns the name used in the JSON Schema.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::TextArea => "textarea",
            Self::Number => "number",
            Self::Checkbox => "checkbox",
            Self::Select => "select",
            Self::Checkboxes => "checkboxes",
            Self::NodePicker => "node-picker",
            Self::Rows => "rows",
            Self::KeyValueRows => "key-value-rows",
            Self::Fieldset => "fieldset",
        }
    }
}

impl Form {
    /// Returns whether a new value may have several lines.
    pub fn takes_lines(&self) -> bool {
        self.has_lines()
            && (self.example.starts_with("-----") || (self.check_usable)("two\nlines").is_ok())
    }
}

impl Rule {
    /// Returns the control for this field.
    pub fn widget(&self) -> Widget {
        match self.kind {
            Kind::Text(form) if form.takes_lines() => Widget::TextArea,
            Kind::Text(_) | Kind::Node => Widget::Text,
            Kind::Whole(..) => Widget::Number,
            Kind::Switch if self.default.is_some() => Widget::Checkbox,
            // Without a default, unset differs from both on and off.
            Kind::Switch | Kind::Choice(_) | Kind::Document(..) => Widget::Select,
            Kind::List(Kind::Node) => Widget::NodePicker,
            Kind::List(Kind::Choice(_) | Kind::Document(..)) => Widget::Checkboxes,
            Kind::List(_) => Widget::Rows,
            Kind::Named(_) => Widget::KeyValueRows,
            Kind::Group(_) => Widget::Fieldset,
        }
    }
}

impl Section {
    /// Returns the name of one document of this section, such as "Storage".
    pub fn label(&self) -> Help {
        find(types::SECTIONS, &[""], self.name).unwrap_or(self.help)
    }

    /// Returns the label of a type.
    pub fn type_label(&self, type_name: &str) -> Option<Help> {
        find(types::TYPES, &[self.name], type_name)
    }

    /// Returns the label of a field in documents of this type.
    pub fn field_label(&self, type_name: Option<&str>, field: &str) -> Option<Help> {
        find(fields::LABELS, &[&self.scope(type_name), self.name, ""], field)
    }

    /// Returns the label of a choice, or `None` if it is best shown as it is, like `qcow2`.
    pub fn choice_label(&self, field: &str, choice: &str) -> Option<Help> {
        find(choices::LABELS, &[&self.scope(Some(field))], choice)
    }

    /// Returns the group of a field in documents of this type.
    pub fn field_group(&self, type_name: Option<&str>, rule: &Rule) -> FieldGroup {
        if self.position_in(fields::MANAGED, type_name, rule.name).is_some() {
            FieldGroup::Managed
        } else if rule.required
            || self.position_in(fields::ESSENTIAL, type_name, rule.name).is_some()
        {
            FieldGroup::Essential
        } else {
            FieldGroup::Advanced
        }
    }

    /// Returns the fields of a type in the order of a form: the required ones, the other essential
    /// ones, then the rest.
    pub fn form_fields(&self, type_name: Option<&str>) -> Vec<&'static Rule> {
        let mut rules = Vec::from_iter(self.rules(type_name.and_then(|name| self.of_type(name))));
        rules.sort_by_key(|rule| {
            if rule.required {
                return None;
            }
            Some(self.position_in(fields::ESSENTIAL, type_name, rule.name).unwrap_or(usize::MAX))
        });
        rules
    }

    fn scope(&self, inner: Option<&str>) -> String {
        format!("{}:{}", self.name, inner.unwrap_or_default())
    }

    fn position_in(
        &self,
        table: &[(&str, &str)],
        type_name: Option<&str>,
        field: &str,
    ) -> Option<usize> {
        let names = [&*self.scope(type_name), self.name]
            .map(|scope| table.iter().find(|row| row.0 == scope));
        names.into_iter().flatten().flat_map(|row| row.1.split(' ')).position(|name| name == field)
    }
}

fn find(table: &Labels, scopes: &[&str], name: &str) -> Option<Help> {
    let rows = scopes.iter().filter_map(|scope| table.iter().find(|(other, _)| other == scope));
    let (_, english, chinese) = rows.flat_map(|(_, rows)| *rows).find(|row| row.0 == name)?;
    Some(Help { english, chinese })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::SECTIONS;

    fn field_paths(rule: &Rule) -> Vec<String> {
        let nested = match rule.kind {
            Kind::Group(rules) | Kind::List(&Kind::Group(rules)) => rules,
            _ => &[],
        };
        let nested = nested.iter().map(|inner| format!("{}.{}", rule.name, inner.name));
        nested.chain([rule.name.to_owned()]).collect()
    }

    #[test]
    fn every_type_and_field_has_a_distinct_label() {
        for section in SECTIONS {
            assert_ne!(section.label(), section.help, "{}", section.name);
            let untyped = section.types.is_empty().then_some(None);
            for name in section.types.iter().map(|one| Some(one.name)).chain(untyped) {
                assert!(name.is_none_or(|name| section.type_label(name).is_some()), "{name:?}");
                let mut seen = BTreeSet::new();
                for path in section.form_fields(name).into_iter().flat_map(field_paths) {
                    let label = section.field_label(name, &path);
                    let label =
                        label.unwrap_or_else(|| panic!("{} {name:?}: {path}", section.name));
                    assert!(path.contains('.') || seen.insert(label.english), "{name:?}: {path}");
                }
            }
        }
    }

    #[test]
    fn groups_name_only_fields_that_exist() {
        for (scope, names) in fields::ESSENTIAL.iter().chain(fields::MANAGED) {
            let section = Section::of(scope.split(':').next().unwrap()).unwrap();
            names
                .split(' ')
                .for_each(|name| assert!(section.rule(name).is_some(), "{scope} {name}"));
        }
    }

    #[test]
    fn nfs_form_starts_with_server_export_and_mount_point() {
        let storage = Section::of("storage").unwrap();
        let mut essential = storage.form_fields(Some("nfs"));
        essential.retain(|rule| storage.field_group(Some("nfs"), rule) == FieldGroup::Essential);
        let names = Vec::from_iter(essential.iter().map(|rule| rule.name));
        assert_eq!(names, ["server", "export", "path", "content", "nodes"]);
    }
}
