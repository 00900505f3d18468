//! `FIELD=VALUE` arguments, whose value may also come from a file, stdin or a prompt.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use peerage_api::certs::{API_URL, DnsProvider, PLUGINS, is_provider_variable};
use peerage_api::settings::GetDocument;
use peerage_api::settings::apply::APPLY_BYTES_MAX;
use peerage_api::settings::schema::{ListSections, is_text_field};
use peerage_api::{ApiError, ErrorCode, is_sealed, values};
use serde_json::Value;

use super::{CliError, Client, Console};
use crate::argument_error::ArgumentError;
use crate::client::source::{input_name, is_standard_stream, read_bytes};

/// A `FIELD=VALUE` argument from the command line.
#[derive(Debug, Clone, PartialEq)]
pub struct Assignment {
    field: String,
    source: AssignmentSource,
}

/// The source of an assignment's value.
#[derive(Debug, Clone, PartialEq)]
enum AssignmentSource {
    /// The text of the argument itself.
    Literal(String),
    /// The contents of a file, given as `FIELD=@FILE`, or of stdin, given as `FIELD=-`.
    File(PathBuf),
}

impl FromStr for Assignment {
    type Err = ArgumentError;

    fn from_str(text: &str) -> Result<Self, ArgumentError> {
        let (field, value) =
            text.split_once('=').ok_or(ArgumentError::Syntax("there is no = in it"))?;
        if field.is_empty() {
            return Err(ArgumentError::Syntax("there is no field before the ="));
        }
        let source = match value.strip_prefix('@') {
            Some(file) if !file.is_empty() => AssignmentSource::File(file.into()),
            _ if value == "-" => AssignmentSource::File(value.into()),
            _ => AssignmentSource::Literal(value.to_owned()),
        };
        Ok(Self { field: field.to_owned(), source })
    }
}

/// Parses a value from the command line. A text field takes it as it is, even if it looks like
/// JSON, unless it is a JSON string.
pub(super) fn parse_literal(path: &str, field: &str, text: &str) -> Result<Value, ApiError> {
    if is_text_field(path, field) {
        return Ok(serde_json::from_str::<String>(text).unwrap_or_else(|_| text.to_owned()).into());
    }
    values::parse_cli_value(text).map_err(|error| {
        ApiError::new(ErrorCode::BadRequest, format!("invalid value for {field}: {error}"))
    })
}

/// Reads a value from a file. It is neither trimmed nor decoded, because the program that later
/// uses it may need its exact contents.
fn read_file_value(file: &Path, console: &mut Console) -> Result<String, ApiError> {
    String::from_utf8(read_bytes(file, APPLY_BYTES_MAX as u64, console)?).map_err(|_| {
        let message = format!("cannot read {}: it is not UTF-8 text", input_name(file));
        ApiError::new(ErrorCode::BadRequest, message)
            .hint("save it as UTF-8; encode binary data with base64, and a DER certificate as PEM")
    })
}

/// Prompts for a single-line secret.
fn prompt_secret(field: &str, console: &mut Console) -> Result<String, CliError> {
    let typed = console.prompt_secret(field)?.unwrap_or_default();
    // A pasted JSON or PEM file would be cut off after its first line.
    let is_multi_line = typed.trim() == "{" || typed.starts_with("-----BEGIN");
    if typed.trim().is_empty() || is_multi_line {
        let message = format!("{field} was not set: type it in one line");
        let hint = format!("pass a multi-line secret as {field}=@FILE");
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint).into());
    }
    Ok(typed)
}

/// Reads the value of each assignment from its argument, file or stdin.
pub(crate) async fn read_assignments(
    path: &str,
    fields: Vec<Assignment>,
    are_secret: bool,
    client: &Client,
    console: &mut Console,
) -> Result<BTreeMap<String, Value>, CliError> {
    let mut set = BTreeMap::new();
    let mut stdin_is_read = false;
    let secrets = secret_fields(path, client).await;
    for Assignment { field, source } in fields {
        let is_dns_variable = path.starts_with(PLUGINS) && is_provider_variable(&field);
        let is_secret_variable = is_dns_variable && !is_public_variable(&field);
        let is_secret = are_secret || secrets.contains(&field) || is_secret_variable;
        let value = match source {
            AssignmentSource::Literal(text) => {
                if is_secret {
                    warn_of_secret_argument(&field, console);
                }
                if is_dns_variable { text.into() } else { parse_literal(path, &field, &text)? }
            }
            AssignmentSource::File(file) if is_standard_stream(&file) => {
                if is_secret && console.can_prompt() {
                    prompt_secret(&field, console)?.into()
                } else if stdin_is_read {
                    let message = "stdin can be the value of one field only";
                    return Err(ApiError::new(ErrorCode::BadRequest, message).into());
                } else {
                    stdin_is_read = true;
                    read_file_value(&file, console)?.into()
                }
            }
            AssignmentSource::File(file) => read_file_value(&file, console)?.into(),
        };
        if set.insert(field.clone(), value).is_some() {
            let message = format!("the field {field:?} is set twice");
            return Err(ApiError::new(ErrorCode::BadRequest, message).into());
        }
    }
    Ok(set)
}

