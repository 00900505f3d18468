//! What libvirt can run on a host (libvirt's `formatcaps.rst` and `formatdomaincaps.rst`).

use std::collections::BTreeSet;

use peerage_guest::vm::ByteSize;
use peerage_guest::vm::hardware::{DisplayModel, Enlightenment};
use roxmltree::Node;
use serde::{Deserialize, Serialize};

use crate::models::{CpuLevel, CpuModel, LEVEL_BASE_MODEL};
use crate::xml::{element, find, parse, select, text, value};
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
    /// The newest version of the i440fx machine.
    pub i440fx: Option<String>,
    /// All machine types.
    pub machines: Vec<String>,
    /// The CPU models that it can run.
    pub cpus: Vec<String>,
    /// Whether OVMF is installed.
    pub uefi: bool,
    /// Whether swtpm is installed.
    pub tpm: bool,
    /// Whether QEMU has SPICE.
    pub spice: bool,
    /// QEMU's graphics cards. Empty if libvirt does not say.
    pub displays: Vec<String>,
    /// The enlightenments that KVM has. Empty if libvirt does not say.
    pub enlightenments: Vec<String>,
    /// The processor, as far as a guest can see it.
    pub processor: Processor,
    /// The `<cpu>` that is closest to the host's, from which libvirt can list its flags.
    pub host_model_xml: Option<String>,
}

/// A host's processor. An empty field is unknown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Processor {
    /// Its vendor, such as `Intel`.
    pub vendor: String,
    /// Its family and model, as in CPUID.
    pub signature: String,
    /// The flags that the host can give to a guest.
    pub flags: BTreeSet<String>,
}

impl Processor {
    /// Returns whether a flag is known to be missing.
    pub(crate) fn lacks(&self, flag: &str) -> bool {
        !self.flags.is_empty() && !self.flags.contains(flag)
    }
}

/// Returns a `<cpu>` that turns these flags off. libvirt refuses it if it does not know them all.
pub fn flag_probe_xml<'f>(flags: impl Iterator<Item = &'f str>) -> String {
    let features = flags.map(|name| element("feature").set("policy", "disable").set("name", name));
    element("cpu").child(element("model").text(LEVEL_BASE_MODEL)).children(features).to_string()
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
        let Some(arch) = find(host.root_element(), "guest/arch", "name", "x86_64") else {
            fail!(
                Refused,
                "libvirt cannot run x86-64 VMs on this host: install the package qemu-system-x86"
            );
        };
        let kvm = find(arch, "domain", "type", "kvm").is_some();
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
        let host_model = find(domain, "cpu/mode", "name", "host-model")
            .filter(|mode| mode.attribute("supported") == Some("yes"));
        if host_model.is_some() {
            cpus.push(CpuModel::HostModel.to_string());
        }
        cpus.sort();

        // Emulation lists only the enlightenments that need no support from KVM.
        let enlightenments =
            if kvm { texts(domain, "features/hyperv/enum/value") } else { Vec::new() };
        let i440fx = machines.iter().find(|machine| machine.text() == Some("pc"));

        Ok(Self {
            kvm,
            qemu_user: qemu_user.unwrap_or_default(),
            machine: value(domain, "machine").unwrap_or("q35").to_owned(),
            i440fx: i440fx.and_then(|alias| text(*alias, "@canonical")),
            machines: machines.iter().filter_map(Node::text).map(str::to_owned).collect(),
            cpus,
            uefi: has_text(domain, "os/enum/value", "efi"),
            tpm: has_text(domain, "devices/tpm/enum/value", "emulator"),
            spice: has_text(domain, "devices/graphics/enum/value", "spice"),
            displays: texts(domain, "devices/video/enum/value"),
            enlightenments,
            processor: parse_processor(host.root_element()),
            host_model_xml: host_model.map(host_model_xml),
        })
    }

    /// Reads the processor's flags from [`host_model_xml`](Self::host_model_xml) as libvirt has
    /// expanded it, and adds the levels of x86-64 that they allow.
    ///
    /// # Errors
    /// It is not well-formed.
    pub fn add_cpu_flags(&mut self, expanded_xml: &str) -> Result<()> {
        let document = parse(expanded_xml)?;
        for feature in select(document.root_element(), "feature") {
            if feature.attribute("policy") == Some("require") {
                self.processor.flags.extend(text(feature, "@name"));
            }
        }
        for level in CpuLevel::ALL {
            if level.flags().all(|flag| self.processor.flags.contains(flag)) {
                self.cpus.push(level.as_str().to_owned());
            }
        }
        Ok(())
    }

    /// Returns the machine types of q35 and i440fx, without the aliases for their newest versions.
    pub fn versioned_machines(&self) -> impl Iterator<Item = &String> {
        self.machines.iter().filter(|machine| machine.starts_with("pc-"))
    }

    /// Returns whether QEMU is 9.0 or later, judged by its machine types. Older versions abort when
    /// an NBD client of a disk with an I/O thread disconnects, as at the end of each backup
    /// (virtnbdbackup 254). QEMU's commit f816310d0c32 has moved that step to the main loop.
    pub fn has_safe_io_threads(&self) -> bool {
        self.machines.iter().filter_map(|name| name.strip_prefix("pc-q35-")).any(|version| {
            // RHEL's machine types carry RHEL's version, and RHEL has QEMU 9 from 9.6 on.
            let (version, minimum) = match version.strip_prefix("rhel") {
                Some(version) => (version, [9, 6]),
                None => (version, [9, 0]),
            };
            let numbers = version.split('.').map_while(|number| number.parse::<u32>().ok());
            numbers.ge(minimum)
        })
    }

    pub(crate) fn newest_machine(&self, is_q35: bool) -> Option<&String> {
        if is_q35 { Some(&self.machine) } else { self.i440fx.as_ref() }
    }

    pub(crate) fn check_uefi(&self) -> Result<()> {
        if !self.uefi {
            fail!(Refused, "this node has no UEFI firmware: install the package ovmf (edk2-ovmf)");
        }
        Ok(())
    }

    pub(crate) fn has_display(&self, model: DisplayModel) -> bool {
        self.displays.is_empty() || self.displays.contains(&model.to_string())
    }

    /// Returns false only if libvirt lists the enlightenments, and lacks this one. Every KVM has
    /// `relaxed`, so a list without it means that libvirt could not find out.
    pub(crate) fn has_enlightenment(&self, enlightenment: Enlightenment) -> bool {
        !self.lists_enlightenment("relaxed")
            || enlightenment_name(enlightenment).is_none_or(|name| self.lists_enlightenment(name))
    }

    fn lists_enlightenment(&self, name: &str) -> bool {
        self.enlightenments.iter().any(|listed| listed == name)
    }

    pub(crate) fn can_run(&self, cpu: &CpuModel) -> bool {
        self.cpus.iter().any(|usable| usable == cpu.as_str())
    }
}

