//! Users, groups, tokens, permissions, pools and realms.

pub(crate) mod account;
pub(crate) mod administrator;
pub(crate) mod identity;
pub(crate) mod oidc;
mod origin;
pub(crate) mod permissions;
pub(crate) mod preferences;
mod sessions;
pub(crate) mod sign_in;
pub(crate) mod totp;
pub(crate) mod unsent_form;
