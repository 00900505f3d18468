//! Roles: named sets of privileges. The table in `privilege.rs` says what each built-in role has.

use std::fmt;
use std::str::FromStr;

use peerage_types::id::{IdError, RoleId};
use serde::{Deserialize, Serialize};

/// A role, as rules and token scopes store it: by its ID, or by the name of a built-in role that has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum RoleRef {
    /// A role that every cluster has.
    BuiltIn(BuiltInRole),
    /// A role that an administrator has defined.
    Custom(RoleId),
}

impl RoleRef {
    /// Returns the role with this ID.
    pub fn with_id(id: RoleId) -> Self {
        match BuiltInRole::ALL.iter().find(|role| role.reserved_id() == Some(id)) {
            Some(role) => Self::BuiltIn(*role),
            None => Self::Custom(id),
        }
    }
}

impl FromStr for RoleRef {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        match BuiltInRole::stored_as(text) {
            Some(role) => Ok(Self::BuiltIn(role)),
            None => text.parse().map(Self::with_id),
        }
    }
}

impl TryFrom<String> for RoleRef {
    type Error = IdError;

    fn try_from(text: String) -> Result<Self, IdError> {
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
            Self::BuiltIn(role) => match role.reserved_id() {
                Some(id) => id.fmt(f),
                None => f.write_str(role.name()),
            },
            Self::Custom(id) => id.fmt(f),
        }
    }
}

/// The roles that every cluster has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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

    /// Returns the ID under which the role is stored, unless it is stored by name. A custom role may have
    /// the name of a role with an ID.
    pub(super) const fn reserved_id(self) -> Option<RoleId> {
        match self {
            Self::VmAdministrator => Some(RoleId(*b"vm-administrator")),
            Self::VmUser => Some(RoleId(*b"built-in-vm-user")),
            Self::ResourceUser => Some(RoleId(*b"resource-user-01")),
            Self::StatusViewer => Some(RoleId(*b"status-viewer-01")),
            Self::Inviter
            | Self::GuestOperator
            | Self::SettingsEditor
            | Self::Auditor
            | Self::Operator
            | Self::Administrator => None,
        }
    }

    /// Returns the role that is stored under this name, ignoring case.
    pub(super) fn stored_as(name: &str) -> Option<Self> {
        let mut roles = Self::ALL.iter().copied();
        roles.find(|role| role.reserved_id().is_none() && role.name().eq_ignore_ascii_case(name))
    }

    /// Returns how rules and token scopes refer to the role.
    pub const fn reference(self) -> RoleRef {
        RoleRef::BuiltIn(self)
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_reference_round_trips() {
        let built_in = BuiltInRole::ALL.iter().map(|role| role.reference());
        for role in built_in.chain([RoleRef::Custom(RoleId([7; 16]))]) {
            assert_eq!(role.to_string().parse::<RoleRef>().unwrap(), role);
        }
        assert_eq!("operator".parse::<RoleRef>().unwrap(), BuiltInRole::Operator.reference());
        assert!("janitor".parse::<RoleRef>().is_err());
    }
}
