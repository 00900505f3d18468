//! What the worker needs of the host besides libvirt and the storages. It is a trait so that a test
//! needs no root, and touches no system directory.

pub(crate) mod bridges;
pub(crate) mod device_labels;
pub(crate) mod guest_ports;
pub(crate) mod hook_script;
pub(crate) mod incus;
pub(crate) mod memory;
pub(crate) mod native_io;
pub(crate) mod open_files;
pub(crate) mod secure_boot;
pub(crate) mod selinux;
pub(crate) mod start_marks;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use peerage_guest::vm::VmId;
use peerage_vm::container::{Card, ContainerSpec};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use rustix::process::{Pid, Signal, kill_process};

use self::bridges::{HostBridge, list_bridges};
use self::incus::{IncusApi, LocalIncus};
use crate::error::AtPath as _;
use crate::state::StateDir;
use crate::{firewall, libvirt};

/// The directory of UEFI variables, where the security policies of distributions expect them.
const NVRAM_DIR: &str = "/var/lib/libvirt/qemu/nvram";

/// Where libvirt keeps the state of TPMs (its `qemu_tpm.c`).
const TPM_DIR: &str = "/var/lib/libvirt/swtpm";

/// Where libvirt's AppArmor profile lets QEMU use sockets.
const RUNTIME_DIR: &str = "/run/libvirt";

pub(crate) trait HostSystem {
    /// Makes libvirt run the hook at each start of a VM.
    fn install_hook(&self, state: &StateDir) -> Result<()>;

    /// Loads the firewall for the ports that a VM has now.
    fn filter_vm(&self, state: &StateDir, spec: &VmSpec) -> Result<()>;

    /// Loads the firewall for the cards that a container is about to get, and for those `leaving`.
    fn filter_container(
        &self,
        state: &StateDir,
        spec: &ContainerSpec,
        leaving: &[Card],
    ) -> Result<()>;

    /// Returns the directory that has the host's `proc`, `sys`, `etc` and `usr`.
    fn root(&self) -> &Path;

    /// Returns the text of proc_pid_mountinfo(5), which is empty if it cannot be read.
    fn mount_table(&self) -> String {
        let table = fs::read(self.root().join("proc/self/mountinfo")).unwrap_or_default();
        String::from_utf8_lossy(&table).into_owned()
    }

    /// Returns the directory for the UEFI variables of new VMs.
    fn nvram_dir(&self) -> &str;

    /// Returns the directory that has a subdirectory for each TPM's state.
    fn tpm_dir(&self) -> &str;

    /// Returns the directory that has a subdirectory for the sockets of each migration.
    fn runtime_dir(&self) -> &str;

    /// Returns the process of a running domain.
    fn qemu_pid(&self, name: &str) -> Option<Pid>;

    /// Like [`qemu_pid`](Self::qemu_pid), for a caller that does not know the domain's name.
    fn qemu_pid_of(&self, id: &VmId) -> Option<Pid> {
        find_qemu(id)
    }

    /// Stops a domain's QEMU with SIGSTOP, without libvirt. Returns whether the domain has one.
    fn freeze_qemu(&self, id: &VmId) -> Result<bool>;

    /// Continues a domain's QEMU with SIGCONT, if it has one.
    fn thaw_qemu(&self, id: &VmId) -> Result<()>;

    /// Prepares a connection to Incus or LXD.
    fn incus(&self) -> Result<Box<dyn IncusApi>>;

    fn bridges(&self) -> Result<Vec<HostBridge>>;

    fn find_bridge(&self, name: &str) -> Result<HostBridge> {
        match self.bridges()?.into_iter().find(|bridge| bridge.name == name) {
            Some(bridge) => Ok(bridge),
            None => fail!(
                Refused,
                "the bridge {name:?} does not exist on this node: see `peerage network list`"
            ),
        }
    }
}

/// The host on which this process runs.
pub(crate) struct LocalSystem;

impl HostSystem for LocalSystem {
    fn install_hook(&self, state: &StateDir) -> Result<()> {
        hook_script::install(state)
    }

    fn filter_vm(&self, state: &StateDir, spec: &VmSpec) -> Result<()> {
        firewall::connect_vm(state, spec)
    }

    fn filter_container(
        &self,
        state: &StateDir,
        spec: &ContainerSpec,
        leaving: &[Card],
    ) -> Result<()> {
        firewall::connect_container(state, spec, leaving)
    }

    fn root(&self) -> &Path {
        Path::new("/")
    }

    fn nvram_dir(&self) -> &str {
        NVRAM_DIR
    }

    fn tpm_dir(&self) -> &str {
        TPM_DIR
    }

    fn runtime_dir(&self) -> &str {
        RUNTIME_DIR
    }

    fn qemu_pid(&self, name: &str) -> Option<Pid> {
        libvirt::qemu_pid(name)
    }

    fn freeze_qemu(&self, id: &VmId) -> Result<bool> {
        let Some(pid) = find_qemu(id) else { return Ok(false) };
        kill_process(pid, Signal::STOP).at("QEMU")?;
        Ok(true)
    }

    fn thaw_qemu(&self, id: &VmId) -> Result<()> {
        let Some(pid) = find_qemu(id) else { return Ok(()) };
        kill_process(pid, Signal::CONT).at("QEMU")?;
        Ok(())
    }

    fn incus(&self) -> Result<Box<dyn IncusApi>> {
        Ok(Box::new(LocalIncus::new()?))
    }

    fn bridges(&self) -> Result<Vec<HostBridge>> {
        list_bridges()
    }
}

fn find_qemu(id: &VmId) -> Option<Pid> {
    list_qemus().find(|(other, _)| other == id).map(|(_, pid)| pid)
}

/// Returns the domains that have a QEMU, without asking libvirt.
pub(crate) fn running_vms() -> BTreeSet<VmId> {
    list_qemus().map(|(id, _)| id).collect()
}

/// Lists the processes in libvirt's PID files by their `-uuid`, since a domain can be renamed.
fn list_qemus() -> impl Iterator<Item = (VmId, Pid)> {
    let entries = fs::read_dir(libvirt::QEMU_RUNTIME_DIR).into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let path = entry.path();
        if path.extension()? != "pid" {
            return None;
        }
        let pid = libvirt::read_pid_file(path)?;
        let uuid = read_qemu_uuid(Path::new(&format!("/proc/{}", pid.as_raw_nonzero())))?;
        Some((uuid.parse().ok()?, pid))
    })
}

/// Returns whether libvirt's status files show a process as the QEMU of a domain other than `id`.
pub(crate) fn is_qemu_of_another(pid: Pid, id: &VmId) -> bool {
    let pid_attribute = format!(" pid='{}'", pid.as_raw_nonzero());
    let entries = fs::read_dir(libvirt::QEMU_RUNTIME_DIR).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "xml")).any(|path| {
        let xml = fs::read_to_string(path).unwrap_or_default();
        let root = xml.lines().find(|line| line.starts_with("<domstatus "));
        let has_pid = root.is_some_and(|line| line.contains(&pid_attribute));
        has_pid && xml.contains("<uuid>") && !xml.contains(&format!("<uuid>{id}</uuid>"))
    })
}

/// Returns the UUID of the VM that the process with this directory in `/proc` runs.
pub(crate) fn read_qemu_uuid(process_dir: &Path) -> Option<String> {
    let command_line = fs::read(process_dir.join("cmdline")).ok()?;
    let mut arguments = command_line.split(|byte| *byte == 0);
    arguments.find(|argument| *argument == b"-uuid")?;
    Some(String::from_utf8_lossy(arguments.next()?).into_owned())
}
