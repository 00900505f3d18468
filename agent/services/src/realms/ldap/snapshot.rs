//! Reads the state of a realm's linked users from the directory, for a sync.

use std::collections::{BTreeMap, BTreeSet};

use peerage_api::doctor::Finding;
use peerage_api::realms::SYNC_TIMEOUT;
use peerage_model::access::{ProviderGroups, RealmLink};

use super::directory::Directory;
use super::entry::{Entry, escape};
use super::groups::GroupResolver;
use crate::realms::provider::{Provider, option};

/// The number of users in one search. OpenLDAP's default limit is 500, even with paging.
const BATCH_USERS: usize = 250;

/// If most users are gone at once, and they are at least this many, a fault is the likelier cause.
const MASS_DEPARTURE_MIN: usize = 3;

#[derive(Default)]
pub(in crate::realms) struct DirectorySnapshot {
    /// The groups of each subject, or `None` for a user who has left.
    pub(in crate::realms) answers: BTreeMap<String, Option<ProviderGroups>>,
    /// Whether the answers are from the fallback server.
    pub(in crate::realms) may_be_stale: bool,
    /// Why some users have no answer.
    pub(in crate::realms) failure: Option<Finding>,
    /// The first rule that matches nobody.
    pub(in crate::realms) warning: Option<Finding>,
}

impl Provider {
    /// With `force`, an empty answer is believed.
    pub(in crate::realms) async fn read_snapshot(
        &self,
        links: &[&RealmLink],
        force: bool,
    ) -> Result<DirectorySnapshot, Finding> {
        // The second server may be a replica that lags, so each sync gives the first another try.
        *self.failed_over() = None;
        self.with_failover(SYNC_TIMEOUT, |directory| directory.read_snapshot(links, force)).await
    }
}

impl Directory<'_> {
    async fn read_snapshot(
        mut self,
        links: &[&RealmLink],
        force: bool,
    ) -> Result<DirectorySnapshot, Finding> {
        let mut users = self.read_users(links).await?;
        let mut snapshot = DirectorySnapshot::default();
        snapshot.may_be_stale = self.is_fallback();
        if users.is_empty() && !force {
            self.check_users_are_visible().await?;
        }
        let active = BTreeSet::from_iter(
            links.iter().filter(|it| it.left_ms.is_none()).map(|it| &it.subject),
        );
        let missing = active.iter().filter(|it| !users.contains_key(**it)).count();
        let count = active.len();
        if missing >= MASS_DEPARTURE_MIN && missing > count / 2 && !force {
            let address = self.address;
            snapshot.failure = Some(Finding::failed(
                "filter",
                format!("{address} no longer shows {missing} of the realm's {count} users"),
                "check base_dn, user_filter and the permissions of the search account",
            ));
        }
        for link in links {
            if users
                .get(&link.subject)
                .map_or(snapshot.failure.is_none(), |it| it.is_disabled(self.provider.now_s))
            {
                snapshot.answers.insert(link.subject.clone(), None);
            }
        }
        users.retain(|subject, _| !snapshot.answers.contains_key(subject));
        // Those who have left lose their access even if the groups of the others are unknown.
        match self.add_groups(&users, force, &mut snapshot).await {
            Err(finding) if finding.check == "connection" => Err(finding),
            result => {
                Ok(DirectorySnapshot { failure: snapshot.failure.or(result.err()), ..snapshot })
            }
        }
    }

    /// Returns the entries of the linked users, by subject.
    async fn read_users(
        &mut self,
        links: &[&RealmLink],
    ) -> Result<BTreeMap<String, Entry>, Finding> {
        let attribute = option(&self.provider.realm.options.id_attribute);
        let mut users = BTreeMap::new();
        for batch in Vec::from_iter(links.iter().map(|it| it.subject.as_str())).chunks(BATCH_USERS)
        {
            for user in self.users_with_subjects(batch).await? {
                // One entry that has gained a second value must not stop the sync of all.
                let linked =
                    user.values(attribute).map(escape).find(|it| batch.contains(&it.as_str()));
                users.insert(linked.map_or_else(|| self.subject_of(&user), Ok)?, user);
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
    ) -> Result<(), Finding> {
        let mut resolver = GroupResolver::new(self).await?;
        let mut answers = Vec::new();
        for (subject, user) in users {
            let groups = resolver.groups_of(self, user).await?;
            answers.push((subject.clone(), groups));
        }
        if answers.iter().all(|it| it.1.sure.is_empty()) && !force {
            self.check_groups_are_visible().await?;
        }
        snapshot
            .answers
            .extend(answers.into_iter().map(|(subject, groups)| (subject, Some(groups))));
        snapshot.warning = resolver.warnings.into_iter().next();
        Ok(())
    }
}
