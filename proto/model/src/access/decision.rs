//! The single point at which authorization decisions are made.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use peerage_crdt::composed;
use peerage_types::id::{NodeId, TokenId, UserId};

use super::account::Account;
use super::caller::{Asker, Caller, Forwarded, Process, Proof, Rank, User};
use super::grant::{Grant, Grantee};
use super::place::{Place, Spot};
use super::policy::Policy;
use super::right::{Area, Deed, Resource, Right, Verb};
use super::role::{BuiltIn, RoleRef};
use super::token::{Scope, Token};

/// Maximum number of users named in a denial as able to grant the missing right.
const GRANTORS_TOLD: usize = 3;

/// The right to manage permissions.
const DECIDES: Verb = Verb::modify(Area::Access);

/// The rights on `/` that escalate to all others: managing permissions allows granting them to
/// oneself, and inviting one's own host yields root on a member.
const RULES: [Verb; 2] = [DECIDES, Verb::INVITE];

/// Decides whether the caller has this right.
///
/// It allocates no memory where the right names nodes and users by their ids: the reason is written as
/// text only when the decision is displayed.
pub fn decide<'a>(policy: &'a Policy, caller: &'a Caller, right: Right<'a>) -> Decision<'a> {
    let refused = |cause| Decision::Refused(Refusal { policy, caller, right, cause });
    let who = match Who::of(policy, caller) {
        Ok(who) => who,
        Err(cause) => return refused(cause),
    };
    if let Who::Ruler(ground) = who {
        return Decision::Allowed(ground);
    }
    let (meant, text);
    let on = match right.on {
        Resource::Anywhere => On::Anywhere,
        Resource::Own => match who.account() {
            Some(account) => On::At(Spot::Account(Some(account.id))),
            None if is_for_own(right.verb) => return Decision::Allowed(Ground::Own),
            None => return refused(Cause::Missing),
        },
        Resource::Path(text) => {
            // The operation itself rejects an invalid path later.
            meant = policy.access.place(text, &policy.roster);
            On::At(meant.as_ref().map_or(Spot::Root, Place::spot))
        }
        // Settings are looked up by their NFC-normalized path, however the request spells it.
        Resource::Setting(path) => {
            text = composed(path);
            On::At(Spot::Setting(&text))
        }
        resource => On::At(policy.spot(resource).unwrap_or(Spot::Root)),
    };
    let judge = Judge { policy, who, verb: right.verb };
    match judge.ground(on).and_then(|ground| judge.spares_administrators(on, ground)) {
        Ok(ground) => Decision::Allowed(ground),
        Err(cause) => refused(cause),
    }
}

/// Whether the caller has this verb on every resource.
pub fn holds_everywhere(policy: &Policy, caller: &Caller, verb: Verb) -> bool {
    let who = match Who::of(policy, caller) {
        Ok(Who::Ruler(_)) => return true,
        Ok(who) => who,
        Err(_) => return false,
    };
    let judge = Judge { policy, who, verb };
    let is_whole = |grant: &Grant| grant.place.is_root() && grant.propagate;
    judge.forbids().next().is_none()
        && judge.grants().any(is_whole)
        && judge.ground(On::At(Spot::Root)).is_ok()
}

/// The resource on which a right is checked.
#[derive(Clone, Copy)]
enum On<'p> {
    At(Spot<'p>),
    Anywhere,
}

/// The caller, in the terms that grants use.
#[derive(Clone, Copy)]
enum Who<'a> {
    /// A caller that may do everything on this host.
    Ruler(Ground<'a>),
    /// A local user of a host.
    Local(Rank, NodeId),
    /// A cluster user, with the API token used, if any.
    User(&'a Account, Option<&'a Token>),
}

/// Whether a grant applies to a caller. `Maybe` results from conflicting group memberships.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Meant {
    No,
    Maybe,
    Surely,
}

