//! Users, groups, tokens, permissions, pools and realms.

pub(crate) mod api_token;
pub(crate) mod grant;
pub(crate) mod group;
pub(crate) mod realm;
pub(crate) mod user;
