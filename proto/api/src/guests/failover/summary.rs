//! Combines what the nodes report about failover, and derives the conclusions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{FailoverStatus, FailoverVm, LeaseState, MemoryShortage, WantedState};

impl FailoverStatus {
    /// Adds one node's report. If two nodes report a VM, the later lease record wins. For the same
    /// record, the VM's owner does.
    pub fn merge(&mut self, report: Self) {
        self.nodes.extend(report.nodes);
        for mut vm in report.vms {
            let Some(known) = self.vms.iter_mut().find(|known| known.uuid == vm.uuid) else {
                self.vms.push(vm);
                continue;
            };
            if vm.rank() > known.rank() {
                std::mem::swap(known, &mut vm);
            }
            // `known` is now the winning report, and `vm` the other one.
            known.candidates.append(&mut vm.candidates);
            known.obstacles.append(&mut vm.obstacles);
            if known.problem.is_none() && !known.is_from_owner {
                known.problem = vm.problem;
            }
        }
    }

    /// Sorts the merged reports, and finds out what is ready.
    pub fn conclude(&mut self) {
        self.nodes.sort_by(|a, b| a.name.cmp(&b.name));
        self.vms.sort_by(|a, b| (&a.node, &a.name).cmp(&(&b.node, &b.name)));
        for vm in &mut self.vms {
            vm.candidates.retain(|node| *node != vm.node);
            vm.candidates.sort();
            vm.obstacles.sort_by(|a, b| a.node.cmp(&b.node));
            vm.is_ready = vm.is_from_owner
                && vm.lease == LeaseState::Held
                && vm.problem.is_none()
                && !vm.candidates.is_empty()
                && self.disarmed.is_none();
        }
        let owners: BTreeSet<&str> = self.vms.iter().map(|vm| vm.node.as_str()).collect();
        self.shortages =
            owners.into_iter().filter_map(|node| self.shortage_without(node)).collect();
    }

    /// Places the running VMs of a node on their candidates, the largest first.
    fn shortage_without(&self, failed: &str) -> Option<MemoryShortage> {
        let mut free_bytes = BTreeMap::new();
        for node in &self.nodes {
            free_bytes.extend(node.free_memory.map(|free| (&node.name, free.0)));
        }
        let mut vms: Vec<&FailoverVm> = self.vms.iter().filter(|vm| vm.node == failed).collect();
        vms.retain(|vm| vm.wanted == WantedState::Running);
        vms.sort_by_key(|vm| Reverse(vm.memory));

        let mut unplaced = Vec::new();
        for vm in vms {
            let usable = free_bytes.iter_mut().filter(|(node, _)| vm.candidates.contains(node));
            // A VM without a candidate is reported by itself.
            let Some(most_free) = usable.map(|(_, free)| free).max() else { continue };
            match most_free.checked_sub(vm.memory.0) {
                Some(rest) => *most_free = rest,
                None => unplaced.push(vm.name.clone()),
            }
        }
        if unplaced.is_empty() {
            return None;
        }
        Some(MemoryShortage { node: failed.to_owned(), vms: unplaced })
    }
}

impl FailoverVm {
    /// Returns the key by which reports of one VM are compared. The greater one wins.
    fn rank(&self) -> (u64, bool, bool) {
        (self.sequence, self.is_from_owner, self.lease != LeaseState::Unknown)
    }

    /// Returns why it is not ready.
    pub fn obstacle(&self) -> Option<String> {
        if self.is_ready {
            return None;
        }
        if let Some(problem) = &self.problem {
            return Some(problem.clone());
        }
        let node = &self.node;
        Some(match self.lease {
            LeaseState::Held if !self.is_from_owner => {
                format!("{node} renews its lease, but its agent has not answered")
            }
            LeaseState::Held if self.candidates.is_empty() => {
                "no other node could take it".to_owned()
            }
            LeaseState::Held => "its failover is being disarmed".to_owned(),
            LeaseState::Pending => format!("{node} does not have its lease yet"),
            LeaseState::Disarmed => "it is disarmed, and does not fail over".to_owned(),
            LeaseState::Released if self.wanted != WantedState::Running => {
                format!("{node} has shut down, and the stopped VM stays there")
            }
            LeaseState::Released => {
                format!("{node} has shut down, and the other nodes wait for it")
            }
            LeaseState::Expiring => format!(
                "{node} has stopped renewing its lease, so another node takes it over when that expires"
            ),
            LeaseState::Expired => "its lease has expired, and no node has taken it yet".to_owned(),
            LeaseState::Unknown => "the state of its lease is unknown".to_owned(),
        })
    }
}

impl MemoryShortage {
    /// Describes it in a sentence.
    pub fn message(&self) -> String {
        let node = &self.node;
        format!("if {node} fails, the other nodes lack memory for {}", self.vms.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use peerage_guest::vm::{ByteSize, VmId};

    use super::*;
    use crate::guests::failover::FailoverNode;

    /// Returns a node's report about VMs of `a` with these sizes, in GiB.
    fn report(node: &str, free: u64, sizes: &[u64]) -> FailoverStatus {
        let is_owner = node == "a";
        let vms = sizes.iter().zip(0..).map(|(size, number)| FailoverVm {
            uuid: VmId::from_random(number),
            name: format!("vm{number}"),
            node: "a".to_owned(),
            node_id: String::new(),
            storage: String::new(),
            memory: ByteSize::gib(*size),
            wanted: WantedState::Running,
            lease: LeaseState::Held,
            sequence: 1,
            is_from_owner: is_owner,
            is_ready: false,
            preferred_nodes: Vec::new(),
            candidates: if is_owner { Vec::new() } else { vec![node.to_owned()] },
            obstacles: Vec::new(),
            problem: None,
        });
        let free_memory = Some(ByteSize::gib(free));
        let nodes = vec![FailoverNode { name: node.to_owned(), free_memory, ..Default::default() }];
        FailoverStatus { nodes, vms: vms.collect(), ..FailoverStatus::default() }
    }

    fn combine(reports: impl IntoIterator<Item = FailoverStatus>) -> FailoverStatus {
        let mut status = FailoverStatus::default();
        for report in reports {
            status.merge(report);
        }
        status.conclude();
        status
    }

    #[test]
    fn vm_is_ready_only_if_its_owner_and_a_candidate_have_answered() {
        let is_ready = |nodes: &[&str]| {
            combine(nodes.iter().map(|node| report(node, 8, &[1]))).vms[0].is_ready
        };
        assert!(is_ready(&["a", "b"]) && is_ready(&["b", "a"]));
        assert!(!is_ready(&["a"]) && !is_ready(&["b", "c"]));
    }

    #[test]
    fn later_record_outranks_a_former_owner() {
        let mut later = report("b", 8, &[1]);
        later.vms[0].sequence = 2;
        later.vms[0].node = "c".to_owned();
        let status = combine([report("a", 8, &[1]), later]);
        assert_eq!((status.vms[0].node.as_str(), status.vms[0].is_ready), ("c", false));
    }

    #[test]
    fn vms_that_fit_only_one_by_one_are_a_shortage() {
        let shortages =
            |free| combine(["a", "b", "c"].map(|node| report(node, free, &[2, 4, 3]))).shortages;
        assert_eq!(shortages(5), []);
        assert_eq!(shortages(4)[0].message(), "if a fails, the other nodes lack memory for vm0");
    }
}
