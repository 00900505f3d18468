//! All realms with their users, as known to one replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_crdt::{Path, Replica};
use peerage_types::id::{GroupId, UserId};

use super::definition::{REALM_RECORDS, Realm};
use super::link::{RealmLink, RealmUserState};
use super::status::{RealmStatus, STATUS_RECORDS};
use super::trust::RealmTrust;
use super::validation::realm_name;
use crate::record::{Record, insert_or_remove};

/// The realms, their status, and the users that are linked to them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Realms {
    realms: BTreeMap<String, Arc<Realm>>,
    status: BTreeMap<String, RealmStatus>,
    links: BTreeMap<UserId, Arc<RealmLink>>,
    trust: Arc<RealmTrust>,
}

impl Realms {
    /// Reads the record at `path` again, if it is a realm, a status or a CA.
    pub(crate) fn reload(&mut self, replica: &Replica, path: &Path) {
        if let Some(name) = realm_name_below(path, REALM_RECORDS) {
            let realm =
                Record::load(replica, path).and_then(|record| Realm::from_record(name, &record));
            insert_or_remove(&mut self.realms, name.to_owned(), realm);
        } else if RealmTrust::reads(path) {
            self.trust = RealmTrust::approved(replica).into();
        } else if let Some(name) = realm_name_below(path, STATUS_RECORDS) {
            self.status.remove(name);
            if let Some(record) = Record::load(replica, path) {
                self.status.insert(name.to_owned(), RealmStatus::from_record(&record));
            }
        }
    }

    /// Replaces a user's link with the link in `record`, if there is one.
    pub(crate) fn load_user(&mut self, id: UserId, record: Option<&Record>) {
        insert_or_remove(&mut self.links, id, record.and_then(RealmLink::from_record));
    }

    /// Returns the realms, ordered by name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Realm>> {
        self.realms.values()
    }

    /// Looks up a realm by name, ignoring case.
    pub fn named(&self, name: &str) -> Option<&Arc<Realm>> {
        self.realms.get(&name.to_ascii_lowercase())
    }

    /// Returns what has been observed of a realm.
    pub fn status(&self, realm: &Realm) -> RealmStatus {
        self.status.get(&realm.name).cloned().unwrap_or_default()
    }

    /// Returns a user's link, or `None` for a local user.
    pub fn link(&self, user: &UserId) -> Option<&RealmLink> {
        self.links.get(user).map(|link| &**link)
    }

    /// Returns a user's realm, if it exists.
    pub fn of_user(&self, user: &UserId) -> Option<&Arc<Realm>> {
        self.realms.get(&self.link(user)?.realm)
    }

    /// Returns the users that are linked to the realm of this name.
    pub fn users<'a>(&'a self, realm: &'a str) -> impl Iterator<Item = (UserId, &'a RealmLink)> {
        self.links
            .iter()
            .filter(move |(_, link)| link.realm == realm)
            .map(|(id, link)| (*id, &**link))
    }

    /// Returns whether a user's realm gives access, or `None` for a local user.
    pub fn user_state(&self, user: &UserId) -> Option<RealmUserState> {
        let link = self.link(user)?;
        Some(match self.of_user(user) {
            None => RealmUserState::RealmDisabled,
            Some(realm) if !realm.is_in_use() => RealmUserState::RealmDisabled,
            Some(_) if link.left_ms.is_some() => RealmUserState::Left,
            Some(realm) if !link.is_of(realm) => RealmUserState::NeedsLink,
            Some(_) => RealmUserState::Active,
        })
    }

    /// Returns why a user's realm gives no access.
    pub fn refusal(&self, user: &UserId) -> Option<&'static str> {
        self.user_state(user)?.refusal()
    }

    /// Returns when a user's API tokens stop working without another sign-in, in Unix milliseconds.
    pub fn tokens_end_ms(&self, user: &UserId) -> Option<u64> {
        let lifetime_ms = self.of_user(user)?.token_lifetime()?.as_millis() as u64;
        let signed_in_ms = self.link(user)?.signed_in_ms.unwrap_or_default();
        Some(signed_in_ms.saturating_add(lifetime_ms))
    }

    /// Returns when a user's realm ends a session, in Unix milliseconds.
    pub fn session_end_ms(&self, user: &UserId, begun_ms: u64) -> Option<u64> {
        let lifetime_ms = self.of_user(user)?.session_lifetime()?.as_millis() as u64;
        Some(begun_ms.saturating_add(lifetime_ms))
    }

    /// Returns the groups that the rules give a user: for certain, and possibly.
    pub fn mapped_groups(&self, user: &UserId) -> [BTreeSet<GroupId>; 2] {
        let mut sure = BTreeSet::new();
        let mut maybe = BTreeSet::new();
        if let Some(link) = self.link(user)
            && let Some(realm) = self.of_user(user)
        {
            for rule in &realm.rules {
                if link.groups.sure.contains(&rule.from) {
                    sure.insert(rule.to);
                }
                if link.groups.maybe.contains(&rule.from) {
                    maybe.insert(rule.to);
                }
            }
        }
        [sure, maybe]
    }

    /// Returns the CAs that realms trust besides those of the host.
    pub fn trust(&self) -> &RealmTrust {
        &self.trust
    }
}

/// Returns what follows `prefix` in a path, if that is a realm's name in its normalized form.
fn realm_name_below<'p>(path: &'p Path, prefix: &str) -> Option<&'p str> {
    let name = path.as_str().strip_prefix(prefix)?;
    (realm_name(name).ok()? == name).then_some(name)
}
