//! Why a CA did not do what it was asked for.

use std::fmt;
use std::time::Duration;

use hyper::StatusCode;
use serde::Deserialize;

/// What the types of ACME's problems begin with.
const PROBLEMS: &str = "urn:ietf:params:acme:error:";

/// How long a CA is left alone that has had too many requests, and names no time.
const PAUSE_USUAL: Duration = Duration::from_secs(60);

/// Why a request to a CA failed.
#[derive(Debug, thiserror::Error)]
pub enum AcmeError {
    /// No usable answer came. The CA may have done it all the same.
    #[error("no answer from the CA: {0}")]
    Unanswered(String),
    /// The CA answered with an error.
    #[error("the CA answers {status}{}", .problem.iter().map(|it| format!(": {it}")).collect::<String>())]
    Refused {
        /// The status of the answer.
        status: StatusCode,
        /// The CA's own words, unless a proxy answered in its place.
        problem: Option<Problem>,
        /// For how long it wants to be left alone.
        retry_after: Option<Duration>,
    },
}

impl AcmeError {
    /// Whether it is the problem of this name (RFC 8555, section 6.7).
    pub fn is(&self, name: &str) -> bool {
        matches!(self, Self::Refused { problem: Some(problem), .. } if problem.name() == name)
    }

    /// Whether the same request may succeed later.
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Refused { status, problem: Some(_), .. } => {
                status.is_server_error()
                    || *status == StatusCode::TOO_MANY_REQUESTS
                    || self.is("badNonce")
            }
            _ => true,
        }
    }

    /// The pause that the CA asks for, also where it only says "too many requests".
    pub fn pause(&self) -> Option<Duration> {
        let is_too_many =
            matches!(self, Self::Refused { status: StatusCode::TOO_MANY_REQUESTS, .. });
        self.retry_after().filter(|_| self.is_passing()).or(is_too_many.then_some(PAUSE_USUAL))
    }

    /// For how long the CA wants to be left alone.
    pub fn retry_after(&self) -> Option<Duration> {
        let Self::Refused { retry_after, .. } = self else { return None };
        *retry_after
    }
}

impl From<AcmeError> for String {
    fn from(error: AcmeError) -> Self {
        error.to_string()
    }
}

/// A problem document (RFC 7807).
#[derive(Debug, Clone, Deserialize)]
pub struct Problem {
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    detail: String,
    #[serde(default)]
    subproblems: Vec<Problem>,
}

impl Problem {
    fn name(&self) -> &str {
        self.kind.trim_start_matches(PROBLEMS)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = format!("{:.1000} ({:.80})", self.detail, self.name());
        f.write_str(&words.replace(char::is_control, " "))?;
        self.subproblems.iter().take(4).try_for_each(|problem| write!(f, "; {problem}"))
    }
}
