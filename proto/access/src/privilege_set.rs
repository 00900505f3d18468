//! Sets of privileges, and the set of each built-in role.

use std::fmt;
use std::sync::OnceLock;

use super::privilege::Privilege;
use super::role::BuiltInRole;

/// A set of privileges.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct PrivilegeSet(u128);

const _: () = assert!(Privilege::COUNT < u128::BITS as usize, "PrivilegeSet needs more bits");

impl PrivilegeSet {
    /// All privileges.
    pub const ALL: Self = Self((1 << Privilege::COUNT) - 1);

    /// Returns the set of these privileges.
    pub fn of(privileges: impl IntoIterator<Item = Privilege>) -> Self {
        Self(privileges.into_iter().fold(0, |bits, privilege| bits | bit_mask(privilege)))
    }

    /// Whether the set has this privilege.
    pub fn contains(self, privilege: Privilege) -> bool {
        self.0 & bit_mask(privilege) != 0
    }

    /// Returns the number of privileges.
    pub fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Iterates over the privileges, in the order of their table.
    pub fn members(self) -> impl Iterator<Item = Privilege> {
        Privilege::all().filter(move |privilege| self.contains(*privilege))
    }
}

fn bit_mask(privilege: Privilege) -> u128 {
    1 << (privilege as u32)
}

impl fmt::Debug for PrivilegeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.members().map(Privilege::name)).finish()
    }
}

/// One set for each built-in role. The sets are cached, because each decision reads one per rule.
type RoleCache = [OnceLock<PrivilegeSet>; BuiltInRole::ALL.len()];

impl BuiltInRole {
    /// Returns the privileges that a grant of the role gives.
    pub fn privileges(self) -> PrivilegeSet {
        static CACHE: RoleCache = [const { OnceLock::new() }; BuiltInRole::ALL.len()];
        let granted = Privilege::all().filter(|privilege| privilege.is_granted_by(self));
        *CACHE[self as usize].get_or_init(|| PrivilegeSet::of(granted))
    }

    /// Returns the privileges that a deny rule with the role takes away.
    pub(super) fn denied_privileges(self) -> PrivilegeSet {
        static CACHE: RoleCache = [const { OnceLock::new() }; BuiltInRole::ALL.len()];
        let denied = Privilege::all().filter(|privilege| privilege.is_denied_by(self));
        *CACHE[self as usize].get_or_init(|| PrivilegeSet::of(denied))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_administrator_gains_new_privileges() {
        assert_eq!(BuiltInRole::Administrator.privileges(), PrivilegeSet::ALL);
        assert_eq!(Privilege::BASE.len(), 21);
        for (role, released_count) in [
            (BuiltInRole::Inviter, 2),
            (BuiltInRole::GuestOperator, 2),
            (BuiltInRole::SettingsEditor, 2),
            (BuiltInRole::Auditor, 8),
            (BuiltInRole::Operator, 15),
            (BuiltInRole::VmAdministrator, 12),
            (BuiltInRole::VmUser, 4),
            (BuiltInRole::ResourceUser, 1),
        ] {
            assert_eq!(role.privileges().count(), released_count, "{role:?}");
        }
    }
}
