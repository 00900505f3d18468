//! The handler that lists the statistics of VMs.

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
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
        let includes_self = only.as_ref().is_none_or(|only| *only == self.id());

        let local = async {
            if includes_self { self.guests.fetch_vm_statistics().await } else { Vec::new() }
        };
        let forwarded = ListVmStatistics::default();
        let others = self.list_from_members(caller, &forwarded, |member| match &only {
            // The counts of guests are gossiped with a delay, so a named node is always asked.
            Some(only) => *only == member.id,
            None => member.guests.is_some_and(|summary| summary.vms > 0),
        });
        let (mut vms, others) = tokio::join!(local, others);

        // A member may report only its own VMs.
        vms.extend(others.into_iter().filter(|(id, vm)| vm.node_id == *id).map(|(_, vm)| vm));
        Ok(List::from_vec(vms))
    }
}
