//! The step of a plan that discards the pending changes of a running VM.
//!
//! Pending changes are not stored. They are the difference between the running domain and the spec,
//! so discarding them means deriving the spec from that domain.

use peerage_guest::vm::HardwareItem;

use super::change::repair_boot_order;
use super::draft::Draft;
use crate::Result;
use crate::domain::Domain;
use crate::models::CpuModel;

impl Draft<'_> {
    pub(super) fn revert(&mut self, running_domain: Option<&Domain>) -> Result<()> {
        let Some(domain) = running_domain else {
            self.warnings.push("the VM is stopped, so it has no pending changes".to_owned());
            return Ok(());
        };
        let changes = domain.differences(&self.spec)?;
        if changes.is_empty() {
            self.warnings.push("the VM's hardware has no pending changes".to_owned());
            return Ok(());
        }

        let configured = self.spec.clone();
        self.spec = domain.running_spec(&configured);
        // A running host-model is a named model with many flags, which must not replace it.
        let keeps_cpu = changes.iter().all(|change| change.item != HardwareItem::Cpu);
        if keeps_cpu && configured.platform.cpu == CpuModel::HostModel {
            let platform = &mut self.spec.platform;
            platform.cpu = CpuModel::HostModel;
            platform.settings.cpu_flags.clone_from(&configured.platform.settings.cpu_flags);
        }
        // Only root can open a port, by adopting a VM.
        let settings = &mut self.spec.platform.settings;
        settings.spice_port = configured.platform.settings.spice_port.filter(|_| settings.spice);
        repair_boot_order(&mut self.spec, &configured);

        for disk in configured.attached_disks().filter(|disk| !domain.uses(disk)) {
            self.warnings.push(format!(
                "{disk} is detached and keeps its data: to delete it, remove it",
                disk = disk.name()
            ));
        }
        for change in domain.differences(&self.spec)? {
            self.warnings.push(format!(
                "the change of {item} cannot be reverted: set its former value again",
                item = change.item
            ));
        }
        Ok(())
    }
}
