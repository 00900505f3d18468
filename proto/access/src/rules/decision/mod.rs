//! The single point at which authorization decisions are made.
//!
//! A request names one privilege and one resource. The checks run in this order:
//!
//! 1. The caller's account and API token must be valid. Root and the agent's own user are allowed
//!    everything, and skip the other steps.
//! 2. No deny rule may cover the resource.
//! 3. A grant must cover it, unless the request is self-service on the caller's own account.
//! 4. If the caller uses an API token, its scopes must cover the request too.
//! 5. The request must not let the caller escalate their privileges.
//!
//! Where concurrent writes disagree on a group or pool membership, the decision fails closed: a deny
//! rule applies if any of them says so, and a grant only if all do. `refusal` explains a denial.

pub(crate) mod refusal;

use std::fmt;
use std::sync::Arc;

use peerage_crdt::to_nfc;
use peerage_types::id::{NodeId, TokenId, UserId};

use self::refusal::{DenyReason, Refusal};
use super::policy::Policy;
use super::pool_membership::Reading;
use crate::account::Account;
use crate::caller::{AuthMethod, Caller, Forwarded, OriginalCaller, Rank};
use crate::grant::{Grant, Grantee};
use crate::privilege::{Privilege, Requirement};
use crate::resource::Resource;
use crate::resource_path::{ResolvedResource, ResourcePath};
use crate::role::{BuiltInRole, RoleRef};
use crate::token::{Scope, Token};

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
    let Requirement { privilege, on } = requirement;
    let verdict = Principal::from_caller(policy, caller)
        .and_then(|principal| Evaluator { policy, principal, privilege }.authorize(on));
    match verdict {
        Ok(reason) => Decision::Allowed(reason),
        Err(cause) => Decision::Refused(Refusal { policy, caller, privilege, on, cause }),
    }
}