/// Returns whether a variable of a DNS provider is known not to be a secret, such as a zone's ID.
fn is_public_variable(name: &str) -> bool {
    let mut known = DnsProvider::ALL.into_iter().flat_map(DnsProvider::variables);
    name == API_URL || known.any(|variable| variable.name == name && !variable.is_secret)
}

/// Returns the secret fields of a document: those that its section defines as secret, and those
/// already stored encrypted.
pub(super) async fn secret_fields(path: &str, client: &Client) -> BTreeSet<String> {
    // A failed lookup is treated as "no secret fields", because most documents belong to no section
    // and most fields are not secret.
    let sections = client.call(&ListSections { section: path.to_owned() }).await;
    let sections = sections.unwrap_or_default();
    let type_fields =
        sections.iter().flat_map(|section| &section.types).flat_map(|kind| &kind.fields);
    let fields = type_fields.chain(sections.iter().flat_map(|section| &section.fields));
    let of_section = fields.filter(|field| field.secret).map(|field| field.name.clone());
    let stored =
        client.call(&GetDocument { path: path.to_owned(), ..GetDocument::default() }).await;
    let sealed = stored
        .into_iter()
        .flat_map(|document| document.fields)
        .filter(|(_, value)| is_sealed(value));
    of_section.chain(sealed.map(|(field, _)| field)).collect()
}

/// Warns about a secret passed as an argument: other users can see it while the command runs, and
/// it stays in the shell history.
pub(super) fn warn_of_secret_argument(field: &str, console: &mut Console) {
    console.warn(format_args!(
        "{field} is a secret, and is now in your shell's history: prefer {field}=- or {field}=@FILE"
    ));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn literal(path: &str, argument: &str) -> Option<Value> {
        match argument.parse().ok()? {
            Assignment { field, source: AssignmentSource::Literal(text) } => {
                parse_literal(path, &field, &text).ok()
            }
            _ => None,
        }
    }

    #[test]
    fn assignment_value_is_parsed_as_json_or_string() {
        for (text, value) in [
            ("a=1", json!(1)),
            ("a=true", json!(true)),
            ("a=[1, \"x\"]", json!([1, "x"])),
            ("a=\"1\"", json!("1")),
            ("a=1.10", json!("1.10")),
            ("a=10.0.0.5", json!("10.0.0.5")),
            ("a=", json!("")),
            ("a=b=c", json!("b=c")),
            ("a=@", json!("@")),
            ("a=\"@x\"", json!("@x")),
            ("a=\"-\"", json!("-")),
        ] {
            assert_eq!(literal("app/x", text), Some(value), "{text}");
        }
        for (text, file) in [("a=@/b", "/b"), ("a=-", "-"), ("a=@-", "-")] {
            assert_eq!(
                text.parse::<Assignment>().unwrap().source,
                AssignmentSource::File(file.into())
            );
        }
        for wrong in ["a", "=a", "a={\"b\":1,}", "a=[1.10]"] {
            assert_eq!(literal("app/x", wrong), None, "{wrong}");
        }
    }

    #[test]
    fn text_field_takes_json_and_numbers_as_text() {
        for (field, text) in [
            ("body", r#"{"text": {{ message|tojson }}}"#),
            ("body", r#"{"b": 1,  "a": 2}"#),
            ("password", "1.5"),
            ("password", "null"),
        ] {
            assert_eq!(literal("notify/ops", &format!("{field}={text}")), Some(json!(text)));
        }
        assert_eq!(literal("notify/ops", "password=\"@x\""), Some(json!("@x")));
    }
}
