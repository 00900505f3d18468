//! Finds the mapped groups of users.
//!
//! It asks which groups have a user as a member, and then which have those. That needs neither
//! `memberOf` nor the member lists, which Active Directory cuts off, and leaves the comparison of
//! names to the server.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::{ProviderGroups, RealmType};
use peerage_api::monitor::doctor::Finding;

use super::dialect::Dialect;
use super::directory::{Directory, NO_ATTRIBUTES};
use super::entry::{Entry, escape};
use crate::realms::error::{RealmError, RealmErrorKind};
use crate::realms::provider::option;

/// The groups that a realm's rules name, and the nesting that has been seen so far.
#[derive(Default)]
pub(super) struct GroupResolver {
    /// The DN of each group, by its name in the rules.
    mapped: BTreeMap<String, String>,
    /// By a group's DN, the DNs of the entries that have it as a member.
    parents: BTreeMap<String, Vec<String>>,
    /// A warning for each rule that matches nobody.
    pub(super) warnings: Vec<Finding>,
}

impl GroupResolver {
    /// Looks up the groups of the rules.
    pub(super) async fn new(directory: &mut Directory<'_>) -> Result<Self, RealmError> {
        let realm = &directory.provider.realm;
        let base = directory.group_base();
        let mut resolver = Self::default();
        let filter = option(&realm.options.group_filter);
        for name in realm.provider_groups() {
            let mut groups: Vec<Entry> = if name.contains('=') {
                // The rule names the group by its DN.
                directory.read_group(name).await?.into_iter().collect()
            } else {
                let by_name = format!("(&{filter}(cn={}))", escape(name));
                directory.search(base, &by_name, NO_ATTRIBUTES).await?
            };

            match groups.len() {
                1 => {
                    resolver.mapped.insert(name.to_owned(), groups.remove(0).dn);
                }
                0 => resolver.warnings.push(Finding::warning(
                    "groups",
                    format!(
                        "the directory has no group {name} below {base}, so its rule matches nobody"
                    ),
                    "check the rule, group_dn and group_filter",
                )),
                // Whoever may create a group in some other branch must not gain the privileges.
                _ => resolver.warnings.push(Finding::warning(
                    "groups",
                    format!(
                        "the directory has several groups named {name}, so its rule matches nobody"
                    ),
                    "name the group by its DN in the rule",
                )),
            }
        }
        Ok(resolver)
    }

    /// Returns the mapped groups that a user is in, directly or through others. A group that was
    /// not found is uncertain: it may have been deleted, but also moved or hidden. Only the `sure`
    /// groups grant privileges, while the deny rules of all `maybe` groups apply.
    pub(super) async fn groups_of(
        &mut self,
        directory: &mut Directory<'_>,
        user: &Entry,
    ) -> Result<ProviderGroups, RealmError> {
        if directory.provider.realm.rules.is_empty() {
            return Ok(ProviderGroups::default());
        }

        let other_terms = membership_terms(directory, user);
        let sure_dns = self.ancestors(directory, &user.dn, &other_terms).await?;

        // A further `uid` grants nothing, and neither does it lift the deny rules of the first.
        let aliases = alias_terms(directory, user);
        let maybe_dns = if aliases.is_empty() {
            sure_dns.clone()
        } else {
            self.ancestors(directory, &user.dn, &(other_terms + &aliases)).await?
        };

        let mut groups = ProviderGroups::default();
        for name in directory.provider.realm.provider_groups() {
            let Some(dn) = self.mapped.get(name) else {
                groups.maybe.insert(name.to_owned());
                continue;
            };
            let dn = dn.to_lowercase();
            if sure_dns.contains(&dn) {
                groups.sure.insert(name.to_owned());
            }
            if maybe_dns.contains(&dn) {
                groups.maybe.insert(name.to_owned());
            }
        }
        Ok(groups)
    }

    /// Returns the lowercase DNs of the groups that have this member or match `other_terms`, and of
    /// their parents.
    async fn ancestors(
        &mut self,
        directory: &mut Directory<'_>,
        member: &str,
        other_terms: &str,
    ) -> Result<BTreeSet<String>, RealmError> {
        let mut pending = directory.groups_with(member, other_terms).await?;
        let mut ancestors = BTreeSet::new();
        while let Some(group) = pending.pop() {
            if !self.parents.contains_key(&group) {
                self.parents.insert(group.clone(), directory.groups_with(&group, "").await?);
            }
            if ancestors.insert(group.to_lowercase()) {
                pending.extend_from_slice(&self.parents[&group]);
            }
        }
        Ok(ancestors)
    }
}

