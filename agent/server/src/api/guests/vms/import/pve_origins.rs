//! The handler that records the identities of Proxmox VE's VMs, for their later import.

use peerage_access_proto::{Caller, ExpectedVm, Privilege};
use peerage_api::guests::import::{PveVm, RECORDED_VMS_MAX, RecordPveVms};
use peerage_api::{ApiResult, Wait};
use peerage_inventory::imports::pve_origins::PveOrigin;
use peerage_inventory::{mac, machine_id_hash};

use crate::api::failure::bad_request;
use crate::api::writes::commit::commit_and_wait;
use crate::api::{Agent, Serve};

/// Proxmox VE allows this many network cards.
const MACS_MAX: usize = 32;

impl Serve<RecordPveVms> for Agent {
    async fn serve(&self, caller: &Caller, request: RecordPveVms) -> ApiResult<()> {
        if request.vms.len() > RECORDED_VMS_MAX {
            return Err(bad_request(format!("a request can have at most {RECORDED_VMS_MAX} VMs")));
        }
        let mut origins: Vec<PveOrigin> = Vec::new();
        let mut expected: Vec<ExpectedVm> = Vec::new();
        let visibility = self.visibility_filter(caller);
        for PveVm { node, pool, vmid, uuid, macs } in request.vms {
            let machine = uuid.and_then(|id| machine_id_hash(id.as_str()));
            let macs = macs.iter().filter_map(|text| mac(text)).take(MACS_MAX).collect();
            // A VM that is on no member is recorded only if its copy should join a pool.
            let Some(node) = node else {
                if let Some(name) = pool {
                    let pool = visibility.find_pool(&name, Privilege::PoolModify)?.id;
                    expected.retain(|other| other.vmid != vmid);
                    expected.push(ExpectedVm { pool, vmid, machine, macs });
                }
                continue;
            };
            let node = self.resolve_node_id(&node)?;
            origins.retain(|other| other.node != node || other.vmid != vmid);
            origins.push(PveOrigin { node, vmid, machine, macs });
        }

        commit_and_wait(&self.node, &visibility, Wait::Local, None, move |replica, _, _| {
            let of_origins = origins.iter().filter_map(|origin| origin.edit(replica));
            Ok(of_origins.chain(expected.iter().flat_map(|vm| vm.edits(replica))).collect())
        })
        .await
        .map(drop)
    }
}
