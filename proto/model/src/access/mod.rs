//! Role-based access control (RBAC).
//!
//! Each operation requires a [`Right`]: a verb on a resource, such as `settings.modify` on
//! `/settings/storage/nas1`. [`Access`] holds the cluster's users, groups, roles, [`Grant`]s and
//! tokens, read from the replica. Combined with a host's local users, it forms a [`Policy`].
//! [`decide`] is the single authorization point: it runs once per call and per item of a list or
//! stream, and explains its decision.
//!
//! A caller has the rights of all grants that apply to it, and a deny rule (`forbid`) overrides any
//! grant. Only a host's root is always allowed, on that host. Concurrent edits on two sides of a
//! partition resolve to the more restrictive reading, and removals are permanent.

mod access_map;
mod account;
mod anew;
mod attempts;
mod caller;
mod codes;
mod decision;
mod events;
mod grant;
mod names;
mod password;
mod place;
mod policy;
mod private;
mod record;
mod right;
mod role;
#[cfg(test)]
mod tests;
mod ticket;
mod token;

pub use access_map::{Access, OwnRole};
pub use account::{Account, COMMENT_CHARS_MAX, Group, Groups, NESTING_MAX, Wish};
pub use anew::Anew;
pub use attempts::{Attempt, Attempts, TooMany};
pub use caller::{Asker, CallHead, Caller, Forwarded, Local, Process, Proof, Rank, User};
pub use codes::{
    CODE_KEY_BYTES, CodeKey, Codes, RECOVERY_BYTES, RECOVERY_CODES, ShownCode, is_recovery_code,
    recovery_code,
};
pub use decision::{Cause, Decision, Ground, Refusal, decide, holds_everywhere};
pub use grant::{Grant, Grantee, REASON_CHARS_MAX};
pub use names::{ACCESS_NAME_CHARS_MAX, BadName, Name, access_name, same_name};
pub use password::{PASSWORD_CHARS_MAX, PASSWORD_CHARS_MIN, Weak, check_password};
pub use place::{Place, PlaceError};
pub use policy::{Host, Policy};
pub use private::private_permissions;
pub use record::{Subject, Touch};
pub use right::{Area, Deed, NoVerb, Resource, Right, Verb};
pub use role::{BuiltIn, RoleRef, Verbs};
pub use ticket::{Bearer, COOKIE_NAME, IDLE_MAX, LASTS_MAX, Ticket, TicketError, Times};
pub use token::{ApiToken, SCOPES_MAX, Scope, TOKEN_PREFIX, Token, TokenError, USE_TOLD_EVERY_MS};