impl<'a> Who<'a> {
    fn of(policy: &'a Policy, caller: &'a Caller) -> Result<Self, Cause<'a>> {
        let user = |user: &User| {
            let token = match user.by {
                Proof::Session { .. } => None,
                Proof::Token(id) => Some(id),
            };
            Self::user(policy, user.id, token)
        };
        match caller {
            Caller::Process(process) if process.uid == 0 => Ok(Self::Ruler(Ground::Root)),
            Caller::Process(process) => match policy.host.rank(process) {
                Rank::Root => Ok(Self::Ruler(Ground::AgentsUser)),
                rank => Ok(Self::Local(rank, policy.me)),
            },
            Caller::User(one) => user(one),
            Caller::Forwarded(Forwarded { asker: Asker::User(one), .. }) => user(one),
            Caller::Forwarded(Forwarded { asker: Asker::Local(local), by }) => {
                Ok(Self::Local(local.rank, *by))
            }
        }
    }

    fn user(policy: &'a Policy, id: UserId, by: Option<TokenId>) -> Result<Self, Cause<'a>> {
        let account = policy.access.account(&id).ok_or(Cause::Gone)?;
        if account.disabled {
            return Err(Cause::Disabled);
        }
        if account.has_expired(policy.now_ms) {
            return Err(Cause::Expired);
        }
        let token = by.map(|by| {
            let token = policy.access.token(&by).filter(|token| token.user == id);
            token.filter(|token| token.holds_at(policy.now_ms)).ok_or(Cause::TokenGone)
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
    fn is_meant(&self, to: Grantee, forbid: bool) -> Meant {
        let sure = |is| if is { Meant::Surely } else { Meant::No };
        match (self, to) {
            // Grants to a lower rank also apply to higher ranks, but deny rules apply only to the
            // named rank.
            (Self::Local(rank, node), Grantee::Local(of, on)) => {
                let is_of = if forbid { *rank == of } else { *rank <= of };
                sure(is_of && on.is_none_or(|on| on == *node))
            }
            (Self::User(account, _), Grantee::User(id)) => sure(account.id == id),
            (Self::User(account, _), Grantee::Group(id)) => {
                let groups = &account.all_groups;
                match (groups.sure.contains(&id), groups.maybe.contains(&id)) {
                    (true, _) => Meant::Surely,
                    (false, true) => Meant::Maybe,
                    (false, false) => Meant::No,
                }
            }
            _ => Meant::No,
        }
    }
}

/// Evaluates whether one caller has one verb.
struct Judge<'a> {
    policy: &'a Policy,
    who: Who<'a>,
    verb: Verb,
}

impl<'a> Judge<'a> {
    fn ground(&self, on: On<'_>) -> Result<Ground<'a>, Cause<'a>> {
        let ground = match on {
            On::At(spot) => {
                if let Some(forbid) = self.forbids().find(|forbid| lies(forbid, spot)) {
                    return Err(Cause::Forbidden(forbid));
                }
                let grant = self.grants().find(|grant| lies(grant, spot));
                let own = || self.is_own(spot).then_some(Ground::Own);
                grant.map(Ground::Granted).or_else(own)
            }
            // A right that is denied everywhere it is granted counts as missing.
            On::Anywhere => {
                let leaves = |grant: &&'a Grant| !self.forbids().any(|forbid| hides(forbid, grant));
                let own = || match self.own_place() {
                    Some(spot) => !self.forbids().any(|forbid| lies(forbid, spot)),
                    // A local user has sessions, but no account that a deny rule could name.
                    None => true,
                };
                let grant = self.grants().find(leaves).map(Ground::Granted);
                grant.or_else(|| (is_for_own(self.verb) && own()).then_some(Ground::Own))
            }
        };
        let hider = |grant: &'a Grant| self.forbids().find(|forbid| hides(forbid, grant));
        let missing = || match on {
            On::Anywhere => self.grants().find_map(hider).map_or(Cause::Missing, Cause::Forbidden),
            On::At(_) => Cause::Missing,
        };
        let ground = ground.ok_or_else(missing)?;
        match self.who {
            Who::User(_, Some(token)) if !self.is_in_scope(token, on) => Err(Cause::Scope(token)),
            _ => Ok(ground),
        }
    }

    /// Prevents privilege escalation through accounts. Managing an account allows impersonating it
    /// (setting its password, creating tokens), so the caller must have every escalating right that
    /// its user has.
    fn spares_administrators(
        &self,
        on: On<'_>,
        ground: Ground<'a>,
    ) -> Result<Ground<'a>, Cause<'a>> {
        let On::At(Spot::Account(Some(id))) = on else { return Ok(ground) };
        let has =
            |who, verb| Judge { policy: self.policy, who, verb }.ground(On::At(Spot::Root)).is_ok();
        let is_own = self.who.account().is_some_and(|own| own.id == id);
        if is_own || self.verb.deed == Deed::Audit || has(self.who, DECIDES) {
            return Ok(ground);
        }
        let Some(account) = self.policy.access.account(&id) else { return Ok(ground) };
        let more = |verb: &Verb| has(Who::User(account, None), *verb) && !has(self.who, *verb);
        match RULES.into_iter().find(more) {
            Some(verb) => Err(Cause::Above(account, verb)),
            None => Ok(ground),
        }
    }

    /// Returns the deny rules for this verb that may apply to this caller.
    fn forbids(&self) -> impl Iterator<Item = &'a Grant> {
        let access = &self.policy.access;
        let token = match self.who {
            Who::User(_, token) => token.map(|token| Grantee::Token(token.id)),
            _ => None,
        };
        self.in_force(true).filter(move |grant| {
            let is_meant = self.who.is_meant(grant.to, true) >= Meant::Maybe;
            (is_meant || token == Some(grant.to)) && access.verbs(&grant.role, true).has(self.verb)
        })
    }

    /// Returns the grants of this verb that apply to this caller.
    fn grants(&self) -> impl Iterator<Item = &'a Grant> {
        let access = &self.policy.access;
        let defaults = match self.who {
            Who::Local(_, node) => Some(access.defaults_of(node)),
            _ => None,
        };
        let defaults = defaults.into_iter().flatten().map(|grant| -> &'a Grant { grant });
        self.in_force(false).chain(defaults).filter(move |grant| {
            self.who.is_meant(grant.to, false) == Meant::Surely
                && access.verbs(&grant.role, false).has(self.verb)
        })
    }

    fn in_force(&self, forbid: bool) -> impl Iterator<Item = &'a Grant> {
        let now_ms = self.policy.now_ms;
        let grants = self.policy.access.grants();
        grants.filter(move |grant| grant.forbid == forbid && grant.holds_at(now_ms))
    }

    /// Every user may view their own account and manage its credentials.
    fn is_own(&self, spot: Spot<'_>) -> bool {
        is_for_own(self.verb) && self.own_place() == Some(spot)
    }

    fn own_place(&self) -> Option<Spot<'static>> {
        self.who.account().map(|account| Spot::Account(Some(account.id)))
    }

    /// Whether the token's scopes cover this request. Its user's rights have already been checked.
    fn is_in_scope(&self, token: &Token, on: On<'_>) -> bool {
        let access = &self.policy.access;
        let covers = |place: &Place, below| match on {
            On::At(spot) => place.covers(spot, below),
            On::Anywhere => true,
        };
        let scoped = token.scopes.iter().any(|scope| match scope {
            // A stolen token must not be able to create tokens or users, or to invite a host.
            Scope::All => {
                let decides = self.verb.area == Area::Access && self.verb.deed != Deed::Audit;
                !decides && self.verb != Verb::INVITE
            }
            Scope::Read => self.verb.deed == Deed::Audit && self.verb.area != Area::Secrets,
            Scope::Secrets => [Area::Secrets, Area::Settings].map(Verb::audit).contains(&self.verb),
            Scope::Role(role, place) => {
                access.verbs(role, false).has(self.verb) && covers(place, true)
            }
        });
        scoped
            || self.in_force(false).any(|grant| {
                grant.to == Grantee::Token(token.id)
                    && access.verbs(&grant.role, false).has(self.verb)
                    && covers(&grant.place, grant.propagate)
            })
    }
}

