//! Handlers for users, groups, roles, grants, tokens and sessions. The access model is in
//! `peerage_model::access`.

mod grant_warnings;
mod grants;
mod groups;
mod realms;
mod sessions;
mod tokens;
mod totp;
mod users;
mod write;
