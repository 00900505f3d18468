//! Notification targets, and the message format of each type.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use peerage_settings::field_problem::FieldProblem;
use peerage_types::text::url_encoded;
use peerage_types::web_request::WebRequest;
use serde::Deserialize;
use serde_json::{Value, json};

use super::escape::Syntax;
use super::{Notification, Severity};

/// Maximum combined size of a webhook's URL, headers and body after template expansion, in bytes.
const EXPANDED_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of characters of a message in a title.
const HEADLINE_CHARS_MAX: usize = 120;

/// The latest Unix time that RFC 3339 can represent, in seconds.
const RFC3339_MAX_S: u64 = 253_402_300_799;

/// A notification target: a document under `notify/` other than a matcher, with its secrets
/// decrypted.
#[derive(Debug, Clone, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Target {
    /// Mail through the `sendmail` command allowlisted on the node.
    Sendmail(Mail),
    /// Mail through an SMTP server.
    Smtp(Smtp),
    /// A Gotify server.
    Gotify(Gotify),
    /// A webhook to any HTTP server.
    Webhook(Webhook),
}

/// The sender and recipients of a mail.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Mail {
    /// The recipient addresses.
    pub mailto: Vec<String>,
    /// The address of the sender.
    pub from_address: Option<String>,
    /// The name of the sender.
    pub author: String,
}

/// A mail server.
#[derive(Debug, Clone, Deserialize)]
pub struct Smtp {
    /// The server's host name or address.
    pub server: String,
    port: Option<u16>,
    /// How the connection is encrypted.
    pub mode: Security,
    /// The user name for authentication.
    pub username: Option<String>,
    /// The password of that user.
    pub password: Option<String>,
    /// The sender and recipients.
    #[serde(flatten)]
    pub mail: Mail,
}

/// How a connection with a mail server is encrypted (RFC 8314).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Security {
    /// Implicit TLS.
    Tls,
    /// Mandatory STARTTLS: nothing is sent to a server that does not offer it.
    Starttls,
    /// No encryption.
    Insecure,
}

impl Smtp {
    /// Returns the configured port, or the default for the encryption mode.
    pub fn port(&self) -> u16 {
        self.port.unwrap_or(match self.mode {
            Security::Tls => 465,
            Security::Starttls => 587,
            Security::Insecure => 25,
        })
    }
}

/// A Gotify server.
#[derive(Debug, Clone, Deserialize)]
pub struct Gotify {
    server: String,
    token: String,
}

impl Gotify {
    /// Builds the HTTP request that delivers a message.
    pub fn request(&self, message: &NotificationMessage) -> WebRequest {
        let priority = match message.notification.severity {
            Severity::Info => 1,
            Severity::Notice | Severity::Unknown => 3,
            Severity::Warning => 5,
            Severity::Error => 9,
        };
        let body =
            json!({"title": message.title(), "message": message.body_text(), "priority": priority});
        let url = format!("{}/message", self.server.trim_end_matches('/'));
        let mut request = WebRequest::post(url, "application/json", body.to_string());
        request.headers.push(("x-gotify-key".to_owned(), self.token.clone()));
        request
    }
}

/// A webhook target, which sends a templated request to any HTTP server.
#[derive(Debug, Clone, Deserialize)]
pub struct Webhook {
    url: String,
    method: String,
    #[serde(default)]
    header: BTreeMap<String, String>,
    body: Option<String>,
    #[serde(default)]
    secret: BTreeMap<String, String>,
}

/// Why a webhook's template cannot be expanded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum TemplateError {
    #[error("{}", "a {{ has no matching }}")]
    Unclosed,
    #[error("unknown value {name:.40}; valid values: {known}, and secrets.NAME")]
    UnknownValue { name: String, known: String },
    #[error("unknown filter {other:.40}: use tojson or urlencode")]
    UnknownFilter { other: String },
    #[error("the request is longer than {EXPANDED_BYTES_MAX} bytes")]
    TooLong,
}

impl Webhook {
    /// Builds the HTTP request that delivers a message. Without a `body` template, all its values
    /// are sent as JSON.
    ///
    /// # Errors
    /// A placeholder is invalid, or the request exceeds the size limit. The error never quotes a
    /// secret.
    pub fn request(&self, message: &NotificationMessage) -> Result<WebRequest, TemplateError> {
        let values = message.template_values();
        let mut budget = EXPANDED_BYTES_MAX;
        let mut expand =
            |text: &str, syntax| self.expand_template(text, syntax, &values, &mut budget);
        let content_type_header =
            self.header.iter().find(|(name, _)| name.eq_ignore_ascii_case("content-type"));
        let body = match &self.body {
            Some(body) => {
                expand(body, Syntax::of_body(body, content_type_header.map(|(_, value)| &**value)))?
            }
            None if self.method == "get" => String::new(),
            None => json!(BTreeMap::from_iter(values.iter().filter(|entry| *entry.0 != TIMESTAMP)))
                .to_string(),
        };
        let is_json = serde_json::from_str::<Value>(&body).is_ok();
        let media_type = if is_json { "application/json" } else { "text/plain; charset=utf-8" };
        let mut request = WebRequest::post(expand(&self.url, Syntax::Url)?, media_type, body);
        request.method = self.method.to_uppercase();
        for (name, value) in &self.header {
            request.headers.push((name.clone(), expand(value, Syntax::Header)?));
        }
        Ok(request)
    }

