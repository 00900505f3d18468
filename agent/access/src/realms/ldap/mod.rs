//! The LDAP client (RFC 4511), on top of the `ldap3` crate.

mod check;
mod connection;
mod dialect;
mod directory;
mod entry;
mod groups;
mod snapshot;
mod users;

pub(super) use connection::Server;
pub(super) use snapshot::DirectorySnapshot;
pub(crate) use users::{PasswordCheck, UserQuery};
