//! The released types of privileges and roles, as frozen views of the open ones. See
//! `docs/compatibility.md`.

use std::fmt;
use std::str::FromStr;

use peerage_crdt::{Edit, Path};
use peerage_types::id::RoleId;
use serde::{Deserialize, Serialize};

use super::{
    Access, Account, AuditStamp, BuiltInRole, Caller, CustomRole, Decision, Grant,
    ParsePrivilegeError, Policy, Privilege, PrivilegeSet, Requirement, Resource, Role, Subject,
    Token, decision,
};

/// The pair of each privilege of 0.3. The last ten are arbitrary pairs without another meaning.
const PAIRS: [(Privilege, Area, VerbAction); 31] = [
    (Privilege::DataCenterAudit, Area::DataCenter, VerbAction::Audit),
    (Privilege::DataCenterModify, Area::DataCenter, VerbAction::Modify),
    (Privilege::NodeAudit, Area::Node, VerbAction::Audit),
    (Privilege::NodeModify, Area::Node, VerbAction::Modify),
    (Privilege::MemberAudit, Area::Member, VerbAction::Audit),
    (Privilege::MemberModify, Area::Member, VerbAction::Modify),
    (Privilege::MemberInvite, Area::Member, VerbAction::Invite),
    (Privilege::SettingsAudit, Area::Settings, VerbAction::Audit),
    (Privilege::SettingsModify, Area::Settings, VerbAction::Modify),
    (Privilege::SecretsAudit, Area::Secrets, VerbAction::Audit),
    (Privilege::AccessAudit, Area::Access, VerbAction::Audit),
    (Privilege::AccessModify, Area::Access, VerbAction::Modify),
    (Privilege::AccessKeys, Area::Access, VerbAction::Keys),
    (Privilege::GuestAudit, Area::Guest, VerbAction::Audit),
    (Privilege::GuestPower, Area::Guest, VerbAction::Power),
    (Privilege::CertAudit, Area::Cert, VerbAction::Audit),
    (Privilege::CertModify, Area::Cert, VerbAction::Modify),
    (Privilege::EventsAudit, Area::Events, VerbAction::Audit),
    (Privilege::GuestLogs, Area::Guest, VerbAction::Logs),
    (Privilege::NodeLogs, Area::Node, VerbAction::Logs),
    (Privilege::NodeRollout, Area::Node, VerbAction::Rollout),
    (Privilege::GuestConsole, Area::Guest, VerbAction::Keys),
    (Privilege::NodeShell, Area::Node, VerbAction::Keys),
    (Privilege::GuestCreate, Area::Guest, VerbAction::Invite),
    (Privilege::GuestModify, Area::Guest, VerbAction::Modify),
    (Privilege::GuestClone, Area::Guest, VerbAction::Rollout),
    (Privilege::SettingsUse, Area::Settings, VerbAction::Power),
    (Privilege::SettingsImages, Area::Settings, VerbAction::Invite),
    (Privilege::GuestMigrate, Area::Cert, VerbAction::Rollout),
    (Privilege::GuestSnapshot, Area::Cert, VerbAction::Power),
    (Privilege::GuestBackup, Area::Cert, VerbAction::Logs),
];

/// Stands for every privilege that has no pair. No role has it.
const RESERVED: Verb = Verb { area: Area::Events, deed: VerbAction::Keys };

/// The subsystem that a verb applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Area {
    /// The cluster as a whole.
    DataCenter,
    /// A node's own state: identity, links and disk.
    Node,
    /// Cluster membership and member names.
    Member,
    /// The settings.
    Settings,
    /// The plaintext of secret settings.
    Secrets,
    /// Users, groups, roles, grants and tokens.
    Access,
    /// Guests: virtual machines and containers.
    Guest,
    /// Certificates.
    Cert,
    /// The event feed.
    Events,
}

impl Area {
    /// Returns the name that prefixes this area's verbs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DataCenter => "dc",
            Self::Node => "node",
            Self::Member => "member",
            Self::Settings => "settings",
            Self::Secrets => "secrets",
            Self::Access => "access",
            Self::Guest => "guest",
            Self::Cert => "cert",
            Self::Events => "events",
        }
    }
}

/// The action part of a verb.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VerbAction {
    /// Read access.
    Audit,
    /// Write access.
    Modify,
    /// Inviting nodes to the cluster.
    Invite,
    /// Starting and stopping guests.
    Power,
    /// Managing a user's credentials: password, tokens and sessions.
    Keys,
    /// Reading logs, which can contain secrets.
    Logs,
    /// Running a command on one node after the other, and rebooting them.
    Rollout,
}