fn is_for_own(verb: Verb) -> bool {
    verb == Verb::KEYS || verb == Verb::audit(Area::Access)
}

fn lies(grant: &Grant, spot: Spot<'_>) -> bool {
    grant.place.covers(spot, grant.propagate)
}

/// Whether a deny rule covers every resource that a grant does.
fn hides(forbid: &Grant, grant: &Grant) -> bool {
    lies(forbid, Spot::Place(&grant.place)) && (forbid.propagate || !grant.propagate)
}

/// The result of [`decide`]. Its `Display` text is the reason.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Decision<'a> {
    /// The caller has the right.
    Allowed(Ground<'a>),
    /// The caller does not have the right.
    Refused(Refusal<'a>),
}

impl Decision<'_> {
    /// Whether the caller has the right.
    pub fn allows(&self) -> bool {
        matches!(self, Self::Allowed(_))
    }

    /// Formats the reason, with names in place of IDs.
    pub fn reason(&self, policy: &Policy) -> String {
        match self {
            Self::Allowed(Ground::Granted(grant)) => grant.told(&policy.access, &policy.roster),
            decision => decision.to_string(),
        }
    }
}

impl fmt::Display for Decision<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Allowed(ground) => ground.fmt(f),
            Self::Refused(refusal) => refusal.fmt(f),
        }
    }
}

