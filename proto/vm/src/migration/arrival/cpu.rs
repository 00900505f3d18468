//! Compares the processors of the two hosts of a live migration.
//!
//! A running guest has read its CPU's vendor and flags, and crashes if an instruction disappears.
//! Further flags on the target do no harm, and a newer kernel or microcode often brings some.

use peerage_guest::vm::{CheckKind, MigrationCheck};

use crate::host::capabilities::Processor;
use crate::models::CpuModel;

/// Maximum number of missing flags that a message names.
const LISTED_FLAGS_MAX: usize = 8;

/// Returns whether the target is known to have the source's vendor, and each of its flags.
pub(super) fn has_all_flags(source: &Processor, target: &Processor) -> bool {
    !source.flags.is_empty()
        && source.vendor == target.vendor
        && source.flags.is_subset(&target.flags)
}

/// Checks that a running VM with the CPU of its host finds the same processor on the target.
pub(super) fn check_host_cpu(
    cpu: &CpuModel,
    source: &Processor,
    target: &Processor,
) -> MigrationCheck {
    let is_source_known = !source.flags.is_empty() && !source.signature.is_empty();
    if !is_source_known || *cpu != CpuModel::Host {
        let check = CheckKind::Cpu.failed(
            "the VM uses the source's own CPU, whose features the target may lack: migrate it \
             while it is stopped, or give it a named model with `peerage guest set --cpu`",
        );
        return check.for_any_target();
    }

    if source.vendor != target.vendor || source.signature != target.signature {
        return CheckKind::Cpu.failed(
            "the VM uses the source's own CPU, and the target has another model: migrate it while \
             it is stopped, or give it a named model with `peerage guest set --cpu`",
        );
    }
    if !has_all_flags(source, target) {
        let missing = source.flags.difference(&target.flags).take(LISTED_FLAGS_MAX);
        let missing: Vec<String> = missing.map(|flag| format!("{flag:.40}")).collect();
        return CheckKind::Cpu.failed(format!(
            "the VM uses the source's own CPU, and the target lacks its flags {flags}: give both \
             nodes the same kernel, microcode and QEMU, or migrate the VM while it is stopped",
            flags = missing.join(", ")
        ));
    }
    CheckKind::Cpu.ok("the target has the same processor as the source")
}

/// Returns a warning if the vendors differ. Under KVM a guest sees its host's vendor, whatever its
/// CPU model is, and has chosen its instructions for system calls by that.
pub(super) fn check_vendor(source: &Processor, target: &Processor) -> Option<MigrationCheck> {
    let is_known = !source.vendor.is_empty() && !target.vendor.is_empty();
    if !is_known || source.vendor == target.vendor {
        return None;
    }
    let warning = CheckKind::Cpu.warning(format!(
        "the source's processor is from {from:.20} and the target's from {to:.20}, so the running \
         guest may crash: migrate it while it is stopped, or name this target to take the risk",
        from = source.vendor,
        to = target.vendor
    ));
    Some(MigrationCheck { manual_only: true, ..warning })
}
