//! The single point at which authorization decisions are made.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use peerage_crdt::to_nfc;
use peerage_types::id::{NodeId, TokenId, UserId};

use super::policy::Policy;
use super::pool_membership::Reading;
use crate::account::Account;
use crate::caller::{
    AuthMethod, Caller, Forwarded, OriginalCaller, Process, Rank, User, forwarded_label,
};
use crate::grant::{Grant, Grantee};
use crate::privilege::{Privilege, PrivilegeArea, Requirement};
use crate::resource::Resource;
use crate::resource_path::{ResolvedResource, ResourcePath};
use crate::role::{BuiltInRole, RoleRef};
use crate::token::{Scope, Token};

/// Maximum number of users named in a denial as able to grant the missing right.
const GRANTORS_LISTED_MAX: usize = 3;

/// The privileges on `/` from which a user can gain all others. Managing permissions allows
/// granting anything to oneself. Inviting nodes allows adding one's own host, whose root user has
/// full access, as has a root shell on a member.
const ESCALATING_PRIVILEGES: [Privilege; 3] =
    [Privilege::AccessModify, Privilege::MemberInvite, Privilege::NodeShell];

/// The privileges with which a token must be able to follow jobs and to list images.
const VM_PRIVILEGES: [Privilege; 4] = [
    Privilege::GuestCreate,
    Privilege::GuestModify,
    Privilege::SettingsUse,
    Privilege::SettingsImages,
];

/// Decides whether the caller meets a requirement.
///
/// Does not allocate if it names nodes and users by ID, because the reason is formatted only
/// when the decision is displayed.
pub fn decide<'a>(
    policy: &'a Policy,
    caller: &'a Caller,
    requirement: Requirement<'a>,
) -> Decision<'a> {
    let refused = |cause| {
        Decision::Refused(Refusal {
            policy,
            caller,
            privilege: requirement.privilege,
            on: requirement.on,
            cause,
        })
    };
    let principal = match RbacPrincipal::from_caller(policy, caller) {
        Ok(principal) => principal,
        Err(cause) => return refused(cause),
    };
    if let RbacPrincipal::Superuser(reason) = principal {
        return Decision::Allowed(reason);
    }
    let (parsed, text);
    let on = match requirement.on {
        Resource::Anywhere => CheckTarget::Anywhere,
        Resource::Own => match principal.account() {
            Some(account) => CheckTarget::At(ResolvedResource::Account(Some(account.id))),
            None if is_self_service(requirement.privilege) => {
                return Decision::Allowed(AllowReason::Own);
            }
            None => return refused(DenyReason::Missing),
        },
        Resource::Path(text) => {
            // An invalid path is checked as `/` here; the operation itself rejects it later.
            parsed = policy.access.parse_resource_path(text, &policy.roster);
            CheckTarget::At(
                parsed.as_ref().map_or(ResolvedResource::Root, ResourcePath::as_resource),
            )
        }
        // Settings are looked up by their NFC-normalized path, however the request spells it.
        Resource::Setting(path) => {
            text = to_nfc(path);
            CheckTarget::At(ResolvedResource::Setting(&text))
        }
        resource => {
            CheckTarget::At(policy.resolve_resource(resource).unwrap_or(ResolvedResource::Root))
        }
    };
    let evaluator = Evaluator { policy, principal, privilege: requirement.privilege };
    match evaluator.evaluate_on(on).and_then(|reason| evaluator.check_escalation(on, reason)) {
        Ok(reason) => Decision::Allowed(reason),
        Err(cause) => refused(cause),
    }
}

/// Whether the caller has this privilege on every resource.
pub fn is_allowed_everywhere(policy: &Policy, caller: &Caller, privilege: Privilege) -> bool {
    let principal = match RbacPrincipal::from_caller(policy, caller) {
        Ok(RbacPrincipal::Superuser(_)) => return true,
        Ok(principal) => principal,
        Err(_) => return false,
    };
    let evaluator = Evaluator { policy, principal, privilege };
    let is_whole = |grant: &Grant| grant.place.is_root() && grant.propagate;
    evaluator.deny_rules().next().is_none()
        && evaluator.applicable_grants().any(is_whole)
        && evaluator.evaluate_on(CheckTarget::At(ResolvedResource::Root)).is_ok()
}

