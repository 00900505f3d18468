//! Reads the state of a realm's linked users from the directory, for a sync.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use peerage_api::doctor::Finding;
use peerage_api::realms::SYNC_TIMEOUT;
use peerage_model::access::RealmLink;

use super::directory::Directory;
use super::entry::Entry;
use super::groups::GroupResolver;
use crate::realms::provider::Provider;

/// The number of users in one search. OpenLDAP's default limit is 500, even with paging.
const BATCH_USERS: usize = 250;

/// If there were at least this many users and all are gone at once, a fault is the likelier cause.
const MASS_DEPARTURE_MIN: usize = 3;

/// The mapped groups of users, by subject.
type Memberships = BTreeMap<String, BTreeSet<String>>;

pub(in crate::realms) struct DirectorySnapshot {
    /// The subjects of the users who exist and are enabled.
    pub(in crate::realms) active: BTreeSet<String>,
    /// Their groups. Users who have left lose their access even if these are unknown.
    pub(in crate::realms) groups: Result<Memberships, Finding>,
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
        self.state.prefers_fallback.store(false, Relaxed);
        self.with_failover(SYNC_TIMEOUT, |directory| directory.read_snapshot(links, force)).await
    }
}

impl Directory<'_> {
    async fn read_snapshot(
        mut self,
        links: &[&RealmLink],
        force: bool,
    ) -> Result<DirectorySnapshot, Finding> {
        let (subjects, mut users) =
            (Vec::from_iter(links.iter().map(|it| it.subject.as_str())), BTreeMap::new());
        for batch in subjects.chunks(BATCH_USERS) {
            for user in self.users_with_subjects(batch).await? {
                users.insert(self.subject_of(&user)?, user);
            }
        }
        if users.is_empty() && !force {
            self.check_users_are_visible().await?;
            let (count, address) = (links.iter().filter(|it| !it.has_left).count(), self.address);
            if count >= MASS_DEPARTURE_MIN {
                return Err(Finding::failed(
                    "filter",
                    format!("{address} shows none of the realm's {count} users"),
                    "check base_dn, user_filter and the permissions of the search account",
                ));
            }
        }
        users.retain(|_, user| !user.is_disabled(self.provider.now_s));
        let (groups, warning) = match self.read_memberships(&users, force).await {
            Ok((groups, warning)) => (Ok(groups), warning),
            Err(finding) if finding.check == "connection" => return Err(finding),
            Err(finding) => (Err(finding), None),
        };
        Ok(DirectorySnapshot { active: users.into_keys().collect(), groups, warning })
    }

    async fn read_memberships(
        &mut self,
        users: &BTreeMap<String, Entry>,
        force: bool,
    ) -> Result<(Memberships, Option<Finding>), Finding> {
        let (mut resolver, mut memberships) = (GroupResolver::new(self).await?, Memberships::new());
        for (subject, user) in users {
            memberships.insert(subject.clone(), resolver.groups_of(self, user).await?);
        }
        if memberships.values().all(BTreeSet::is_empty) && !force {
            self.check_groups_are_visible().await?;
        }
        Ok((memberships, resolver.warnings.into_iter().next()))
    }
}
