//! Reads and writes settings documents as JSON, TOML and YAML.
//!
//! A value is kept as it was written, or the file is rejected with the place of the value.

mod node;
mod toml_format;
mod yaml_reader;
mod yaml_writer;

use std::ffi::OsStr;
use std::fmt::Display;
use std::path::Path;

use serde_json::Value;

use self::node::Node;
use crate::settings::{Document, Fields};
use crate::values::JsonInputError;
use crate::{ApiError, ErrorCode, text, values};

/// The keys that `export`, `list --json` and `get --json` print beside `path` and `fields`. They
/// describe a document and are ignored when it is written.
const METADATA_KEYS: &[&str] =
    &["etag", "faults", "in_force", "lost", "meta", "stamp", "tried", "unopened"];

/// An error in a settings file, or a value that its format cannot hold.
#[derive(Debug, thiserror::Error)]
enum FormatError {
    #[error(transparent)]
    YamlSyntax(#[from] granit_parser::ScanError),
    /// The YAML is well-formed, but cannot be read as values.
    #[error("line {}: {message}", .line)]
    YamlContent { line: usize, message: String },
    #[error("line {line}, column {column}: {}", .message)]
    TomlSyntax { line: usize, column: usize, message: String },
    #[error(
        "it is too large: a TOML file with more than {tokens_max} tokens must have one table for \
         each document; split it into a directory of files, or use JSON"
    )]
    TomlTooLarge { tokens_max: usize },
    #[error("{path}: {field} contains null or an integer too large for TOML")]
    NotTomlValue { path: String, field: String },
    /// The values do not have the shape of documents.
    #[error("{0}")]
    Structure(String),
    #[error("{path} is too large for one document: split it")]
    DocumentTooLarge { path: String },
    #[error("{path}: {field}: the number {lossy:.60} would be altered: write it in quotes")]
    LossyNumber { path: String, field: String, lossy: String },
}

/// A file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DocumentFileFormat {
    /// JSON.
    Json,
    /// TOML.
    Toml,
    /// YAML.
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
        let roots = match self {
            _ if content.trim().is_empty() => Vec::new(),
            Self::Json => values::parse_json_strict(&content)
                .map(|value| vec![Node::Value(value)])
                .map_err(|error| json_error(error, name))?,
            Self::Toml => vec![toml_format::read(text).map_err(|e| parse_error(name, &e))?],
            Self::Yaml => yaml_reader::read(text).map_err(|e| parse_error(name, &e))?,
        };
        // Empty input is rejected because it may be the output of a failed command, and `--prune`
        // would then remove every document.
        if roots.is_empty() {
            return Err(parse_error(name, &"the file is empty")
                .hint("use [] to state that there are no documents"));
        }

        let mut documents = Vec::new();
        for root in roots {
            documents.extend(
                to_documents(root).map_err(|error| self.shape_error(&error, &content, name))?,
            );
        }
        Ok(documents)
    }

    /// Returns the error for well-formed `content` that does not consist of documents.
    fn shape_error(self, error: &FormatError, content: &str, name: &str) -> ApiError {
        let mut error = parse_error(name, error);
        // For a malformed JSON list, serde can name the line.
        if self == Self::Json
            && content.trim_start().starts_with('[')
            && let Err(with_line) = serde_json::from_str::<Vec<Document>>(content)
        {
            error = parse_error(name, &with_line);
        }
        error.hint(
            "the file must map each document's path to its fields, or be the output of \
             `peerage settings export`",
        )
    }

    /// Formats documents so that [`read`](Self::read) returns the same paths and fields.
    ///
    /// # Errors
    /// TOML cannot represent one of the values.
    pub fn write(self, documents: &[Document]) -> Result<String, ApiError> {
        match self {
            Self::Toml if !documents.is_empty() => toml_format::write(documents).map_err(|error| {
                ApiError::new(ErrorCode::Refused, error.to_string()).hint("export as YAML or JSON")
            }),
            // An empty file would be rejected, like the output of a failed command.
            Self::Toml => Ok(format!("{}\n", toml_format::NO_DOCUMENTS)),
            Self::Yaml => Ok(yaml_writer::write(documents)),
            Self::Json => Ok(serde_json::to_string_pretty(documents).unwrap_or_default() + "\n"),
        }
    }
}