impl VerbAction {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Audit => "audit",
            Self::Modify => "modify",
            Self::Invite => "invite",
            Self::Power => "power",
            Self::Keys => "keys",
            Self::Logs => "logs",
            Self::Rollout => "rollout",
        }
    }
}

/// A privilege, such as `settings.modify`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verb {
    /// The subsystem.
    pub area: Area,
    /// The action.
    pub deed: VerbAction,
}

impl Verb {
    /// Inviting nodes to the cluster.
    pub const INVITE: Self = Self { area: Area::Member, deed: VerbAction::Invite };

    /// Starting and stopping guests.
    pub const POWER: Self = Self { area: Area::Guest, deed: VerbAction::Power };

    /// Managing a user's credentials.
    pub const KEYS: Self = Self { area: Area::Access, deed: VerbAction::Keys };
    /// `guest.logs`: reading the logs of guests.
    pub const GUEST_LOGS: Self = Self { area: Area::Guest, deed: VerbAction::Logs };
    /// `node.logs`: reading the log of an agent.
    pub const NODE_LOGS: Self = Self { area: Area::Node, deed: VerbAction::Logs };
    /// `node.rollout`: starting and controlling rollouts.
    pub const ROLLOUT: Self = Self { area: Area::Node, deed: VerbAction::Rollout };

    /// The verbs of version 0.2. [`Verbs::ALL`](PrivilegeSet::ALL) also has the later ones.
    pub const ALL: [Self; 21] = [
        Self::audit(Area::DataCenter),
        Self::modify(Area::DataCenter),
        Self::audit(Area::Node),
        Self::modify(Area::Node),
        Self::audit(Area::Member),
        Self::modify(Area::Member),
        Self::INVITE,
        Self::audit(Area::Settings),
        Self::modify(Area::Settings),
        Self::audit(Area::Secrets),
        Self::audit(Area::Access),
        Self::modify(Area::Access),
        Self::KEYS,
        Self::audit(Area::Guest),
        Self::POWER,
        Self::audit(Area::Cert),
        Self::modify(Area::Cert),
        Self::audit(Area::Events),
        Self::GUEST_LOGS,
        Self::NODE_LOGS,
        Self::ROLLOUT,
    ];

    /// Returns the verb for reading an area.
    pub const fn audit(area: Area) -> Self {
        Self { area, deed: VerbAction::Audit }
    }

    /// Returns the verb for modifying an area.
    pub const fn modify(area: Area) -> Self {
        Self { area, deed: VerbAction::Modify }
    }

    /// Returns the right to use this verb on a resource.
    pub const fn on(self, on: Resource<'_>) -> Right<'_> {
        Right { verb: self, on }
    }

    fn to_privilege(self) -> Option<Privilege> {
        let row = PAIRS.iter().find(|(_, area, deed)| self.area == *area && self.deed == *deed);
        row.map(|(privilege, ..)| *privilege)
    }
}

impl Verb {
    #[doc(hidden)]
    pub const GUEST_CONSOLE: Self = Privilege::GuestConsole.to_verb();
    #[doc(hidden)]
    pub const NODE_SHELL: Self = Privilege::NodeShell.to_verb();
    #[doc(hidden)]
    pub const GUEST_CREATE: Self = Privilege::GuestCreate.to_verb();
    #[doc(hidden)]
    pub const GUEST_MODIFY: Self = Privilege::GuestModify.to_verb();
    #[doc(hidden)]
    pub const GUEST_CLONE: Self = Privilege::GuestClone.to_verb();
    #[doc(hidden)]
    pub const GUEST_MIGRATE: Self = Privilege::GuestMigrate.to_verb();
    #[doc(hidden)]
    pub const GUEST_SNAPSHOT: Self = Privilege::GuestSnapshot.to_verb();
    #[doc(hidden)]
    pub const GUEST_BACKUP: Self = Privilege::GuestBackup.to_verb();
    #[doc(hidden)]
    pub const SETTINGS_USE: Self = Privilege::SettingsUse.to_verb();
    #[doc(hidden)]
    pub const SETTINGS_IMAGES: Self = Privilege::SettingsImages.to_verb();

    /// Returns the verbs of 0.3.
    #[doc(hidden)]
    pub fn all() -> impl Iterator<Item = Self> + Clone {
        PAIRS.into_iter().map(|(_, area, deed)| Self { area, deed })
    }

    /// Returns the area in the verb's name, which differs from `area` for three verbs.
    #[doc(hidden)]
    pub fn named_area(self) -> Area {
        match self {
            Self::GUEST_MIGRATE | Self::GUEST_SNAPSHOT | Self::GUEST_BACKUP => Area::Guest,
            _ => self.area,
        }
    }
}

impl FromStr for Verb {
    type Err = ParsePrivilegeError;

