//! Explains a denied request: which right is missing, and how the caller can get it. Nothing here
//! affects the decision.

use std::collections::BTreeSet;
use std::fmt;

use super::decide;
use crate::account::Account;
use crate::caller::{Caller, Forwarded, OriginalCaller, Process, forwarded_label};
use crate::grant::{Grant, Grantee};
use crate::privilege::{Privilege, PrivilegeArea};
use crate::resource::Resource;
use crate::resource_path::{ResolvedResource, ResourcePath};
use crate::role::{BuiltInRole, RoleRef};
use crate::rules::policy::Policy;
use crate::token::Token;

/// Maximum number of users named in a denial as able to grant the missing right.
const GRANTORS_LISTED_MAX: usize = 3;

/// Why a caller does not have a right.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum DenyReason<'a> {
    /// No grant gives the caller the right.
    Missing,
    /// This deny rule applies.
    Forbidden(&'a Grant),
    /// The API token's scopes do not cover the request.
    Scope(&'a Token),
    /// The caller tried to manage a more powerful account. That account has this privilege on `/`,
    /// from which all others can be gained, and the caller does not.
    Above(&'a Account, Privilege),
    /// The token was revoked, or has expired.
    TokenGone,
    /// The user was removed.
    Gone,
    /// The user is disabled.
    Disabled,
    /// The user's account has expired.
    Expired,
}

/// A denied request. Its `Display` text names the missing right.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Refusal<'a> {
    pub(crate) policy: &'a Policy,
    pub(crate) caller: &'a Caller,
    pub(crate) privilege: Privilege,
    pub(crate) on: Resource<'a>,
    pub(crate) cause: DenyReason<'a>,
}

impl Refusal<'_> {
    /// Returns a hint on how the caller can get the right.
    pub fn hint(&self) -> String {
        match self.cause {
            DenyReason::Missing => self.hint_for_missing_grant(),
            DenyReason::Forbidden(grant) => {
                let id = grant.id.map(|id| id.short()).unwrap_or_default();
                format!(
                    "{} can remove it: `peerage grant remove {id}`",
                    self.format_grantors(&grant.place)
                )
            }
            DenyReason::Scope(token) => self.hint_for_token(token),
            DenyReason::TokenGone => "create a new token with `peerage token add`".to_owned(),
            DenyReason::Above(..) => {
                format!("ask {} to do this", self.format_grantors(&ResourcePath::root()))
            }
            DenyReason::Gone => {
                "a removed user cannot be restored: create a new one with `peerage user add`"
                    .to_owned()
            }
            DenyReason::Disabled | DenyReason::Expired => self.hint_for_inactive_account(),
        }
    }

    fn hint_for_missing_grant(&self) -> String {
        match self.caller {
            Caller::Process(process) => self.hint_for_local_process(process),
            Caller::Forwarded(Forwarded { asker: OriginalCaller::Local(_), by }) => {
                let host = self.policy.roster.name_of(by);
                format!("run it as root on {host}, or sign in as a user who has the privilege")
            }
            Caller::User(user)
            | Caller::Forwarded(Forwarded { asker: OriginalCaller::User(user), .. }) => {
                self.hint_for_user(&user.name)
            }
        }
    }

    fn hint_for_local_process(&self, process: &Process) -> String {
        if !self.policy.allows_local_group(self.privilege, self.on) {
            return "use sudo".to_owned();
        }

        let group = &self.policy.host.group;
        match (self.policy.host.group_id, &process.user) {
            (None, _) => format!(
                "use sudo; the group {group:?}, which would also be allowed, \
                 does not exist on this host"
            ),
            (Some(_), None) => format!("use sudo, or run it as a member of the group {group}"),
            (Some(_), Some(user)) => {
                format!(
                    "use sudo; root can also make you an administrator of the whole cluster: usermod \
                     -aG {group} {user}"
                )
            }
        }
    }

    fn hint_for_user(&self, name: &str) -> String {
        let role = self.smallest_role().unwrap_or_default();
        let path = self.path_to_grant().unwrap_or_else(ResourcePath::root);
        let grantors = self.format_grantors(&path);
        // An object that does not exist has no path of its own, and `/` would be too much.
        let is_unknown = path.is_root() && !matches!(self.on, Resource::Root | Resource::Path(_));
        let on = if is_unknown {
            "PATH".to_owned()
        } else {
            self.policy.access.format_resource_path(&path, &self.policy.roster)
        };

        if !self.would_reveal_other_guests() {
            format!(
                "{grantors} can change that: `peerage grant add --to user:{name} --role {role} \
                 --path {on}`"
            )
        } else if self.privilege == Privilege::GuestMigrate {
            format!(
                "{grantors} can allow the node as a target, without its guests: `peerage role add \
                 MigrationTarget guest.migrate` once, and `peerage grant add --to user:{name} \
                 --role MigrationTarget --path {on} --no-propagate`"
            )
        } else {
            format!("this concerns other guests too, so ask {grantors} to do it")
        }
    }

    fn hint_for_token(&self, token: &Token) -> String {
        let Policy { access, roster, .. } = self.policy;
        if self.privilege == Privilege::SecretsAudit {
            return "create a token with `--scope secrets`, in addition to the other scopes"
                .to_owned();
        }

        let privilege = self.privilege.name();
        let path = self.path_to_grant().unwrap_or_else(ResourcePath::root);
        let on = access.format_resource_path(&path, roster);
        let grantors = self.format_grantors(&path);
        let name = access.name_of_token(&token.id);
        let mut parts = Vec::new();
        if self.privilege.is_opt_in() {
            parts.push(format!(
                "the scopes all and Administrator@PATH leave out newer privileges such as \
                 {privilege}, so that an upgrade widens no token"
            ));
        }
        let role = self.smallest_role().unwrap_or_else(|| {
            parts.push(format!("first add a role with `peerage role add ROLE {privilege}`"));
            "ROLE".to_owned()
        });
        parts.push(format!(
            "create a token with `--scope {role}@{on}`, or ask {grantors} to extend this one: \
             `peerage grant add --to token:{name} --role {role} --path {on}`"
        ));
        parts.join("; ")
    }

    fn hint_for_inactive_account(&self) -> String {
        let user = self.caller.user();
        let is_disabled = matches!(self.cause, DenyReason::Disabled);
        let realms = self.policy.access.realms();
        if is_disabled && user.is_some_and(|user| realms.refusal(&user.id).is_some()) {
            return "the user's realm gives no access: `peerage user list` shows why".to_owned();
        }

        let name = user.map_or("NAME", |user| &user.name);
        let how =
            if is_disabled { format!("enable {name}") } else { format!("set {name} --expires 0") };
        let grantors = self.format_grantors(&ResourcePath::root());
        format!("{grantors} can change that: `peerage user {how}`")
    }

    /// Returns whether the caller is limited to some guests, and a role with the missing privilege on a
    /// whole node or on `/` would add the others.
    fn would_reveal_other_guests(&self) -> bool {
        let Self { policy, caller, privilege, on, .. } = *self;
        privilege.area() == PrivilegeArea::Guest
            && matches!(on, Resource::Root | Resource::Node(_) | Resource::ThisNode)
            && decide(policy, caller, Privilege::GuestAudit.on(Resource::Anywhere)).allows()
            && !decide(policy, caller, Privilege::GuestAudit.on(on)).allows()
    }

    /// Returns the path on which the missing right would have to be granted, if the resource has one.
    fn path_to_grant(&self) -> Option<ResourcePath> {
        let Policy { access, roster, .. } = self.policy;
        if let Resource::Path(text) = self.on {
            return access.parse_resource_path(text, roster).ok();
        }
        match self.policy.resolve_resource(self.on)? {
            ResolvedResource::Node(Some(id)) => ResourcePath::parse_stored(&format!("/nodes/{id}")),
            ResolvedResource::Guest(Some(id), engine, key) => {
                ResourcePath::parse_stored(&format!("/nodes/{id}/guests/{engine}/{key}"))
            }
            ResolvedResource::Account(Some(id)) => {
                ResourcePath::parse_stored(&format!("/access/users/{id}"))
            }
            ResolvedResource::Access => ResourcePath::parse_stored("/access"),
            ResolvedResource::Place(path) => Some(path.clone()),
            ResolvedResource::Setting(path) => {
                access.parse_resource_path(&format!("/settings/{path}"), roster).ok()
            }
            ResolvedResource::Cert(name) => {
                access.parse_resource_path(&format!("/certs/{name}"), roster).ok()
            }
            _ => None,
        }
    }

    /// Returns the smallest role that has the missing privilege. For a read privilege, read-only
    /// roles are preferred.
    fn smallest_role(&self) -> Option<String> {
        let access = &self.policy.access;
        let built_in = BuiltInRole::ALL.iter().map(|role| role.reference());
        let custom = access.custom_roles().map(|role| RoleRef::Custom(role.id));
        // Administrator gives a token no opt-in privilege.
        let needs_other_role =
            matches!(self.cause, DenyReason::Scope(_)) && self.privilege.is_opt_in();
        let smallest = built_in
            .chain(custom)
            .filter(|role| !needs_other_role || *role != BuiltInRole::Administrator.reference())
            .filter(|role| access.granted_by(role).contains(self.privilege))
            .min_by_key(|role| {
                let granted = access.granted_by(role);
                let can_write = granted.members().any(|privilege| !privilege.is_audit());
                (self.privilege.is_audit() && can_write, granted.count())
            })?;
        Some(access.name_of_role(&smallest))
    }

    /// Formats the users who could grant on this path. Only considers users who have a grant to
    /// manage permissions there, directly or through a group.
    fn format_grantors(&self, path: &ResourcePath) -> String {
        let access = &self.policy.access;
        let target = ResolvedResource::Place(path);
        let mut users = BTreeSet::new();
        let mut groups = BTreeSet::new();
        for grant in self.policy.active_grants() {
            if access.granted_by(&grant.role).contains(Privilege::AccessModify)
                && grant.place.covers(target, grant.propagate)
            {
                match grant.to {
                    Grantee::User(id) => users.insert(id),
                    Grantee::Group(id) => groups.insert(id),
                    Grantee::Token(_) | Grantee::Local(..) => continue,
                };
            }
        }

        let mut names: Vec<&str> = access
            .accounts()
            .filter(|account| {
                users.contains(&account.id) || !account.all_groups.sure.is_disjoint(&groups)
            })
            .filter(|account| self.policy.can_manage_permissions(account.id, target))
            .take(GRANTORS_LISTED_MAX)
            .map(|account| account.name.shown.as_str())
            .collect();
        names.push("root on any node");
        names.join(" or ")
    }

    /// Formats the caller, with the name of the forwarding member if there is one.
    fn name_of_caller(&self) -> String {
        match self.caller {
            Caller::Forwarded(Forwarded { asker, by }) => {
                forwarded_label(asker, self.policy.roster.name_of(by))
            }
            known => known.to_string(),
        }
    }
}