/// The resource on which a right is checked.
#[derive(Clone, Copy)]
enum CheckTarget<'p> {
    At(ResolvedResource<'p>),
    Anywhere,
}

/// The caller, reduced to the identities that grants can name.
#[derive(Clone, Copy)]
enum RbacPrincipal<'a> {
    /// A caller that is allowed everything on this host.
    Superuser(AllowReason<'a>),
    /// A local user of a host.
    Local(Rank, NodeId),
    /// A cluster user, with the API token used, if any.
    User(&'a Account, Option<&'a Token>),
}

/// Whether a grant applies to a caller. `Maybe` results from conflicting group memberships.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum GranteeMatch {
    No,
    Maybe,
    Surely,
}

impl<'a> RbacPrincipal<'a> {
    fn from_caller(policy: &'a Policy, caller: &'a Caller) -> Result<Self, DenyReason<'a>> {
        let user = |user: &User| {
            let token = match user.by {
                AuthMethod::Session { .. } => None,
                AuthMethod::Token(id) => Some(id),
            };
            Self::from_user(policy, user.id, token)
        };
        match caller {
            Caller::Process(process) if process.uid == 0 => Ok(Self::Superuser(AllowReason::Root)),
            Caller::Process(process) => match policy.host.rank(process) {
                Rank::Root => Ok(Self::Superuser(AllowReason::AgentsUser)),
                rank => Ok(Self::Local(rank, policy.me)),
            },
            Caller::User(one) => user(one),
            Caller::Forwarded(Forwarded { asker: OriginalCaller::User(one), .. }) => user(one),
            Caller::Forwarded(Forwarded { asker: OriginalCaller::Local(local), by }) => {
                Ok(Self::Local(local.rank, *by))
            }
        }
    }

    fn from_user(
        policy: &'a Policy,
        id: UserId,
        by: Option<TokenId>,
    ) -> Result<Self, DenyReason<'a>> {
        let account = policy.access.account(&id).ok_or(DenyReason::Gone)?;
        if account.disabled || policy.access.realms().refusal(&id).is_some() {
            return Err(DenyReason::Disabled);
        }
        if account.has_expired(policy.now_ms) {
            return Err(DenyReason::Expired);
        }
        let token = by.map(|by| {
            let is_confirmed =
                policy.access.realms().tokens_end_ms(&id).is_none_or(|end| policy.now_ms < end);
            let token = policy.access.token(&by).filter(|token| token.user == id && is_confirmed);
            token.filter(|token| token.is_valid_at(policy.now_ms)).ok_or(DenyReason::TokenGone)
        });
        Ok(Self::User(account, token.transpose()?))
    }

    fn account(&self) -> Option<&'a Account> {
        match self {
            Self::User(account, _) => Some(account),
            _ => None,
        }
    }

    /// Returns whether a grant, or a deny rule if `forbid` is set, applies to this caller.
    fn matches_grantee(&self, to: Grantee, forbid: bool) -> GranteeMatch {
        let sure = |is| if is { GranteeMatch::Surely } else { GranteeMatch::No };
        match (self, to) {
            // A grant to a less privileged class of local users also applies to more privileged
            // classes. A deny rule applies only to the class that it names.
            (Self::Local(rank, node), Grantee::Local(of, on)) => {
                let is_of = if forbid { *rank == of } else { *rank <= of };
                sure(is_of && on.is_none_or(|on| on == *node))
            }
            (Self::User(account, _), Grantee::User(id)) => sure(account.id == id),
            (Self::User(account, _), Grantee::Group(id)) => {
                let groups = &account.all_groups;
                match (groups.sure.contains(&id), groups.maybe.contains(&id)) {
                    (true, _) => GranteeMatch::Surely,
                    (false, true) => GranteeMatch::Maybe,
                    (false, false) => GranteeMatch::No,
                }
            }
            _ => GranteeMatch::No,
        }
    }
}

