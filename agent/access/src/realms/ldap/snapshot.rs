//! Reads the state of a realm's linked users from the directory, for a sync.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::{ProviderGroups, RealmLink};
use peerage_api::access::realms::SYNC_TIMEOUT;

use super::directory::Directory;
use super::entry::{Entry, escape};
use super::groups::GroupResolver;
use crate::lock;
use crate::realms::error::{RealmError, RealmErrorKind};
use crate::realms::provider::{Provider, option};

/// If most users are gone at once, and they are at least this many, a fault is the likelier cause.
const MASS_DEPARTURE_MIN: usize = 3;

/// What one server says about the linked users.
#[derive(Default)]
pub(in crate::realms) struct DirectorySnapshot {
    /// The groups of each subject, or `None` for a user who has left.
    pub(in crate::realms) answers: BTreeMap<String, Option<ProviderGroups>>,
    /// Whether the answers are from the fallback server.
    pub(in crate::realms) may_be_stale: bool,
    /// Why some users have no answer.
    pub(in crate::realms) failure: Option<RealmError>,
    /// The first rule that matches nobody.
    pub(in crate::realms) warning: Option<String>,
}

impl Provider {
    /// Reads the state of the linked users. With `force`, an answer is believed even if it is empty
    /// or lacks most of them.
    pub(in crate::realms) async fn read_snapshot(
        &self,
        links: &[&RealmLink],
        force: bool,
    ) -> Result<DirectorySnapshot, RealmError> {
        // The second server may be a replica that lags, so each sync gives the first another try.
        *lock(&self.state.failed_over) = None;
        self.with_failover(SYNC_TIMEOUT, |directory| directory.read_snapshot(links, force)).await
    }
}

impl Directory<'_> {
    async fn read_snapshot(
        mut self,
        links: &[&RealmLink],
        force: bool,
    ) -> Result<DirectorySnapshot, RealmError> {
        let mut users = self.read_users(links).await?;
        if users.is_empty() && !force {
            self.check_users_are_visible().await?;
        }
        let mut snapshot =
            DirectorySnapshot { may_be_stale: self.is_fallback(), ..DirectorySnapshot::default() };
        if !force {
            snapshot.failure = self.detect_mass_departure(links, &users);
        }
        let is_mass_departure = snapshot.failure.is_some();

        for link in links {
            let has_left = match users.get(&link.subject) {
                Some(entry) => entry.is_disabled(self.provider.now_s),
                // If most users vanish at once, suspect the filter and keep their access.
                None => !is_mass_departure,
            };
            if has_left {
                snapshot.answers.insert(link.subject.clone(), None);
            }
        }
        users.retain(|subject, _| !snapshot.answers.contains_key(subject));

        // Those who have left lose their access even if the groups of the others are unknown.
        if let Err(error) = self.add_groups(&users, force, &mut snapshot).await {
            if error.kind == RealmErrorKind::Connection {
                return Err(error);
            }
            if !is_mass_departure {
                snapshot.failure = Some(error);
            }
        }
        Ok(snapshot)
    }

    /// Returns a failure if `users` lacks most of the linked users who had not left before.
    fn detect_mass_departure(
        &self,
        links: &[&RealmLink],
        users: &BTreeMap<String, Entry>,
    ) -> Option<RealmError> {
        let active: BTreeSet<_> =
            links.iter().filter(|link| link.left_ms.is_none()).map(|link| &link.subject).collect();
        let missing = active.iter().filter(|subject| !users.contains_key(**subject)).count();
        let count = active.len();
        if missing < MASS_DEPARTURE_MIN || missing <= count / 2 {
            return None;
        }

        let address = self.address;
        Some(RealmErrorKind::Filter.error(
            format!("{address} no longer shows {missing} of the realm's {count} users"),
            "check base_dn, user_filter and the permissions of the search account",
        ))
    }

    /// Returns the entries of the linked users, by subject.
    async fn read_users(
        &mut self,
        links: &[&RealmLink],
    ) -> Result<BTreeMap<String, Entry>, RealmError> {
        let attribute = option(&self.provider.realm.options.id_attribute);
        let mut users = BTreeMap::new();
        let subjects: Vec<_> = links.iter().map(|link| link.subject.as_str()).collect();
        for batch in subjects.chunks(self.dialect.batch_users()) {
            for user in self.users_with_subjects(batch).await? {
                // One entry that has gained a second value must not stop the sync of all.
                let linked_subject =
                    user.values(attribute).map(escape).find(|id| batch.contains(&id.as_str()));
                let subject = match linked_subject {
                    Some(subject) => subject,
                    None => self.subject_of(&user)?,
                };
                users.insert(subject, user);
            }
        }
        Ok(users)
    }

    /// Adds the answers for all these users, or for none.
    async fn add_groups(
        &mut self,
        users: &BTreeMap<String, Entry>,
        force: bool,
        snapshot: &mut DirectorySnapshot,
    ) -> Result<(), RealmError> {
        let mut resolver = GroupResolver::new(self).await?;
        let mut answers = Vec::new();
        for (subject, user) in users {
            let groups = resolver.groups_of(self, user).await?;
            answers.push((subject.clone(), groups));
        }
        if answers.iter().all(|(_, groups)| groups.sure.is_empty()) && !force {
            self.check_groups_are_visible().await?;
        }

        for (subject, groups) in answers {
            snapshot.answers.insert(subject, Some(groups));
        }
        snapshot.warning = resolver.warnings.into_iter().next().map(|warning| warning.message);
        Ok(())
    }
}