/// Returns the name of an enlightenment's element in `<hyperv>`, if it has one there.
pub(crate) fn enlightenment_name(enlightenment: Enlightenment) -> Option<&'static str> {
    Some(match enlightenment {
        Enlightenment::Time | Enlightenment::StimerDirect => return None,
        Enlightenment::Relaxed => "relaxed",
        Enlightenment::Vapic => "vapic",
        Enlightenment::Spinlocks => "spinlocks",
        Enlightenment::Vpindex => "vpindex",
        Enlightenment::Runtime => "runtime",
        Enlightenment::Synic => "synic",
        Enlightenment::Stimer => "stimer",
        Enlightenment::Reset => "reset",
        Enlightenment::Frequencies => "frequencies",
        Enlightenment::Reenlightenment => "reenlightenment",
        Enlightenment::Tlbflush => "tlbflush",
        Enlightenment::Ipi => "ipi",
        Enlightenment::Evmcs => "evmcs",
        Enlightenment::Avic => "avic",
        Enlightenment::EmsrBitmap => "emsr_bitmap",
        Enlightenment::XmmInput => "xmm_input",
    })
}

fn parse_processor(capabilities: Node<'_, '_>) -> Processor {
    let family = value(capabilities, "host/cpu/signature@family");
    let model = value(capabilities, "host/cpu/signature@model");
    let signature = family.zip(model).map(|(family, model)| format!("{family}/{model}"));
    Processor {
        vendor: text(capabilities, "host/cpu/vendor").unwrap_or_default(),
        signature: signature.unwrap_or_default(),
        flags: BTreeSet::new(),
    }
}

/// Returns the `<mode>` of host-model as a `<cpu>`.
fn host_model_xml(mode: Node<'_, '_>) -> String {
    let features = select(mode, "feature").into_iter().map(|feature| {
        element("feature")
            .set_some("policy", feature.attribute("policy"))
            .set_some("name", feature.attribute("name"))
    });
    element("cpu")
        .children(value(mode, "model").map(|model| element("model").text(model)))
        .children(value(mode, "vendor").map(|vendor| element("vendor").text(vendor)))
        .children(features)
        .to_string()
}

fn texts(from: Node<'_, '_>, path: &str) -> Vec<String> {
    select(from, path).iter().filter_map(Node::text).map(str::to_owned).collect()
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