    fn from_str(text: &str) -> Result<Self, ParsePrivilegeError> {
        match text.parse::<Privilege>()?.to_verb() {
            RESERVED => Err(ParsePrivilegeError(text.to_owned())),
            verb => Ok(verb),
        }
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.to_privilege() {
            Some(privilege) => f.write_str(privilege.name()),
            None => write!(f, "{}.{}", self.area.as_str(), self.deed.as_str()),
        }
    }
}

/// A verb on a resource. A caller needs it for an operation, or to be shown an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Right<'a> {
    /// What the caller wants to do.
    pub verb: Verb,
    /// The resource that the caller wants to act on.
    pub on: Resource<'a>,
}

impl fmt::Display for Right<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.verb, self.on)
    }
}

impl Privilege {
    /// Returns the released pair, or a reserved one that no role has.
    pub const fn to_verb(self) -> Verb {
        // Neither iterators nor `==` on an enum are available in a constant function.
        let mut index = 0;
        while index < PAIRS.len() {
            let (privilege, area, deed) = PAIRS[index];
            if privilege as usize == self as usize {
                return Verb { area, deed };
            }
            index += 1;
        }
        RESERVED
    }
}

impl<'a> Requirement<'a> {
    /// Returns the released form; see [`Privilege::to_verb`].
    pub const fn to_right(self) -> Right<'a> {
        self.privilege.to_verb().on(self.on)
    }
}

impl PrivilegeSet {
    /// Whether the set has this verb.
    pub fn has(self, verb: Verb) -> bool {
        verb.to_privilege().is_some_and(|privilege| self.contains(privilege))
    }

    /// Iterates over the verbs in the order of [`Verb::ALL`], and then over those of 0.3. Skips
    /// later privileges.
    pub fn iter(self) -> impl Iterator<Item = Verb> {
        self.members().map(Privilege::to_verb).filter(|verb| *verb != RESERVED)
    }
}

impl FromIterator<Verb> for PrivilegeSet {
    fn from_iter<I: IntoIterator<Item = Verb>>(verbs: I) -> Self {
        Self::of(verbs.into_iter().filter_map(Verb::to_privilege))
    }
}

/// Decides whether the caller has this right.
pub fn decide<'a>(policy: &'a Policy, caller: &'a Caller, right: Right<'a>) -> Decision<'a> {
    match right.verb.to_privilege() {
        Some(privilege) => decision::decide(policy, caller, privilege.on(right.on)),
        None => decision::decide_unknown(policy, caller, right.on),
    }
}

/// Whether the caller has this verb on every resource.
pub fn is_allowed_everywhere(policy: &Policy, caller: &Caller, verb: Verb) -> bool {
    match verb.to_privilege() {
        Some(privilege) => decision::is_allowed_everywhere(policy, caller, privilege),
        None => decision::decide_unknown(policy, caller, Resource::Root).allows(),
    }
}

impl Access {
    /// Returns the verbs that a role allows, or denies if `forbid` is set.
    pub fn verbs(&self, role: &RoleRef, forbid: bool) -> PrivilegeSet {
        if forbid { self.denied_by(role) } else { self.granted_by(role) }
    }
}

