//! Restores a backup into a new cluster.

use peerage_cluster::roster::{Roster, is_same_name};
use peerage_crdt::{Document, Edit, Field, Path, SignedChange};
use peerage_model::access::{Access, AuditStamp};
use peerage_model::approval;
use peerage_types::id::NodeId;
use peerage_types::sealing::is_sealed;
use serde_json::Value;

use super::Backup;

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
    /// Returns the backup's settings and permissions as edits for a new cluster whose only member
    /// is this node. This node inherits the permissions of the old member with the same id, or else
    /// with the same name.
    pub fn restore_plan(
        &self,
        me: NodeId,
        name: &str,
        audit_stamp: &AuditStamp,
    ) -> ClusterRestorePlan {
        let to_edit = |(path, document): (&Path, &Document)| {
            let fields = document.fields().map(|(field, value, _)| (field.clone(), value.clone()));
            (path.clone(), Edit { set: fields.collect(), ..Edit::default() })
        };
        let old_member = find_matching_old_member(&self.roster, me, name);
        let takes_place = |node: &NodeId| (Some(*node) == old_member).then_some(me);
        let access = Access::plan_restore(&self.access, &self.roster, takes_place, audit_stamp);
        let records =
            access.edits.into_iter().chain(approval::export_approval_records(&self.replica));
        let edits = self.replica.documents("").map(to_edit).chain(records).collect();
        let lost = self.replica.conflicts().map(|(path, conflicts)| {
            let fields: Vec<&str> = conflicts.iter().map(|c| c.field.as_str()).collect();
            let fields = fields.join(", ");
            format!(
                "{path}: the edits that lost in the conflict about {fields}; its history shows them"
            )
        });
        let is_sealed = |(_, value, _): &(&Field, &Value, &SignedChange)| is_sealed(value);
        let sealed = self.replica.documents("").flat_map(|(path, document)| {
            let secrets = document.fields().filter(is_sealed);
            secrets.map(move |(field, ..)| format!("{path}: the secret {field}; set it again"))
        });
        let lost = lost.chain(sealed);
        ClusterRestorePlan { edits, left_out: access.left_out.into_iter().chain(lost).collect() }
    }
}

fn find_matching_old_member(roster: &Roster, me: NodeId, name: &str) -> Option<NodeId> {
    let by_name = || roster.current().find(|member| is_same_name(&member.name, name));
    roster.member(&me).or_else(by_name).map(|member| member.id)
}
