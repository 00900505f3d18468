//! Ends a membership on disk: one commit makes the node standalone, and its cluster data is
//! archived afterwards.

use std::path::PathBuf;
use std::sync::Arc;

use peerage_host::clock::rfc3339;
use peerage_store::Write;
use peerage_types::id::DataCenterId;
use tracing::{info, warn};

use super::disk::{META_DATACENTER, META_NOTICE, META_PAST};
use super::{Node, NodeError, Notice};
use crate::admission::past::Past;
use crate::membership::End;
use crate::replica::ReplicaHandle;

/// The state guarded by the transition lock.
#[derive(Debug, Default)]
pub(super) struct Turn {
    /// Why the last membership ended, while its data has not been archived yet. No new membership
    /// can start until it has.
    pub(super) left_over: Option<&'static str>,
}

impl Node {
    /// Builds the record of the ending membership, for peers that still consider this node a
    /// member.
    pub(super) async fn past_of(
        &self,
        replica: &ReplicaHandle,
        datacenter: DataCenterId,
        how: String,
    ) -> Past {
        let me = self.id();
        let without = Past { datacenter, how: how.clone(), evidence: Vec::new() };
        let past = replica.read(move |replica| Past::of(replica, &me, how)).await;
        past.unwrap_or_else(|error| {
            warn!(%error, "the end of this node's membership cannot be shown");
            without
        })
    }

    /// Makes the node standalone and archives the replica. Returns the archive's path.
    pub(super) async fn step_out(
        &self,
        turn: &mut Turn,
        notice: Notice,
        past: Past,
        reason: &'static str,
    ) -> Result<PathBuf, NodeError> {
        let writes = vec![
            Write::MetaDelete { name: META_DATACENTER },
            notice.write(META_NOTICE),
            Write::Meta { name: META_PAST, value: past.encode() },
        ];
        if let Err(error) = self.parts.store.commit(writes).await {
            // The membership's tasks have stopped, but its end cannot be stored, so the agent must
            // restart.
            let _ = self.ended.try_send(End::Disk(error.to_string().into()));
            return Err(error.into());
        }
        self.parts.past.send_replace(Some(Arc::new(past)));
        self.parts.membership.send_replace(None);
        self.notice.send_replace(Some(notice));
        self.show_notices();
        self.put_aside(turn, reason).await
    }

    /// Archives the data of the last membership and returns the archive's path.
    pub(super) async fn put_aside(
        &self,
        turn: &mut Turn,
        reason: &'static str,
    ) -> Result<PathBuf, NodeError> {
        turn.left_over = Some(reason);
        let at = rfc3339(self.now().wall_ms).replace(':', "");
        let put = self.parts.store.archive(&format!("{reason}-{at}")).await;
        let backup = put.map_err(NodeError::PutAside)?;
        turn.left_over = None;
        info!(backup = %backup.display(), "the cluster data was archived");
        Ok(backup)
    }

    /// Retries a failed archive step, so that the store is free for a new membership.
    pub(super) async fn make_room(&self, turn: &mut Turn) -> Result<(), NodeError> {
        match turn.left_over {
            Some(reason) => self.put_aside(turn, reason).await.map(drop),
            None => Ok(()),
        }
    }
}
