//! The checks of `peerage doctor` for failover. A cluster that does not use it gets no finding.

use crate::guests::failover::{FailoverStatus, FailoverVm, LeaseState, WantedState};
use crate::monitor::doctor::Finding;

const CHECK: &str = "failover";
const REMEDY: &str = "`peerage failover status` shows each node's reason";

/// Maximum number of VMs that get a finding.
const VMS_LISTED_MAX: usize = 20;

pub(super) fn check_failover(mut status: FailoverStatus) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(order) = &status.disarmed {
        let message = format!("{} has disarmed failover, so no VM fails over", order.by);
        let remedy = "when the work is done, run `peerage failover arm`";
        findings.push(Finding::warning(CHECK, message, remedy));
        // That finding covers every disarmed VM that has no problem of its own.
        status.vms.retain(|vm| vm.lease != LeaseState::Disarmed || vm.problem.is_some());
    }
    for node in &status.nodes {
        let name = &node.name;
        findings.push(match &node.problem {
            Some(why) => {
                Finding::warning(CHECK, format!("{name} cannot take over VMs: {why}"), REMEDY)
            }
            None => {
                Finding::ok(CHECK, format!("the watchdog of {name}: {}", node.watchdog.as_str()))
            }
        });
    }
    for shortage in &status.shortages {
        let remedy = "add memory, stop or move other guests, or turn failover off for some VMs";
        findings.push(Finding::warning(CHECK, shortage.message(), remedy));
    }

    // The VMs that are not ready come first, so that the limit cuts off the others.
    status.vms.sort_by_key(|vm| vm.is_ready);
    findings.extend(status.vms.iter().take(VMS_LISTED_MAX).map(check_vm));
    findings
}

fn check_vm(vm: &FailoverVm) -> Finding {
    let name = format!("{}/{}", vm.node, vm.name);
    let Some(why) = vm.obstacle() else {
        let nodes = vm.candidates.join(", ");
        return Finding::ok(CHECK, format!("{name} holds its lease, and could move to {nodes}"));
    };
    let is_down = vm.wanted == WantedState::Failed || vm.lease == LeaseState::Expired;
    let finding = if is_down { Finding::failed } else { Finding::warning };
    finding(CHECK, format!("{name}: {why}"), REMEDY)
}
