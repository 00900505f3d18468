//! An ACME client (RFC 8555) with renewal information (RFC 9773).
//!
//! It has no policy and stores nothing: the caller supplies every key. The `instant-acme` crate is
//! not used because it generates the key itself for a rollover and for external account binding, so
//! a lost reply would lose the account.

mod accounts;
mod client;
mod key;
mod orders;

pub use accounts::ExternalAccountBinding;
pub use client::{Client, Directory, Meta};
pub use key::AccountKey;
pub use orders::{Authorization, OfferedChallenge, Order, Status};

pub use crate::acme_error::{AcmeError, Problem};
