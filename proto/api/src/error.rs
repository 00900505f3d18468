//! The API's error type, with the HTTP status and exit code of each error.

use peerage_settings::FieldProblem;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An API error: what happened, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The machine-readable error code.
    pub code: ErrorCode,
    /// What happened, in one sentence.
    pub message: String,
    /// What to do about the error, if anything can be done.
    pub hint: Option<String>,
    /// The field to correct, in the request or in the document that it writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub field: Option<String>,
    /// Distinguishes errors that share a code, such as `unmanaged_vm`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub cause: Option<ErrorCause>,
}

const PATH_SEPARATOR: &str = ": ";

/// The result of a request.
pub type ApiResult<T> = Result<T, ApiError>;

impl ApiError {
    /// Creates an error without a hint.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None, field: None, cause: None }
    }

    /// Adds a hint on what to do about the error.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Names the field that this error is about.
    #[must_use]
    pub fn at(self, field: impl Into<String>) -> Self {
        Self { field: Some(field.into()), ..self }
    }

    /// Adds the cause of this error.
    #[must_use]
    pub fn caused_by(self, cause: ErrorCause) -> Self {
        Self { cause: Some(cause), ..self }
    }

    /// Starts the message with the path of the document that it is about.
    #[must_use]
    pub fn in_document(self, path: &str) -> Self {
        Self { message: format!("{path}{PATH_SEPARATOR}{}", self.message), ..self }
    }

    /// Returns the message without what [`in_document`](Self::in_document) has added for `path`.
    pub fn message_without_path(&self, path: &str) -> &str {
        self.message.strip_prefix(&format!("{path}{PATH_SEPARATOR}")).unwrap_or(&self.message)
    }
}

impl From<FieldProblem> for ApiError {
    fn from(problem: FieldProblem) -> Self {
        Self { field: problem.field, ..Self::new(ErrorCode::BadRequest, problem.message) }
    }
}

/// Names the field that the error of a result is about.
pub trait AtField<T> {
    /// Attributes the error, if there is one, to `field`.
    fn at_field(self, field: &str) -> ApiResult<T>;
}

impl<T> AtField<T> for ApiResult<T> {
    fn at_field(self, field: &str) -> Self {
        self.map_err(|error| error.at(field))
    }
}

/// The causes on which a caller branches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCause {
    /// The agent has no such route.
    UnknownRoute,
    /// The VM exists, but peerage has neither created nor adopted it.
    UnmanagedVm,
    /// A node cannot provide a storage, a network or an operation. The message names that node.
    UnavailableOnNode,
    /// No node has an image, so asking another node would only repeat the search for it.
    ImageOnNoNode,
    /// The host has no helper, or root does not allow the request there.
    NotAllowedOnHost,
    /// A cause that a newer version has introduced.
    #[serde(other)]
    Unknown,
}

/// Error codes. Clients treat an unrecognized code as [`ErrorCode::Unknown`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// The request is malformed; nothing was attempted.
    BadRequest,
    /// The caller is not authenticated, and must sign in or present a token.
    Unauthenticated,
    /// The caller lacks the required privilege.
    Forbidden,
    /// The requested resource does not exist.
    NotFound,
    /// The path exists, but not with this method.
    MethodNotAllowed,
    /// The current state does not allow the operation: for example a name is taken, an invitation
    /// has expired, or the node is standalone.
    Refused,
    /// The request needs `force` or `agree`. The message says what would be lost, or what must be
    /// agreed to.
    NeedsForce,
    /// The document has changed since the caller read it (`If-Match`).
    Changed,
    /// The request exceeds a size limit.
    TooLarge,
    /// The write would exceed the quota. The message says what uses the space.
    Full,
    /// The operation failed for a reason outside this agent.
    Failed,
    /// The node that the request was forwarded to does not respond. The message says when it was
    /// last seen.
    NodeUnreachable,
    /// The agent is overloaded or shutting down. The same request may succeed later.
    Busy,
    /// An internal error of this agent.
    Internal,
    /// Client-side only: the agent cannot be reached.
    #[schemars(skip)]
    Unreachable,
    /// The change is in effect on this node, but did not reach the other nodes in time.
    NotReached,
    /// A code introduced by a newer version.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

