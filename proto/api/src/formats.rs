//! Parses settings documents from JSON, TOML and YAML files.

use std::ffi::OsStr;
use std::path::Path;

use serde_json::{Number, Value};

use crate::settings::{Document, Fields};
use crate::values::JsonInputError;
use crate::{ApiError, ErrorCode, text, values};

/// A file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DocumentFileFormat {
    Json,
    Toml,
    Yaml,
}

impl DocumentFileFormat {
    /// Returns the format for a file's extension, or `None` if it is not recognized.
    pub fn from_extension(file: &Path) -> Option<Self> {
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
        let content = text::without_comments(text);
        // Empty input is rejected because it may be the output of a failed command, and `--prune`
        // would then remove every document.
        if content.trim().is_empty() {
            let empty = parse_error(name, &"there is nothing in it");
            return Err(empty.hint("[] says that there are no documents"));
        }
        if self == Self::Json && content.trim_start().starts_with('[') {
            return values::parse_json_strict(&content).map_err(|error| json_error(error, name));
        }
        let value = match self {
            Self::Json => {
                values::parse_json_strict(&content).map_err(|error| json_error(error, name))?
            }
            Self::Toml => {
                let table: toml::Table = toml::from_str(text).map_err(|e| parse_error(name, &e))?;
                toml_to_json(toml::Value::Table(table))
            }
            Self::Yaml => serde_saphyr::from_str_with_options(text, yaml_options())
                .map_err(|e| parse_error(name, &e))?,
        };
        parse_documents(value, name)
    }
}

/// Parses documents from `text`, detecting the format from its content.
pub fn parse_detecting_format(text: &str, name: &str) -> Result<Vec<Document>, ApiError> {
    let content = text::without_comments(text);
    let mut marks = content.chars().filter(|c| !c.is_whitespace());
    // Both JSON and TOML can start with `[`. In JSON it is followed by `{` or `]`, in TOML by a
    // table name.
    match (marks.next(), marks.next()) {
        (Some('{'), _) | (Some('['), Some('{' | ']')) => DocumentFileFormat::Json.read(text, name),
        (Some('['), _) => DocumentFileFormat::Toml.read(text, name),
        _ => DocumentFileFormat::Yaml
            .read(text, name)
            .or_else(|yaml| DocumentFileFormat::Toml.read(text, name).map_err(|_| yaml)),
    }
}

/// Returns YAML options under which only `true` and `false` are booleans (YAML 1.2).
fn yaml_options() -> serde_saphyr::Options {
    serde_saphyr::options! { strict_booleans: true }
}

fn parse_documents(value: Value, name: &str) -> Result<Vec<Document>, ApiError> {
    let shape_error = |path: &str, error: &dyn std::fmt::Display| {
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
                other => Err(shape_error(&path, &format!("{other} stands there, and no fields"))),
            };
            map.into_iter().map(document).collect()
        }
        list => serde_json::from_value(list).map_err(|error| shape_error("its documents", &error)),
    }
}

fn parse_error(name: &str, error: &dyn std::fmt::Display) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, format!("{name}: {error}"))
}

fn json_error(error: JsonInputError, name: &str) -> ApiError {
    match error {
        JsonInputError::Altered(altered) => parse_error(name, &altered).hint(altered.hint()),
        other => {
            parse_error(name, &other).hint("it should be as `peerage settings export` prints it")
        }
    }
}

/// Converts a TOML value to JSON. A datetime becomes a string.
pub fn toml_to_json(value: toml::Value) -> Value {
    match value {
        toml::Value::String(text) => Value::String(text),
        toml::Value::Integer(number) => number.into(),
        // JSON has no infinite number.
        toml::Value::Float(number) => {
            Number::from_f64(number).map_or_else(|| number.to_string().into(), Value::Number)
        }
        toml::Value::Boolean(is) => is.into(),
        toml::Value::Datetime(time) => time.to_string().into(),
        toml::Value::Array(values) => values.into_iter().map(toml_to_json).collect(),
        toml::Value::Table(table) => Value::Object(
            table.into_iter().map(|(key, value)| (key, toml_to_json(value))).collect(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn all_formats_parse_to_the_same_documents() {
        let json = r#"[{"path": "time", "fields": {"servers": ["a", "b"], "zone": "UTC"}}]"#;
        let map = "# which clocks\n{\"time\": {\"servers\": [\"a\", \"b\"], \"zone\": \"UTC\"}}";
        let toml = "# which clocks\n[time]\nservers = [\"a\", \"b\"]\nzone = \"UTC\"\n";
        let yaml = "time:\n  servers: [a, b]\n  zone: UTC\n";
        let read = |format: DocumentFileFormat, text| format.read(text, "x").unwrap();
        let expected = read(DocumentFileFormat::Json, json);
        assert_eq!(expected[0].fields["servers"], json!(["a", "b"]));
        for (format, text) in [
            (DocumentFileFormat::Json, map),
            (DocumentFileFormat::Toml, toml),
            (DocumentFileFormat::Yaml, yaml),
        ] {
            assert_eq!(read(format, text), expected, "{text}");
        }
        let yaml = "storage/nas1:\n  port: 8007\n  note: 'no'\n  on: no\n  version: 1.10\n";
        let fields = &read(DocumentFileFormat::Yaml, yaml)[0].fields;
        assert_eq!((&fields["port"], &fields["note"]), (&json!(8007), &json!("no")));
        assert_eq!(fields["on"], "no");
        assert_eq!(read(DocumentFileFormat::Json, "[]"), []);
    }

    #[test]
    fn parse_errors_name_the_file() {
        for (format, text) in [
            (DocumentFileFormat::Json, "{\"time\": 3}"),
            (DocumentFileFormat::Json, "[1]"),
            (DocumentFileFormat::Toml, "time = 3"),
            (DocumentFileFormat::Toml, "[time\n"),
            (DocumentFileFormat::Yaml, "time: [a\n"),
            (DocumentFileFormat::Yaml, "3"),
            (DocumentFileFormat::Yaml, ""),
            (DocumentFileFormat::Toml, "# nothing"),
        ] {
            let error = format.read(text, "x.file").unwrap_err();
            assert!(error.message.starts_with("x.file"), "{error}");
        }
    }
}
