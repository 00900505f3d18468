//! The HTTP layer that all providers share: authentication, retries, zone lookup, and errors that
//! are safe to show.

use std::cmp::Reverse;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hyper::header::RETRY_AFTER;
use hyper::{Response, StatusCode};
use peerage_types::web_request::WebRequest;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::txt::{TxtUpdate, ZoneName};
use super::{ProviderError, Transport};

/// How often one request is sent while the provider is busy.
pub(super) const MAX_ATTEMPTS: u32 = 5;
/// The total backoff during one change. It outlasts a per-minute rate limit.
const MAX_BACKOFF: Duration = Duration::from_secs(90);
/// How many characters of a provider's message an error quotes.
const MAX_MESSAGE_CHARS: usize = 200;
/// The page size of record lists. A page of long TXT records must fit the response size limit.
pub(super) const PAGE_SIZE: usize = 25;
/// How many pages of records at one name are read.
const MAX_PAGES: usize = 20;

/// Everything but the unreserved characters of RFC 3986, which is also what SigV4 requires.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Percent-encodes a path segment or a query value.
pub(super) fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// What a response means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Success,
    NotFound,
    /// The credentials are invalid.
    Unauthorized,
    /// The credentials may be valid for another zone.
    Forbidden,
    /// The request can be retried after a backoff.
    Busy,
    Failure,
}

/// How one API reports errors.
pub(super) struct Dialect {
    /// Which variables to check, and the permissions that they need.
    pub(super) advice: &'static str,
    /// Overrides the meaning of the HTTP status, where the API departs from it.
    pub(super) classify: fn(&Reply) -> Option<Outcome>,
    /// Extracts the message field of an error.
    pub(super) message: fn(&Reply) -> Option<String>,
}

/// A response with its parsed body.
pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) outcome: Outcome,
    pub(super) text: String,
    /// Null if the body is not JSON.
    pub(super) json: Value,
}

impl Reply {
    fn new(response: &Response<Bytes>, dialect: &Dialect) -> Self {
        let status = response.status();
        let outcome = match status.as_u16() {
            200..=299 => Outcome::Success,
            401 => Outcome::Unauthorized,
            403 => Outcome::Forbidden,
            404 => Outcome::NotFound,
            429 | 503 => Outcome::Busy,
            _ => Outcome::Failure,
        };
        let text = String::from_utf8_lossy(response.body()).into_owned();
        let json = serde_json::from_str(&text).unwrap_or_default();
        let reply = Self { status, outcome, text, json };
        Self { outcome: (dialect.classify)(&reply).unwrap_or(outcome), ..reply }
    }

    /// Returns the string at a JSON pointer (RFC 6901).
    pub(super) fn string(&self, pointer: &str) -> Option<String> {
        Some(self.json.pointer(pointer)?.as_str()?.to_owned())
    }
}

/// Adds credentials to a request. It runs for every attempt and is given the time since the client
/// was created, because signatures expire.
type Authenticator<'a> = Box<dyn Fn(&mut WebRequest, Duration) + Send + 'a>;

/// The connection to one provider for the duration of one change.
pub(super) struct Client<'a, T> {
    update: &'a TxtUpdate<'a>,
    transport: &'a mut T,
    dialect: &'static Dialect,
    headers: Vec<(String, String)>,
    authenticator: Option<Authenticator<'a>>,
    created: Instant,
    backoff_left: Duration,
}

impl<'a, T: Transport> Client<'a, T> {
    pub(super) fn new(
        update: &'a TxtUpdate<'a>,
        transport: &'a mut T,
        dialect: &'static Dialect,
    ) -> Self {
        let headers = Vec::new();
        let created = Instant::now();
        let backoff_left = MAX_BACKOFF;
        Self { update, transport, dialect, headers, authenticator: None, created, backoff_left }
    }

