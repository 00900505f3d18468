//! Roles: named sets of verbs.

use std::fmt;
use std::str::FromStr;
use std::sync::OnceLock;

use peerage_types::id::RoleId;
use serde::{Deserialize, Serialize};

use super::right::{Area, Verb, VerbAction};

/// A set of verbs.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Verbs(u32);

impl Verbs {
    /// All verbs.
    pub const ALL: Self = Self((1 << (Verb::ALL.len() + Verb::OPT_IN.len())) - 1);

    /// Whether the set has this verb.
    pub fn has(self, verb: Verb) -> bool {
        self.0 & Self::bit_mask(verb) != 0
    }

    /// Returns the number of verbs.
    pub fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Iterates over the verbs in the order of [`Verb::ALL`], and then over the later ones.
    pub fn iter(self) -> impl Iterator<Item = Verb> {
        Verb::all().filter(move |verb| self.has(*verb))
    }

    fn bit_mask(verb: Verb) -> u32 {
        Verb::all().position(|other| other == verb).map_or(0, |at| 1 << at)
    }
}

impl FromIterator<Verb> for Verbs {
    fn from_iter<I: IntoIterator<Item = Verb>>(verbs: I) -> Self {
        Self(verbs.into_iter().fold(0, |set, verb| set | Self::bit_mask(verb)))
    }
}

impl fmt::Debug for Verbs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter().map(|verb| verb.to_string())).finish()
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
        match self {
            Self::Inviter => "Inviter",
            Self::GuestOperator => "GuestOperator",
            Self::SettingsEditor => "SettingsEditor",
            Self::Auditor => "Auditor",
            Self::Operator => "Operator",
            Self::Administrator => "Administrator",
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
        }
    }

    /// Looks up a role by name, ignoring case.
    pub fn named(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name().eq_ignore_ascii_case(text))
    }

    /// Returns the verbs of the role.
    pub fn verbs(self) -> Verbs {
        self.verbs_in_rule(false)
    }

    /// Returns the verbs that a grant or a deny rule covers. Whoever is denied the operation of a
    /// guest or a node is also denied its console, and the management of VMs.
    pub(super) fn verbs_in_rule(self, is_deny_rule: bool) -> Verbs {
        // Each decision asks this for each rule.
        static VERBS: [[OnceLock<Verbs>; 2]; BuiltIn::ALL.len()] =
            [const { [OnceLock::new(), OnceLock::new()] }; BuiltIn::ALL.len()];
        let cached = &VERBS[self as usize][usize::from(is_deny_rule)];
        *cached.get_or_init(|| self.select_verbs(is_deny_rule))
    }

    fn select_verbs(self, is_deny_rule: bool) -> Verbs {
        let has = |verb: &Verb| match self {
            _ if verb.is_opt_in() && !is_deny_rule => self == Self::Administrator,
            _ if [Verb::GUEST_LOGS, Verb::NODE_LOGS, Verb::ROLLOUT].contains(verb) => {
                self == Self::Administrator
            }
            Self::Inviter => *verb == Verb::INVITE || *verb == Verb::audit(Area::Member),
            Self::GuestOperator => verb.named_area() == Area::Guest,
            Self::SettingsEditor => verb.area == Area::Settings,
            Self::Auditor => verb.deed == VerbAction::Audit && verb.area != Area::Secrets,
            Self::Operator => {
                let is_access = verb.area == Area::Access && verb.deed != VerbAction::Audit;
                !is_access && verb.area != Area::Secrets
            }
            Self::Administrator => true,
        };
        Verb::all().filter(has).collect()
    }
}

/// A reference to a role: by name if built in, otherwise by ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum RoleRef {
    /// A built-in role.
    BuiltIn(BuiltIn),
    /// A custom role.
    Own(RoleId),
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
    fn built_in_roles_are_sorted_and_have_expected_verbs() {
        let sizes = BuiltIn::ALL.map(|role| role.verbs().count());
        assert!(sizes.is_sorted(), "{sizes:?}");
        assert_eq!(BuiltIn::Administrator.verbs(), Verbs::ALL);
        let has = |role: BuiltIn, verb: &str| role.verbs().has(verb.parse().unwrap());
        assert!(has(BuiltIn::Inviter, "member.invite") && !has(BuiltIn::Inviter, "member.modify"));
        assert!(has(BuiltIn::Operator, "node.modify") && !has(BuiltIn::Operator, "access.keys"));
        let may_roll_out = BuiltIn::ALL.into_iter().filter(|role| has(*role, "node.rollout"));
        assert_eq!(Vec::from_iter(may_roll_out), [BuiltIn::Administrator]);
        assert!(has(BuiltIn::Auditor, "access.audit") && !has(BuiltIn::Auditor, "secrets.audit"));
    }

    #[test]
    fn only_administrator_grants_opt_in_verbs_but_operators_deny_them() {
        for &(verb, _) in Verb::OPT_IN {
            assert!(!Verb::ALL.contains(&verb));
            let granting = BuiltIn::ALL.into_iter().filter(|role| role.verbs().has(verb));
            assert_eq!(Vec::from_iter(granting), [BuiltIn::Administrator]);
            assert!(BuiltIn::Operator.verbs_in_rule(true).has(verb));
            assert_eq!(
                BuiltIn::GuestOperator.verbs_in_rule(true).has(verb),
                verb.to_string().starts_with("guest.")
            );
        }
        assert!("guest.keys".parse::<Verb>().is_err());
    }

    #[test]
    fn role_reference_round_trips() {
        for role in [RoleRef::BuiltIn(BuiltIn::Operator), RoleRef::Own(RoleId([7; 16]))] {
            assert_eq!(role.to_string().parse::<RoleRef>().unwrap(), role);
        }
        assert_eq!("operator".parse::<RoleRef>().unwrap(), RoleRef::BuiltIn(BuiltIn::Operator));
        assert!("janitor".parse::<RoleRef>().is_err());
    }
}
