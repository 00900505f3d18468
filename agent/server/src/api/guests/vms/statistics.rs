//! The handler that lists the statistics of VMs.

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::members::Member;
use peerage_api::guests::statistics::{ListVmStatistics, VmStatistics};

use crate::api::{Agent, List, Serve};

impl Serve<ListVmStatistics> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: ListVmStatistics,
    ) -> ApiResult<List<VmStatistics>> {
        let only = match &request.node {
            Some(node) => Some(self.resolve_node_id(node)?.to_string()),
            None => None,
        };
        let is_asked = |id: &str| only.as_deref().is_none_or(|only| only == id);
        // The counts of guests are gossiped with a delay, so a node that is named is always asked.
        let may_have_vms = |member: &Member| {
            only.is_some() || member.guests.is_some_and(|summary| summary.vms > 0)
        };

        let own = async {
            if is_asked(&self.id()) { self.guests.fetch_vm_statistics().await } else { Vec::new() }
        };
        let forwarded = ListVmStatistics::default();
        let others = self.list_from_members(caller, &forwarded, |member| {
            is_asked(&member.id) && may_have_vms(member)
        });
        let (mut vms, others) = tokio::join!(own, others);

        // A member may report only its own VMs.
        vms.extend(others.into_iter().filter(|(id, vm)| vm.node_id == *id).map(|(_, vm)| vm));
        Ok(List::from_vec(vms))
    }
}
