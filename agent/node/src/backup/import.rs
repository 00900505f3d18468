//! Writes the contents of a backup into the replica of a new cluster.

use std::slice;

use peerage_access_proto::succession::takeover_edits;
use peerage_access_proto::{Access, AuditStamp};
use peerage_crdt::{
    COMMIT_BYTES_MAX, DOCUMENT_BYTES_MAX, Edit, Outputs, Path, Replica, WriteError,
};
use peerage_types::time::Now;

use super::{Backup, ClusterRestorePlan};

/// Number of documents written per batch, chosen so that a batch of maximum-size documents fits
/// into one commit.
const DOCUMENTS_PER_BATCH: usize = COMMIT_BYTES_MAX / DOCUMENT_BYTES_MAX / 2;

#[derive(Debug, Default)]
pub(crate) struct Import {
    /// What the caller must commit.
    pub(crate) outputs: Outputs,
    /// Messages that describe what was not restored.
    pub(crate) left_out: Vec<String>,
    /// The settings that exceed a limit. Concurrent writes on both sides of a partition can push a
    /// document over the size limit of one write, or the settings over their quota.
    pub(crate) rejected: Vec<(Path, WriteError)>,
}

impl Backup {
    /// Writes the backup to `replica`, which has only the records of the cluster and of its founder,
    /// called `name`. `new_incarnation` returns a random writer incarnation.
    ///
    /// # Errors
    /// [`WriteError`] if a system record is rejected.
    pub(crate) fn import(
        &self,
        replica: &mut Replica,
        name: &str,
        stamp: &AuditStamp,
        new_incarnation: fn() -> u64,
        now: Now,
    ) -> Result<Import, WriteError> {
        let ClusterRestorePlan { mut edits, left_out } =
            self.plan(replica.node_id(), stamp, self.reseal_secrets(replica));
        let mut import = Import { left_out, ..Import::default() };
        // The documents that are copied with their original changes, instead of written again.
        let mut to_copy = Vec::new();
        if self.restores_conflicts() {
            to_copy.extend(self.replica.conflicts().map(|(path, _)| path.clone()));
            edits.retain(|(path, _)| to_copy.binary_search(path).is_err());
        }

        for batch in edits.chunks(DOCUMENTS_PER_BATCH) {
            if import.write(replica, batch, stamp, new_incarnation(), now).is_ok() {
                continue;
            }
            // A batch fails as a whole, so retry each of its documents alone.
            for edit in batch {
                let (path, _) = edit;
                match import.write(replica, slice::from_ref(edit), stamp, new_incarnation(), now) {
                    Ok(()) => {}
                    Err(error) if path.is_reserved() => return Err(error),
                    // A copy consists of the original changes, each of which was within the limits.
                    Err(_) if self.restores_conflicts() => to_copy.push(path.clone()),
                    Err(error) => import.rejected.push((path.clone(), error)),
                }
            }
        }

        let incarnation = new_incarnation();
        for path in to_copy {
            let Some(document) = self.replica.document(&path) else { continue };
            match replica.copy_document(document, incarnation, now) {
                Ok(outputs) => import.outputs.extend(outputs),
                Err(error) => import.rejected.push((path, error)),
            }
        }

        if let Some(edits) = takeover_edits(replica, &Access::of(replica), replica.node_id(), name)
        {
            import.write(replica, &edits, stamp, new_incarnation(), now)?;
        }
        Ok(import)
    }
}

impl Import {
    /// Writes all of `edits` or none, and keeps the outputs.
    fn write(
        &mut self,
        replica: &mut Replica,
        edits: &[(Path, Edit)],
        stamp: &AuditStamp,
        incarnation: u64,
        now: Now,
    ) -> Result<(), WriteError> {
        let (_, outputs) =
            replica.write_all(edits.to_vec(), stamp.actor.clone(), incarnation, now)?;
        self.outputs.extend(outputs);
        Ok(())
    }
}
