//! Certificates, with their accounts, their plugins and the Data Center's CA.
//!
//! These are settings, and are written by the same rules. An operation says what is wanted; the nodes do the rest.

mod accounts;
mod ca;
mod documents;
mod draft;
mod importing;
mod orders;
mod plugins;
