//! Restores a backup into a new cluster.

use peerage_access_proto::{Access, AuditStamp, approval, succession};
use peerage_backups::jobs::BackupJob;
use peerage_backups::jobs::retarget::retarget_job;
use peerage_backups::schedule::BackupSchedule;
use peerage_cluster::roster::{Roster, is_same_name};
use peerage_crdt::{Document, Edit, Path};
use peerage_inventory::record_keys;
use peerage_settings::documents_with_nodes;
use peerage_types::id::NodeId;
use peerage_types::sealing::is_sealed;

use super::Backup;
use super::secrets::ResealedSecrets;

/// The edits that import a backup into a new cluster.
#[derive(Debug)]
pub struct ClusterRestorePlan {
    /// The edits, one per document.
    pub edits: Vec<(Path, Edit)>,
    /// Messages that describe data that is not restored. Members, invitations and tokens are never
    /// restored and are not listed.
    pub left_out: Vec<String>,
}

impl Backup {
    /// Returns whether a restore keeps the losing edits of conflicts. It does for format 0, where a
    /// restore is the only way to upgrade.
    pub(super) fn restores_conflicts(&self) -> bool {
        self.file.format() == 0
    }

    /// Returns the edits that import this backup into the new cluster of node `me`, called `name`.
    /// The backup's secrets are replaced by `secrets`.
    pub(super) fn plan(
        &self,
        me: NodeId,
        name: &str,
        audit_stamp: &AuditStamp,
        secrets: ResealedSecrets,
    ) -> ClusterRestorePlan {
        let old_member = find_matching_old_member(&self.roster, me, name);
        let access = Access::plan_restore(
            &self.access,
            &self.roster,
            |node| (Some(*node) == old_member).then_some(me),
            audit_stamp,
        );
        // The empty prefix selects all settings, but no system records.
        let mut edits = Vec::from_iter(
            ["", peerage_network::RECORDS, record_keys::RECORDS]
                .into_iter()
                .flat_map(|prefix| self.replica.documents(prefix))
                .map(|(path, document)| (path.clone(), edit_setting_all_fields(document)))
                .chain(access.edits),
        );
        for (path, edit) in &mut edits {
            // A TOTP key that is in conflict is restored as null, and must stay so.
            for (field, value) in edit.set.iter_mut().filter(|(_, value)| is_sealed(value)) {
                if let Some(resealed) = secrets.value(path, field) {
                    value.clone_from(resealed);
                }
            }
        }
        edits.extend(approval::export_approval_records(&self.replica, |path, field| {
            secrets.value(path, field).cloned()
        }));
        edits.extend(secrets.records);

        let conflicts = self.replica.conflicts().filter(|_| !self.restores_conflicts());
        let conflict_notes = conflicts.map(|(path, conflicts)| {
            let fields: Vec<&str> = conflicts.iter().map(|c| c.field.as_str()).collect();
            let fields = fields.join(", ");
            format!(
                "{path}: the conflicting values of {fields} that were not chosen; they are in its \
                 history"
            )
        });
        // A trial restore must not begin to write to the storage of the real cluster.
        let schedule_note = BackupSchedule::of(&self.replica).map(|schedule| {
            format!(
                "the schedule of backups to {}; `peerage backup-schedule set` sets it again",
                schedule.storage
            )
        });

        // For the same reason, backup jobs are restored as disabled.
        let jobs = BackupJob::all(&self.replica);
        for (id, job) in &jobs {
            let mut job = BackupJob { enabled: false, requested_ms: 0, ..job.clone() };
            if let Some(old) = old_member {
                job = retarget_job(job, &old.to_string(), &me.to_string());
                job = retarget_job(job, &self.roster.name_of(&old), name);
            }
            edits.push(job.edit(id));
        }
        edits.extend(succession::restore_edits(&self.replica, &self.access, old_member, me));
        let job_notes = jobs.iter().filter(|(_, job)| job.enabled).map(|(id, _)| {
            format!("the backup job {id} is disabled; `peerage guest backup-job set {id} --enable` enables it")
        });

        // The other hosts get new IDs, or have yet to join.
        let with_other_nodes = documents_with_nodes(&self.replica)
            .filter(|(_, nodes)| nodes.iter().any(|node| *node != me));
        let node_notes = with_other_nodes.map(|(path, nodes)| {
            let names = Vec::from_iter(nodes.iter().map(|node| self.roster.name_of(node))).join(",");
            format!("the nodes of {path}; when they have joined, run `peerage settings set {path} nodes={names}`")
        });

        let mut left_out = access.left_out;
        left_out.extend(conflict_notes);
        left_out.extend(self.missing_secrets());
        left_out.extend(schedule_note.into_iter().chain(job_notes).chain(node_notes));
        ClusterRestorePlan { edits, left_out }
    }
}

fn edit_setting_all_fields(document: &Document) -> Edit {
    let fields = document.fields().map(|(field, value, _)| (field.clone(), value.clone()));
    Edit { set: fields.collect(), ..Edit::default() }
}

/// Returns the backup's member that this node takes the place of: the one with its ID, or else the
/// current one with its name.
fn find_matching_old_member(roster: &Roster, me: NodeId, name: &str) -> Option<NodeId> {
    let member = roster
        .member(&me)
        .or_else(|| roster.current().find(|member| is_same_name(&member.name, name)))?;
    Some(member.id)
}
