//! Access control operations: users, groups, roles, grants, tokens and sessions. Requests accept
//! either a display name or an id.

mod grants;
mod groups;
pub mod pools;
pub mod realms;
mod sessions;
mod tokens;
mod totp;
mod users;

pub use grants::{AddGrant, CheckedGrant, Grant, ListGrants, RemoveGrant};
pub use groups::{
    AddGroup, AddRole, Group, ListGroups, ListRoles, RemoveGroup, RemoveRole, Role, SetGroup,
    SetRole,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use sessions::{
    CallerInfo, EndSession, GetSelf, HeldPrivilege, LinkMade, ListSessions, MakeLink, Session,
    SignOut, SignedOut,
};
pub use tokens::{CreateToken, CreatedToken, ListTokens, RevokeToken, Token};
pub use totp::{SetTotp, TotpStatus};
pub use users::{
    AddUser, CanUser, ListUsers, PasswordChanged, RemoveUser, SetPassword, SetUser, User,
    UserDetails, UserRealm, Verdict, proxmox_user_id,
};

/// A removed user, group or role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Gone {
    /// The name of the removed user, group or role.
    pub name: String,
    /// The full id of the removed user, group or role.
    pub id: String,
    /// The number of grants and tokens that were revoked as a result.
    pub ended: u32,
}
