//! An OpenID Connect relying party: the authorization code flow (OpenID Connect Core 1.0, section
//! 3.1) with PKCE (RFC 7636).
//!
//! AWS-LC verifies the signatures. The crates `openidconnect` and `jsonwebtoken` would each add a
//! second cryptography stack, the former with an `rsa` version that has RUSTSEC-2023-0071.

mod check;
mod claims;
mod client;
mod flow;
mod group_hints;
mod id_token;

pub(crate) use claims::Claims;
pub use flow::{Callback, FLOW_LIFETIME, Flow, redirect_url};
