//! Gives a restored guest its identity, or a copy the deny rules of its original.
//!
//! Deny rules are written before the guest exists, so that nobody reaches it who could not reach the
//! original. The rest follows the guest, so that a failed restore leaves no grant, and never marks the
//! only guest as stale.

use std::collections::BTreeSet;

use peerage_access_proto::{AuditStamp, RestoredRules, SavedRule};
use peerage_api::{ApiError, ErrorCode};
use peerage_backups::jobs::{BackupJob, BackupRecord, JobRun};
use peerage_backups::lineage::trial_edit;
use peerage_crdt::{Actor, Edit, Path, Replica};
use peerage_guest::vm::VmId;
use peerage_inventory::imports::reservations::ImportReservation;
use peerage_inventory::vm_index;
use peerage_node::replica::{Edits, Views};
use peerage_types::id::{GrantId, NodeId, PoolId};
use serde::{Deserialize, Serialize};

use super::saved::SavedIdentity;
use super::{commit_edits, guest_key};
use crate::Vms;
use crate::worker::failed;

/// What the job of a restore writes to the replica for its new guest.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Restoration {
    /// The UUID in the backup.
    pub original: VmId,
    /// What the guest takes from the backup. A copy takes only the deny rules and the firewall.
    pub saved: SavedIdentity,
    /// What the guest becomes.
    pub result: RestoredAs,
}

/// What a restore creates.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum RestoredAs {
    /// A copy with this UUID.
    Copy(VmId),
    /// The guest itself.
    Itself {
        /// The nodes whose permissions and tags for the guest apply here from now on.
        former_hosts: BTreeSet<NodeId>,
        /// The members that are off, and the former ones, which may return with the original.
        stale_hosts: BTreeSet<NodeId>,
    },
}

impl Restoration {
    /// Returns the UUID of the new guest.
    pub fn new_id(&self) -> &VmId {
        match &self.result {
            RestoredAs::Copy(id) => id,
            RestoredAs::Itself { .. } => &self.original,
        }
    }

    /// Returns the VMID that the guest had, unless it is a copy.
    pub(crate) fn vmid(&self) -> Option<u32> {
        let vmid =
            self.saved.vmid.or_else(|| peerage_inventory::vmids::from_tags(&self.saved.tags));
        vmid.filter(|_| matches!(self.result, RestoredAs::Itself { .. }))
    }

    /// Returns whether the guest must not start before [`Vms::finish_restoration`].
    pub(crate) fn precedes_start(&self) -> bool {
        let has_rules = !self.saved.firewall.is_empty();
        let RestoredAs::Itself { stale_hosts, .. } = &self.result else { return has_rules };
        has_rules
            || !(stale_hosts.is_empty()
                && self.saved.tags.is_empty()
                && self.saved.rules.is_empty())
    }
}

impl Vms {
    /// Makes the deny rules of `original`, and those of its pools, apply to a copy on this node, which
    /// need not exist yet. A repeated call writes nothing.
    ///
    /// # Errors
    /// The replica cannot be written.
    pub async fn copy_deny_rules(&self, original: &VmId, copy: &VmId) -> Result<(), ApiError> {
        self.write_deny_rules(original, copy, Vec::new(), None).await
    }

    /// Keeps other restores and imports from the UUID of a guest that is not listed yet.
    pub(crate) async fn reserve_uuid(
        &self,
        restoration: &Restoration,
        task: &str,
    ) -> Result<(), ApiError> {
        if matches!(restoration.result, RestoredAs::Copy(_)) {
            return Ok(());
        }
        let reservation = ImportReservation {
            node: self.0.node.id(),
            task: task.to_owned(),
            uuid: restoration.original.to_string(),
            macs: Default::default(),
            tags: Vec::new(),
        };
        self.reserve(reservation).await.map_err(|error| match error.code {
            ErrorCode::Refused => ApiError::new(
                error.code,
                "another task is restoring this guest: see `peerage task list`, or add --copy",
            ),
            _ => error,
        })
    }

    /// Writes what must apply before the guest exists. It is going to join `pool`.
    pub(crate) async fn begin_restoration(
        &self,
        restoration: &Restoration,
        pool: Option<PoolId>,
    ) -> Result<(), ApiError> {
        let Restoration { original, saved, result } = restoration;
        if let RestoredAs::Itself { former_hosts, .. } = result {
            self.link_hosts(original, former_hosts).await?;
            let id = original.clone();
            self.write_identity(move |replica, _, stamp| {
                Vec::from_iter(job_edit(replica, &id, &[], stamp.at_ms))
            })
            .await?;
        }
        self.write_deny_rules(original, restoration.new_id(), saved.rules.clone(), pool).await
    }

