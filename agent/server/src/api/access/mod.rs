//! Handlers for users, groups, roles, grants, pools, tokens and sessions. The access model is in
//! `peerage_access_proto`.

mod grant_warnings;
mod grants;
mod groups;
mod guest_paths;
mod pool_listing;
mod pool_moves;
mod pools;
mod realms;
mod sessions;
mod tokens;
mod totp;
mod users;
mod write;