    /// Adds a header to every request.
    pub(super) fn with_header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.to_owned(), value.into()));
        self
    }

    /// Adds an `Authorization` header to every request.
    pub(super) fn with_token(self, scheme: &str, token: &str) -> Self {
        self.with_header("authorization", format!("{scheme} {token}"))
    }

    pub(super) fn with_authenticator(
        self,
        authenticator: impl Fn(&mut WebRequest, Duration) + Send + 'a,
    ) -> Self {
        Self { authenticator: Some(Box::new(authenticator)), ..self }
    }

    /// Sends a request, retrying while the provider is busy, and returns the last reply even if it
    /// is an error. `body` is a media type and the content.
    pub(super) async fn send(
        &mut self,
        method: &str,
        path: &str,
        body: Option<(&str, String)>,
    ) -> Result<Reply, ProviderError> {
        let provider = self.update.provider;
        let mut unsigned = WebRequest {
            method: method.to_owned(),
            url: format!("{}{path}", provider.base_url(self.update.data)?),
            headers: self.headers.clone(),
            body: String::new(),
            is_compressed: false,
            is_verified: true,
        };
        if let Some((media_type, content)) = body {
            unsigned.headers.push(("content-type".to_owned(), media_type.to_owned()));
            unsigned.body = content;
        }
        let mut attempt = 1;
        loop {
            let mut request = unsigned.clone();
            if let Some(authenticate) = &self.authenticator {
                authenticate(&mut request, self.created.elapsed());
            }
            let response = self.transport.send(&request).await.map_err(|error| {
                let reason = self.sanitize(&error.to_string().replace(&request.url, "the API"));
                ProviderError::Transport { provider: provider.title(), reason }
            })?;
            let reply = Reply::new(&response, self.dialect);
            if reply.outcome != Outcome::Busy || attempt == MAX_ATTEMPTS {
                return Ok(reply);
            }
            let now = self.update.now + self.created.elapsed();
            let exponential = Duration::from_secs(1 << (attempt - 1));
            let backoff = retry_after(&response, now).unwrap_or_default().max(exponential);
            let Some(left) = self.backoff_left.checked_sub(backoff) else { return Ok(reply) };
            self.backoff_left = left;
            tracing::debug!(provider = provider.title(), ?backoff, "the DNS provider is busy");
            sleep(backoff).await;
            attempt += 1;
        }
    }

    /// Sends a JSON body and returns the reply even if it is an error.
    pub(super) async fn send_json(
        &mut self,
        method: &str,
        path: &str,
        body: Value,
    ) -> Result<Reply, ProviderError> {
        self.send(method, path, Some(("application/json", body.to_string()))).await
    }

    /// Sends a JSON body and requires success.
    pub(super) async fn write(
        &mut self,
        method: &str,
        path: &str,
        body: Value,
    ) -> Result<Reply, ProviderError> {
        let reply = self.send_json(method, path, body).await?;
        self.check(reply)
    }

    /// Reads a resource that must exist.
    pub(super) async fn get(&mut self, path: &str) -> Result<Reply, ProviderError> {
        let reply = self.send("GET", path, None).await?;
        self.check(reply)
    }

    /// Reads a resource, or returns `None` if it does not exist.
    pub(super) async fn get_optional(
        &mut self,
        path: &str,
    ) -> Result<Option<Reply>, ProviderError> {
        let reply = self.send("GET", path, None).await?;
        if reply.outcome == Outcome::NotFound { Ok(None) } else { self.check(reply).map(Some) }
    }

    /// Reads all pages of the record list at `pointer`. `path` must already have a query.
    pub(super) async fn get_pages<R: DeserializeOwned>(
        &mut self,
        path: &str,
        pointer: &str,
    ) -> Result<Vec<R>, ProviderError> {
        let mut records = Vec::new();
        for page in 1..=MAX_PAGES {
            let reply = self.get(&format!("{path}&per_page={PAGE_SIZE}&page={page}")).await?;
            records.extend(self.parse::<Vec<R>>(&reply, pointer)?);
            let is_last_page = records.len() < page * PAGE_SIZE;
            if is_last_page {
                return Ok(records);
            }
        }
        Err(self.update.too_many("TXT records"))
    }

    /// Deletes a resource. It is not an error if it is already gone.
    pub(super) async fn delete(&mut self, path: &str) -> Result<(), ProviderError> {
        let reply = self.send("DELETE", path, None).await?;
        if reply.outcome == Outcome::NotFound { Ok(()) } else { self.check(reply).map(drop) }
    }

    /// Finds the longest zone that contains the record, by reading `path` for each candidate.
    ///
    /// A zone exists if the read succeeds and the value at the JSON pointer `list_pointer`, if
    /// given, is a non-empty array.
    pub(super) async fn find_zone(
        &mut self,
        path: impl Fn(ZoneName<'_>) -> String,
        list_pointer: Option<&str>,
    ) -> Result<(ZoneName<'a>, Reply), ProviderError> {
        let mut error = self.update.no_zone();
        for name in self.update.zone_candidates() {
            let reply = self.send("GET", &path(name), None).await?;
            match reply.outcome {
                Outcome::Success => match list_pointer {
                    Some(pointer) if self.parse::<Vec<Value>>(&reply, pointer)?.is_empty() => {}
                    _ => return Ok((name, reply)),
                },
                Outcome::NotFound => {}
                // An API may refuse a label such as `_acme-challenge` in a zone name.
                Outcome::Failure
                    if matches!(reply.status.as_u16(), 400 | 422) && name.zone.contains('_') => {}
                // Credentials that are scoped to one zone are refused for all other names.
                Outcome::Forbidden => error = self.error(&reply),
                _ => return Err(self.error(&reply)),
            }
        }
        Err(error)
    }

    /// Deserializes the part of a reply at a JSON pointer.
    pub(super) fn parse<R: DeserializeOwned>(
        &self,
        reply: &Reply,
        pointer: &str,
    ) -> Result<R, ProviderError> {
        // The deserializer's error is dropped because it quotes the body.
        let parsed = reply.json.pointer(pointer).and_then(|json| R::deserialize(json).ok());
        parsed.ok_or_else(|| self.update.unexpected())
    }

    /// Turns any reply but a successful one into an error.
    pub(super) fn check(&self, reply: Reply) -> Result<Reply, ProviderError> {
        if reply.outcome == Outcome::Success { Ok(reply) } else { Err(self.error(&reply)) }
    }

    pub(super) fn error(&self, reply: &Reply) -> ProviderError {
        let provider = self.update.provider.title();
        let status = reply.status.as_u16();
        let detail = match (self.dialect.message)(reply) {
            Some(message) => format!("HTTP {status}: {}", self.sanitize(&message)),
            None => format!("HTTP {status}"),
        };
        match reply.outcome {
            Outcome::Unauthorized | Outcome::Forbidden => {
                ProviderError::Denied { provider, detail, advice: self.dialect.advice }
            }
            Outcome::Busy => ProviderError::Busy { provider, detail },
            _ => ProviderError::Rejected { provider, detail },
        }
    }

    /// Makes untrusted text safe to show. Redaction comes first, because truncation could otherwise
    /// leave the start of a secret behind.
    fn sanitize(&self, text: &str) -> String {
        let secrets = self.update.provider.secrets(self.update.data);
        let mut forms: Vec<_> = secrets.iter().flat_map(|s| [s.to_string(), encode(s)]).collect();
        // One secret can contain another.
        forms.sort_by_key(|form| Reverse(form.len()));
        let text = forms.iter().fold(text.to_owned(), |text, form| text.replace(form, "***"));
        let printable = text.chars().map(|c| if c.is_control() { ' ' } else { c });
        printable.take(MAX_MESSAGE_CHARS).collect::<String>().trim().to_owned()
    }
}

/// Parses `Retry-After`, which is a number of seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(response: &Response<Bytes>, now: SystemTime) -> Option<Duration> {
    let value = response.headers().get(RETRY_AFTER)?.to_str().ok()?.trim();
    match value.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(now).ok(),
    }
}
