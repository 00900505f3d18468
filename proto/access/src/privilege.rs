//! The table of privileges, and the built-in roles that have each.

use std::fmt;
use std::str::FromStr;

use super::resource::Resource;
use super::role::BuiltInRole;

/// Defines [`Privilege`], with a variant and a [`Definition`] for each row.
macro_rules! privileges {
    ($(
        $(#[$doc:meta])*
        $variant:ident: $name:literal, $area:ident, $kind:ident,
        roles [$($role:ident),*] $(, also_denied_by [$($denier:ident),*])?;
    )*) => {
        /// A privilege, such as `settings.modify`. Only its name is stored or sent.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Privilege {
            $($(#[$doc])* $variant,)*
        }

        const PRIVILEGES: &[Privilege] = &[$(Privilege::$variant),*];

        static DEFINITIONS: &[Definition] = &[$(Definition {
            name: $name,
            area: PrivilegeArea::$area,
            kind: Kind::$kind,
            roles: &[$(BuiltInRole::$role),*],
            also_denied_by: &[$($(BuiltInRole::$denier),*)?],
        }),*];
    };
}

privileges! {
    /// Viewing the cluster as a whole.
    DataCenterAudit: "dc.audit", DataCenter, Audit, roles [Auditor, Operator];
    /// Changing the cluster as a whole.
    DataCenterModify: "dc.modify", DataCenter, Action, roles [Operator];
    /// Viewing a node's own state.
    NodeAudit: "node.audit", Node, Audit, roles [Auditor, Operator, StatusViewer];
    /// Changing a node's own state.
    NodeModify: "node.modify", Node, Action, roles [Operator];
    /// Viewing the members.
    MemberAudit: "member.audit", Member, Audit, roles [Inviter, Auditor, Operator, StatusViewer];
    /// Renaming, accepting and removing members.
    MemberModify: "member.modify", Member, Action, roles [Operator];
    /// Inviting nodes to the cluster.
    MemberInvite: "member.invite", Member, Action, roles [Inviter, Operator];
    /// Reading settings, without their secrets.
    SettingsAudit: "settings.audit", Settings, Audit, roles [SettingsEditor, Auditor, Operator];
    /// Writing settings.
    SettingsModify: "settings.modify", Settings, Action, roles [SettingsEditor, Operator];
    /// Reading the plaintext of secret settings.
    SecretsAudit: "secrets.audit", Secrets, Audit, roles [];
    /// Viewing users, groups, roles, grants and tokens.
    AccessAudit: "access.audit", Access, Audit, roles [Auditor, Operator];
    /// Managing users, groups, roles and grants.
    AccessModify: "access.modify", Access, Action, roles [];
    /// Managing a user's credentials: password, tokens and sessions.
    AccessKeys: "access.keys", Access, Action, roles [];
    /// Viewing guests.
    GuestAudit: "guest.audit", Guest, Audit,
        roles [GuestOperator, Auditor, Operator, VmAdministrator, VmUser];
    /// Starting and stopping guests.
    GuestPower: "guest.power", Guest, Action,
        roles [GuestOperator, Operator, VmAdministrator, VmUser];
    /// Viewing certificates.
    CertAudit: "cert.audit", Cert, Audit, roles [Auditor, Operator];
    /// Managing certificates.
    CertModify: "cert.modify", Cert, Action, roles [Operator];
    /// Reading events, and the task log, in which each task has its own privilege.
    EventsAudit: "events.audit", Events, Audit, roles [Auditor, Operator, VmAdministrator, VmUser];
    /// Reading the logs of guests, which can contain secrets.
    GuestLogs: "guest.logs", Guest, Action, roles [];
    /// Reading the log of an agent, which can contain secrets.
    NodeLogs: "node.logs", Node, Action, roles [];
    /// Starting and controlling rollouts.
    NodeRollout: "node.rollout", Node, Action, roles [];

    // The opt-in privileges start here. Add new rows at the end.

    /// Opening the consoles of guests, and running commands in them.
    GuestConsole: "guest.console", Guest, Action,
        roles [VmAdministrator, VmUser], also_denied_by [GuestOperator, Operator];
    /// Opening a root shell on a node.
    NodeShell: "node.shell", Node, Action, roles [], also_denied_by [Operator];
    /// Creating VMs on a node.
    GuestCreate: "guest.create", Guest, Action,
        roles [VmAdministrator], also_denied_by [GuestOperator, Operator];
    /// Changing and removing a VM.
    GuestModify: "guest.modify", Guest, Action,
        roles [VmAdministrator], also_denied_by [GuestOperator, Operator];
    /// Copying a VM, which discloses its data.
    GuestClone: "guest.clone", Guest, Action,
        roles [VmAdministrator], also_denied_by [GuestOperator, Operator];
    /// Giving VMs the space and images of a storage, or a port on a network.
    SettingsUse: "settings.use", Settings, Action,
        roles [VmAdministrator, ResourceUser], also_denied_by [SettingsEditor, Operator];
    /// Adding and removing the images on a storage.
    SettingsImages: "settings.images", Settings, Action,
        roles [VmAdministrator], also_denied_by [SettingsEditor, Operator];
    /// Moving a guest to another node, which discloses its data to that node.
    GuestMigrate: "guest.migrate", Guest, Action,
        roles [VmAdministrator], also_denied_by [GuestOperator, Operator];
    /// Taking and deleting snapshots of a guest, and rolling it back.
    GuestSnapshot: "guest.snapshot", Guest, Action,
        roles [VmAdministrator], also_denied_by [GuestOperator, Operator];
    /// Making and restoring backups of a VM, which discloses its data.
    GuestBackup: "guest.backup", Guest, Action,
        roles [VmAdministrator], also_denied_by [GuestOperator, Operator];
    /// Taking over the VM of a dead host, which destroys its data if that host still runs it.
    GuestRecover: "guest.recover", Guest, Action,
        roles [], also_denied_by [GuestOperator, Operator, VmAdministrator];
    /// Giving VMs the PCI and USB devices that root has named on a node.
    GuestPassthrough: "guest.passthrough", Guest, Action,
        roles [], also_denied_by [GuestOperator, Operator, VmAdministrator];
    /// Adding, changing and removing pools, and moving guests between them.
    PoolModify: "pool.modify", Pool, Action,
        roles [], also_denied_by [GuestOperator, Operator, VmAdministrator];
    /// Running commands, copying files and setting passwords in a VM, as its root.
    GuestAgent: "guest.agent", Guest, Action,
        roles [], also_denied_by [GuestOperator, Operator, VmAdministrator, VmUser];
}

/// A row of the table.
struct Definition {
    name: &'static str,
    area: PrivilegeArea,
    kind: Kind,
    /// The roles that have the privilege, besides Administrator. A released role must not gain one,
    /// because an upgrade would then widen its grants and tokens.
    roles: &'static [BuiltInRole],
    /// The roles that lack the privilege, but whose deny rules cover it. For example, whoever is
    /// denied the operation of a guest is also denied its console.
    also_denied_by: &'static [BuiltInRole],
}

#[derive(PartialEq)]
enum Kind {
    /// Only views the objects of its area.
    Audit,
    /// Changes something, or discloses more than the objects, as a log does.
    Action,
}

impl Privilege {
    /// The privileges that are not opt-in. Whoever has them all everywhere counts as an
    /// administrator, so this list never grows.
    pub const BASE: &'static [Self] = PRIVILEGES.split_at(Self::NodeRollout as usize + 1).0;

    pub(super) const COUNT: usize = PRIVILEGES.len();

    /// Returns all privileges, in the order of the table.
    pub fn all() -> impl Iterator<Item = Self> + Clone {
        PRIVILEGES.iter().copied()
    }

    /// Returns the name, such as `settings.modify`.
    pub fn name(self) -> &'static str {
        self.definition().name
    }

    /// Returns the subsystem that the privilege applies to.
    pub fn area(self) -> PrivilegeArea {
        self.definition().area
    }

    /// Returns the requirement to have this privilege on a resource.
    pub const fn on(self, on: Resource<'_>) -> Requirement<'_> {
        Requirement { privilege: self, on }
    }

    pub(super) fn is_audit(self) -> bool {
        self.definition().kind == Kind::Audit
    }

    /// Whether a token has the privilege only through a role that lists it, and not through a
    /// general scope or Administrator. Every new privilege is opt-in, so an upgrade widens no token.
    pub(super) fn is_opt_in(self) -> bool {
        self as usize >= Self::BASE.len()
    }

    pub(super) fn is_granted_by(self, role: BuiltInRole) -> bool {
        role == BuiltInRole::Administrator || self.definition().roles.contains(&role)
    }

    pub(super) fn is_denied_by(self, role: BuiltInRole) -> bool {
        self.is_granted_by(role) || self.definition().also_denied_by.contains(&role)
    }

    fn definition(self) -> &'static Definition {
        &DEFINITIONS[self as usize]
    }
}

impl FromStr for Privilege {
    type Err = ParsePrivilegeError;

    fn from_str(text: &str) -> Result<Self, ParsePrivilegeError> {
        let named = Self::all().find(|privilege| privilege.name().eq_ignore_ascii_case(text));
        named.ok_or_else(|| ParsePrivilegeError(text.chars().take(80).collect()))
    }
}

impl fmt::Display for Privilege {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An unknown privilege name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown privilege {0:?}; valid privileges: {all}", all = all_names())]
pub struct ParsePrivilegeError(pub String);

fn all_names() -> String {
    let names: Vec<_> = Privilege::all().map(Privilege::name).collect();
    names.join(", ")
}

/// The subsystem that a privilege applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrivilegeArea {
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
    /// Pools of guests.
    Pool,
}

impl PrivilegeArea {
    /// Returns the name that prefixes this area's privileges.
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
            Self::Pool => "pool",
        }
    }
}

/// A privilege on a resource. A caller needs it for an operation, or to be shown an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Requirement<'a> {
    /// What the caller wants to do.
    pub privilege: Privilege,
    /// The resource that the caller wants to act on.
    pub on: Resource<'a>,
}

impl fmt::Display for Requirement<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.privilege, self.on)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_start_with_their_area() {
        for privilege in Privilege::all() {
            assert_eq!(privilege.name().to_uppercase().parse::<Privilege>(), Ok(privilege));
            let (area, _) = privilege.name().split_once('.').unwrap();
            assert_eq!(area, privilege.area().as_str());
        }
        assert!("guest.keys".parse::<Privilege>().is_err());
    }

    #[test]
    fn deny_rules_of_operators_cover_opt_in_privileges() {
        for privilege in Privilege::all().filter(|privilege| privilege.is_opt_in()) {
            assert!(privilege.is_denied_by(BuiltInRole::Operator), "{privilege}");
            let is_for_guests =
                matches!(privilege.area(), PrivilegeArea::Guest | PrivilegeArea::Pool);
            assert_eq!(
                privilege.is_denied_by(BuiltInRole::GuestOperator),
                is_for_guests,
                "{privilege}"
            );
        }
    }
}