/// Checks one privilege for one caller against the grants and deny rules.
struct Evaluator<'a> {
    policy: &'a Policy,
    principal: RbacPrincipal<'a>,
    privilege: Privilege,
}

impl<'a> Evaluator<'a> {
    fn evaluate_on(&self, on: CheckTarget<'_>) -> Result<AllowReason<'a>, DenyReason<'a>> {
        let reason = match on {
            CheckTarget::At(target) => {
                let covers = |grant: &&Grant| {
                    let reading = if grant.forbid { Reading::Maybe } else { Reading::Sure };
                    self.covers(&grant.place, grant.propagate, target, reading)
                };
                if let Some(forbid) = self.deny_rules().find(covers) {
                    return Err(DenyReason::Forbidden(forbid));
                }
                let grant = self.applicable_grants().find(covers);
                let own = || self.is_own_account_access(target).then_some(AllowReason::Own);
                grant.map(AllowReason::Granted).or_else(own)
            }
            // A right that is denied everywhere it is granted counts as missing.
            CheckTarget::Anywhere => {
                let leaves = |grant: &&'a Grant| {
                    !self.deny_rules().any(|forbid| deny_overrides(forbid, grant))
                };
                let own = || match self.own_account_resource() {
                    Some(target) => !self.deny_rules().any(|forbid| grant_covers(forbid, target)),
                    // A local user has sessions, but no account that a deny rule could name.
                    None => true,
                };
                let grant = self.applicable_grants().find(leaves).map(AllowReason::Granted);
                grant.or_else(|| {
                    (is_self_service(self.privilege) && own()).then_some(AllowReason::Own)
                })
            }
        };
        let overriding_deny =
            |grant: &'a Grant| self.deny_rules().find(|forbid| deny_overrides(forbid, grant));
        let missing = || match on {
            CheckTarget::Anywhere => self
                .applicable_grants()
                .find_map(overriding_deny)
                .map_or(DenyReason::Missing, DenyReason::Forbidden),
            CheckTarget::At(_) => DenyReason::Missing,
        };
        let reason = reason.ok_or_else(missing)?;
        match self.principal {
            RbacPrincipal::User(_, Some(token)) if !self.is_in_scope(token, on) => {
                Err(DenyReason::Scope(token))
            }
            _ => Ok(reason),
        }
    }

    /// Whether a rule on `path` applies to `target`, which may be a guest that has migrated or is in
    /// a pool.
    fn covers(
        &self,
        path: &ResourcePath,
        propagate: bool,
        target: ResolvedResource<'_>,
        reading: Reading,
    ) -> bool {
        let access = &self.policy.access;
        path.covers(target, propagate)
            || path.follows(target, access.pve_hosts())
            || access.covers_through_pool(path, propagate, target, reading)
    }

    /// Prevents privilege escalation through account management. Managing an account allows
    /// impersonating its user, by setting the password or creating tokens. The caller must
    /// therefore have each of the [`ESCALATING_PRIVILEGES`] that the account's user has.
    ///
    /// Likewise, a rule on a guest that has migrated applies on every node that has hosted it, so
    /// the caller needs the right on each of them.
    fn check_escalation(
        &self,
        on: CheckTarget<'_>,
        reason: AllowReason<'a>,
    ) -> Result<AllowReason<'a>, DenyReason<'a>> {
        if let CheckTarget::At(ResolvedResource::Place(path)) = on {
            for guest in path.followed_guests(self.policy.access.pve_hosts()) {
                self.evaluate_on(CheckTarget::At(guest))?;
            }
        }
        let CheckTarget::At(ResolvedResource::Account(Some(id))) = on else { return Ok(reason) };
        let has = |principal, privilege| {
            Evaluator { policy: self.policy, principal, privilege }
                .evaluate_on(CheckTarget::At(ResolvedResource::Root))
                .is_ok()
        };
        let is_own = self.principal.account().is_some_and(|own| own.id == id);
        if is_own || self.privilege.is_audit() || has(self.principal, Privilege::AccessModify) {
            return Ok(reason);
        }
        let Some(account) = self.policy.access.account(&id) else { return Ok(reason) };
        let more = |privilege: &Privilege| {
            has(RbacPrincipal::User(account, None), *privilege) && !has(self.principal, *privilege)
        };
        match ESCALATING_PRIVILEGES.into_iter().find(more) {
            Some(privilege) => Err(DenyReason::Above(account, privilege)),
            None => Ok(reason),
        }
    }

    /// Returns the deny rules for this privilege that apply to this caller, including through group
    /// memberships that concurrent writes disagree on.
    fn deny_rules(&self) -> impl Iterator<Item = &'a Grant> {
        let access = &self.policy.access;
        let token = match self.principal {
            RbacPrincipal::User(_, token) => token.map(|token| Grantee::Token(token.id)),
            _ => None,
        };
        self.active_rules(true).filter(move |grant| {
            let applies = self.principal.matches_grantee(grant.to, true) >= GranteeMatch::Maybe;
            (applies || token == Some(grant.to))
                && access.denied_by(&grant.role).contains(self.privilege)
        })
    }

    /// Returns the grants of this privilege that apply to this caller.
    fn applicable_grants(&self) -> impl Iterator<Item = &'a Grant> {
        let access = &self.policy.access;
        let defaults = match self.principal {
            RbacPrincipal::Local(_, node) => Some(access.defaults_of(node)),
            _ => None,
        };
        let defaults = defaults.into_iter().flatten().map(|grant| -> &'a Grant { grant });
        self.active_rules(false).chain(defaults).filter(move |grant| {
            self.principal.matches_grantee(grant.to, false) == GranteeMatch::Surely
                && access.granted_by(&grant.role).contains(self.privilege)
        })
    }

    fn active_rules(&self, forbid: bool) -> impl Iterator<Item = &'a Grant> {
        let now_ms = self.policy.now_ms;
        let grants = self.policy.access.grants();
        grants.filter(move |grant| grant.forbid == forbid && grant.is_active_at(now_ms))
    }

    /// Whether this is self-service, which every user is allowed: viewing their own account or
    /// managing its credentials.
    fn is_own_account_access(&self, target: ResolvedResource<'_>) -> bool {
        is_self_service(self.privilege) && self.own_account_resource() == Some(target)
    }

    fn own_account_resource(&self) -> Option<ResolvedResource<'static>> {
        self.principal.account().map(|account| ResolvedResource::Account(Some(account.id)))
    }

    /// Whether the token's scopes cover this request. Its user's rights have already been checked.
    fn is_in_scope(&self, token: &Token, on: CheckTarget<'_>) -> bool {
        let access = &self.policy.access;
        let privilege = self.privilege;
        let covers = |resource_path: &ResourcePath, below| match on {
            CheckTarget::At(target) => self.covers(resource_path, below, target, Reading::Sure),
            CheckTarget::Anywhere => true,
        };
        // Users pass this check unless a rule denies it. Then each task or list item has its own.
        let is_preliminary =
            privilege == Privilege::AccessAudit && matches!(on, CheckTarget::Anywhere);
        let has_privilege = |role: &RoleRef| {
            let has = |privilege| access.granted_by(role).contains(privilege);
            match role {
                // A token must not gain what an upgrade adds to Administrator.
                RoleRef::BuiltIn(BuiltInRole::Administrator) => !privilege.is_opt_in(),
                RoleRef::BuiltIn(BuiltInRole::VmUser) if is_preliminary => true,
                _ => has(privilege) || is_preliminary && VM_PRIVILEGES.into_iter().any(has),
            }
        };
        let scoped = token.scopes.iter().any(|scope| match scope {
            Scope::All | Scope::Read if privilege.is_opt_in() => false,
            // A stolen token must not be able to create tokens or users, or to invite a host.
            Scope::All => !matches!(
                privilege,
                Privilege::AccessModify | Privilege::AccessKeys | Privilege::MemberInvite
            ),
            Scope::Read => privilege.is_audit() && privilege != Privilege::SecretsAudit,
            Scope::Secrets => {
                matches!(privilege, Privilege::SecretsAudit | Privilege::SettingsAudit)
            }
            Scope::Role(role, resource_path) => has_privilege(role) && covers(resource_path, true),
        });
        scoped
            || self.active_rules(false).any(|grant| {
                grant.to == Grantee::Token(token.id)
                    && has_privilege(&grant.role)
                    && covers(&grant.place, grant.propagate)
            })
    }
}

