//! Roles: named sets of privileges. The table in `privilege.rs` says what each built-in role has.

use peerage_types::id::RoleId;

/// The role that a [`RoleRef`](super::RoleRef) refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A role that every cluster has.
    BuiltIn(BuiltInRole),
    /// A role that an administrator has defined.
    Custom(RoleId),
}

/// The roles that every cluster has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BuiltInRole {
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
    /// Has every privilege.
    Administrator,
    /// Creates and manages VMs.
    VmAdministrator,
    /// Works with guests, without changing or removing them.
    VmUser,
    /// Uses storages and networks for VMs, without changing them.
    ResourceUser,
    /// Views the members and their health.
    StatusViewer,
}

impl BuiltInRole {
    /// All built-in roles, in the order in which they are listed.
    pub const ALL: &'static [Self] = &[
        Self::Inviter,
        Self::GuestOperator,
        Self::SettingsEditor,
        Self::Auditor,
        Self::Operator,
        Self::Administrator,
        Self::VmAdministrator,
        Self::VmUser,
        Self::ResourceUser,
        Self::StatusViewer,
    ];

    /// Returns the name of the role.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Inviter => "Inviter",
            Self::GuestOperator => "GuestOperator",
            Self::SettingsEditor => "SettingsEditor",
            Self::Auditor => "Auditor",
            Self::Operator => "Operator",
            Self::Administrator => "Administrator",
            Self::VmAdministrator => "VmAdministrator",
            Self::VmUser => "VmUser",
            Self::ResourceUser => "ResourceUser",
            Self::StatusViewer => "StatusViewer",
        }
    }

    /// Returns a description of the role.
    pub const fn comment(self) -> &'static str {
        match self {
            Self::Inviter => "invites nodes; give it only to people who may be administrators",
            Self::GuestOperator => "views, starts and stops guests",
            Self::SettingsEditor => "reads and writes settings",
            Self::Auditor => "views everything but secrets and logs",
            Self::Operator => {
                "has all privileges except for secrets, logs, consoles, rollouts, managing VMs and \
                 permissions; can invite nodes, like Inviter"
            }
            Self::Administrator => "has all privileges",
            Self::VmAdministrator => {
                "creates, changes, migrates, backs up and removes VMs and images; starts and stops \
                 guests, and opens their consoles"
            }
            Self::VmUser => "views, starts and stops guests, and opens their consoles",
            Self::ResourceUser => {
                "uses storages and networks for disks, CDs, backups and network cards, without \
                 changing them or their images"
            }
            Self::StatusViewer => "views the state of the nodes, but no settings, guests or users",
        }
    }
}
