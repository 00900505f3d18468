//! Passwords, second factors, and the limit on attempts.

pub(crate) mod attempts;
pub(crate) mod password;
pub(crate) mod totp;