/// Parses the fields of the document at `path` from a TOML table.
///
/// # Errors
/// The text is malformed.
pub fn parse_toml_fields(path: &str, text: &str) -> Result<Fields, ApiError> {
    let fields = toml_format::read(text).and_then(|table| to_fields(path, table));
    fields.map_err(|error| ApiError::new(ErrorCode::BadRequest, error.to_string()))
}

/// Parses documents from `text`, detecting the format from its content.
pub fn parse_detecting_format(text: &str, name: &str) -> Result<Vec<Document>, ApiError> {
    let content = text::without_comments(text);
    let mut characters = content.chars().filter(|c| !c.is_whitespace());
    // Both JSON and TOML can start with `[`. In JSON it is followed by `{` or `]`, in TOML by a
    // table name.
    match (characters.next(), characters.next()) {
        (Some('{'), _) | (Some('['), Some('{' | ']')) => DocumentFileFormat::Json.read(text, name),
        (Some('['), _) => DocumentFileFormat::Toml.read(text, name),
        _ => DocumentFileFormat::Yaml.read(text, name).or_else(|yaml_error| {
            DocumentFileFormat::Toml.read(text, name).map_err(|_| yaml_error)
        }),
    }
}

/// Converts a map from paths to fields, or a list of documents as `export` prints it.
fn to_documents(root: Node) -> Result<Vec<Document>, FormatError> {
    let entries = match root.unpacked() {
        Node::Map(map) => map.into_iter().collect::<Vec<_>>(),
        Node::List(list) => {
            list.into_iter().map(split_list_entry).collect::<Result<Vec<_>, _>>()?
        }
        other => {
            return Err(FormatError::Structure(format!(
                "the file contains {}, not a map or list of settings",
                other.describe()
            )));
        }
    };

    let mut documents = Vec::new();
    for (path, fields) in entries {
        documents.push(Document { fields: to_fields(&path, fields)?, path, ..Document::default() });
    }
    Ok(documents)
}

/// Returns the path and the fields of one document in a list.
fn split_list_entry(entry: Node) -> Result<(String, Node), FormatError> {
    let mut entry = match entry.unpacked() {
        Node::Map(entry) => entry,
        other => {
            return Err(FormatError::Structure(format!(
                "the file's list of settings contains {}, but each entry must \
                 have `path` and `fields`",
                other.describe()
            )));
        }
    };
    let as_written = true;
    let Some(Value::String(path)) = entry.remove("path").map(|path| path.into_value(as_written))
    else {
        let message = "an entry in the file's list of settings has no `path`";
        return Err(FormatError::Structure(message.to_owned()));
    };
    let fields = entry.remove("fields");
    if let Some(stray) = entry.keys().find(|key| !METADATA_KEYS.contains(&key.as_str())) {
        let message = format!("{path}: the key {stray:.60?} is outside `fields`: move it there");
        return Err(FormatError::Structure(message));
    }
    let fields =
        fields.ok_or_else(|| FormatError::Structure(format!("{path}: `fields` is missing")))?;
    Ok((path, fields))
}

fn to_fields(path: &str, node: Node) -> Result<Fields, FormatError> {
    let fields = match node.unpacked() {
        Node::Map(fields) => fields,
        other => {
            let message = format!("{path} is {}, but must be a map of fields", other.describe());
            return Err(FormatError::Structure(message));
        }
    };
    // Each value takes at least one byte. This spares the agent a request that must fail.
    if fields.values().map(Node::count_values).sum::<usize>() > peerage_crdt::DOCUMENT_BYTES_MAX {
        return Err(FormatError::DocumentTooLarge { path: path.to_owned() });
    }
    let section = peerage_settings::Section::of(path);
    let mut values = Fields::new();
    for (field, node) in fields {
        // The field's own type reads the literal, so `mode = 0o640` does not become "416".
        let has_type = section.is_some_and(|section| section.rule(&field).is_some());
        if !has_type && let Some(lossy) = node.find_lossy_literal() {
            let lossy = lossy.to_owned();
            return Err(FormatError::LossyNumber { path: path.to_owned(), field, lossy });
        }
        values.insert(field, node.into_value(has_type));
    }
    Ok(values)
}

fn parse_error(name: &str, error: &dyn Display) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, format!("{name}: {error}"))
}

fn json_error(error: JsonInputError, name: &str) -> ApiError {
    match error {
        JsonInputError::Altered(altered) => parse_error(name, &altered).hint(altered.hint()),
        other => {
            parse_error(name, &other).hint("use the format that `peerage settings export` prints")
        }
    }
}

#[cfg(test)]
mod tests;