/// Whether the caller has this privilege on every resource.
pub fn is_allowed_everywhere(policy: &Policy, caller: &Caller, privilege: Privilege) -> bool {
    let principal = match Principal::from_caller(policy, caller) {
        Ok(Principal::Superuser(_)) => return true,
        Ok(principal) => principal,
        Err(_) => return false,
    };
    let evaluator = Evaluator { policy, principal, privilege };
    evaluator.deny_rules().next().is_none()
        && evaluator.grants().any(|grant| grant.place.is_root() && grant.propagate)
        && evaluator.check_at(ResolvedResource::Root).is_ok()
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

/// Why a caller has a right, or why not.
type Verdict<'a> = Result<AllowReason<'a>, DenyReason<'a>>;

/// The resource on which a token's scopes are checked.
#[derive(Clone, Copy)]
enum CheckTarget<'p> {
    At(ResolvedResource<'p>),
    Anywhere,
}

/// The caller, reduced to the identities that grants can name.
#[derive(Clone, Copy)]
enum Principal<'a> {
    /// A caller that is allowed everything on this host.
    Superuser(AllowReason<'a>),
    /// A local user of a host.
    Local(Rank, NodeId),
    /// A cluster user, with the API token used, if any.
    User(&'a Account, Option<&'a Token>),
}

impl<'a> Principal<'a> {
    fn from_caller(policy: &'a Policy, caller: &'a Caller) -> Result<Self, DenyReason<'a>> {
        match caller {
            Caller::Process(process) if process.uid == 0 => Ok(Self::Superuser(AllowReason::Root)),
            Caller::Process(process) => match policy.host.rank(process) {
                Rank::Root => Ok(Self::Superuser(AllowReason::AgentsUser)),
                rank => Ok(Self::Local(rank, policy.me)),
            },
            Caller::Forwarded(Forwarded { asker: OriginalCaller::Local(local), by }) => {
                Ok(Self::Local(local.rank, *by))
            }
            Caller::User(user)
            | Caller::Forwarded(Forwarded { asker: OriginalCaller::User(user), .. }) => {
                match user.by {
                    AuthMethod::Session { .. } => Self::from_user(policy, user.id, None),
                    AuthMethod::Token(token_id) => Self::from_user(policy, user.id, Some(token_id)),
                }
            }
        }
    }

    /// Fails unless the user's account, and the token if there is one, can be used now.
    fn from_user(
        policy: &'a Policy,
        id: UserId,
        token_id: Option<TokenId>,
    ) -> Result<Self, DenyReason<'a>> {
        let Policy { access, now_ms, .. } = policy;
        let account = access.account(&id).ok_or(DenyReason::Gone)?;
        if account.disabled || access.realms().refusal(&id).is_some() {
            return Err(DenyReason::Disabled);
        }
        if account.has_expired(*now_ms) {
            return Err(DenyReason::Expired);
        }

        let Some(token_id) = token_id else { return Ok(Self::User(account, None)) };
        let token = access.token(&token_id).ok_or(DenyReason::TokenGone)?;
        let is_ended_by_realm =
            access.realms().tokens_end_ms(&id).is_some_and(|end| end <= *now_ms);
        if token.user != id || is_ended_by_realm || !token.is_valid_at(*now_ms) {
            return Err(DenyReason::TokenGone);
        }
        Ok(Self::User(account, Some(token)))
    }

    fn own_account(self) -> Option<ResolvedResource<'static>> {
        let Self::User(account, _) = self else { return None };
        Some(ResolvedResource::Account(Some(account.id)))
    }

    /// Whether a grant to `grantee` applies to this caller. A grant to a token does not: it only
    /// extends the token's scopes.
    fn matches_grant(self, grantee: Grantee) -> bool {
        match (self, grantee) {
            // A grant to a class of local users also applies to the more privileged classes.
            (Self::Local(rank, node), Grantee::Local(class, host)) => {
                rank <= class && host.is_none_or(|host| host == node)
            }
            (Self::User(account, _), Grantee::User(id)) => account.id == id,
            (Self::User(account, _), Grantee::Group(id)) => account.all_groups.sure.contains(&id),
            _ => false,
        }
    }

    /// Whether a deny rule for `grantee` applies to this caller.
    fn matches_deny_rule(self, grantee: Grantee) -> bool {
        match (self, grantee) {
            // Unlike a grant, a deny rule applies only to the class that it names.
            (Self::Local(rank, node), Grantee::Local(class, host)) => {
                rank == class && host.is_none_or(|host| host == node)
            }
            (Self::User(account, _), Grantee::User(id)) => account.id == id,
            (Self::User(account, _), Grantee::Group(id)) => {
                account.all_groups.sure.contains(&id) || account.all_groups.maybe.contains(&id)
            }
            (Self::User(_, Some(token)), Grantee::Token(id)) => token.id == id,
            _ => false,
        }
    }
}

/// Checks one privilege for one caller against the grants and deny rules.
struct Evaluator<'a> {
    policy: &'a Policy,
    principal: Principal<'a>,
    privilege: Privilege,
}

