//! The CPU of a VM: its model, its flags and its topology.

use peerage_guest::vm::OsType;
use peerage_guest::vm::hardware::{CpuFlags, FIRST_REVISION, HardwareSettings};
use roxmltree::Node;

use crate::host::capabilities::Capabilities;
use crate::models::{CpuLevel, CpuModel, LEVEL_BASE_MODEL};
use crate::spec::Platform;
use crate::xml::{select, value};
use crate::{Result, fail_at};

/// The default CPU models, of which the first usable one is taken. They run on Intel and on AMD, so
/// a VM can move between hosts, and they have the x86-64-v2 level that current guests need.
const DEFAULT_CPUS: [&str; 2] = ["Westmere", "Nehalem"];

/// The flags that libvirt's CPU map marks as removed from some models. Versions before 11 turn them
/// off explicitly when a VM starts (`virCPUx86DisableRemovedFeatures`), which is no change.
const REMOVED_FLAGS: [&str; 5] = ["intel-pt", "monitor", "ospke", "osxsave", "pconfig"];

pub(super) fn default_cpu(capabilities: &Capabilities) -> CpuModel {
    for model in DEFAULT_CPUS.map(CpuModel::from) {
        if capabilities.can_run(&model) {
            return model;
        }
    }
    CpuModel::from(LEVEL_BASE_MODEL)
}

/// Returns the flags without those that libvirt turns off by itself.
pub(super) fn without_removed_flags(flags: &CpuFlags) -> CpuFlags {
    let mut flags = flags.clone();
    flags.retain(|name, is_on| is_on || !REMOVED_FLAGS.contains(&name));
    flags
}

impl Platform {
    pub(super) fn set_cpu(&mut self, name: &str, capabilities: &Capabilities) -> Result<()> {
        // Release 0.3 has no levels, and takes their names for the closest model.
        let is_first_revision = self.revision == FIRST_REVISION;
        let model = match name.to_ascii_lowercase().as_str() {
            "x86-64-v2" if is_first_revision => "Nehalem",
            "x86-64-v2-aes" if is_first_revision => "Westmere",
            _ => name,
        };
        if model == "host" && !self.kvm {
            fail_at!("cpu", Invalid, "the CPU model host needs KVM, and this VM is emulated");
        }
        let usable = &capabilities.cpus;
        let Some(model) = usable.iter().find(|cpu| cpu.eq_ignore_ascii_case(model)) else {
            fail_at!(
                "cpu",
                Invalid,
                "this node cannot run the CPU model {name:?}; it can run: {}",
                usable.join(", ")
            );
        };
        self.cpu = model.as_str().into();
        Ok(())
    }

    /// Applies the requested topology. The number of cores has just changed from `old_cores`.
    pub(super) fn set_topology(&mut self, requested: &HardwareSettings, old_cores: u32) {
        let settings = &mut self.settings;
        // A domain without a topology has a socket for each core, which an adoption keeps. Windows
        // would not use more sockets. In any other VM, the owner has chosen them.
        let may_be_adopted = self.revision == FIRST_REVISION && !settings.numa;
        let had_socket_per_core = settings.sockets == old_cores && self.os != OsType::Windows;
        if may_be_adopted && had_socket_per_core && !self.cores.is_multiple_of(settings.sockets) {
            settings.sockets = self.cores;
        }
        settings.sockets = requested.sockets.unwrap_or(settings.sockets);
        settings.threads = requested.threads.unwrap_or(settings.threads);
    }

    /// Returns whether each socket gets the same whole number of cores.
    pub(super) fn has_valid_topology(&self) -> bool {
        let vcpu_multiple = self.settings.sockets.saturating_mul(self.settings.threads);
        vcpu_multiple > 0 && self.cores.is_multiple_of(vcpu_multiple)
    }
}

/// Reads the model and the flags of the `<cpu>` below `root`. A level of x86-64 is recognized by
/// its flags.
pub(super) fn parse_cpu(root: Node<'_, '_>) -> (CpuModel, CpuFlags) {
    let mut flags = CpuFlags::default();
    for feature in select(root, "cpu/feature") {
        let is_on = !matches!(feature.attribute("policy"), Some("disable" | "forbid"));
        // libvirt's schema allows no name that is refused here.
        let _ = flags.set(feature.attribute("name").unwrap_or_default(), is_on);
    }

    let name = match value(root, "cpu@mode") {
        Some("host-passthrough") => return (CpuModel::Host, flags),
        // Under KVM, the two modes are the same (libvirt's `formatdomain.rst`).
        Some("maximum") if root.attribute("type") == Some("kvm") => return (CpuModel::Host, flags),
        Some("maximum") => return (CpuModel::Maximum, flags),
        Some("host-model") => return (CpuModel::HostModel, flags),
        _ => value(root, "cpu/model").unwrap_or(LEVEL_BASE_MODEL),
    };
    let mut levels = CpuLevel::ALL.into_iter();
    let highest = levels.rfind(|level| level.flags().all(|flag| flags.get(flag) == Some(true)));
    if name == LEVEL_BASE_MODEL
        && let Some(level) = highest
    {
        flags.retain(|flag, _| level.flags().all(|of_level| of_level != flag));
        return (CpuModel::Level(level), flags);
    }
    (CpuModel::Named(name.to_owned()), flags)
}
