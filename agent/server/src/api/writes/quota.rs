//! Quota usage of the settings on this node, and compaction.

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::settings::{CompactSettings, Compacted, SettingsUsage};
use peerage_crdt::Replica;
use peerage_node::node::Node;
use peerage_node::replica::ReplicaHandle;

use crate::api::failure::{failed_error, require_membership, write_error_to_api};
use crate::api::{Agent, Serve};

/// Returns a replica's quota usage, including the size of its journal.
pub(crate) fn settings_usage(replica: &Replica, journal_bytes: u64) -> SettingsUsage {
    let usage = replica.usage();
    SettingsUsage {
        live_bytes: usage.settings.live as u64,
        limit_bytes: usage.limit as u64,
        history_bytes: (usage.settings.history + usage.records.history) as u64,
        marker_bytes: (usage.settings.markers + usage.records.markers) as u64,
        record_bytes: usage.records.live as u64,
        reserve_bytes: usage.reserve as u64,
        writers: replica.durable_vector().len() as u64,
        agreements: replica.stored_gc_watermark().version().cuts,
        journal_bytes,
    }
}

impl Serve<CompactSettings> for Agent {
    async fn serve(&self, _: &Caller, _: CompactSettings) -> ApiResult<Compacted> {
        let membership = require_membership(&self.node)?;
        let before = current_usage(&self.node, &membership.replica).await?;
        let forgotten = membership.replica.compact().await.map_err(write_error_to_api)?;
        membership.forgetting.request_full_gc();
        self.node.compact_journal().await.map_err(|error| {
            let message = format!(
                "the history was discarded, but the journal could not be compacted: {error}"
            );
            failed_error(message)
                .hint("compaction temporarily needs disk space for a second copy of the journal")
        })?;
        let after = current_usage(&self.node, &membership.replica).await?;
        Ok(Compacted { forgotten, before, after })
    }
}

async fn current_usage(node: &Node, replica: &ReplicaHandle) -> ApiResult<SettingsUsage> {
    let journal_bytes = node.journal_bytes();
    let usage = replica.read(move |replica| settings_usage(replica, journal_bytes));
    usage.await.map_err(write_error_to_api)
}
