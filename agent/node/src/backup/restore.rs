//! Restores a backup into a new cluster.

use peerage_access_proto::{Access, AuditStamp, approval, succession};
use peerage_backups::jobs::BackupJob;
use peerage_backups::location::PinForm;
use peerage_backups::pin;
use peerage_backups::schedule::{BackupSchedule, SCHEDULE_PATH};
use peerage_crdt::{Document, Edit, Path};
use peerage_inventory::record_keys;
use peerage_settings::system_record;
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

    /// Returns the edits that import this backup into the new cluster of node `me`. The backup's
    /// secrets are replaced by `secrets`. What names a member keeps its ID, until a host takes over.
    pub(super) fn plan(
        &self,
        me: NodeId,
        audit_stamp: &AuditStamp,
        secrets: ResealedSecrets,
    ) -> ClusterRestorePlan {
        let members = self.former_members(me);
        let access = Access::plan_restore(
            &self.access,
            &self.roster,
            |node| members.get(node)?.is_vacant.then_some(*node),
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
        // The schedule's passphrase waits in its record for the schedule to resume.
        let schedule_path = system_record::path(SCHEDULE_PATH);
        if let Some(set) = secrets.values.get(&schedule_path).cloned() {
            edits.push((schedule_path, Edit { set: set.into_iter().collect(), ..Edit::default() }));
        }
        edits.extend(secrets.records);
        edits.extend(members.iter().map(|(id, member)| member.edit(id)));
        edits.extend(self.former_clusters().iter().map(|(id, cluster)| cluster.edit(id)));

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
            // A pin of 0.4 covers the storage's nodes and a secret, and a restore changes both.
            for (storage, pin) in job.pins_mut() {
                pin::convert(pin, storage, &self.replica, PinForm::Current);
            }
            edits.push(job.edit(id));
        }
        edits.extend(succession::restore_edits(&self.replica));
        edits.extend(peerage_firewall::restore_edits(&self.replica));
        edits.extend(
            peerage_network::PortForward::all(&self.replica).iter().map(|forward| forward.edit()),
        );
        let job_notes = jobs.iter().filter(|(_, job)| job.enabled).map(|(id, _)| {
            format!("the backup job {id} is disabled; `peerage guest backup-job set {id} --enable` enables it")
        });

        let mut left_out = access.left_out;
        left_out.extend(conflict_notes);
        left_out.extend(self.missing_secrets());
        left_out.extend(schedule_note.into_iter().chain(job_notes));
        ClusterRestorePlan { edits, left_out }
    }
}

fn edit_setting_all_fields(document: &Document) -> Edit {
    let fields = document.fields().map(|(field, value, _)| (field.clone(), value.clone()));
    Edit { set: fields.collect(), ..Edit::default() }
}