/// Returns the filter terms for a user's groups that do not list the user's DN: POSIX groups, and
/// the primary group.
fn membership_terms(directory: &Directory<'_>, user: &Entry) -> String {
    let mut terms = String::new();
    if directory.has_other_member_attributes() {
        if let Some(uid) = user.posix_name() {
            terms += &format!("(memberUid={})", escape(uid));
        }
        if let Some(gid) = user.number("gidNumber") {
            terms += &format!("(&(objectClass=posixGroup)(gidNumber={gid}))");
        }
    } else if let Some(sid) = user.primary_group_sid() {
        terms += &format!("(objectSid={})", escape(sid));
    }
    terms
}

/// Returns the filter terms for the groups that list a `uid` other than the user's POSIX name.
fn alias_terms(directory: &Directory<'_>, user: &Entry) -> String {
    if !directory.has_other_member_attributes() {
        return String::new();
    }
    user.texts("uid")
        .filter(|uid| Some(*uid) != user.posix_name())
        .map(|uid| format!("(memberUid={})", escape(uid)))
        .collect()
}

impl<'p> Directory<'p> {
    /// Checks that the server shows the members of any group at all, if the realm has rules.
    pub(super) async fn check_groups_are_visible(&mut self) -> Result<(), RealmError> {
        let realm = &self.provider.realm;
        let base = self.group_base();
        let address = self.address;
        let has_members = match self.dialect {
            Dialect::Standard => "(|(member=*)(uniqueMember=*)(memberUid=*))",
            Dialect::Kanidm => "(member=*)",
        };
        let filter = format!("(&{}{has_members})", option(&realm.options.group_filter));
        if realm.rules.is_empty() || !self.sample(base, &filter, NO_ATTRIBUTES).await?.is_empty() {
            return Ok(());
        }
        Err(RealmErrorKind::Filter.error(
            format!("{address} shows no group with members below {base}"),
            "check group_dn, group_filter and the permissions of the search account",
        ))
    }

    /// Returns whether groups may list their members in `uniqueMember` and `memberUid`. Active
    /// Directory and FreeIPA have no index for the former, and Kanidm refuses both.
    fn has_other_member_attributes(&self) -> bool {
        self.provider.realm.kind == RealmType::Ldap && self.dialect == Dialect::Standard
    }

    fn group_base(&self) -> &'p str {
        let options = &self.provider.realm.options;
        options.group_dn.as_deref().unwrap_or(option(&options.base_dn))
    }

    /// Returns the group `dn` as the server spells it, if it is below the base.
    async fn read_group(&mut self, dn: &str) -> Result<Option<Entry>, RealmError> {
        let filter = option(&self.provider.realm.options.group_filter);
        let Some(group) = self.read(dn, filter).await? else { return Ok(None) };

        let base = self.group_base();
        // A base with escapes has several spellings, so it is not compared.
        let is_below_base = base.contains('\\') || is_in_subtree(&group.dn, base);
        Ok(is_below_base.then_some(group))
    }

    /// Returns the DNs of the groups that list the DN `member` or match `other_terms`.
    async fn groups_with(
        &mut self,
        member: &str,
        other_terms: &str,
    ) -> Result<Vec<String>, RealmError> {
        let dn = escape(member);
        let unique = if self.has_other_member_attributes() {
            format!("(uniqueMember={dn})")
        } else {
            String::new()
        };
        let filter = format!("(|(member={dn}){unique}{other_terms})");
        let groups = self.search(self.group_base(), &filter, NO_ATTRIBUTES).await?;
        Ok(groups.into_iter().map(|group| group.dn).collect())
    }
}

/// Returns whether `dn` is `base` or lies below it, ignoring case and spaces.
fn is_in_subtree(dn: &str, base: &str) -> bool {
    let dn = dn.to_lowercase().replace(' ', "");
    let base = base.to_lowercase().replace(' ', "");
    if base.is_empty() || dn == base {
        return true;
    }

    let Some(relative) = dn.strip_suffix(&format!(",{base}")) else { return false };
    // After an odd number of backslashes, the comma is part of a value.
    let backslashes = relative.len() - relative.trim_end_matches('\\').len();
    backslashes.is_multiple_of(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtree_begins_at_an_unescaped_comma() {
        let base = "ou=groups,dc=example";
        for (dn, expected) in [
            ("ou=groups,dc=example", true),
            ("CN=Admins, OU=Groups, DC=example", true),
            (r"cn=admins\\,ou=groups,dc=example", true),
            (r"cn=admins\,ou=groups,dc=example", false),
            ("cn=admins,subou=groups,dc=example", false),
            ("cn=admins+ou=groups,dc=example", false),
            ("dc=example", false),
        ] {
            assert_eq!(is_in_subtree(dn, base), expected, "{dn}");
        }
        assert!(is_in_subtree("cn=admins,dc=example", ""));
    }
}