/// Why a caller has a right.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Ground<'a> {
    /// Root may do everything on its host.
    Root,
    /// The agent's own user may do everything.
    AgentsUser,
    /// The request concerns the caller's own account.
    Own,
    /// This grant gives the right.
    Granted(&'a Grant),
}

impl fmt::Display for Ground<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => f.write_str("root may do everything on its host"),
            Self::AgentsUser => f.write_str("the user that the agent runs as may do everything"),
            Self::Own => f.write_str("everyone may manage their own password, tokens and sessions"),
            Self::Granted(grant) => {
                write!(f, "{} has the role {} on {}", grant.to, grant.role, grant.place)
            }
        }
    }
}

/// Why a caller does not have a right.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Cause<'a> {
    /// No grant gives it.
    Missing,
    /// This deny rule applies.
    Forbidden(&'a Grant),
    /// The token's scopes do not cover it.
    Scope(&'a Token),
    /// The target account has a right on `/` that escalates to all others, and the caller does not.
    Above(&'a Account, Verb),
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
    right: Right<'a>,
    cause: Cause<'a>,
}

impl Refusal<'_> {
    /// Formats the caller, with the name of the forwarding member if there is one.
    fn name_of_caller(&self) -> String {
        match self.caller {
            Caller::Forwarded(Forwarded { asker, by }) => {
                format!("{asker} via {}", self.policy.roster.name_of(by))
            }
            known => known.to_string(),
        }
    }

    /// Returns a hint on how the caller can get the right.
    pub fn hint(&self) -> String {
        let access = &self.policy.access;
        match (self.cause, self.caller) {
            (Cause::Missing, Caller::Process(process)) => self.hint_for(process),
            (Cause::Missing, Caller::Forwarded(Forwarded { asker: Asker::Local(_), by })) => {
                let host = self.policy.roster.name_of(by);
                format!("root of {host} may, or sign in as a user who may")
            }
            (
                Cause::Missing,
                Caller::User(user) | Caller::Forwarded(Forwarded { asker: Asker::User(user), .. }),
            ) => {
                let role = self.smallest_role().unwrap_or_default();
                let place = self.place();
                let on = match self.right.on {
                    Resource::Anywhere => "PATH".to_owned(),
                    _ => access.name_of_place(&place, &self.policy.roster),
                };
                format!(
                    "{} can change that: `peerage grant add --to user:{} --role {role} --path {on}`",
                    self.grantors(&place),
                    user.name
                )
            }
            (Cause::Forbidden(grant), _) => {
                let id = grant.id.map(|id| id.short()).unwrap_or_default();
                format!("{} can remove it: `peerage grant remove {id}`", self.grantors(&grant.place))
            }
            (Cause::Scope(_), _) if self.right.verb.area == Area::Secrets => {
                "make a token with `--scope secrets`; scopes add up".to_owned()
            }
            (Cause::Scope(token), _) => {
                let place = self.place();
                let on = access.name_of_place(&place, &self.policy.roster);
                format!(
                    "make a token with `--scope {}@{on}`, or let {} add to this one: `peerage grant \
                     add --to token:{} ...`",
                    self.smallest_role().unwrap_or_default(),
                    self.grantors(&place),
                    access.name_of_token(&token.id)
                )
            }
            (Cause::TokenGone, _) => "make another one: `peerage token create`".to_owned(),
            (Cause::Above(..), _) => format!("{} can do it", self.grantors(&Place::root())),
            (Cause::Gone, _) => {
                "a user is removed for good: `peerage user add` makes another one".to_owned()
            }
            (Cause::Disabled | Cause::Expired, caller) => {
                let name = caller.user().map_or("NAME", |user| &user.name);
                let how = match self.cause {
                    Cause::Disabled => format!("enable {name}"),
                    _ => format!("set {name} --expires 0"),
                };
                let grantors = self.grantors(&Place::root());
                format!("{grantors} can change that: `peerage user {how}`")
            }
        }
    }

    fn hint_for(&self, process: &Process) -> String {
        let Policy { host, me, .. } = self.policy;
        let group = &host.group;
        let group_may = {
            let member = Judge {
                policy: self.policy,
                who: Who::Local(Rank::Group, *me),
                verb: self.right.verb,
            };
            member.ground(self.policy.spot(self.right.on).map_or(On::Anywhere, On::At)).is_ok()
        };
        match (host.group_id, &process.user) {
            _ if !group_may => "use sudo".to_owned(),
            (None, _) => format!("use sudo; this host has no group {group:?} whose members may"),
            (Some(_), None) => format!("use sudo; the members of the group {group} may, too"),
            (Some(_), Some(user)) => {
                format!("use sudo, or have root run: usermod -aG {group} {user}")
            }
        }
    }

    /// Returns the path on which the missing right would have to be granted.
    fn place(&self) -> Place {
        let Policy { me, access, roster, .. } = self.policy;
        let node = |id: NodeId| Place::read(&format!("/nodes/{id}"));
        let account = |id: UserId| Place::read(&format!("/access/users/{id}"));
        let place = match (self.policy.spot(self.right.on), self.right.on) {
            (Some(Spot::Node(id)), _) => id.and_then(node),
            (Some(Spot::Guest(id, engine, key)), _) => {
                id.and_then(|id| Place::read(&format!("/nodes/{id}/guests/{engine}/{key}")))
            }
            (Some(Spot::Account(id)), _) => id.and_then(account),
            (Some(Spot::Place(place)), _) => Some(place.clone()),
            (Some(Spot::Setting(path)), _) => {
                access.place(&format!("/settings/{path}"), roster).ok()
            }
            (Some(Spot::Cert(name)), _) => access.place(&format!("/certs/{name}"), roster).ok(),
            (Some(Spot::Access), _) => Place::read("/access"),
            (None, Resource::Path(text)) => access.place(text, roster).ok(),
            _ => None,
        };
        let on_own = matches!(self.right.on, Resource::ThisNode).then(|| node(*me)).flatten();
        place.or(on_own).unwrap_or_else(Place::root)
    }

    /// Returns the smallest role that has the missing verb. For a read verb, read-only roles are
    /// preferred.
    fn smallest_role(&self) -> Option<String> {
        let (access, verb) = (&self.policy.access, self.right.verb);
        let built_in = BuiltIn::ALL.map(RoleRef::BuiltIn);
        let own = access.own_roles().map(|role| RoleRef::Own(role.id));
        let has = |role: &RoleRef| access.verbs(role, false).has(verb);
        let roles = built_in.into_iter().chain(own).filter(has);
        let size = |role: &RoleRef| {
            let verbs = access.verbs(role, false);
            let changes = verbs.iter().any(|verb| verb.deed != Deed::Audit);
            (verb.deed == Deed::Audit && changes, verbs.count())
        };
        roles.min_by_key(size).map(|role| access.name_of_role(&role))
    }

    /// Formats the users who could grant on this path. Only considers users who have a grant to
    /// manage permissions there, directly or through a group.
    fn grantors(&self, on: &Place) -> String {
        let (access, now_ms) = (&self.policy.access, self.policy.now_ms);
        let gives = |grant: &&Grant| {
            !grant.forbid
                && grant.holds_at(now_ms)
                && access.verbs(&grant.role, false).has(DECIDES)
                && lies(grant, Spot::Place(on))
        };
        let (mut users, mut groups) = (BTreeSet::new(), BTreeSet::new());
        for grant in access.grants().filter(gives) {
            match grant.to {
                Grantee::User(id) => drop(users.insert(id)),
                Grantee::Group(id) => drop(groups.insert(id)),
                Grantee::Token(_) | Grantee::Local(..) => {}
            }
        }
        let is_meant = |account: &&Account| {
            users.contains(&account.id) || !account.all_groups.sure.is_disjoint(&groups)
        };
        let decides = |account: &&Account| {
            let judge = |who| Judge { policy: self.policy, who, verb: DECIDES };
            Who::user(self.policy, account.id, None)
                .is_ok_and(|who| judge(who).ground(On::At(Spot::Place(on))).is_ok())
        };
        let accounts = access.accounts().filter(is_meant).filter(decides);
        let mut names: Vec<_> =
            accounts.take(GRANTORS_TOLD).map(|account| account.name.shown.clone()).collect();
        names.push("root of any node".to_owned());
        names.join(" or ")
    }
}

impl fmt::Display for Refusal<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { policy, right, cause, .. } = self;
        let caller = self.name_of_caller();
        match cause {
            Cause::Gone => return write!(f, "there is no user {caller} any more"),
            Cause::Disabled => return write!(f, "the user {caller} is disabled"),
            Cause::Expired => return write!(f, "the user {caller} has expired"),
            Cause::TokenGone => return f.write_str("this token was revoked, or has expired"),
            Cause::Above(account, verb) => {
                let name = &account.name.shown;
                let why = "on /, so only users who have it, too, may manage that account";
                return write!(f, "you ({caller}) may not do this: {name} has {verb} {why}");
            }
            _ => {}
        }
        write!(f, "you ({caller}) may not do this: it takes {right}")?;
        match cause {
            Cause::Forbidden(grant) => {
                write!(f, ", and {}", grant.told(&policy.access, &policy.roster))
            }
            Cause::Scope(token) => {
                let name = policy.access.name_of_token(&token.id);
                let scope = |scope| policy.access.name_of_scope(scope, &policy.roster);
                let scopes: Vec<_> = token.scopes.iter().map(scope).collect();
                write!(f, ", which the token {name} is not for ({})", scopes.join(", "))
            }
            _ => match self.smallest_role() {
                Some(role) => write!(f, "; the role {role} has it"),
                None => Ok(()),
            },
        }
    }
}