impl fmt::Display for Refusal<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { policy, cause, .. } = self;
        let caller = self.name_of_caller();
        match cause {
            DenyReason::Gone => return write!(f, "the user {caller} no longer exists"),
            DenyReason::Disabled => return write!(f, "the user {caller} is disabled"),
            DenyReason::Expired => return write!(f, "the user {caller} has expired"),
            DenyReason::TokenGone => return f.write_str("this token was revoked, or has expired"),
            DenyReason::Above(account, verb) => {
                let name = &account.name.shown;
                let why = "on /, so only users who have it too can manage that account";
                return write!(f, "permission denied for {caller}: {name} has {verb} {why}");
            }
            _ => {}
        }
        let right = self.privilege.on(self.on);
        write!(f, "permission denied for {caller}: this requires {right}")?;
        match cause {
            DenyReason::Forbidden(grant) => {
                write!(f, ", and {}", grant.describe(&policy.access, &policy.roster))
            }
            DenyReason::Scope(token) => {
                let name = policy.access.name_of_token(&token.id);
                let scopes: Vec<_> = token
                    .scopes
                    .iter()
                    .map(|scope| policy.access.name_of_scope(scope, &policy.roster))
                    .collect();
                write!(
                    f,
                    ", which is outside the scopes of the token {name} ({})",
                    scopes.join(", ")
                )
            }
            _ => match self.smallest_role() {
                Some(role) => write!(f, "; the role {role} includes it"),
                None => Ok(()),
            },
        }
    }
}
