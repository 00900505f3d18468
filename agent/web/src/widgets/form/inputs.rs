//! Converts between field values and the name-value pairs of an HTML form.
//!
//! A list repeats its name. A nested field is named `outer.inner`, and a map uses `NAME.key` and
//! `NAME.value`. Values stay text here: the schema's normalization converts them later.

use peerage_settings::{Kind, Rule, Widget};
use serde_json::{Map, Value};

/// The prefix of the radio button that selects all nodes or some.
pub(super) const SCOPE: &str = "_scope.";

/// The inputs of a form, in document order.
#[derive(Debug, Default, Clone)]
pub(super) struct Inputs(pub(super) Vec<(String, String)>);

impl Inputs {
    /// Adds an input. Browsers send every line break as CR LF.
    pub(super) fn push(&mut self, name: &str, text: &str) {
        self.0.push((name.to_owned(), text.replace("\r\n", "\n").replace('\r', "\n")));
    }

    pub(super) fn all<'i>(&'i self, name: &str) -> Vec<&'i str> {
        self.0.iter().filter(|pair| pair.0 == name).map(|pair| pair.1.as_str()).collect()
    }

    /// Returns the last value with this name. A checkbox follows a hidden input that stands for off.
    pub(super) fn last(&self, name: &str) -> Option<&str> {
        self.0.iter().rfind(|pair| pair.0 == name).map(|pair| pair.1.as_str())
    }

    /// Returns the rows of a list or map, with a cell for each of the given inputs.
    pub(super) fn rows(&self, names: &[String]) -> Vec<Vec<&str>> {
        let columns = Vec::from_iter(names.iter().map(|name| self.all(name)));
        let count = columns.iter().map(Vec::len).max().unwrap_or_default();
        (0..count)
            .map(|at| {
                columns.iter().map(|cells| cells.get(at).copied().unwrap_or_default()).collect()
            })
            .collect()
    }

    /// Adds the inputs that show `value`.
    pub(super) fn encode(&mut self, name: &str, rule: &Rule, value: &Value) {
        match (rule.kind, value) {
            (Kind::Group(rules), Value::Object(fields)) => {
                for (inner, value) in
                    rules.iter().filter_map(|rule| Some((rule, fields.get(rule.name)?)))
                {
                    self.encode(&format!("{name}.{}", inner.name), inner, value);
                }
            }
            (Kind::List(Kind::Group(rules)), Value::Array(items)) => {
                for (item, inner) in
                    items.iter().flat_map(|item| rules.iter().map(move |rule| (item, rule)))
                {
                    self.push(&format!("{name}.{}", inner.name), &to_text(&item[inner.name]));
                }
            }
            (Kind::List(_), Value::Array(items)) => {
                if rule.widget() == Widget::NodePicker {
                    self.push(&format!("{SCOPE}{name}"), "some");
                }
                items.iter().for_each(|item| self.push(name, &to_text(item)));
            }
            (Kind::Named(_), Value::Object(entries)) => {
                for (key, value) in entries {
                    self.push(&format!("{name}.key"), key);
                    self.push(&format!("{name}.value"), &to_text(value));
                }
            }
            _ => self.push(name, &to_text(value)),
        }
    }

    /// Returns the value of a field, or `None` if its inputs are empty or show the default.
    pub(super) fn decode(&self, name: &str, rule: &Rule) -> Option<Value> {
        let object = |entries: Map<String, Value>| (!entries.is_empty()).then(|| entries.into());
        let list = |items: Vec<Value>| (!items.is_empty()).then(|| items.into());
        let rows = || {
            let rows = self.rows(&column_names(name, rule)).into_iter();
            rows.filter(|row| row.iter().any(|cell| !cell.trim().is_empty()))
        };
        match (rule.widget(), rule.kind) {
            (Widget::Checkbox, _) => {
                self.last(name).filter(|text| Some(*text) != rule.default).map(Value::from)
            }
            (Widget::NodePicker, _) if self.last(&format!("{SCOPE}{name}")) != Some("some") => None,
            (Widget::NodePicker | Widget::Checkboxes, _) => {
                let mut chosen = self.all(name);
                chosen.sort_unstable();
                let chosen = Vec::from_iter(chosen.into_iter().map(Value::from));
                if rule.widget() == Widget::NodePicker { Some(chosen.into()) } else { list(chosen) }
            }
            (_, Kind::Group(rules)) => {
                let field = |inner: &Rule| {
                    Some((
                        inner.name.to_owned(),
                        self.decode(&format!("{name}.{}", inner.name), inner)?,
                    ))
                };
                object(rules.iter().filter_map(field).collect())
            }
            (_, Kind::List(Kind::Group(rules))) => {
                let item = |row: Vec<&str>| {
                    Value::from_iter(
                        rules
                            .iter()
                            .map(|rule| rule.name)
                            .zip(row)
                            .filter(|(_, cell)| !cell.is_empty()),
                    )
                };
                list(rows().map(item).collect())
            }
            (_, Kind::List(_)) => list(rows().map(|row| row[0].into()).collect()),
            (_, Kind::Named(_)) => {
                object(rows().map(|row| (row[0].trim().to_owned(), row[1].into())).collect())
            }
            _ => self.last(name).filter(|text| !text.trim().is_empty()).map(Value::from),
        }
    }

    /// Returns whether a map in this field has a value without a key, or a key twice.
    pub(super) fn has_bad_keys(&self, name: &str, rule: &Rule) -> bool {
        match rule.kind {
            Kind::Group(rules) => {
                rules.iter().any(|rule| self.has_bad_keys(&format!("{name}.{}", rule.name), rule))
            }
            Kind::Named(_) => {
                let mut rows = self.rows(&column_names(name, rule));
                rows.retain(|row| row.iter().any(|cell| !cell.trim().is_empty()));
                let entries = self.decode(name, rule).unwrap_or_default();
                entries
                    .as_object()
                    .is_some_and(|map| map.len() < rows.len() || map.contains_key(""))
            }
            _ => false,
        }
    }
}

/// Returns the names of the inputs in one row of a list or map.
pub(super) fn column_names(name: &str, rule: &Rule) -> Vec<String> {
    match rule.kind {
        Kind::List(Kind::Group(rules)) => {
            rules.iter().map(|rule| format!("{name}.{}", rule.name)).collect()
        }
        Kind::Named(_) => vec![format!("{name}.key"), format!("{name}.value")],
        _ => vec![name.to_owned()],
    }
}

pub(super) fn to_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => Vec::from_iter(items.iter().map(to_text)).join(", "),
        other => other.to_string(),
    }
}
