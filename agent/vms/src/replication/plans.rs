//! Reads how each guest of this node is replicated.

use peerage_api::guests::backups::JobFilter;
use peerage_backups::replication::{ReplicationJob, ReplicationPolicy, home_of};
use peerage_guest::vm::VmId;
use peerage_inventory::vm_index;
use peerage_node::membership::Membership;
use peerage_node::replica::WriteFailure;
use peerage_types::id::NodeId;

use crate::Vms;
use crate::backups::{LocalVm, is_test_copy};
use crate::snapshots::vm_id;

/// How one guest of this node is replicated, if at all.
pub(crate) struct Plan {
    pub(super) vm: VmId,
    pub(super) name: String,
    pub(super) is_migrating: bool,
    /// The job whose policy it has.
    pub(super) job: Option<String>,
    pub(super) policy: Option<ReplicationPolicy>,
    pub(super) home: Option<NodeId>,
    /// The nodes that have a replica of it.
    pub(crate) holders: Vec<NodeId>,
    /// The members that have a stale original of it.
    pub(super) diverged_on: Vec<NodeId>,
}

/// The rounds of one guest to one node.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct RoundOrder {
    pub(crate) vm: VmId,
    pub(crate) target: NodeId,
    pub(crate) every_s: u32,
    pub(crate) storage: Option<String>,
    /// In KiB/s.
    pub(crate) bwlimit: Option<u64>,
}

impl Plan {
    /// Returns the nodes that should have a replica while `owner` has the guest.
    pub(super) fn targets(&self, owner: NodeId) -> Vec<NodeId> {
        self.policy.as_ref().map(|policy| policy.targets(owner, self.home)).unwrap_or_default()
    }

    /// Returns the rounds that `owner` runs.
    pub(crate) fn orders(&self, owner: NodeId) -> Vec<RoundOrder> {
        let Some(ReplicationPolicy { nodes, every_s, storage, bwlimit }) = &self.policy else {
            return Vec::new();
        };
        let mut orders = Vec::new();
        for target in self.targets(owner) {
            // The storage was chosen for the policy's nodes. The guest's home keeps its own.
            let storage = storage.clone().filter(|_| nodes.contains(&target));
            orders.push(RoundOrder {
                vm: self.vm.clone(),
                target,
                every_s: *every_s,
                storage,
                bwlimit: *bwlimit,
            });
        }
        orders
    }
}

impl Vms {
    /// Returns a plan for each guest of this node, except for stale originals.
    pub(super) async fn read_plans(
        &self,
        membership: &Membership,
    ) -> Result<Vec<Plan>, WriteFailure> {
        let inventory = self.0.guests.inventory();
        let mut guests = Vec::new();
        for guest in inventory.guests.iter().filter(|guest| !is_test_copy(&guest.id, &guest.name)) {
            if let Some(vm) = vm_id(guest) {
                guests.push((vm, guest.clone()));
            }
        }

        let me = membership.me;
        let roster = membership.roster();
        let read = membership.replica.read(move |replica| {
            let mut plans = Vec::new();
            for (vm, guest) in guests {
                let uuid = vm.as_str();
                let mut diverged_on = vm_index::stale_nodes_of(replica, uuid);
                if diverged_on.contains(&me) {
                    continue;
                }
                diverged_on.retain(|node| roster.is_current(node));
                let plan = Plan {
                    name: guest.name.clone(),
                    is_migrating: guest.is_migrating(),
                    job: None,
                    policy: ReplicationPolicy::of_guest(replica, uuid),
                    home: home_of(replica, uuid),
                    holders: vm_index::replica_nodes_of(replica, uuid),
                    diverged_on,
                    vm,
                };
                plans.push((plan, guest));
            }
            (ReplicationJob::all(replica), plans)
        });
        let (jobs, mut plans) = read.await?;

        for (id, job) in jobs {
            let Ok(filter) = JobFilter::parse(&job.target, &job.exclude) else { continue };
            for (plan, guest) in &mut plans {
                // A job for the guests of one node keeps a guest that has moved to its replica.
                let nodes = [Some(me), plan.home.filter(|_| job.policy.nodes.contains(&me))];
                let mut subjects =
                    nodes.into_iter().flatten().map(|node| LocalVm { guest, membership, node });
                if plan.policy.is_none() && subjects.any(|subject| filter.matches(&subject)) {
                    plan.job = Some(id.clone());
                    plan.policy = Some(job.policy.clone());
                }
            }
        }
        Ok(plans.into_iter().map(|(plan, _)| plan).collect())
    }

    /// Returns the plan of one guest of this node.
    pub(crate) async fn replication_plan(&self, membership: &Membership, vm: &str) -> Option<Plan> {
        self.read_plans(membership).await.ok()?.into_iter().find(|plan| plan.vm.as_str() == vm)
    }
}
