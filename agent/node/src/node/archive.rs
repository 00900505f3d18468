//! Ends a membership on disk: one commit makes the node standalone, and its cluster data is
//! archived afterwards.

use std::path::PathBuf;
use std::sync::Arc;

use peerage_host::clock::rfc3339;
use peerage_store::Write;
use tracing::{info, warn};

use super::disk::{META_DATACENTER, META_NOTICE, META_PAST};
use super::{Node, NodeError, Notice};
use crate::admission::last_membership::LastMembership;
use crate::membership::{Membership, MembershipEnd};

/// The state guarded by the transition lock.
#[derive(Debug, Default)]
pub(super) struct TransitionState {
    /// Why the last membership ended. Set until its data has been archived; no new membership can
    /// start before then.
    pub(super) pending_archive: Option<&'static str>,
    /// The parts of a backup that have been sent for a restore.
    pub(super) upload: Option<super::upload::PendingUpload>,
}

/// Returns the name for an archive's directory: the reason, followed by the time.
pub(super) fn dated_archive_name(reason: &str, wall_ms: u64) -> String {
    let at = rfc3339(wall_ms).replace(':', "");
    format!("{reason}-{at}")
}

impl Node {
    /// Builds the record of how this node's membership ended. It is shown later to peers that still
    /// consider this node a member.
    pub(super) async fn last_membership_record(
        &self,
        membership: &Membership,
        how: String,
    ) -> LastMembership {
        let me = self.id();
        let datacenter = membership.datacenter;
        let unproven = LastMembership { datacenter, how: how.clone(), evidence: Vec::new() };
        let record = membership.replica.read(move |replica| LastMembership::of(replica, &me, how));
        record.await.unwrap_or_else(|error| {
            warn!(%error, "the end of this node's membership cannot be shown");
            unproven
        })
    }

    /// Makes the node standalone and archives the replica. Returns the archive's path.
    pub(super) async fn become_standalone(
        &self,
        transition: &mut TransitionState,
        notice: Notice,
        last_membership: LastMembership,
        reason: &'static str,
    ) -> Result<PathBuf, NodeError> {
        let writes = vec![
            Write::MetaDelete { name: META_DATACENTER },
            notice.to_store_write(META_NOTICE),
            Write::Meta { name: META_PAST, value: last_membership.encode() },
        ];
        if let Err(error) = self.deps.store.commit(writes).await {
            // The membership's tasks have stopped, but its end cannot be stored, so the agent must
            // restart.
            let _ = self.ended.try_send(MembershipEnd::DiskFailed(error.to_string().into()));
            return Err(error.into());
        }
        self.deps.past.send_replace(Some(Arc::new(last_membership)));
        self.deps.membership.send_replace(None);
        self.notice.send_replace(Some(notice));
        self.refresh_departure_notices();
        self.archive_cluster_data(transition, reason).await
    }

    /// Archives the data of the last membership and returns the archive's path.
    pub(super) async fn archive_cluster_data(
        &self,
        transition: &mut TransitionState,
        reason: &'static str,
    ) -> Result<PathBuf, NodeError> {
        transition.pending_archive = Some(reason);
        let name = dated_archive_name(reason, self.now().wall_ms);
        let backup = self.deps.store.archive(&name).await.map_err(NodeError::PutAside)?;
        transition.pending_archive = None;
        info!(backup = %backup.display(), "the cluster data was archived");
        Ok(backup)
    }

    /// Retries a failed archive step, so that the store is free for a new membership.
    pub(super) async fn finish_pending_archive(
        &self,
        transition: &mut TransitionState,
    ) -> Result<(), NodeError> {
        match transition.pending_archive {
            Some(reason) => self.archive_cluster_data(transition, reason).await.map(drop),
            None => Ok(()),
        }
    }
}
