//! The checks of this node's libvirt VMs, and of the containers that peerage has created.

use peerage_access_proto::{Caller, Privilege};
use peerage_api::guests::health::{VM_HEALTH_HINT, VmProblem, VmProblemKind};
use peerage_api::guests::vms::vm_resource;
use peerage_api::monitor::doctor::{Finding, Level};

use crate::api::Agent;

const CHECK: &str = "vm-health";

impl Agent {
    pub(super) async fn check_vms(&self, caller: &Caller) -> Vec<Finding> {
        let Some(status) = self.vms.check_health().await else { return Vec::new() };
        let visibility = self.visibility_filter(caller);
        let node_id = self.id();

        let mut findings = vec![Finding::ok(CHECK, "no guest has a known problem")];
        for VmProblem { uuid, name, kind, message, remedy } in status.problems {
            let requirement = Privilege::GuestAudit.on(vm_resource(&node_id, &uuid));
            let mut finding = match visibility.authorize(requirement) {
                Ok(()) => Finding::failed(CHECK, format!("{name}: {message}"), remedy),
                Err(_) => Finding::failed(CHECK, kind.summary(), VM_HEALTH_HINT),
            };
            if kind == VmProblemKind::Unknown {
                finding.level = Level::Warning;
            }
            if !findings.contains(&finding) {
                findings.push(finding);
            }
        }

        for (uuid, warnings) in status.warnings {
            let requirement = Privilege::GuestAudit.on(vm_resource(&node_id, &uuid));
            if visibility.authorize(requirement).is_err() {
                continue;
            }
            for warning in warnings {
                findings.push(Finding::warning(CHECK, warning.message, warning.remedy));
            }
        }

        if let Some(why) = status.error {
            findings.push(Finding::warning(
                CHECK,
                format!("the health of the VMs is unknown: {why}"),
                "check the engine, the helper and the storages, and run this again",
            ));
        }
        if let Some(why) = status.shutdown_problem {
            findings.push(Finding::warning(
                "vm-shutdown",
                format!("the VMs may not shut down cleanly with this host: {why}"),
                "run `peerage helper allow vms` there as root; see `peerage guide vm-health`",
            ));
        }
        findings
    }
}