impl<'a> Evaluator<'a> {
    /// Resolves the resource that a request names, and runs all checks on it.
    fn authorize(&self, resource: Resource<'_>) -> Verdict<'a> {
        if let Principal::Superuser(reason) = self.principal {
            return Ok(reason);
        }

        let policy = self.policy;
        match resource {
            Resource::Anywhere => self.check_anywhere(),
            Resource::Own => match self.principal.own_account() {
                Some(account) => self.authorize_at(account),
                None if is_self_service(self.privilege) => Ok(AllowReason::Own),
                None => Err(DenyReason::Missing),
            },
            Resource::Path(text) => match policy.access.parse_resource_path(text, &policy.roster) {
                Ok(path) => self.authorize_at(path.as_resource()),
                // An invalid path is checked as `/` here; the operation itself rejects it later.
                Err(_) => self.authorize_at(ResolvedResource::Root),
            },
            // Settings are looked up by their NFC-normalized path, however the request spells it.
            Resource::Setting(path) => self.authorize_at(ResolvedResource::Setting(&to_nfc(path))),
            _ => self
                .authorize_at(policy.resolve_resource(resource).unwrap_or(ResolvedResource::Root)),
        }
    }

    /// Checks the right on `target`, and that using it there is no privilege escalation.
    fn authorize_at(&self, target: ResolvedResource<'_>) -> Verdict<'a> {
        let reason = self.check_at(target)?;
        match target {
            // A rule on a guest that has migrated applies on every node that has hosted it, so the
            // caller needs the right on each of them.
            ResolvedResource::Place(path) => {
                for guest in path.followed_guests(self.policy.access.pve_hosts()) {
                    self.check_at(guest)?;
                }
            }
            ResolvedResource::Account(Some(id)) => self.check_account_escalation(id)?,
            _ => {}
        }
        Ok(reason)
    }

    /// Checks the deny rules, the grants and the token's scopes on one resource.
    fn check_at(&self, target: ResolvedResource<'_>) -> Verdict<'a> {
        if let Some(rule) = self.deny_rules().find(|rule| self.policy.rule_covers(rule, target)) {
            return Err(DenyReason::Forbidden(rule));
        }

        let is_own_account = self.principal.own_account() == Some(target);
        let reason = match self.grants().find(|grant| self.policy.rule_covers(grant, target)) {
            Some(grant) => AllowReason::Granted(grant),
            None if is_own_account && is_self_service(self.privilege) => AllowReason::Own,
            None => return Err(DenyReason::Missing),
        };

        self.check_token_scopes(CheckTarget::At(target))?;
        Ok(reason)
    }

    /// Checks that the caller has the right on at least one resource. A grant does not count if a
    /// deny rule covers all of it.
    fn check_anywhere(&self) -> Verdict<'a> {
        let reason = match self.grants().find(|grant| self.overriding_deny_rule(grant).is_none()) {
            Some(grant) => AllowReason::Granted(grant),
            None if is_self_service(self.privilege) && !self.is_denied_on_own_account() => {
                AllowReason::Own
            }
            None => {
                let rule = self.grants().find_map(|grant| self.overriding_deny_rule(grant));
                return Err(rule.map_or(DenyReason::Missing, DenyReason::Forbidden));
            }
        };

        self.check_token_scopes(CheckTarget::Anywhere)?;
        Ok(reason)
    }

    /// Prevents privilege escalation through account management. Managing an account allows
    /// impersonating its user, by setting the password or creating tokens. The caller must
    /// therefore have each of the [`ESCALATING_PRIVILEGES`] that the account's user has.
    fn check_account_escalation(&self, id: UserId) -> Result<(), DenyReason<'a>> {
        let Self { policy, principal: caller, .. } = *self;
        let root = ResolvedResource::Root;
        let is_own_account = matches!(caller, Principal::User(own, _) if own.id == id);
        if is_own_account
            || self.privilege.is_audit()
            || policy.allows(caller, Privilege::AccessModify, root)
        {
            return Ok(());
        }

        let Some(account) = policy.access.account(&id) else { return Ok(()) };
        let owner = Principal::User(account, None);
        for privilege in ESCALATING_PRIVILEGES {
            if policy.allows(owner, privilege, root) && !policy.allows(caller, privilege, root) {
                return Err(DenyReason::Above(account, privilege));
            }
        }
        Ok(())
    }

    /// Returns the grants of this privilege that apply to this caller.
    fn grants(&self) -> impl Iterator<Item = &'a Grant> {
        let access = &self.policy.access;
        let defaults = match self.principal {
            Principal::Local(_, node) => Some(access.defaults_of(node)),
            _ => None,
        };
        // Shortens the lifetime from `'static`, so that the two iterators can be chained.
        let defaults = defaults.into_iter().flatten().map(|grant| -> &'a Grant { grant });
        self.policy.active_grants().chain(defaults).filter(move |grant| {
            self.principal.matches_grant(grant.to)
                && access.granted_by(&grant.role).contains(self.privilege)
        })
    }

    /// Returns the deny rules for this privilege that apply to this caller.
    fn deny_rules(&self) -> impl Iterator<Item = &'a Grant> {
        let Policy { access, now_ms, .. } = self.policy;
        access.grants().filter(move |rule| {
            rule.forbid
                && rule.is_active_at(*now_ms)
                && self.principal.matches_deny_rule(rule.to)
                && access.denied_by(&rule.role).contains(self.privilege)
        })
    }

