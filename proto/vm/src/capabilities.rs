//! What libvirt can run on a host (libvirt's `formatcaps.rst` and `formatdomaincaps.rst`).

use peerage_guest::vm::ByteSize;
use roxmltree::Node;
use serde::{Deserialize, Serialize};

use crate::models::CpuModel;
use crate::xml::{parse, select, value};
use crate::{Result, fail};

/// The abilities of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// Whether x86-64 guests can use KVM.
    pub kvm: bool,
    /// The user and group that run QEMU.
    pub qemu_user: QemuUser,
    /// The newest version of the q35 machine.
    pub machine: String,
    /// All machine types.
    pub machines: Vec<String>,
    /// The CPU models that it can run.
    pub cpus: Vec<String>,
    /// Whether OVMF is installed.
    pub uefi: bool,
    /// Whether swtpm is installed.
    pub tpm: bool,
}

/// The user and group that run QEMU. They are stored as `[uid, gid]`. The default is root.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u32; 2]", into = "[u32; 2]")]
pub struct QemuUser {
    /// The user's ID.
    pub uid: u32,
    /// The group's ID.
    pub gid: u32,
}

impl From<[u32; 2]> for QemuUser {
    fn from([uid, gid]: [u32; 2]) -> Self {
        Self { uid, gid }
    }
}

impl From<QemuUser> for [u32; 2] {
    fn from(user: QemuUser) -> Self {
        [user.uid, user.gid]
    }
}

/// The limits of one VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The most memory.
    pub memory: ByteSize,
    /// The most cores.
    pub cores: u32,
    /// The largest disk.
    pub disk: ByteSize,
}

impl Capabilities {
    /// Parses libvirt's two documents of capabilities. `host_xml` describes the host.
    /// `fetch_domain_xml` asks libvirt what a VM of the type `kvm` or `qemu` (emulated) can have.
    ///
    /// # Errors
    /// QEMU is not installed.
    pub fn parse(
        host_xml: &str,
        fetch_domain_xml: impl FnOnce(&str) -> Result<String>,
    ) -> Result<Self> {
        let host = parse(host_xml)?;
        let arches = select(host.root_element(), "guest/arch");
        let Some(arch) = arches.into_iter().find(|arch| arch.attribute("name") == Some("x86_64"))
        else {
            fail!(
                Refused,
                "libvirt cannot run x86-64 VMs on this host: install the package qemu-system-x86"
            );
        };
        let kvm =
            select(arch, "domain").iter().any(|domain| domain.attribute("type") == Some("kvm"));
        let labels = select(host.root_element(), "host/secmodel/baselabel");
        let qemu_user = labels.into_iter().find_map(parse_user_and_group);
        let machines = select(arch, "machine");

        let xml = fetch_domain_xml(if kvm { "kvm" } else { "qemu" })?;
        let document = parse(&xml)?;
        let domain = document.root_element();
        let mut cpus = usable_cpu_models(domain);
        if kvm {
            cpus.push("host".to_owned());
        }
        cpus.sort();

        Ok(Self {
            kvm,
            qemu_user: qemu_user.unwrap_or_default(),
            machine: value(domain, "machine").unwrap_or("q35").to_owned(),
            machines: machines.iter().filter_map(Node::text).map(str::to_owned).collect(),
            cpus,
            uefi: has_text(domain, "os/enum/value", "efi"),
            tpm: has_text(domain, "devices/tpm/enum/value", "emulator"),
        })
    }

    pub(crate) fn can_run(&self, cpu: &CpuModel) -> bool {
        self.cpus.iter().any(|usable| usable == cpu.as_str())
    }
}

/// Parses a security label of the form `UID:GID`.
fn parse_user_and_group(label: Node<'_, '_>) -> Option<QemuUser> {
    let (user, group) = label.text()?.split_once(':')?;
    Some(QemuUser { uid: user.parse().ok()?, gid: group.parse().ok()? })
}

fn usable_cpu_models(domain: Node<'_, '_>) -> Vec<String> {
    let models = select(domain, "cpu/mode/model");
    let usable = models.iter().filter(|model| model.attribute("usable") == Some("yes"));
    usable.filter_map(Node::text).map(str::to_owned).collect()
}

/// Returns whether any element at `path` has this text.
fn has_text(from: Node<'_, '_>, path: &str, text: &str) -> bool {
    select(from, path).iter().any(|node| node.text() == Some(text))
}
