//! Chooses the node whose storage gets a backup.

use peerage_api::error::{ApiError, ErrorCode};
use peerage_cluster::roster::Roster;
use peerage_types::id::NodeId;

use crate::{VmSettings, Vms};

impl Vms {
    /// Returns the other node whose `storage` gets the backups of this node's guests, or `None` for
    /// this node. `named` are the nodes that the user has chosen.
    ///
    /// # Errors
    /// None of the named nodes has the storage.
    pub fn backup_holder(
        &self,
        settings: &VmSettings,
        storage: &str,
        named: &[NodeId],
    ) -> Result<Option<NodeId>, ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(None) };
        let roster: &Roster = &membership.roster();
        let is_shared = settings.defined_storage(storage).is_ok_and(|found| found.is_shared);
        let is_here = settings.is_storage_enabled(storage, roster, &membership.me);
        if is_here && (named.is_empty() || is_shared) {
            return Ok(None);
        }

        let mut candidates = named.to_vec();
        if named.is_empty() {
            candidates.extend(roster.current().map(|member| member.id));
        }
        candidates.retain(|node| {
            roster.is_current(node) && settings.is_storage_enabled(storage, roster, node)
        });
        // Another node protects more, even if it must be waited for. Among equals the first wins, so
        // that the backups stay in one chain.
        let alive = membership.members.alive();
        let best = candidates
            .into_iter()
            .min_by_key(|node| (*node == membership.me, !alive.contains(node)));
        if best.is_none() && !named.is_empty() {
            let message = "none of the chosen nodes has the storage: see `peerage storage list`";
            return Err(ApiError::new(ErrorCode::Refused, message));
        }
        Ok(best.filter(|node| *node != membership.me))
    }
}