    /// Returns a deny rule that covers every resource that `grant` does.
    fn overriding_deny_rule(&self, grant: &Grant) -> Option<&'a Grant> {
        self.deny_rules().find(|rule| {
            let reaches_as_deep = rule.propagate || !grant.propagate;
            rule.place.covers(ResolvedResource::Place(&grant.place), rule.propagate)
                && reaches_as_deep
        })
    }

    fn is_denied_on_own_account(&self) -> bool {
        // A local user has sessions, but no account that a deny rule could name.
        let Some(account) = self.principal.own_account() else { return false };
        self.deny_rules().any(|rule| rule.place.covers(account, rule.propagate))
    }

    /// If the caller uses an API token, checks that one of its scopes or a grant to the token covers
    /// the request. That only narrows the user's rights, which have already been checked.
    fn check_token_scopes(&self, on: CheckTarget<'_>) -> Result<(), DenyReason<'a>> {
        let Principal::User(_, Some(token)) = self.principal else { return Ok(()) };
        let is_covered = token.scopes.iter().any(|scope| self.scope_allows(scope, on))
            || self.policy.active_grants().any(|grant| {
                grant.to == Grantee::Token(token.id)
                    && self.token_role_allows(&grant.role, on)
                    && self.token_path_covers(&grant.place, grant.propagate, on)
            });
        if is_covered { Ok(()) } else { Err(DenyReason::Scope(token)) }
    }

    fn scope_allows(&self, scope: &Scope, on: CheckTarget<'_>) -> bool {
        let privilege = self.privilege;
        match scope {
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

            Scope::Role(role, path) => {
                let propagate = true;
                self.token_role_allows(role, on) && self.token_path_covers(path, propagate, on)
            }
        }
    }

    /// Whether a role gives this privilege to a token.
    fn token_role_allows(&self, role: &RoleRef, on: CheckTarget<'_>) -> bool {
        // `AccessAudit` on anything is only a first check, which users pass unless a rule denies it.
        // Each task or list item is then checked on its own.
        let is_preliminary =
            self.privilege == Privilege::AccessAudit && matches!(on, CheckTarget::Anywhere);
        match role {
            // A token must not gain what an upgrade adds to Administrator.
            RoleRef::BuiltIn(BuiltInRole::Administrator) => !self.privilege.is_opt_in(),
            RoleRef::BuiltIn(BuiltInRole::VmUser) if is_preliminary => true,
            _ => {
                let granted = self.policy.access.granted_by(role);
                if granted.contains(self.privilege) {
                    return true;
                }
                is_preliminary
                    && VM_PRIVILEGES.into_iter().any(|privilege| granted.contains(privilege))
            }
        }
    }

    fn token_path_covers(&self, path: &ResourcePath, propagate: bool, on: CheckTarget<'_>) -> bool {
        match on {
            CheckTarget::At(target) => {
                self.policy.path_covers(path, propagate, target, Reading::Sure)
            }
            CheckTarget::Anywhere => true,
        }
    }
}

/// Whether every user has this privilege on their own account: to view it, or to manage its
/// credentials.
fn is_self_service(privilege: Privilege) -> bool {
    matches!(privilege, Privilege::AccessKeys | Privilege::AccessAudit)
}

impl Policy {
    /// Whether changing to `after` would lock out the last administrator who can sign in.
    pub fn is_locked_out_by(&self, after: &Self) -> bool {
        self.has_permanent_administrator() && !after.has_permanent_administrator()
    }

    /// Whether some user can sign in and manage permissions everywhere, now and without expiry.
    fn has_permanent_administrator(&self) -> bool {
        // Ignore suspensions of grants, because they are temporary and cannot cause a permanent
        // lockout.
        let now = Self { access: Arc::new(self.access.without_suspensions()), ..self.clone() };
        // At the largest possible time, only accounts and grants without an expiry count.
        let forever = Self { now_ms: u64::MAX, ..now.clone() };
        now.access.accounts().any(|account| {
            account.password.is_some()
                && now.is_administrator(account.id)
                && forever.is_administrator(account.id)
        })
    }

