//! The connection to an agent over HTTPS. A token is only written to a connection whose certificate
//! has been accepted.

mod server;
mod tls;
mod token;
mod url;

use peerage_api::{ApiError, ErrorCode};

pub(crate) use self::server::{ConnectError, Origin, Server};
pub(crate) use self::tls::Trust;
pub(crate) use self::token::ApiToken;
pub(crate) use self::url::ServerUrl;

pub(crate) fn usage_error(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, message)
}
