//! The client side of ACME (RFC 8555), with renewal information (RFC 9773).
//!
//! It decides nothing and keeps nothing: the caller brings every key. That is why it is not the crate
//! `instant-acme`, which makes the key itself for a rollover and for external account binding, so that a lost reply
//! loses the account.

mod accounts;
mod client;
mod error;
mod key;
mod orders;

pub use accounts::Binding;
pub use client::{Client, Directory, Meta};
pub use error::{AcmeError, Problem};
pub use key::AccountKey;
pub use orders::{Authorization, Offer, Order, Status};