    fn is_administrator(&self, user: UserId) -> bool {
        // Check `/access` too: a user who is denied there could not remove that deny rule.
        self.can_manage_permissions(user, ResolvedResource::Root)
            && self.can_manage_permissions(user, ResolvedResource::Access)
    }

    pub(super) fn can_manage_permissions(
        &self,
        user: UserId,
        target: ResolvedResource<'_>,
    ) -> bool {
        Principal::from_user(self, user, None)
            .is_ok_and(|principal| self.allows(principal, Privilege::AccessModify, target))
    }

    /// Whether the members of the agent's group on this host have a right.
    pub(super) fn allows_local_group(&self, privilege: Privilege, resource: Resource<'_>) -> bool {
        let principal = Principal::Local(Rank::Group, self.me);
        match self.resolve_resource(resource) {
            Some(target) => self.allows(principal, privilege, target),
            None => Evaluator { policy: self, principal, privilege }.check_anywhere().is_ok(),
        }
    }

    /// Whether [`Evaluator::check_at`] passes. Privilege escalation is not considered.
    fn allows(
        &self,
        principal: Principal<'_>,
        privilege: Privilege,
        target: ResolvedResource<'_>,
    ) -> bool {
        Evaluator { policy: self, principal, privilege }.check_at(target).is_ok()
    }

    /// Returns the grants that are in effect now, without the deny rules and the defaults.
    pub(super) fn active_grants(&self) -> impl Iterator<Item = &Grant> {
        self.access.grants().filter(|grant| !grant.forbid && grant.is_active_at(self.now_ms))
    }

    /// Whether a grant or a deny rule applies to `target`.
    fn rule_covers(&self, rule: &Grant, target: ResolvedResource<'_>) -> bool {
        let reading = if rule.forbid { Reading::Maybe } else { Reading::Sure };
        self.path_covers(&rule.place, rule.propagate, target, reading)
    }

    /// Whether a rule on `path` applies to `target`, which may be a guest that has migrated or is in
    /// a pool.
    fn path_covers(
        &self,
        path: &ResourcePath,
        propagate: bool,
        target: ResolvedResource<'_>,
        reading: Reading,
    ) -> bool {
        path.covers(target, propagate)
            || path.follows(target, self.access.pve_hosts())
            || self.access.covers_through_pool(path, propagate, target, reading)
    }

    /// Resolves names in a resource to IDs. Returns `None` if it is not a single path.
    pub(super) fn resolve_resource<'a>(
        &'a self,
        resource: Resource<'a>,
    ) -> Option<ResolvedResource<'a>> {
        let access = &self.access;
        Some(match resource {
            Resource::Root => ResolvedResource::Root,
            Resource::Node(node) => ResolvedResource::Node(self.resolve_node(node)),
            Resource::ThisNode => ResolvedResource::Node(Some(self.me)),
            Resource::Guest { node, engine, key } => {
                ResolvedResource::Guest(self.resolve_node(node), engine, key)
            }
            Resource::Setting(path) => ResolvedResource::Setting(path),
            Resource::Cert(name) => ResolvedResource::Cert(name),
            Resource::Access => ResolvedResource::Access,
            Resource::Account(name) => {
                ResolvedResource::Account(access.account_named(name).map(|account| account.id))
            }
            // An unknown grant resolves to `/`, so that only administrators learn that it does not
            // exist.
            Resource::Grant(id) => match access.grant_named(id) {
                Some(grant) => grant.place.as_resource(),
                None => ResolvedResource::Root,
            },
            Resource::Token(name) => match access.token_named(name) {
                Some(token) => ResolvedResource::Account(Some(token.user)),
                None => ResolvedResource::Root,
            },
            Resource::Own | Resource::Path(_) | Resource::Anywhere => return None,
        })
    }

    /// Resolves a member's ID, name or ID prefix.
    fn resolve_node(&self, text: &str) -> Option<NodeId> {
        match text.parse() {
            Ok(id) if self.roster.member(&id).is_some() => Some(id),
            _ => self.roster.resolve(text).ok().map(|member| member.id),
        }
    }
}
