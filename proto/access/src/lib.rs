//! Role-based access control (RBAC).
//!
//! Each operation requires a [`Privilege`] on a [`Resource`], such as `settings.modify` on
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
pub mod approval;
mod caller;
mod credentials;
mod events;
mod grant;
mod names;
mod pool;
mod privilege;
mod privilege_set;
mod realm;
mod realm_users;
mod record;
mod resource;
mod resource_path;
mod restore;
mod role;
mod rules;
pub mod succession;
#[cfg(test)]
mod tests;
mod token;

pub use access_map::{Access, CustomRole};
pub use account::{Account, AccountUpdate, COMMENT_CHARS_MAX, Group, Groups, NESTING_MAX};
pub use caller::{
    AuthMethod, CallHead, Caller, Forwarded, Local, OriginalCaller, Process, Rank, User,
    forwarded_label, split_forwarded_label,
};
pub use grant::{Grant, Grantee, REASON_CHARS_MAX};
pub use names::{ACCESS_NAME_CHARS_MAX, BadName, Name, access_name, same_name};
pub use pool::{
    Allocation, Claim, ExpectedVm, LimitKind, POOLS_MAX, Pool, PoolEntry, PoolUsage, Pools, Quota,
    QuotaError,
};
pub use privilege::{ParsePrivilegeError, Privilege, PrivilegeArea, Requirement};
pub use privilege_set::PrivilegeSet;
pub use realm::{
    BoundSecret, MappingRule, ProviderGroups, ProviderSignIn, REALM_RECORDS, REALMS_MAX, RULES_MAX,
    Realm, RealmLink, RealmOptions, RealmStatus, RealmTrust, RealmType, RealmUserState, Realms,
    SyncRecord, realm_name,
};
pub use realm_users::{Identity, ProvisionError, REALM_USERS_MAX, RealmUsers};
pub use record::{AuditStamp, Subject};
pub use resource::Resource;
pub use resource_path::{POOLS_PATH, ResourcePath, ResourcePathError, pool_path};
pub use restore::AccessRestorePlan;
pub use role::{BuiltInRole, RoleRef};
pub use token::{
    ApiToken, LAST_USED_INTERVAL_MS, SCOPES_MAX, Scope, TOKEN_PREFIX, Token, TokenError,
};

pub use self::credentials::attempts::{Attempt, Attempts, TooManyAttempts};
pub use self::credentials::password::{
    PASSWORD_CHARS_MAX, PASSWORD_CHARS_MIN, PasswordError, check_password,
};
pub use self::credentials::totp::{
    RECOVERY_BYTES, RECOVERY_CODES, TOTP_KEY_BYTES, TotpKey, TotpState, VerifiedCode,
    is_recovery_code, recovery_code,
};
pub use self::rules::decision::refusal::Refusal;
pub use self::rules::decision::{AllowReason, Decision, decide, is_allowed_everywhere};
pub use self::rules::inheritance::inherited_grants;
pub use self::rules::policy::{Host, Policy};
pub use self::rules::pool_membership::{GuestPools, PoolChange};
pub use self::rules::saved_rules::{RestoredRules, SavedRule};
pub use self::rules::ticket::{
    Bearer, COOKIE_NAME, IDLE_MAX, InactiveAccountError, SESSION_LIFETIME_MAX, Ticket, TicketError,
    Times,
};
pub use self::rules::unmatched::{KnownObjects, is_mistyped_path, unmatched_path_warning};
pub use self::rules::vmid_reuse::reused_vmid_edits;
