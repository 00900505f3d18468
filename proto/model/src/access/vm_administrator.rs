//! The built-in role VmAdministrator.
//!
//! [`BuiltIn`](super::BuiltIn) is released and exhaustive, so this role has a reserved ID instead.
//! The first rule that uses the role also stores it as a custom role. Without that record, older
//! nodes would ignore a deny rule with this role. This version never reads the record.

use peerage_types::id::RoleId;

use super::right::{Area, Verb};
use super::role::{RoleRef, Verbs};

/// The role that creates and manages VMs.
#[derive(Debug, Clone, Copy)]
pub struct VmAdministrator;

impl VmAdministrator {
    /// Its ID.
    pub const ID: RoleId = RoleId(*b"vm-administrator");

    /// How rules and token scopes refer to it.
    pub const ROLE: RoleRef = RoleRef::Own(Self::ID);

    /// Its name, unless a custom role from an earlier version already has this name.
    pub const NAME: &str = "VmAdministrator";

    /// A name that no custom role can have.
    pub(super) const UNIQUE_NAME: &str = "VmAdministrator~built-in";

    /// Its description.
    pub const COMMENT: &str = "creates, changes, migrates, backs up and removes VMs and images; \
         starts and stops guests, and opens their consoles";

    /// Returns its verbs. Tokens have them all, so a later version must not add any.
    pub fn verbs() -> Verbs {
        let verbs = [
            Verb::audit(Area::Guest),
            Verb::POWER,
            // For the task log, in which each task has its own privilege.
            Verb::audit(Area::Events),
            Verb::GUEST_CONSOLE,
            Verb::GUEST_CREATE,
            Verb::GUEST_MODIFY,
            Verb::GUEST_CLONE,
            Verb::GUEST_MIGRATE,
            Verb::GUEST_SNAPSHOT,
            Verb::GUEST_BACKUP,
            Verb::SETTINGS_USE,
            Verb::SETTINGS_IMAGES,
        ];
        verbs.into_iter().collect()
    }
}