    /// Gives a guest that now exists all that [`begin_restoration`](Self::begin_restoration) has left.
    pub(crate) async fn finish_restoration(
        &self,
        restoration: Restoration,
        pool: Option<PoolId>,
    ) -> Result<(), ApiError> {
        let id = restoration.new_id().clone();
        self.inherit_rules(&id, &restoration.original, restoration.saved.firewall.clone()).await?;
        self.restore_identity(restoration, pool).await?;
        if let Some(pool) = pool {
            self.join_pool(&id, pool).await?;
        }
        self.forget_pending_restoration(&id).await;
        Ok(())
    }

    /// Writes the grants, tags and jobs of a guest that is back as itself, and marks its original as
    /// stale. Without `pool`, it also takes the guest out of its former one.
    async fn restore_identity(
        &self,
        restoration: Restoration,
        pool: Option<PoolId>,
    ) -> Result<(), ApiError> {
        let Restoration { original: id, saved, result } = restoration;
        let RestoredAs::Itself { stale_hosts, .. } = result else { return Ok(()) };
        let written = self.write_identity(move |replica, Views { access, labels, .. }, stamp| {
            let guest = &guest_key(&id);
            let rules = RestoredRules {
                replica,
                access,
                original: guest,
                guest,
                saved: &saved.rules,
                stamp,
            };
            let mut edits = rules.grant_edits();
            // A forged backup can have invalid tags, which must not cost the guest the rest.
            if let Ok(edit) = labels.tag_edit(&stamp.by, Some(guest), (&saved.tags, &[])) {
                edits.extend(edit);
            }
            if pool.is_none() {
                edits.extend(access.removed_guest_edits(stamp.by, guest));
            }
            edits.extend(job_edit(replica, &id, &saved.jobs, stamp.at_ms));
            edits.extend(trial_edit(replica, stamp.by, id.as_str(), &stale_hosts));
            for host in stale_hosts {
                edits.extend(vm_index::stale_edit(id.as_str(), host));
            }
            edits
        });
        written.await
    }

    async fn write_deny_rules(
        &self,
        original: &VmId,
        guest: &VmId,
        saved: Vec<SavedRule>,
        pool: Option<PoolId>,
    ) -> Result<(), ApiError> {
        let original = guest_key(original);
        let guest = guest_key(guest);
        let written = self.write_identity(move |replica, views, stamp| {
            let rules = RestoredRules {
                replica,
                access: &views.access,
                original: &original,
                guest: &guest,
                saved: &saved,
                stamp,
            };
            rules.deny_edits(pool, || GrantId(rand::random()))
        });
        written.await
    }

    async fn write_identity(
        &self,
        compute_edits: impl FnOnce(&Replica, &Views, &AuditStamp) -> Edits + Send + 'static,
    ) -> Result<(), ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        let at_ms = self.0.node.now().wall_ms;
        let stamp = AuditStamp { by: membership.me, actor: Actor::agent(), at_ms };
        commit_edits(&membership, move |replica, views| compute_edits(replica, views, &stamp))
            .await
            .map_err(|why| failed(format!("the VM's permissions and tags cannot be saved: {why}")))
    }
}

/// Returns the edit that lists `saved_jobs` in the guest's record again, so that the scheduler warns of
/// each that no longer selects it. Missed runs count as done: a backup would keep the guest from
/// starting, and save only what was just restored.
fn job_edit(
    replica: &Replica,
    id: &VmId,
    saved_jobs: &[String],
    now_ms: u64,
) -> Option<(Path, Edit)> {
    BackupRecord::update(replica, id.as_str(), |record| {
        for (name, job) in BackupJob::all(replica) {
            if saved_jobs.contains(&name) && !record.runs.contains_key(&name) {
                let run = JobRun { selection: Some(job.selection_digest()), ..JobRun::default() };
                record.runs.insert(name.clone(), run);
            }
            if let Some(run) = record.runs.get_mut(&name) {
                run.done_ms = now_ms;
                run.requested_ms = job.requested_ms;
            }
        }
    })
}
