//! HTTP in front of an [`Agent`](crate::api::Agent).
//!
//! One router serves every listener: a unix socket whose callers the kernel names, and HTTPS, where
//! callers sign in or show a token. It promises: a request is bounded before it is read; the rights are
//! checked before the agent is asked; every failure, also that there is no place, is
//! `{"code","message","hint"}`; and no user of the host and no network can keep the others out. The
//! memory for bodies and answers is bounded, and a caller that does not send or does not read is not
//! waited for without end.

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
