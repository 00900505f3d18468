//! Users, groups, tokens, permissions, pools and realms.

mod permissions;
mod realms;
mod rights;
mod secrets;
mod sign_in;
mod totp;
mod unauthenticated;
