//! Who may do what: users, groups, roles, grants, tokens and sessions. A name in a request is the
//! name that is shown, or the id.

mod codes;
mod grants;
mod groups;
mod sessions;
mod tokens;
mod users;

pub use codes::{CodesOfUser, SetCodes};
pub use grants::{AddGrant, Grant, ListGrants, RemoveGrant};
pub use groups::{
    AddGroup, AddRole, Group, ListGroups, ListRoles, RemoveGroup, RemoveRole, Role, SetGroup,
    SetRole,
};
pub use sessions::{
    EndSession, GetSelf, Held, LinkMade, ListSessions, MakeLink, Myself, Session, SignOut,
    SignedOut,
};
pub use tokens::{CreateToken, CreatedToken, ListTokens, RevokeToken, Token};
pub use users::{
    AddUser, CanUser, ChangePassword, ListUsers, PasswordChanged, RemoveUser, SetPassword, SetUser,
    User, Verdict,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Something that was removed, with what went with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Gone {
    /// Its name.
    pub name: String,
    /// Its id, in full.
    pub id: String,
    /// How many grants and tokens ended with it.
    pub ended: u32,
}
