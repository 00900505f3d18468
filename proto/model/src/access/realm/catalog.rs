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
use crate::access::record::Record;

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
    pub(in crate::access) fn reload(&mut self, replica: &Replica, path: &Path) {
        let name_below = |prefix| {
            path.as_str().strip_prefix(prefix).filter(|it| realm_name(it).as_deref() == Ok(it))
        };
        let record = || Record::from_document(replica.document(path)?);
        if let Some(name) = name_below(REALM_RECORDS) {
            self.realms.remove(name);
            self.realms.extend(
                record()
                    .and_then(|it| Realm::from_record(name, &it))
                    .map(|it| (name.to_owned(), it.into())),
            );
        } else if RealmTrust::reads(path) {
            self.trust = RealmTrust::approved(replica).into();
        } else if let Some(name) = name_below(STATUS_RECORDS) {
            self.status.remove(name);
            self.status.extend(record().map(|it| (name.to_owned(), RealmStatus::from_record(&it))));
        }
    }

    pub(in crate::access) fn load_user(&mut self, id: UserId, record: Option<&Record>) {
        self.links.remove(&id);
        self.links.extend(record.and_then(RealmLink::from_record).map(|link| (id, link.into())));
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
        self.links.iter().filter(move |it| it.1.realm == realm).map(|(id, link)| (*id, &**link))
    }

    /// Returns whether a user's realm gives access, or `None` for a local user.
    pub fn user_state(&self, user: &UserId) -> Option<RealmUserState> {
        let link = self.link(user)?;
        Some(match self.of_user(user).filter(|it| it.is_in_use()) {
            None => RealmUserState::RealmDisabled,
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
        Some(self.link(user)?.signed_in_ms.unwrap_or_default().saturating_add(lifetime_ms))
    }

    /// Returns when a user's realm ends a session, in Unix milliseconds.
    pub fn session_end_ms(&self, user: &UserId, begun_ms: u64) -> Option<u64> {
        Some(begun_ms.saturating_add(self.of_user(user)?.session_lifetime()?.as_millis() as u64))
    }

    /// Returns the groups that the rules give a user: for certain, and possibly.
    pub fn mapped_groups(&self, user: &UserId) -> [BTreeSet<GroupId>; 2] {
        let Some((link, realm)) = self.link(user).zip(self.of_user(user)) else {
            return Default::default();
        };
        [&link.groups.sure, &link.groups.maybe].map(|groups| {
            realm
                .rules
                .iter()
                .filter(|rule| groups.contains(&rule.from))
                .map(|rule| rule.to)
                .collect()
        })
    }

    /// Returns the CAs that realms trust besides those of the host.
    pub fn trust(&self) -> &RealmTrust {
        &self.trust
    }
}
