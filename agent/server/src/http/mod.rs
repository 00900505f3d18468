//! The HTTP front end of an [`Agent`](crate::api::Agent).
//!
//! One router serves every listener: a Unix socket, where peer credentials identify the caller, and
//! HTTPS, where callers sign in or present a token. Request sizes are limited before reading, and
//! privileges are checked before a handler runs. Every error, including overload, is
//! `{"code","message","hint"}`. No local user or network can starve the others. Memory for requests
//! and responses is bounded, and clients that stop sending or reading time out.

mod connections;
mod file;
mod forward;
mod guard;
mod identify;
mod json;
mod live;
mod openapi;
mod patient;
mod peer;
mod places;
mod request;
mod room;
mod router;
mod socket;
mod stream;
mod tell;
mod under_way;
mod web;

pub use connections::serve;
#[doc(hidden)]
pub use file::file;
pub use forward::serve_calls;
pub use guard::guarded;
#[doc(hidden)]
pub use identify::{cookie, cookie_value, no_cookie};
#[doc(hidden)]
pub use json::refused;
#[doc(hidden)]
pub use request::signed_in;
pub use router::router;
pub use socket::{BindError, Socket};
pub use web::{Web, bind_web, serve_web};
