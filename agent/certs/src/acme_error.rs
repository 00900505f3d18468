//! Errors of ACME requests.

use std::fmt;
use std::time::Duration;

use hyper::StatusCode;
use serde::Deserialize;

/// Prefix of ACME problem types.
const PROBLEM_PREFIX: &str = "urn:ietf:params:acme:error:";

/// Delay after a 429 response that has no `Retry-After`.
const DEFAULT_PAUSE: Duration = Duration::from_secs(60);

/// An error from a request to a CA.
#[derive(Debug, thiserror::Error)]
pub enum AcmeError {
    /// No usable response arrived. It is unknown whether the CA executed the request.
    #[error("no answer from the CA: {0}")]
    Unanswered(String),
    /// No trusted CA has issued the server's certificate.
    #[error("no answer from the CA: {0}")]
    Untrusted(String),
    /// The CA returned an error.
    #[error("the CA responded with {status}{}", .problem.iter().map(|problem| format!(": {problem}")).collect::<String>())]
    Refused {
        /// The HTTP status.
        status: StatusCode,
        /// The CA's problem document. Missing if a proxy responded instead.
        problem: Option<Problem>,
        /// The `Retry-After` delay.
        retry_after: Option<Duration>,
    },
}

impl AcmeError {
    /// Returns whether this is the ACME problem with this name (RFC 8555, section 6.7).
    pub fn is_problem(&self, name: &str) -> bool {
        matches!(self, Self::Refused { problem: Some(problem), .. } if problem.name() == name)
    }

    /// Returns whether the same request could succeed later.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Refused { status, problem: Some(_), .. } => {
                status.is_server_error()
                    || *status == StatusCode::TOO_MANY_REQUESTS
                    || self.is_problem("badNonce")
            }
            _ => true,
        }
    }

    /// Returns the delay that the CA requests, or a default for a 429 response without one.
    pub fn retry_delay(&self) -> Option<Duration> {
        match self {
            Self::Refused { retry_after: Some(delay), .. } if self.is_transient() => Some(*delay),
            Self::Refused { status: StatusCode::TOO_MANY_REQUESTS, .. } => Some(DEFAULT_PAUSE),
            _ => None,
        }
    }

    /// Returns the `Retry-After` delay.
    pub fn retry_after(&self) -> Option<Duration> {
        let Self::Refused { retry_after, .. } = self else { return None };
        *retry_after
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
        self.kind.trim_start_matches(PROBLEM_PREFIX)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = format!("{:.1000} ({:.80})", self.detail, self.name());
        f.write_str(&message.replace(char::is_control, " "))?;
        self.subproblems.iter().take(4).try_for_each(|problem| write!(f, "; {problem}"))
    }
}
