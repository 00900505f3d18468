//! Errors in the form of Proxmox VE.
//!
//! Clients act on the wording. Terraform takes "does not exist" for a deletion, so only
//! [`Error::missing`] may say that.

use std::fmt::Display;

use axum::http::StatusCode;
use peerage_api::{ApiError, ErrorCode};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// The status with which Proxmox VE reports that it cannot reach another node.
const NODE_UNREACHABLE: u16 = 595;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Error {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
    /// The parameter that is refused, and why.
    pub(crate) parameter: Option<(String, String)>,
}

impl Error {
    pub(crate) fn new(status: StatusCode, message: impl Display) -> Self {
        let message = message
            .to_string()
            .replace("does not exist", "is not there")
            .replace("No such file or directory", "not found");
        Self { status, message, parameter: None }
    }

    pub(crate) fn failed(message: impl Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// Says that an object is known not to exist.
    pub(crate) fn missing(object: impl Display) -> Self {
        Self { message: format!("{object} does not exist"), ..Self::failed("") }
    }

    pub(crate) fn at(parameter: &str, why: impl Display) -> Self {
        let parameter = format!("{parameter:.60}");
        let why = Self::failed(why).message;
        let message = format!("Parameter verification failed. {parameter}: {why}");
        Self { status: StatusCode::BAD_REQUEST, message, parameter: Some((parameter, why)) }
    }

    pub(crate) fn unsupported(parameter: &str) -> Self {
        Self::at(parameter, "peerage does not support this option")
    }

    pub(crate) fn unauthenticated(why: impl Display) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, format!("authentication failure: {why}"))
    }

    pub(crate) fn is_forbidden(&self) -> bool {
        self.status == StatusCode::FORBIDDEN
    }
}

impl From<ApiError> for Error {
    fn from(ApiError { code, message, hint, .. }: ApiError) -> Self {
        let text = match hint {
            Some(hint) => format!("{message}; {hint}"),
            None => message,
        };
        let status = match code {
            ErrorCode::Forbidden => {
                return Self::new(
                    StatusCode::FORBIDDEN,
                    format!("Permission check failed ({text})"),
                );
            }
            ErrorCode::BadRequest
            | ErrorCode::Unauthenticated
            | ErrorCode::TooLarge
            | ErrorCode::Busy => code.http_status(),
            ErrorCode::NodeUnreachable => NODE_UNREACHABLE,
            _ => return Self::failed(text),
        };
        Self::new(StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), text)
    }
}

/// Returns an empty list in place of one that the caller may not see.
pub(crate) fn unless_forbidden<T: Default>(result: Result<T>) -> Result<T> {
    match result {
        Err(error) if error.is_forbidden() => Ok(T::default()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_error_of_an_operation_looks_like_a_deletion() {
        for code in ErrorCode::OF_AGENTS {
            let error = Error::from(ApiError::new(
                code,
                "the disk does not exist: No such file or directory",
            ));
            assert_ne!(error.status, StatusCode::NOT_FOUND);
            assert!(
                !error.message.contains("not exist") && !error.message.contains("No such"),
                "{error:?}"
            );
        }
    }
}
