//! Handlers for realms and for the links of users to them.

mod checks;
mod details;
mod links;
mod write;
