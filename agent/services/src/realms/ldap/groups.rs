//! Finds the mapped groups of users.
//!
//! It asks which groups have a user as a member, and then which have those. That needs neither
//! `memberOf` nor the member lists, which Active Directory cuts off, and leaves the comparison of
//! names to the server.

use std::collections::{BTreeMap, BTreeSet};

use peerage_api::doctor::Finding;
use peerage_model::access::{ProviderGroups, RealmType};

use super::directory::{Directory, NO_ATTRIBUTES};
use super::entry::{Entry, escape};
use crate::realms::provider::option;

/// The groups that a realm's rules name, and the nesting that has been seen so far.
#[derive(Default)]
pub(super) struct GroupResolver {
    /// The DN of each group, by its name in the rules.
    mapped: BTreeMap<String, String>,
    /// The DNs of the entries that have a group as a member.
    parents: BTreeMap<String, Vec<String>>,
    /// A warning for each rule that matches nobody.
    pub(super) warnings: Vec<Finding>,
}

impl GroupResolver {
    /// Looks up the groups of the rules.
    pub(super) async fn new(directory: &mut Directory<'_>) -> Result<Self, Finding> {
        let realm = &directory.provider.realm;
        let base = directory.group_base();
        let mut resolver = Self::default();
        let filter = option(&realm.options.group_filter);
        for name in realm.provider_groups() {
            let mut found = match name.contains('=') {
                true => directory.read_group(name).await?.into_iter().collect(),
                false => {
                    directory
                        .search(base, &format!("(&{filter}(cn={}))", escape(name)), NO_ATTRIBUTES)
                        .await?
                }
            };
            match (found.pop(), found.pop()) {
                (Some(group), None) => drop(resolver.mapped.insert(name.to_owned(), group.dn)),
                (None, _) => resolver.warnings.push(Finding::warning(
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

    /// Returns the mapped groups that a user is in, directly or through others. One that was not
    /// found is uncertain: it may have been deleted, but also moved or hidden.
    pub(super) async fn groups_of(
        &mut self,
        directory: &mut Directory<'_>,
        user: &Entry,
    ) -> Result<ProviderGroups, Finding> {
        if directory.provider.realm.rules.is_empty() {
            return Ok(ProviderGroups::default());
        }
        let other_terms = match directory.provider.realm.kind {
            RealmType::Ldap => {
                let primary = user
                    .number("gidNumber")
                    .map(|gid| format!("(&(objectClass=posixGroup)(gidNumber={gid}))"));
                user.posix_name()
                    .map(|uid| format!("(memberUid={})", escape(uid)))
                    .into_iter()
                    .chain(primary)
                    .collect()
            }
            _ => user
                .primary_group_sid()
                .map(|sid| format!("(objectSid={})", escape(sid)))
                .unwrap_or_default(),
        };
        let sure = self.ancestors(directory, &user.dn, &other_terms).await?;
        // Another name grants nothing, and neither does it lift the deny rules of the first.
        let aliases = user.texts("uid").filter(|it| {
            directory.provider.realm.kind == RealmType::Ldap && Some(*it) != user.posix_name()
        });
        let aliases = String::from_iter(aliases.map(|uid| format!("(memberUid={})", escape(uid))));
        let maybe = match aliases.is_empty() {
            true => sure.clone(),
            false => self.ancestors(directory, &user.dn, &(other_terms + &aliases)).await?,
        };
        let names = directory.provider.realm.provider_groups();
        let select = |dns: BTreeSet<String>, if_unknown| {
            names
                .iter()
                .filter(|name| {
                    self.mapped
                        .get(**name)
                        .map_or(if_unknown, |dn| dns.contains(&dn.to_lowercase()))
                })
                .map(|name| (*name).to_owned())
                .collect()
        };
        Ok(ProviderGroups { sure: select(sure, false), maybe: select(maybe, true) })
    }

    /// Returns the lowercase DNs of the groups that have this member or match `other_terms`, and of their parents.
    async fn ancestors(
        &mut self,
        directory: &mut Directory<'_>,
        member: &str,
        other_terms: &str,
    ) -> Result<BTreeSet<String>, Finding> {
        let mut pending = directory.groups_with(member, other_terms).await?;
        let mut seen = BTreeSet::new();
        while let Some(group) = pending.pop() {
            if !self.parents.contains_key(&group) {
                self.parents.insert(group.clone(), directory.groups_with(&group, "").await?);
            }
            if seen.insert(group.to_lowercase()) {
                pending.extend_from_slice(&self.parents[&group]);
            }
        }
        Ok(seen)
    }
}

impl<'p> Directory<'p> {
    /// Checks that the server shows the members of any group at all, if the realm has rules.
    pub(super) async fn check_groups_are_visible(&mut self) -> Result<(), Finding> {
        let realm = &self.provider.realm;
        let base = self.group_base();
        let address = self.address;
        let filter = format!(
            "(&{}(|(member=*)(uniqueMember=*)(memberUid=*)))",
            option(&realm.options.group_filter)
        );
        if realm.rules.is_empty() || !self.sample(base, &filter, NO_ATTRIBUTES).await?.is_empty() {
            return Ok(());
        }
        Err(Finding::failed(
            "filter",
            format!("{address} shows no group with members below {base}"),
            "check group_dn, group_filter and the permissions of the search account",
        ))
    }

    fn group_base(&self) -> &'p str {
        let options = &self.provider.realm.options;
        options.group_dn.as_deref().unwrap_or(option(&options.base_dn))
    }

    /// Returns the group `dn` as the server spells it, if it is below the base.
    async fn read_group(&mut self, dn: &str) -> Result<Option<Entry>, Finding> {
        let group = self.read(dn, option(&self.provider.realm.options.group_filter)).await?;
        let fold = |dn: &str| dn.to_lowercase().replace(' ', "");
        let base = self.group_base();
        // A base with escapes has several spellings.
        Ok(group.filter(|it| base.contains('\\') || fold(&it.dn).ends_with(&fold(base))))
    }

    async fn groups_with(
        &mut self,
        member: &str,
        other_terms: &str,
    ) -> Result<Vec<String>, Finding> {
        let dn = escape(member);
        // The other directories have no index for this attribute.
        let unique = if self.provider.realm.kind == RealmType::Ldap {
            format!("(uniqueMember={dn})")
        } else {
            String::new()
        };
        let found = self
            .search(
                self.group_base(),
                &format!("(|(member={dn}){unique}{other_terms})"),
                NO_ATTRIBUTES,
            )
            .await?;
        Ok(found.into_iter().map(|it| it.dn).collect())
    }
}
