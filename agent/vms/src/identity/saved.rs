//! The identity in the backup of a guest, which its node signs.
//!
//! Whoever can write to a storage can forge a manifest. So permissions come back only under the
//! signature of a node of this cluster, or of one that this cluster was restored from.

use data_encoding::HEXLOWER;
use peerage_access_proto::SavedRule;
use peerage_api::ApiError;
use peerage_backups::jobs::BackupRecord;
use peerage_backups::lineage::{FormerCluster, FormerMember};
use peerage_firewall::{Rule, Scope, untrusted_rules};
use peerage_guest::vm::{SignedIdentity, VmBackup, VmId};
use peerage_types::id::{NodeId, PoolId};
use peerage_types::identity::Domain;
use serde::{Deserialize, Serialize};

use super::guest_key;
use crate::Vms;
use crate::worker::{read_error, unexpected_outcome};

/// What the cluster knew of a guest when it was backed up. Its JSON is a stored format.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedIdentity {
    uuid: String,
    cluster: String,
    /// The name of its node.
    pub node: String,
    /// Its tags.
    pub tags: Vec<String>,
    /// The ID and the name of its pool.
    pub pool: Option<(PoolId, String)>,
    /// The grants and deny rules on it.
    pub rules: Vec<SavedRule>,
    /// The IDs of its backup jobs.
    pub jobs: Vec<String>,
    /// The rules of its firewall.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub firewall: Vec<Rule>,
    /// Its VMID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vmid: Option<u32>,
}

/// Who has signed a [`SavedIdentity`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provenance {
    /// This node, which is or was a member of this cluster.
    Member(NodeId),
    /// A node of a cluster that this one was restored from.
    FormerCluster,
    /// Nobody whom this cluster trusts.
    Untrusted,
}

impl Vms {
    /// Returns the identity for a new backup of a guest of this node.
    ///
    /// # Errors
    /// The guest is a stale original, whose old data must not follow the backups of the restored guest.
    pub(crate) async fn sign_identity(
        &self,
        id: &VmId,
    ) -> Result<Option<SignedIdentity>, ApiError> {
        self.check_not_stale(id)?;
        let Some(membership) = self.0.node.membership() else { return Ok(None) };
        let me = membership.me;
        let uuid = id.to_string();
        let record = membership.replica.read(move |replica| {
            (BackupRecord::of(replica, &uuid), Scope::Guest(uuid).read(replica))
        });
        let (record, firewall) = record.await.map_err(read_error)?;

        let guest = guest_key(id);
        let access = membership.replica.views().borrow().access.clone();
        let hosts = access.pve_hosts().hosts_of(&me, guest.engine, &guest.key);
        let pool = access.pools_of(me, guest.engine, &guest.key).sure;
        let saved = SavedIdentity {
            uuid: id.to_string(),
            cluster: membership.datacenter.to_string(),
            node: self.0.node.name(),
            tags: membership.labels().tags_across(&hosts, guest.engine, &guest.key),
            pool: pool.map(|pool| (pool, access.pools().name_of(&pool))),
            rules: SavedRule::all_on(&access, me, &guest),
            jobs: record.runs.into_keys().collect(),
            firewall,
            vmid: self.vmids().get(id.as_str()).map(|assignment| assignment.vmid),
        };

        let body = serde_json::to_string(&saved).map_err(|_| unexpected_outcome())?;
        let signature = self.0.node.key().sign(Domain::GuestBackup, body.as_bytes());
        Ok(Some(SignedIdentity {
            signer: me.to_string(),
            body,
            signature: HEXLOWER.encode(&signature),
        }))
    }

    /// Returns the identity in a backup. Of an untrusted one, it returns only the tags, the VMID and the
    /// firewall rules that any user could write.
    ///
    /// # Errors
    /// The replica cannot be read.
    pub async fn open_identity(
        &self,
        backup: &VmBackup,
    ) -> Result<(SavedIdentity, Provenance), ApiError> {
        let mut untrusted = SavedIdentity::default();
        if let Some(signed) = &backup.identity
            && let Ok(saved) = serde_json::from_str::<SavedIdentity>(&signed.body)
            && saved.uuid == backup.id.uuid.as_str()
        {
            match self.provenance_of(signed, saved.cluster.clone()).await? {
                Provenance::Untrusted => {
                    untrusted.tags = saved.tags;
                    untrusted.vmid = saved.vmid;
                    untrusted.firewall = untrusted_rules(saved.firewall);
                }
                trusted => return Ok((saved, trusted)),
            }
        }
        Ok((untrusted, Provenance::Untrusted))
    }

    /// The cluster counts too, because a host can keep its key when it founds or joins another.
    async fn provenance_of(
        &self,
        signed: &SignedIdentity,
        cluster: String,
    ) -> Result<Provenance, ApiError> {
        let (Some(membership), Some(signer)) = (self.0.node.membership(), verified_signer(signed))
        else {
            return Ok(Provenance::Untrusted);
        };
        if cluster == membership.datacenter.to_string()
            && membership.roster().member(&signer).is_some()
        {
            return Ok(Provenance::Member(signer));
        }

        let is_former = membership.replica.read(move |replica| {
            FormerCluster::all(replica).contains_key(&cluster)
                && FormerMember::of(replica, &signer).is_some()
        });
        if is_former.await.map_err(read_error)? {
            Ok(Provenance::FormerCluster)
        } else {
            Ok(Provenance::Untrusted)
        }
    }
}

fn verified_signer(signed: &SignedIdentity) -> Option<NodeId> {
    let signer: NodeId = signed.signer.parse().ok()?;
    let signature = HEXLOWER.decode(signed.signature.as_bytes()).ok()?.try_into().ok()?;
    signer.verify(Domain::GuestBackup, signed.body.as_bytes(), &signature).ok()?;
    Some(signer)
}
