//! The warnings for whoever turns a VM's failover on: what else it puts at risk, and whether any
//! node could take the VM.

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::guests::replication::GetReplication;
use peerage_api::guests::vms::VmDetails;
use peerage_inventory::{Engine, Guest};
use peerage_types::id::NodeId;

use crate::api::{Agent, Serve as _};

/// Maximum number of guests that a warning names.
const NAMES_MAX: usize = 12;

impl Agent {
    /// Returns the warnings for the plan of a VM of this node.
    pub(crate) async fn failover_warnings(
        &self,
        caller: &Caller,
        plan: &VmDetails,
    ) -> ApiResult<Vec<String>> {
        let Some(disk_storage) = plan.disks.first().and_then(|disk| disk.storage.as_deref()) else {
            return Ok(Vec::new());
        };
        // Nodes take part on the storage that has the lease, and fencing unmounts only that one.
        let context = self.vms.failover_context().await?;
        let described = context.storages.iter().find(|storage| storage.id == disk_storage);
        let storage = described.and_then(|storage| storage.lease_storage()).unwrap_or(disk_storage);
        let from_replica = plan.failover.as_ref().and_then(|policy| policy.replica.as_ref());
        let storage = from_replica.map_or(storage, |replica| &replica.lease_storage);
        let mut warnings = self.bystander_warnings(caller, plan, storage).await?;
        if let Some(replica) = from_replica {
            warnings.push(self.replica_warning(caller, plan, replica.max_age_s).await?);
        }

        let Some(membership) = self.node.membership() else { return Ok(warnings) };
        let records = self.vms.failover_records().await?;
        let takes_part =
            |node: &NodeId| records.nodes.get(node).is_some_and(|ids| ids.contains(storage));
        let roster = membership.roster();
        if !roster.others(membership.me).any(|node| takes_part(&node)) {
            warnings.push(format!(
                "no other node takes part in failover on {storage} yet: run `peerage helper allow \
                 failover` there as root"
            ));
        }
        for id in plan.failover.iter().flat_map(|policy| &policy.preferred_nodes) {
            let Ok(node) = id.parse::<NodeId>() else { continue };
            let name = roster.name_of(&node);
            if node != membership.me && !takes_part(&node) {
                warnings.push(format!(
                    "{name} takes no part in failover on {storage}, and cannot take the VM"
                ));
            }
        }
        Ok(warnings)
    }

    /// Says what a failover from a replica loses, or why the VM cannot have one yet.
    async fn replica_warning(
        &self,
        caller: &Caller,
        plan: &VmDetails,
        max_age_s: u32,
    ) -> ApiResult<String> {
        let name = &plan.name;
        let replication =
            self.serve(caller, GetReplication { uuid: Some(plan.id.clone()) }).await?;
        Ok(match replication.guests.first() {
            None => format!(
                "{name} cannot fail over until it has a replica: run `peerage guest replicate {name} --to NODE`"
            ),
            Some(guest) if guest.every_s >= max_age_s => format!(
                "{name} is replicated only every {} s, so its replica is often too old for a failover",
                guest.every_s
            ),
            Some(_) => format!(
                "a failover loses up to {max_age_s} s of what {name} has written, and its snapshots"
            ),
        })
    }

    /// Names the running guests without failover that the fencing of this node would hit.
    async fn bystander_warnings(
        &self,
        caller: &Caller,
        plan: &VmDetails,
        storage: &str,
    ) -> ApiResult<Vec<String>> {
        let reports = self.vms.failover_reports();
        let mut protected = vec![&plan.id];
        protected.extend(reports.values().flat_map(|report| &report.vms).map(|vm| &vm.id));
        let inventory = self.guests.inventory();
        let mut bystanders: Vec<&Guest> = inventory.guests.iter().collect();
        bystanders.retain(|guest| {
            let is_protected = guest.engine == Engine::Libvirt
                && protected.iter().any(|id| guest.id == id.as_str());
            !guest.state.is_off() && !is_protected
        });

        let node = self.node.name();
        let mut warnings = Vec::new();
        let usage = self.node_usage(caller, &self.id()).await?;
        let mut on_storage = bystanders.clone();
        on_storage.retain(|guest| {
            let vm =
                usage.iter().find(|vm| vm.id.as_ref().is_some_and(|id| guest.id == id.as_str()));
            vm.is_some_and(|vm| {
                vm.volumes.iter().any(|volume| volume.storage.as_deref() == Some(storage))
            })
        });
        if !on_storage.is_empty() {
            warnings.push(format!(
                "the same outage makes {node} fail the pending I/O of {}: keep VMs without \
                 failover on another share",
                self.list_guests(caller, &on_storage)
            ));
        }
        let reset = format!("if {node} then cannot stop the VM, its watchdog resets it");
        if bystanders.is_empty() {
            warnings.push(reset);
        } else {
            warnings
                .push(format!("{reset}, together with {}", self.list_guests(caller, &bystanders)));
        }
        Ok(warnings)
    }

    /// Names the first guests that the caller may see, and counts the rest.
    fn list_guests(&self, caller: &Caller, guests: &[&Guest]) -> String {
        let visibility = self.visibility_filter(caller);
        let node = &self.id();
        let mut names = Vec::new();
        for guest in guests {
            if names.len() < NAMES_MAX
                && visibility.may_audit_guest(node, guest.engine, guest.key())
            {
                names.push(guest.name.clone());
            }
        }
        match guests.len() - names.len() {
            0 => {}
            1 => names.push("1 other guest".to_owned()),
            rest => names.push(format!("{rest} other guests")),
        }
        names.join(", ")
    }
}
