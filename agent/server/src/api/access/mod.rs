//! Users, groups, roles, grants, tokens and sessions, on request: the rule is
//! `peerage_model::access`.

mod codes;
mod grants;
mod groups;
mod sessions;
mod tokens;
mod users;
mod writing;