impl ErrorCode {
    /// The codes that an agent can return, sorted by HTTP status.
    pub const OF_AGENTS: [Self; 15] = [
        Self::BadRequest,
        Self::Unauthenticated,
        Self::Forbidden,
        Self::NotFound,
        Self::MethodNotAllowed,
        Self::Refused,
        Self::NeedsForce,
        Self::Changed,
        Self::TooLarge,
        Self::Internal,
        Self::Failed,
        Self::Busy,
        Self::NodeUnreachable,
        Self::NotReached,
        Self::Full,
    ];

    /// Returns the HTTP status code.
    pub const fn http_status(self) -> u16 {
        match self {
            Self::BadRequest => 400,
            Self::Forbidden => 403,
            Self::Unauthenticated => 401,
            Self::NotFound => 404,
            Self::MethodNotAllowed => 405,
            Self::Refused | Self::NeedsForce => 409,
            Self::Changed => 412,
            Self::TooLarge => 413,
            Self::Full => 507,
            Self::Failed => 502,
            Self::Busy => 503,
            Self::NodeUnreachable | Self::NotReached => 504,
            Self::Internal | Self::Unreachable | Self::Unknown => 500,
        }
    }

    /// Returns the CLI exit code for this error.
    pub const fn exit(self) -> Exit {
        match self {
            Self::BadRequest | Self::MethodNotAllowed => Exit::Usage,
            Self::NotFound => Exit::NotFound,
            Self::Unauthenticated
            | Self::Forbidden
            | Self::Refused
            | Self::NeedsForce
            | Self::Changed
            | Self::TooLarge
            | Self::Full => Exit::Refused,
            Self::Unreachable | Self::NodeUnreachable => Exit::Unreachable,
            Self::NotReached => Exit::NotReached,
            Self::Failed | Self::Busy | Self::Internal | Self::Unknown => Exit::Failed,
        }
    }
}

/// CLI exit codes. Scripts rely on these numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The command succeeded.
    Done = 0,
    /// The command was tried and failed.
    Failed = 1,
    /// The command line or the request is invalid.
    Usage = 2,
    /// The named document, node, user or other resource does not exist.
    NotFound = 3,
    /// The caller lacks the privilege, or the request is not allowed.
    Refused = 4,
    /// The local agent, or the node that the request was forwarded to, does not respond.
    Unreachable = 5,
    /// The write is committed on this node, but did not reach the nodes required by `--wait` in
    /// time.
    NotReached = 6,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn error_json_always_has_three_fields() {
        let error = ApiError::new(ErrorCode::NotFound, "there is no node \"x\"");
        let text = serde_json::to_value(&error).unwrap();
        assert_eq!(
            text,
            json!({"code": "not_found", "message": "there is no node \"x\"", "hint": null})
        );
    }

    #[test]
    fn needs_force_has_own_code_and_exits_as_refusal() {
        let code = serde_json::to_value(ErrorCode::NeedsForce).unwrap();
        assert_eq!(code, json!("needs_force"));
        let ends = (ErrorCode::NeedsForce.exit(), ErrorCode::NeedsForce.http_status());
        assert_eq!(ends, (Exit::Refused, 409));
    }

    #[test]
    fn unknown_error_code_exits_as_failure() {
        let text = json!({"code": "quota", "message": "full", "hint": "wait", "cause": "fenced"});
        let error: ApiError = serde_json::from_value(text).unwrap();
        assert_eq!((error.code, error.cause), (ErrorCode::Unknown, Some(ErrorCause::Unknown)));
        assert_eq!(error.code.exit(), Exit::Failed);
    }
}
