//! Parses settings documents from JSON, TOML and YAML files.

use std::ffi::OsStr;
use std::path::Path;

use serde_json::{Number, Value};

use crate::settings::{Document, Fields};
use crate::values::SentError;
use crate::{ApiError, ErrorCode, text, values};

/// A file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Json,
    Toml,
    Yaml,
}

impl Form {
    /// Returns the format for a file's extension, or `None` if it is not recognized.
    pub fn named(file: &Path) -> Option<Self> {
        match file.extension().and_then(OsStr::to_str)?.to_ascii_lowercase().as_str() {
            "json" => Some(Self::Json),
            "toml" => Some(Self::Toml),
            "yaml" | "yml" => Some(Self::Yaml),
            _ => None,
        }
    }

    /// Parses documents from `text`, given either as `export` prints them or as a map from paths to
    /// fields.
    ///
    /// # Errors
    /// The text is empty or malformed. The message starts with the file name `name`.
    pub fn read(self, text: &str, name: &str) -> Result<Vec<Document>, ApiError> {
        // JSON strings cannot span lines, so string content is never mistaken for a comment line.
        let said = text::without_comments(text);
        // A failed command may produce empty input, with which `--prune` would remove everything.
        if said.trim().is_empty() {
            let empty = wrong(name, &"there is nothing in it");
            return Err(empty.hint("[] says that there are no documents"));
        }
        if self == Self::Json && said.trim_start().starts_with('[') {
            return values::sent(&said).map_err(|error| unread(error, name));
        }
        let value = match self {
            Self::Json => values::sent(&said).map_err(|error| unread(error, name))?,
            Self::Toml => {
                let table: toml::Table = toml::from_str(text).map_err(|e| wrong(name, &e))?;
                from_toml(toml::Value::Table(table))
            }
            Self::Yaml => {
                serde_saphyr::from_str_with_options(text, options()).map_err(|e| wrong(name, &e))?
            }
        };
        documents(value, name)
    }
}

/// Parses documents from `text`, detecting the format from its content.
pub fn of_unnamed(text: &str, name: &str) -> Result<Vec<Document>, ApiError> {
    let said = text::without_comments(text);
    let mut marks = said.chars().filter(|c| !c.is_whitespace());
    // A JSON list contains objects, whereas a TOML table header contains a name.
    match (marks.next(), marks.next()) {
        (Some('{'), _) | (Some('['), Some('{' | ']')) => Form::Json.read(text, name),
        (Some('['), _) => Form::Toml.read(text, name),
        _ => Form::Yaml
            .read(text, name)
            .or_else(|yaml| Form::Toml.read(text, name).map_err(|_| yaml)),
    }
}

/// Returns YAML options under which only `true` and `false` are booleans (YAML 1.2).
fn options() -> serde_saphyr::Options {
    serde_saphyr::options! { strict_booleans: true }
}

fn documents(value: Value, name: &str) -> Result<Vec<Document>, ApiError> {
    let told = |path: &str, error: &dyn std::fmt::Display| {
        let message = format!("{name}: {path}: {error}");
        ApiError::new(ErrorCode::BadRequest, message).hint(
            "a file names its documents by their paths, and below each its fields; or it is as \
                   `peerage settings export` prints it",
        )
    };
    match value {
        Value::Object(map) => {
            let document = |(path, fields): (String, Value)| match fields {
                Value::Object(fields) => {
                    let fields: Fields = fields.into_iter().collect();
                    Ok(Document { path, fields, ..Document::default() })
                }
                other => Err(told(&path, &format!("{other} stands there, and no fields"))),
            };
            map.into_iter().map(document).collect()
        }
        list => serde_json::from_value(list).map_err(|error| told("its documents", &error)),
    }
}

fn wrong(name: &str, error: &dyn std::fmt::Display) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, format!("{name}: {error}"))
}

fn unread(error: SentError, name: &str) -> ApiError {
    match error {
        SentError::Altered(altered) => wrong(name, &altered).hint(altered.hint()),
        other => wrong(name, &other).hint("it should be as `peerage settings export` prints it"),
    }
}

/// Converts a TOML value to JSON. A datetime becomes a string.
pub fn from_toml(value: toml::Value) -> Value {
    match value {
        toml::Value::String(text) => Value::String(text),
        toml::Value::Integer(number) => number.into(),
        // JSON has no infinite number.
        toml::Value::Float(number) => {
            Number::from_f64(number).map_or_else(|| number.to_string().into(), Value::Number)
        }
        toml::Value::Boolean(is) => is.into(),
        toml::Value::Datetime(time) => time.to_string().into(),
        toml::Value::Array(values) => values.into_iter().map(from_toml).collect(),
        toml::Value::Table(table) => {
            Value::Object(table.into_iter().map(|(key, value)| (key, from_toml(value))).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_file_says_the_same_in_every_form() {
        let json = r#"[{"path": "time", "fields": {"servers": ["a", "b"], "zone": "UTC"}}]"#;
        let map = "# which clocks\n{\"time\": {\"servers\": [\"a\", \"b\"], \"zone\": \"UTC\"}}";
        let toml = "# which clocks\n[time]\nservers = [\"a\", \"b\"]\nzone = \"UTC\"\n";
        let yaml = "time:\n  servers: [a, b]\n  zone: UTC\n";
        let read = |form: Form, text| form.read(text, "x").unwrap();
        let expected = read(Form::Json, json);
        assert_eq!(expected[0].fields["servers"], json!(["a", "b"]));
        for (form, text) in [(Form::Json, map), (Form::Toml, toml), (Form::Yaml, yaml)] {
            assert_eq!(read(form, text), expected, "{text}");
        }
        let yaml = "storage/nas1:\n  port: 8007\n  note: 'no'\n  on: no\n  version: 1.10\n";
        let fields = &read(Form::Yaml, yaml)[0].fields;
        assert_eq!((&fields["port"], &fields["note"]), (&json!(8007), &json!("no")));
        assert_eq!(fields["on"], "no");
        assert_eq!(read(Form::Json, "[]"), []);
    }

    #[test]
    fn what_is_wrong_in_a_file_is_told_with_its_name() {
        for (form, text) in [
            (Form::Json, "{\"time\": 3}"),
            (Form::Json, "[1]"),
            (Form::Toml, "time = 3"),
            (Form::Toml, "[time\n"),
            (Form::Yaml, "time: [a\n"),
            (Form::Yaml, "3"),
            (Form::Yaml, ""),
            (Form::Toml, "# nothing"),
        ] {
            let error = form.read(text, "x.file").unwrap_err();
            assert!(error.message.starts_with("x.file"), "{error}");
        }
    }
}
