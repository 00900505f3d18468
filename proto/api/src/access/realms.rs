//! Realms: OpenID Connect providers and LDAP directories.
//!
//! Whoever edits a realm can become any of its users, and join any group. Every change therefore
//! needs `access.modify` on `/`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
pub use peerage_access_proto::{
    REALM_RECORDS, RealmOptions, RealmType, RealmUserState, realm_name,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::UserDetails;
use crate::monitor::doctor::Finding;
use crate::{ApiError, ErrorCode, JsonResponse, Method, Operation, Recording, WRITE_TIMEOUT};

/// The time that a sync may take on one server.
pub const SYNC_TIMEOUT: Duration = Duration::from_secs(240);

/// Implements [`Operation`] for a request that needs the privilege to manage all access.
macro_rules! manages_access {
    ($request:ty => $answer:ty, $method:ident $path:literal, $task:expr, $timeout:expr) => {
        impl Operation for $request {
            type Answer = JsonResponse<$answer>;
            const METHOD: Method = Method::$method;
            const PATH: &'static str = $path;
            const PRIVILEGE: Privilege = Privilege::AccessModify;
            const TASK: Recording = $task;

            fn resource(&self) -> Resource<'_> {
                Resource::Root
            }

            fn parts(&self) -> Vec<Resource<'_>> {
                vec![Resource::Access]
            }

            fn timeout(&self) -> Duration {
                $timeout
            }
        }
    };
}

manages_access!(
    AddRealm => RealmDetails,
    Post "access/realms",
    Recording::As("realm.add"),
    WRITE_TIMEOUT
);
manages_access!(
    SetRealm => RealmDetails,
    Patch "access/realms/{realm}",
    Recording::As("realm.set"),
    WRITE_TIMEOUT
);
manages_access!(
    RemoveRealm => RealmDetails,
    Delete "access/realms/{realm}",
    Recording::As("realm.remove"),
    WRITE_TIMEOUT
);
manages_access!(
    TestRealm => Vec<Finding>,
    Post "access/realms/{realm}/test",
    Recording::Never,
    WRITE_TIMEOUT
);
manages_access!(
    SyncRealm => RealmDetails,
    Post "access/realms/{realm}/sync",
    Recording::As("realm.sync"),
    2 * SYNC_TIMEOUT + WRITE_TIMEOUT
);
manages_access!(
    LinkUser => UserDetails,
    Post "access/realms/{realm}/users",
    Recording::As("realm.link-user"),
    WRITE_TIMEOUT
);
manages_access!(
    UnlinkUser => UserDetails,
    Delete "access/realms/{realm}/users/{user}",
    Recording::As("realm.unlink-user"),
    WRITE_TIMEOUT
);

/// Lists the realms, sorted by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListRealms {}

impl Operation for ListRealms {
    type Answer = JsonResponse<Vec<RealmDetails>>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/realms";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Access
    }
}

/// A realm. Its secret is never returned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RealmDetails {
    /// The name, which ends the names of its users: `ada@NAME`.
    pub realm: String,
    /// The type.
    #[serde(rename = "type")]
    pub kind: RealmType,
    /// The options, including the defaults.
    pub options: RealmOptions,
    /// Whether a secret is stored.
    pub has_secret: bool,
    /// The group mapping.
    pub rules: Vec<GroupRule>,
    /// The addresses to register with an OpenID Connect provider.
    pub redirect_urls: Vec<String>,
    /// The `trust/` documents whose CAs all realms trust.
    pub trusted_cas: Vec<String>,
    /// The number of linked users.
    pub users: u32,
    /// The last complete sync, or the last sign-in with OpenID Connect, as RFC 3339.
    pub last_success: Option<String>,
    /// What is known to be wrong.
    pub problems: Vec<Finding>,
}

/// Puts the members of a provider's group into one of the cluster's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GroupRule {
    /// The provider's group: a value of the groups claim, or the name or DN of an LDAP group.
    pub from: String,
    /// The cluster's group.
    pub group: String,
}

impl FromStr for GroupRule {
    type Err = ApiError;

    /// Splits at the last `=`, because a DN has others.
    fn from_str(text: &str) -> Result<Self, ApiError> {
        let (from, group) = text.rsplit_once('=').unwrap_or_default();
        let from = from.trim();
        let group = group.trim();
        if from.is_empty() || group.is_empty() {
            return Err(ApiError::new(
                ErrorCode::BadRequest,
                "write a rule as PROVIDER_GROUP=GROUP, such as vm-admins=ops",
            ));
        }
        Ok(Self { from: from.to_owned(), group: group.to_owned() })
    }
}

impl fmt::Display for GroupRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.from, self.group)
    }
}

/// Adds a realm.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddRealm {
    /// The name.
    #[schemars(example = &"corp")]
    pub realm: String,
    /// The type, which cannot be changed later.
    #[serde(rename = "type")]
    pub kind: RealmType,
    /// The options.
    pub options: RealmOptions,
    /// The client secret, or the password of the search account.
    #[serde(default)]
    pub secret: Option<String>,
    /// The group mapping.
    #[serde(default)]
    pub map: Vec<GroupRule>,
}

/// Changes a realm.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetRealm {
    /// The realm.
    pub realm: String,
    /// The options to change.
    pub options: RealmOptions,
    /// The new secret; an empty one removes it. Required with a new issuer or server.
    pub secret: Option<String>,
    /// The rules to add.
    pub map: Vec<GroupRule>,
    /// The rules to remove.
    pub unmap: Vec<GroupRule>,
    /// Whether to let all realms trust exactly the CAs that are under `trust/` now.
    pub approve_trust: bool,
}

/// Removes a realm. Its users stay, without access, and their tokens are revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveRealm {
    /// The realm.
    pub realm: String,
}

/// Checks a realm's provider from this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TestRealm {
    /// The realm.
    pub realm: String,
    /// A name to look up in a directory.
    pub login: Option<String>,
    /// The address of the web UI whose redirect address is checked. The default is this node's.
    pub url: Option<String>,
}

/// Compares a realm's users and groups with its directory now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SyncRealm {
    /// The realm.
    pub realm: String,
    /// Whether to believe an answer that lacks most of the users, or all groups.
    pub force: bool,
}

/// Links a user to an account of a realm, which ends the user's password and sessions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkUser {
    /// The realm.
    pub realm: String,
    /// The user. One whose name ends in `@REALM` is created if it does not exist.
    pub user: String,
    /// The name in the directory. The default is the user's name without `@REALM`.
    #[serde(default)]
    pub login: Option<String>,
    /// The `sub` claim at the OpenID Connect provider.
    #[serde(default)]
    pub subject: Option<String>,
    /// Whether to replace a link to another account, which revokes the user's tokens.
    #[serde(default)]
    pub replace: bool,
}

/// Makes a realm's user a local one, without a password, sessions or tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UnlinkUser {
    /// The realm.
    pub realm: String,
    /// The user's name or id.
    pub user: String,
}
