//! Handlers for certificates, ACME accounts and plugins, and the internal CA.
//!
//! All of these are stored as settings and validated like them. A handler only writes the desired
//! state, and the nodes reconcile it.

mod accounts;
mod ca;
mod documents;
mod draft;
mod import;
mod orders;
mod plugins;