fn is_self_service(privilege: Privilege) -> bool {
    privilege == Privilege::AccessKeys || privilege == Privilege::AccessAudit
}

fn grant_covers(grant: &Grant, target: ResolvedResource<'_>) -> bool {
    grant.place.covers(target, grant.propagate)
}

/// Whether a deny rule covers every resource that a grant does.
fn deny_overrides(forbid: &Grant, grant: &Grant) -> bool {
    grant_covers(forbid, ResolvedResource::Place(&grant.place))
        && (forbid.propagate || !grant.propagate)
}

/// The result of [`decide`]. Its `Display` text is the reason.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Decision<'a> {
    /// The caller has the right.
    Allowed(AllowReason<'a>),
    /// The caller does not have the right.
    Refused(Refusal<'a>),
}

impl Decision<'_> {
    /// Whether the caller has the right.
    pub fn allows(&self) -> bool {
        matches!(self, Self::Allowed(_))
    }

    /// Whether a deny rule has refused the right, and not merely the lack of a grant.
    pub fn is_by_deny_rule(&self) -> bool {
        matches!(self, Self::Refused(Refusal { cause: DenyReason::Forbidden(_), .. }))
    }

    /// Formats the reason, with names in place of IDs.
    pub fn reason(&self, policy: &Policy) -> String {
        match self {
            Self::Allowed(AllowReason::Granted(grant)) => {
                grant.describe(&policy.access, &policy.roster)
            }
            decision => decision.to_string(),
        }
    }
}

