//! Finds what a removed VM has left under a UUID, which an import with that UUID would get.

use peerage_api::ApiResult;
use peerage_api::guests::backups::ListVmBackups;
use peerage_backups::jobs::BackupRecord;
use peerage_guest::vm::VmId;
use peerage_inventory::Engine;

use crate::api::Agent;
use crate::api::failure::{read_replica, require_membership};
use crate::api::guests::images::node_as_caller;

/// Whether there are grants, a pool, tags or backups under a UUID. A deny rule gives nobody
/// anything, so it does not count.
#[derive(Clone, Copy)]
pub(super) enum Leftovers {
    None,
    Found,
    /// A node or a storage for backups does not answer.
    Unknown,
}

impl Agent {
    pub(super) async fn find_leftovers(&self, id: &VmId) -> ApiResult<Leftovers> {
        if self.has_records_of(id).await? {
            return Ok(Leftovers::Found);
        }

        // The caller may not see the backups, and must not get them for that very reason.
        let search = ListVmBackups { vm: Some(id.to_string()), ..ListVmBackups::default() };
        Ok(match self.search_backups(&node_as_caller(), search).await {
            Ok(list) if !list.backups.is_empty() => Leftovers::Found,
            Ok(list) if list.problems.is_empty() => Leftovers::None,
            _ => Leftovers::Unknown,
        })
    }

    async fn has_records_of(&self, id: &VmId) -> ApiResult<bool> {
        let membership = require_membership(&self.node)?;
        let access = membership.replica.views().borrow().access.clone();
        let suffix = format!("/guests/{}/{id}", Engine::Libvirt);
        if access.grants().any(|grant| !grant.forbid && grant.place.as_str().ends_with(&suffix)) {
            return Ok(true);
        }

        let mut nodes = access.pools().nodes_with(Engine::Libvirt, id.as_str());
        if nodes.any(|node| access.pools_of(node, Engine::Libvirt, id.as_str()).sure.is_some()) {
            return Ok(true);
        }

        let labels = membership.labels();
        for member in membership.roster().all() {
            if !labels.tags_of_guest(&member.id, Engine::Libvirt, id.as_str()).is_empty() {
                return Ok(true);
            }
        }

        let uuid = id.to_string();
        read_replica(&membership, move |replica| {
            BackupRecord::of(replica, &uuid) != BackupRecord::default()
        })
        .await
    }
}