    /// Checks that each placeholder can be expanded. Those of secrets are checked only if
    /// `are_secrets_known`.
    pub fn check_placeholders(mut self, are_secrets_known: bool) -> Result<(), FieldProblem> {
        let templates =
            [("url", &self.url)].into_iter().chain(self.body.iter().map(|body| ("body", body)));
        let templates = templates.chain(self.header.values().map(|value| ("header", value)));
        let templates = Vec::from_iter(templates.map(|(field, text)| (field, text.clone())));
        if !are_secrets_known {
            // Define each secret that a template names, so that none is reported as unknown.
            let placeholders =
                templates.iter().flat_map(|(_, text)| text.split("secrets.").skip(1));
            let names = placeholders.filter_map(|rest| rest.split(['|', '}']).next());
            self.secret = names.map(|name| (name.trim().to_owned(), String::new())).collect();
        }
        let values = VALUE_NAMES.map(|name| (name, String::new())).into();
        let mut budget = EXPANDED_BYTES_MAX;
        for (field, text) in templates {
            self.expand_template(&text, Syntax::Plain, &values, &mut budget)
                .map_err(|why| FieldProblem::at(field, format!("{field}: {why}")))?;
        }
        Ok(())
    }

    /// Expands the placeholders `{{ NAME }}`, `{{ NAME|tojson }}` and `{{ NAME|urlencode }}` in
    /// `text`. A value without a filter is escaped for `syntax`.
    fn expand_template(
        &self,
        mut text: &str,
        mut syntax: Syntax,
        values: &Values,
        budget: &mut usize,
    ) -> Result<String, TemplateError> {
        let mut filled = String::new();
        while let Some((before, rest)) = text.split_once("{{") {
            let (inner, rest) = rest.split_once("}}").ok_or(TemplateError::Unclosed)?;
            let (name, filter) = inner.split_once('|').unwrap_or((inner, ""));
            let name = name.trim();
            let value = match name.strip_prefix("secrets.") {
                Some(secret) => self.secret.get(secret),
                None => values.get(name),
            };
            let value = value.ok_or_else(|| {
                let known = Vec::from_iter(values.keys().copied()).join(", ");
                TemplateError::UnknownValue { name: name.to_owned(), known }
            })?;
            syntax = syntax.after(before);
            let value = match filter.trim() {
                "" if name == TIMESTAMP => value.clone(),
                "" => syntax.escape(name, value),
                "tojson" if syntax == (Syntax::Json { in_string: true }) => {
                    syntax.escape(name, value)
                }
                "tojson" => json!(value).to_string(),
                "urlencode" => {
                    let keep_slashes = false;
                    url_encoded(value, keep_slashes)
                }
                other => return Err(TemplateError::UnknownFilter { other: other.to_owned() }),
            };
            let left = budget.checked_sub(before.len() + value.len());
            *budget = left.ok_or(TemplateError::TooLong)?;
            filled.extend([before, &value]);
            text = rest;
        }
        Ok(filled + text)
    }
}

/// The variable that is a number, also in JSON. The default body does not have it.
const TIMESTAMP: &str = "timestamp";

const VALUE_NAMES: [&str; 10] = [
    "datacenter",
    "kind",
    "message",
    "node",
    "path",
    "severity",
    "time",
    TIMESTAMP,
    "title",
    "witness",
];

/// The template variables of a message, by name.
type Values = BTreeMap<&'static str, String>;

/// A notification together with its origin, ready to be rendered for a target.
#[derive(Debug, Clone)]
pub struct NotificationMessage {
    /// The name of the cluster.
    pub datacenter: String,
    /// The name of the reporting node, as authenticated by its connection.
    pub witness: String,
    /// The notification.
    pub notification: Notification,
}

impl NotificationMessage {
    /// Returns the subject and body of one mail for a batch of messages. The most severe one
    /// determines the subject.
    pub fn mail(messages: &[Self]) -> (String, String) {
        // `max_by_key` returns the last of equals, so `rev` makes it the first.
        let most_severe = messages.iter().rev().max_by_key(|message| message.notification.severity);
        let mut subject = most_severe.map(Self::title).unwrap_or_default();
        if messages.len() > 1 {
            subject += &format!(" (and {} more)", messages.len() - 1);
        }
        (subject, messages.iter().map(|message| message.body_text() + "\n\n").collect())
    }

    /// Returns what happened, and where. The severity comes first, for mail filters.
    pub(super) fn title(&self) -> String {
        let Notification { severity, node, message, .. } = &self.notification;
        // A semicolon begins the advice, which stays in the body.
        let what = message.split("; ").next().unwrap_or_default();
        let what = match what.char_indices().nth(HEADLINE_CHARS_MAX) {
            Some((end, _)) => format!("{}...", &what[..end]),
            None => what.to_owned(),
        };
        let mut words = what.split([' ', ',', ':', '/']);
        let is_named = node.is_empty() || words.any(|word| word == node);
        let place = if is_named { String::new() } else { format!("{node}: ") };
        format!("[{}] {}: {place}{what}", self.datacenter, severity.as_str())
    }

    pub(super) fn body_text(&self) -> String {
        let Notification { message, severity, .. } = &self.notification;
        format!(
            "{message}\n({}, seen by {} at {})",
            severity.as_str(),
            self.witness,
            self.format_time()
        )
    }

    fn format_time(&self) -> String {
        let since = Duration::from_secs((self.notification.at_ms / 1000).min(RFC3339_MAX_S));
        humantime::format_rfc3339_seconds(UNIX_EPOCH + since).to_string()
    }

    fn template_values(&self) -> Values {
        let Notification { severity, kind, node, path, message, .. } = self.notification.clone();
        let datacenter = self.datacenter.clone();
        let witness = self.witness.clone();
        let severity = severity.as_str().to_owned();
        let time = self.format_time();
        let title = self.title();
        let timestamp = (self.notification.at_ms / 1000).to_string();
        let values =
            [datacenter, kind, message, node, path, severity, time, timestamp, title, witness];
        VALUE_NAMES.into_iter().zip(values).collect()
    }
}