impl Policy {
    /// Resolves names in a resource to IDs. Returns `None` if it is not a single path.
    fn spot<'a>(&'a self, resource: Resource<'a>) -> Option<Spot<'a>> {
        let Self { me, roster, access, .. } = self;
        let node = |text: &str| {
            let id = text.parse().ok().filter(|id| roster.member(id).is_some());
            id.or_else(|| Some(roster.resolve(text).ok()?.id))
        };
        Some(match resource {
            Resource::Root => Spot::Root,
            Resource::Node(text) => Spot::Node(node(text)),
            Resource::ThisNode => Spot::Node(Some(*me)),
            Resource::Guest { node: text, engine, key } => Spot::Guest(node(text), engine, key),
            Resource::Setting(path) => Spot::Setting(path),
            Resource::Cert(name) => Spot::Cert(name),
            Resource::Access => Spot::Access,
            Resource::Account(text) => Spot::Account(access.account_named(text).map(|a| a.id)),
            // An unknown grant resolves to `/`, so that only administrators learn that it does not
            // exist.
            Resource::Grant(id) => {
                access.grant_named(id).map_or(Spot::Root, |grant| grant.place.spot())
            }
            Resource::Token(text) => {
                let user = access.token_named(text).map(|token| token.user);
                user.map_or(Spot::Root, |user| Spot::Account(Some(user)))
            }
            Resource::Own | Resource::Path(_) | Resource::Anywhere => return None,
        })
    }

    /// Whether a user can sign in and manage permissions everywhere, now and without expiry.
    fn is_lasting_administrator(&self, account: &Account) -> bool {
        // At the maximum time, only what never expires is still in effect.
        let for_good = Self { now_ms: u64::MAX, ..self.clone() };
        let decides = |policy: &Self| {
            let Ok(who) = Who::user(policy, account.id, None) else { return false };
            let judge = Judge { policy, who, verb: DECIDES };
            // A user who is denied on `/access` could not lift that rule either.
            [Spot::Root, Spot::Access].into_iter().all(|spot| judge.ground(On::At(spot)).is_ok())
        };
        account.password.is_some() && decides(self) && decides(&for_good)
    }

    /// Whether changing to `after` would lock out the last administrator who can sign in.
    pub fn is_locked_out_by(&self, after: &Self) -> bool {
        let has_one = |policy: &Self| {
            // A suspension ends by itself.
            let policy = Self { access: Arc::new(policy.access.without_rests()), ..policy.clone() };
            policy.access.accounts().any(|account| policy.is_lasting_administrator(account))
        };
        has_one(self) && !has_one(after)
    }
}
