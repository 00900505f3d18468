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
        let mut rows = Vec::new();
        for at in 0..count {
            rows.push(
                columns.iter().map(|cells| cells.get(at).copied().unwrap_or_default()).collect(),
            );
        }
        rows
    }

    /// Returns the rows of a list or map in which the user has typed anything.
    fn filled_rows(&self, name: &str, rule: &Rule) -> Vec<Vec<&str>> {
        let mut rows = self.rows(&column_names(name, rule));
        rows.retain(|row| row.iter().any(|cell| !cell.trim().is_empty()));
        rows
    }

    /// Adds the inputs that show `value`.
    pub(super) fn encode(&mut self, name: &str, rule: &Rule, value: &Value) {
        match (rule.kind, value) {
            (Kind::Group(rules), Value::Object(fields)) => {
                for inner in rules {
                    let Some(value) = fields.get(inner.name) else { continue };
                    self.encode(&format!("{name}.{}", inner.name), inner, value);
                }
            }
            (Kind::List(Kind::Group(rules)), Value::Array(items)) => {
                for item in items {
                    for inner in *rules {
                        self.push(&format!("{name}.{}", inner.name), &to_text(&item[inner.name]));
                    }
                }
            }
            (Kind::List(_), Value::Array(items)) => {
                if rule.widget() == Widget::NodePicker {
                    self.push(&format!("{SCOPE}{name}"), "some");
                }
                for item in items {
                    self.push(name, &to_text(item));
                }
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
        match (rule.widget(), rule.kind) {
            (Widget::Checkbox, _) => {
                self.last(name).filter(|text| Some(*text) != rule.default).map(Value::from)
            }
            (Widget::NodePicker, _) if self.last(&format!("{SCOPE}{name}")) != Some("some") => None,
            (Widget::NodePicker | Widget::Checkboxes, _) => {
                let mut chosen = self.all(name);
                chosen.sort_unstable();
                // An empty selection of nodes is kept, so that validation reports it.
                let is_set = !chosen.is_empty() || rule.widget() == Widget::NodePicker;
                is_set.then(|| chosen.into())
            }
            (_, Kind::Group(rules)) => {
                let mut fields = Map::new();
                for inner in rules {
                    if let Some(value) = self.decode(&format!("{name}.{}", inner.name), inner) {
                        fields.insert(inner.name.to_owned(), value);
                    }
                }
                (!fields.is_empty()).then(|| fields.into())
            }
            (_, Kind::List(_) | Kind::Named(_)) => {
                decode_rows(rule.kind, self.filled_rows(name, rule))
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
                let Some(Value::Object(entries)) = self.decode(name, rule) else { return false };
                entries.len() < self.filled_rows(name, rule).len() || entries.contains_key("")
            }
            _ => false,
        }
    }
}

/// Returns the list or map that has these rows, or `None` if there are no rows.
fn decode_rows(kind: Kind, rows: Vec<Vec<&str>>) -> Option<Value> {
    if rows.is_empty() {
        return None;
    }
    let rows = rows.into_iter();
    Some(match kind {
        Kind::Named(_) => rows.map(|row| (row[0].trim(), row[1])).collect(),
        Kind::List(Kind::Group(rules)) => Value::from_iter(rows.map(|row| {
            let cells = rules.iter().map(|rule| rule.name).zip(row);
            Value::from_iter(cells.filter(|(_, cell)| !cell.is_empty()))
        })),
        _ => rows.map(|row| row[0]).collect(),
    })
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
