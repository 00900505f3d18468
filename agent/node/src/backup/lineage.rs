//! What a restored cluster records of the cluster of its backup, and of that one's forerunners.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use peerage_backups::jobs::BackupJob;
use peerage_backups::lineage::{FormerCluster, FormerMember};
use peerage_backups::location::PinForm;
use peerage_backups::pin;
use peerage_backups::schedule::BackupSchedule;
use peerage_inventory::vm_index;
use peerage_types::id::NodeId;

use super::Backup;

impl Backup {
    /// Returns the former clusters of a cluster that is restored from this backup.
    pub(super) fn former_clusters(&self) -> BTreeMap<String, FormerCluster> {
        let Self { replica, roster, .. } = self;
        let mut cluster =
            FormerCluster { name: roster.datacenter_name.clone(), ..Default::default() };
        // An empty index can be that of a version which keeps none.
        if vm_index::entries(replica).next().is_some() {
            cluster.indexed_ms = self.made_ms().unwrap_or_default();
        }
        let enabled = BackupJob::all(replica).into_iter().filter(|(_, job)| job.enabled);
        cluster.paused_jobs = enabled.map(|(id, _)| id).collect();
        cluster.paused_schedule = BackupSchedule::of(replica);
        if let Some(schedule) = &mut cluster.paused_schedule {
            // A pin of 0.4 covers the storage's nodes and a secret, and a restore changes both.
            pin::convert(&mut schedule.location, &schedule.storage, replica, PinForm::Current);
        }

        let mut clusters = FormerCluster::all(replica);
        clusters.insert(replica.datacenter().to_string(), cluster);
        clusters
    }

    /// Returns the former members of a cluster that the node `me` restores from this backup.
    pub(super) fn former_members(&self, me: NodeId) -> BTreeMap<NodeId, FormerMember> {
        let mut members = FormerMember::all(&self.replica);
        for member in self.roster.all() {
            let former = FormerMember {
                cluster: self.replica.datacenter().to_string(),
                name: member.name.clone(),
                // A node that has left can restore its own archive.
                is_vacant: member.is_current() || member.id == me,
                successor: None,
            };
            members.insert(member.id, former);
        }
        members
    }

    fn made_ms(&self) -> Option<u64> {
        let made = humantime::parse_rfc3339(self.file.made.as_ref()?).ok()?;
        made.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()
    }
}