/// Why a caller does not have a right.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum DenyReason<'a> {
    /// No grant gives the caller the right.
    Missing,
    /// This deny rule applies.
    Forbidden(&'a Grant),
    /// The API token's scopes do not cover the request.
    Scope(&'a Token),
    /// The caller tried to manage a more powerful account. That account has this privilege on `/`,
    /// from which all others can be gained, and the caller does not.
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

impl BuiltInRole {
    /// Returns how rules and token scopes refer to the role. 0.1 knows six roles by name, and any
    /// other has a reserved ID.
    pub const fn reference(self) -> RoleRef {
        match self {
            Self::Inviter => RoleRef::BuiltIn(BuiltIn::Inviter),
            Self::GuestOperator => RoleRef::BuiltIn(BuiltIn::GuestOperator),
            Self::SettingsEditor => RoleRef::BuiltIn(BuiltIn::SettingsEditor),
            Self::Auditor => RoleRef::BuiltIn(BuiltIn::Auditor),
            Self::Operator => RoleRef::BuiltIn(BuiltIn::Operator),
            Self::Administrator => RoleRef::BuiltIn(BuiltIn::Administrator),
            Self::VmAdministrator => RoleRef::Own(RoleId(*b"vm-administrator")),
            Self::VmUser => RoleRef::Own(RoleId(*b"built-in-vm-user")),
            Self::ResourceUser => RoleRef::Own(RoleId(*b"resource-user-01")),
            Self::StatusViewer => RoleRef::Own(RoleId(*b"status-viewer-01")),
        }
    }

    /// Returns the ID under which the role is stored, unless it is stored by name.
    pub(super) const fn reserved_id(self) -> Option<RoleId> {
        match self.reference() {
            RoleRef::BuiltIn(_) => None,
            RoleRef::Own(id) => Some(id),
        }
    }

    /// Returns the edit that stores a role with a reserved ID as a custom role. Without that record,
    /// older nodes would ignore a deny rule with the role. This version never reads the record.
    pub fn record_edit(self, stamp: &AuditStamp) -> Option<(Path, Edit)> {
        let id = self.reserved_id()?;
        let edit = CustomRole::update_edit(
            None,
            Some(self.name()),
            Some(self.comment()),
            Some(self.privileges()),
        );
        Some((Subject::Role(id).path(), stamp.stamp_creation(edit)))
    }
}

/// The roles that every cluster has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BuiltIn {
    /// Invites nodes to the cluster. Root on any node can manage permissions, so a user who invites
    /// their own host can become an administrator.
    Inviter,
    /// Views, starts and stops guests.
    GuestOperator,
    /// Reads and writes settings.
    SettingsEditor,
    /// Views everything except secrets, and changes nothing.
    Auditor,
    /// Has every privilege except reading secrets and managing permissions. Can invite nodes, and
    /// can therefore become an administrator by inviting their own host.
    Operator,
    /// Has every verb.
    Administrator,
}

impl BuiltIn {
    /// All built-in roles, the one with the fewest verbs first.
    pub const ALL: [Self; 6] = [
        Self::Inviter,
        Self::GuestOperator,
        Self::SettingsEditor,
        Self::Auditor,
        Self::Operator,
        Self::Administrator,
    ];

    /// Returns the name of the role.
    pub const fn name(self) -> &'static str {
        self.to_role().name()
    }

    /// Returns a description of the role.
    pub const fn comment(self) -> &'static str {
        self.to_role().comment()
    }

    /// Looks up a role by name, ignoring case.
    pub fn named(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name().eq_ignore_ascii_case(text))
    }

    /// Returns the verbs of the role.
    pub fn verbs(self) -> PrivilegeSet {
        self.to_role().privileges()
    }

    const fn to_role(self) -> BuiltInRole {
        match self {
            Self::Inviter => BuiltInRole::Inviter,
            Self::GuestOperator => BuiltInRole::GuestOperator,
            Self::SettingsEditor => BuiltInRole::SettingsEditor,
            Self::Auditor => BuiltInRole::Auditor,
            Self::Operator => BuiltInRole::Operator,
            Self::Administrator => BuiltInRole::Administrator,
        }
    }
}

/// A reference to a role: by name or by ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum RoleRef {
    /// A built-in role.
    BuiltIn(BuiltIn),
    /// A custom role, or a built-in role with a reserved ID.
    Own(RoleId),
}

impl RoleRef {
    /// Returns the role that this refers to.
    #[doc(hidden)]
    pub fn resolve(self) -> Role {
        match self {
            Self::BuiltIn(role) => Role::BuiltIn(role.to_role()),
            Self::Own(id) => match BuiltInRole::ALL.iter().find(|role| role.reference() == self) {
                Some(role) => Role::BuiltIn(*role),
                None => Role::Custom(id),
            },
        }
    }
}

impl FromStr for RoleRef {
    type Err = peerage_types::id::IdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match BuiltIn::named(text) {
            Some(role) => Ok(Self::BuiltIn(role)),
            None => text.parse().map(Self::Own),
        }
    }
}

impl TryFrom<String> for RoleRef {
    type Error = peerage_types::id::IdError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<RoleRef> for String {
    fn from(role: RoleRef) -> Self {
        role.to_string()
    }
}

impl fmt::Display for RoleRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BuiltIn(role) => f.write_str(role.name()),
            Self::Own(id) => id.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_reference_round_trips() {
        for role in [RoleRef::BuiltIn(BuiltIn::Operator), RoleRef::Own(RoleId([7; 16]))] {
            assert_eq!(role.to_string().parse::<RoleRef>().unwrap(), role);
        }
        assert_eq!("operator".parse::<RoleRef>().unwrap(), RoleRef::BuiltIn(BuiltIn::Operator));
        assert!("janitor".parse::<RoleRef>().is_err());
    }
}