impl fmt::Display for Decision<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Allowed(reason) => reason.fmt(f),
            Self::Refused(refusal) => refusal.fmt(f),
        }
    }
}

/// Why a caller has a right.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum AllowReason<'a> {
    /// Root may do everything on its host.
    Root,
    /// The agent's own user may do everything.
    AgentsUser,
    /// The request concerns the caller's own account.
    Own,
    /// This grant gives the right.
    Granted(&'a Grant),
}

impl fmt::Display for AllowReason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => f.write_str("root has all privileges on its own host"),
            Self::AgentsUser => f.write_str("the agent's own system user has all privileges"),
            Self::Own => f.write_str("everyone may manage their own password, tokens and sessions"),
            Self::Granted(grant) => {
                write!(f, "{} has the role {} on {}", grant.to, grant.role, grant.place)
            }
        }
    }
}

/// Why a caller does not have a right.
#[derive(Debug, Clone, Copy, PartialEq)]
enum DenyReason<'a> {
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
    policy: &'a Policy,
    caller: &'a Caller,
    privilege: Privilege,
    on: Resource<'a>,
    cause: DenyReason<'a>,
}

impl Refusal<'_> {
    /// Formats the caller, with the name of the forwarding member if there is one.
    fn name_of_caller(&self) -> String {
        match self.caller {
            Caller::Forwarded(Forwarded { asker, by }) => {
                forwarded_label(asker, self.policy.roster.name_of(by))
            }
            known => known.to_string(),
        }
    }

    /// Returns a hint on how the caller can get the right.
    pub fn hint(&self) -> String {
        let privilege = self.privilege;
        let access = &self.policy.access;
        match (self.cause, self.caller) {
            (DenyReason::Missing, Caller::Process(process)) => {
                self.hint_for_local_process(process, privilege)
            }
            (
                DenyReason::Missing,
                Caller::Forwarded(Forwarded { asker: OriginalCaller::Local(_), by }),
            ) => {
                let host = self.policy.roster.name_of(by);
                format!("run it as root on {host}, or sign in as a user who has the privilege")
            }
            (
                DenyReason::Missing,
                Caller::User(user)
                | Caller::Forwarded(Forwarded { asker: OriginalCaller::User(user), .. }),
            ) => {
                let role = self.smallest_role().unwrap_or_default();
                let resource_path = self.path_to_grant();
                // An object that does not exist has no path of its own, and `/` would be too much.
                let is_unknown = resource_path.is_root()
                    && !matches!(self.on, Resource::Root | Resource::Path(_));
                let on = if is_unknown {
                    "PATH".to_owned()
                } else {
                    access.format_resource_path(&resource_path, &self.policy.roster)
                };
                let grantors = self.format_possible_grantors(&resource_path);
                let name = &user.name;
                if !self.would_reveal_other_guests(privilege) {
                    format!(
                        "{grantors} can change that: `peerage grant add --to user:{name} --role \
                         {role} --path {on}`"
                    )
                } else if privilege == Privilege::GuestMigrate {
                    format!(
                        "{grantors} can allow the node as a target, without its guests: `peerage \
                         role add MigrationTarget guest.migrate` once, and `peerage grant add --to \
                         user:{name} --role MigrationTarget --path {on} --no-propagate`"
                    )
                } else {
                    format!("this concerns other guests too, so ask {grantors} to do it")
                }
            }
            (DenyReason::Forbidden(grant), _) => {
                let id = grant.id.map(|id| id.short()).unwrap_or_default();
                format!(
                    "{} can remove it: `peerage grant remove {id}`",
                    self.format_possible_grantors(&grant.place)
                )
            }
            (DenyReason::Scope(_), _) if privilege == Privilege::SecretsAudit => {
                "create a token with `--scope secrets`, in addition to the other scopes".to_owned()
            }
            (DenyReason::Scope(_), _)
                if [Privilege::GuestConsole, Privilege::NodeShell].contains(&privilege) =>
            {
                format!(
                    "a token has {} only through a custom role: create one with `peerage role add`, \
                 and a token with `--scope ROLE@PATH`",
                    privilege.name()
                )
            }
            (DenyReason::Scope(token), _) => {
                let resource_path = self.path_to_grant();
                let on = access.format_resource_path(&resource_path, &self.policy.roster);
                format!(
                    "create a token with `--scope {}@{on}`, or ask {} to extend this one: \
                     `peerage grant add --to token:{} ...`",
                    self.smallest_role().unwrap_or_default(),
                    self.format_possible_grantors(&resource_path),
                    access.name_of_token(&token.id)
                )
            }
            (DenyReason::TokenGone, _) => "create a new token with `peerage token add`".to_owned(),
            (DenyReason::Above(..), _) => {
                format!("ask {} to do this", self.format_possible_grantors(&ResourcePath::root()))
            }
            (DenyReason::Gone, _) => {
                "a removed user cannot be restored: create a new one with `peerage user add`"
                    .to_owned()
            }
            (DenyReason::Disabled, caller)
                if caller
                    .user()
                    .is_some_and(|user| access.realms().refusal(&user.id).is_some()) =>
            {
                "the user's realm gives no access: `peerage user list` shows why".to_owned()
            }
            (DenyReason::Disabled | DenyReason::Expired, caller) => {
                let name = caller.user().map_or("NAME", |user| &user.name);
                let how = match self.cause {
                    DenyReason::Disabled => format!("enable {name}"),
                    _ => format!("set {name} --expires 0"),
                };
                let grantors = self.format_possible_grantors(&ResourcePath::root());
                format!("{grantors} can change that: `peerage user {how}`")
            }
        }
    }

    /// Returns whether the caller is limited to some guests, and a role with the missing privilege on a
    /// whole node or on `/` would add the others.
    fn would_reveal_other_guests(&self, privilege: Privilege) -> bool {
        let is_allowed = |on| {
            let decision = decide(self.policy, self.caller, Privilege::GuestAudit.on(on));
            matches!(decision, Decision::Allowed(_))
        };
        privilege.area() == PrivilegeArea::Guest
            && matches!(self.on, Resource::Root | Resource::Node(_) | Resource::ThisNode)
            && is_allowed(Resource::Anywhere)
            && !is_allowed(self.on)
    }

    fn hint_for_local_process(&self, process: &Process, privilege: Privilege) -> String {
        let Policy { host, me, .. } = self.policy;
        let group = &host.group;
        let group_may = {
            let member = Evaluator {
                policy: self.policy,
                principal: RbacPrincipal::Local(Rank::Group, *me),
                privilege,
            };
            member
                .evaluate_on(
                    self.policy
                        .resolve_resource(self.on)
                        .map_or(CheckTarget::Anywhere, CheckTarget::At),
                )
                .is_ok()
        };
        match (host.group_id, &process.user) {
            _ if !group_may => "use sudo".to_owned(),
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

    /// Returns the path on which the missing right would have to be granted.
    fn path_to_grant(&self) -> ResourcePath {
        let Policy { me, access, roster, .. } = self.policy;
        let node = |id: NodeId| ResourcePath::parse_stored(&format!("/nodes/{id}"));
        let account = |id: UserId| ResourcePath::parse_stored(&format!("/access/users/{id}"));
        let resource_path = match (self.policy.resolve_resource(self.on), self.on) {
            (Some(ResolvedResource::Node(id)), _) => id.and_then(node),
            (Some(ResolvedResource::Guest(id, engine, key)), _) => id.and_then(|id| {
                ResourcePath::parse_stored(&format!("/nodes/{id}/guests/{engine}/{key}"))
            }),
            (Some(ResolvedResource::Account(id)), _) => id.and_then(account),
            (Some(ResolvedResource::Place(resource_path)), _) => Some(resource_path.clone()),
            (Some(ResolvedResource::Setting(path)), _) => {
                access.parse_resource_path(&format!("/settings/{path}"), roster).ok()
            }
            (Some(ResolvedResource::Cert(name)), _) => {
                access.parse_resource_path(&format!("/certs/{name}"), roster).ok()
            }
            (Some(ResolvedResource::Access), _) => ResourcePath::parse_stored("/access"),
            (None, Resource::Path(text)) => access.parse_resource_path(text, roster).ok(),
            _ => None,
        };
        let on_own = matches!(self.on, Resource::ThisNode).then(|| node(*me)).flatten();
        resource_path.or(on_own).unwrap_or_else(ResourcePath::root)
    }

    /// Returns the smallest role that has the missing privilege. For a read privilege, read-only
    /// roles are preferred.
    fn smallest_role(&self) -> Option<String> {
        let access = &self.policy.access;
        let privilege = self.privilege;
        let built_in = BuiltInRole::ALL.iter().map(|role| role.reference());
        let own = access.custom_roles().map(|role| RoleRef::Custom(role.id));
        let has = |role: &RoleRef| access.granted_by(role).contains(privilege);
        let roles = built_in.chain(own).filter(has);
        let size = |role: &RoleRef| {
            let privileges = access.granted_by(role);
            let changes = privileges.members().any(|privilege| !privilege.is_audit());
            (privilege.is_audit() && changes, privileges.count())
        };
        roles.min_by_key(size).map(|role| access.name_of_role(&role))
    }

    /// Formats the users who could grant on this path. Only considers users who have a grant to
    /// manage permissions there, directly or through a group.
    fn format_possible_grantors(&self, on: &ResourcePath) -> String {
        let access = &self.policy.access;
        let now_ms = self.policy.now_ms;
        let gives = |grant: &&Grant| {
            !grant.forbid
                && grant.is_active_at(now_ms)
                && access.granted_by(&grant.role).contains(Privilege::AccessModify)
                && grant_covers(grant, ResolvedResource::Place(on))
        };
        let mut users = BTreeSet::new();
        let mut groups = BTreeSet::new();
        for grant in access.grants().filter(gives) {
            match grant.to {
                Grantee::User(id) => drop(users.insert(id)),
                Grantee::Group(id) => drop(groups.insert(id)),
                Grantee::Token(_) | Grantee::Local(..) => {}
            }
        }
        let applies = |account: &&Account| {
            users.contains(&account.id) || !account.all_groups.sure.is_disjoint(&groups)
        };
        let decides = |account: &&Account| {
            let evaluator = |principal| Evaluator {
                policy: self.policy,
                principal,
                privilege: Privilege::AccessModify,
            };
            RbacPrincipal::from_user(self.policy, account.id, None).is_ok_and(|principal| {
                evaluator(principal)
                    .evaluate_on(CheckTarget::At(ResolvedResource::Place(on)))
                    .is_ok()
            })
        };
        let accounts = access.accounts().filter(applies).filter(decides);
        let mut names: Vec<_> =
            accounts.take(GRANTORS_LISTED_MAX).map(|account| account.name.shown.clone()).collect();
        names.push("root on any node".to_owned());
        names.join(" or ")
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
                let scope = |scope| policy.access.name_of_scope(scope, &policy.roster);
                let scopes: Vec<_> = token.scopes.iter().map(scope).collect();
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

impl Policy {
    /// Resolves names in a resource to IDs. Returns `None` if it is not a single path.
    fn resolve_resource<'a>(&'a self, resource: Resource<'a>) -> Option<ResolvedResource<'a>> {
        let Self { me, roster, access, .. } = self;
        let node = |text: &str| {
            let id = text.parse().ok().filter(|id| roster.member(id).is_some());
            id.or_else(|| Some(roster.resolve(text).ok()?.id))
        };
        Some(match resource {
            Resource::Root => ResolvedResource::Root,
            Resource::Node(text) => ResolvedResource::Node(node(text)),
            Resource::ThisNode => ResolvedResource::Node(Some(*me)),
            Resource::Guest { node: text, engine, key } => {
                ResolvedResource::Guest(node(text), engine, key)
            }
            Resource::Setting(path) => ResolvedResource::Setting(path),
            Resource::Cert(name) => ResolvedResource::Cert(name),
            Resource::Access => ResolvedResource::Access,
            Resource::Account(text) => {
                ResolvedResource::Account(access.account_named(text).map(|a| a.id))
            }
            // An unknown grant resolves to `/`, so that only administrators learn that it does not
            // exist.
            Resource::Grant(id) => access
                .grant_named(id)
                .map_or(ResolvedResource::Root, |grant| grant.place.as_resource()),
            Resource::Token(text) => {
                let user = access.token_named(text).map(|token| token.user);
                user.map_or(ResolvedResource::Root, |user| ResolvedResource::Account(Some(user)))
            }
            Resource::Own | Resource::Path(_) | Resource::Anywhere => return None,
        })
    }

    /// Whether a user can sign in and manage permissions everywhere, now and without expiry.
    fn is_permanent_administrator(&self, account: &Account) -> bool {
        // Evaluate at the largest possible time, so that only accounts and grants without an expiry
        // count.
        let for_good = Self { now_ms: u64::MAX, ..self.clone() };
        let decides = |policy: &Self| {
            let Ok(principal) = RbacPrincipal::from_user(policy, account.id, None) else {
                return false;
            };
            let evaluator = Evaluator { policy, principal, privilege: Privilege::AccessModify };
            // Check `/access` too: a user who is denied there could not remove that deny rule.
            [ResolvedResource::Root, ResolvedResource::Access]
                .into_iter()
                .all(|target| evaluator.evaluate_on(CheckTarget::At(target)).is_ok())
        };
        account.password.is_some() && decides(self) && decides(&for_good)
    }

    /// Whether changing to `after` would lock out the last administrator who can sign in.
    pub fn is_locked_out_by(&self, after: &Self) -> bool {
        let has_one = |policy: &Self| {
            // Ignore suspensions of grants, because they are temporary and cannot cause a permanent
            // lockout.
            let policy =
                Self { access: Arc::new(policy.access.without_suspensions()), ..policy.clone() };
            policy.access.accounts().any(|account| policy.is_permanent_administrator(account))
        };
        has_one(self) && !has_one(after)
    }
}
