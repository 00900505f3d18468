//! The HTTP front end of an [`Agent`](crate::api::Agent).
//!
//! One router serves every listener: a Unix socket, where peer credentials identify the caller, and
//! HTTPS, where callers sign in or present a token. Request sizes are limited before reading, and
//! privileges are checked before a handler runs. Every error, including overload, is
//! `{"code","message","hint"}`. No local user or network can starve the others. Memory for requests
//! and responses is bounded, and clients that stop sending or reading time out.

mod client_limits;
mod connections;
mod duplex;
mod fair_limiter;
mod file;
mod forward;
mod identify;
mod in_flight;
mod json;
mod live;
mod memory_budget;
mod openapi;
mod peer;
mod request;
mod response;
pub mod router;
mod security_headers;
mod socket;
mod stream;
mod web;
mod write_timeout;

pub use client_limits::{ClientLimits, LimitedClient};
pub use connections::serve;
pub use file::file_download_response;
pub use forward::serve_calls;
pub use identify::{cookie_value, expired_session_cookie, session_cookie};
pub use json::error_response;
pub use request::require_caller;
pub use router::router;
pub use security_headers::{ConsolePage, with_security_layers};
pub use socket::{BindError, Socket};
pub use web::{Web, bind_web, serve_web};
