//! Escapes a webhook's values for the place where they are inserted, so that an event's text cannot
//! change the structure of a URL, a header or a body.

use peerage_types::text::url_encoded;
use serde_json::{Value, json};

/// The syntax around a placeholder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    Plain,
    Header,
    Url,
    Form,
    Xml,
    Json { in_string: bool },
}

impl Syntax {
    /// Determines the syntax of a body from its configured media type, or else from its template.
    pub(super) fn of_body(template: &str, media_type: Option<&str>) -> Self {
        let media_type = media_type.unwrap_or_default().to_ascii_lowercase();
        if media_type.contains("x-www-form-urlencoded") {
            Self::Form
        } else if media_type.contains("xml") || media_type.contains("html") {
            Self::Xml
        } else if media_type.contains("json") || is_json_template(template) {
            Self::Json { in_string: false }
        } else {
            Self::Plain
        }
    }

    /// Returns the syntax that follows this literal text of the template.
    pub(super) fn after(self, literal: &str) -> Self {
        let Self::Json { mut in_string } = self else { return self };
        let mut chars = literal.chars();
        while let Some(c) = chars.next() {
            match c {
                '"' => in_string = !in_string,
                '\\' => drop(chars.next()),
                _ => {}
            }
        }
        Self::Json { in_string }
    }

    /// Escapes the value of the placeholder `name`. A secret may supply syntax, such as several
    /// segments of a path, and is escaped only where it can only be text.
    pub(super) fn escape(self, name: &str, value: &str) -> String {
        let is_secret = name.starts_with("secrets.");
        let keep_slashes = name == "path";
        match (self, is_secret) {
            (Self::Json { in_string: true }, _) => {
                let quoted = json!(value).to_string();
                quoted[1..quoted.len() - 1].to_owned()
            }
            (Self::Plain, _) | (_, true) => value.to_owned(),
            (Self::Json { .. }, _) => json!(value).to_string(),
            (Self::Header, _) => value.replace(char::is_control, " "),
            (Self::Url | Self::Form, _) => url_encoded(value, keep_slashes),
            (Self::Xml, _) => {
                let value = value.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                value.replace('"', "&quot;").replace('\'', "&#39;")
            }
        }
    }
}

/// Returns whether a template is a JSON object or list once its placeholders are filled. A line such
/// as `[{{ severity }}] {{ message }}` is not.
fn is_json_template(template: &str) -> bool {
    let mut parts = template.split("{{");
    let mut filled = parts.next().unwrap_or_default().to_owned();
    // `0` is valid both inside and outside a string.
    for part in parts {
        let after_placeholder = part.split_once("}}").map_or("", |(_, rest)| rest);
        filled.extend(["0", after_placeholder]);
    }
    // Without the test for a quote, `[{{ severity }}]` would pass as the list `[0]`.
    filled.contains('"')
        && matches!(serde_json::from_str(&filled), Ok(Value::Object(_) | Value::Array(_)))
}
