//! Finds what a spec cannot express in a domain's definition, and would therefore discard.
//!
//! peerage rebuilds a VM's libvirt XML from its spec. An *obstacle* is a part of the XML that would
//! be lost that way, such as a shared directory in a VM that peerage is asked to adopt. The
//! tables list what is accepted, as comma-separated words.

use peerage_guest::vm::hardware::{HyperV, SMBIOS_STRINGS, Smbios};
use roxmltree::Node;

use crate::metadata::{ForeignMetadata, is_own_mark};
use crate::models::DiskBus;
use crate::rbd;
use crate::render::{Q35_MEMORY_IN_40_BITS, SEED_ALIAS};
use crate::spec::CDS_MAX;
use crate::xml::{exists, find, has, parse_at, select, value};

/// The children that an element may have. An element that is not listed may have no children.
const CHILDREN: &[(&str, &str)] = &[
    (
        "domain",
        "name,uuid,genid,title,description,metadata,memory,currentMemory,vcpu,iothreads,resource,\
         sysinfo,os,features,cpu,clock,on_poweroff,on_reboot,on_crash,pm,devices,seclabel,\
         override",
    ),
    ("metadata", "template,passthrough"),
    ("override", "device"),
    ("device", "frontend"),
    ("frontend", "property"),
    ("sysinfo", "bios,system,baseBoard,chassis"),
    ("bios", "entry"),
    ("system", "entry"),
    ("baseBoard", "entry"),
    ("chassis", "entry"),
    ("os", "type,firmware,loader,nvram,boot,bootmenu,smbios"),
    ("features", "acpi,apic,pae,vmport,smm,hyperv,kvm"),
    (
        "hyperv",
        "relaxed,vapic,spinlocks,vpindex,runtime,synic,stimer,reset,vendor_id,frequencies,\
         reenlightenment,tlbflush,ipi,evmcs,avic,emsr_bitmap,xmm_input",
    ),
    ("stimer", "direct"),
    ("kvm", "hidden"),
    ("cpu", "model,vendor,topology,feature,numa,maxphysaddr"),
    ("numa", "cell"),
    (
        "devices",
        "emulator,disk,controller,interface,serial,console,channel,input,tpm,graphics,sound,audio,\
         video,redirdev,hostdev,watchdog,memballoon,rng",
    ),
    ("disk", "driver,source,backingStore,target,readonly,serial,boot,alias,address"),
    ("driver", "metadata_cache"),
    ("backingStore", "format,source,backingStore"),
    ("source", "seclabel"),
    ("interface", "mac,source,model,driver,mtu,boot,alias,address"),
    ("tpm", "backend,alias"),
    ("backend", "profile"),
];

/// The elements whose children are not checked. peerage replaces them with its own defaults, and
/// an adoption lists the differences.
const REPLACEABLE: &str = "resource,firmware,clock,pm,controller,serial,console,channel,\
    input,graphics,sound,video,redirdev,watchdog,memballoon,rng,metadata_cache,hostdev,passthrough";

/// The values that a text or an attribute may have, if it is present.
struct ValueRule {
    element: &'static str,
    /// Where the value is below the element, such as `@attribute` or `child@attribute`.
    path: &'static str,
    allowed: &'static str,
}

/// The path of an element's own text.
const OWN_TEXT: &str = "";
/// The list for an attribute that must not be set.
const NO_VALUE: &str = "";

const VALUES: &[ValueRule] = &[
    ValueRule { element: "domain", path: "@type", allowed: "kvm,qemu" },
    ValueRule { element: "os", path: "type@arch", allowed: "x86_64" },
    ValueRule { element: "loader", path: "@type", allowed: "pflash" },
    ValueRule { element: "vcpu", path: "@cpuset", allowed: NO_VALUE },
    ValueRule { element: "vcpu", path: "@current", allowed: NO_VALUE },
    ValueRule {
        element: "cpu",
        path: "@mode",
        allowed: "custom,host-model,host-passthrough,maximum",
    },
    ValueRule { element: "feature", path: "@policy", allowed: "require,force,disable,forbid" },
    ValueRule { element: "topology", path: "@dies", allowed: "1" },
    ValueRule { element: "cell", path: "@memAccess", allowed: NO_VALUE },
    ValueRule { element: "hyperv", path: "@mode", allowed: "custom" },
    ValueRule { element: "sysinfo", path: "@type", allowed: "smbios" },
    ValueRule { element: "smbios", path: "@mode", allowed: "sysinfo,emulate" },
    ValueRule { element: "clock", path: "@offset", allowed: "utc,localtime" },
    ValueRule { element: "on_poweroff", path: OWN_TEXT, allowed: "destroy" },
    ValueRule { element: "on_reboot", path: OWN_TEXT, allowed: "restart" },
    ValueRule {
        element: "emulator",
        path: OWN_TEXT,
        allowed: "/usr/bin/qemu-system-x86_64,/bin/qemu-system-x86_64,/usr/bin/qemu-kvm,/usr/bin/kvm-spice,\
                  /usr/bin/kvm,/usr/libexec/qemu-kvm",
    },
    ValueRule { element: "seclabel", path: "@type", allowed: "dynamic" },
    ValueRule { element: "disk", path: "@type", allowed: "file,block,volume" },
    ValueRule { element: "disk", path: "@device", allowed: "disk,cdrom" },
    ValueRule { element: "disk", path: "driver@type", allowed: "raw,qcow2" },
    ValueRule { element: "interface", path: "@type", allowed: "bridge,network" },
    ValueRule { element: "interface", path: "source@portgroup", allowed: NO_VALUE },
    ValueRule { element: "serial", path: "@type", allowed: "pty" },
    ValueRule { element: "serial", path: "target@port", allowed: "0" },
    ValueRule { element: "console", path: "target@type", allowed: "serial,virtio" },
    ValueRule {
        element: "channel",
        path: "target@name",
        allowed: "org.qemu.guest_agent.0,com.redhat.spice.0",
    },
    ValueRule { element: "input", path: "@type", allowed: "tablet,mouse,keyboard" },
    ValueRule { element: "tpm", path: "backend@type", allowed: "emulator" },
    ValueRule { element: "tpm", path: "backend@version", allowed: "2.0" },
    ValueRule { element: "graphics", path: "@type", allowed: "vnc,spice" },
    ValueRule { element: "sound", path: "@model", allowed: "ich9,ich6,ac97" },
    ValueRule { element: "audio", path: "@type", allowed: "none,spice" },
    ValueRule { element: "hostdev", path: "@type", allowed: "pci,usb" },
    ValueRule { element: "property", path: "@name", allowed: "x-vga" },
    ValueRule { element: "redirdev", path: "@type", allowed: "spicevmc" },
    ValueRule { element: "watchdog", path: "@model", allowed: "itco,i6300esb" },
];

/// Returns the obstacles, each as an element's name with the value that is in the way.
pub(crate) fn find_obstacles(root: Node<'_, '_>) -> Vec<String> {
    let mut obstacles = Vec::new();
    collect_element_obstacles(root, &mut obstacles);
    collect_drive_obstacles(root, &mut obstacles);
    collect_controller_obstacles(root, &mut obstacles);
    collect_spice_obstacles(root, &mut obstacles);
    collect_setting_obstacles(root, &mut obstacles);

    let current_memory = value(root, "currentMemory");
    if current_memory.is_some() && current_memory != value(root, "memory") {
        obstacles.push("<currentMemory>".to_owned());
    }
    obstacles.dedup();
    obstacles
}

/// Checks an element and its descendants against [`VALUES`] and [`CHILDREN`].
fn collect_element_obstacles(node: Node<'_, '_>, obstacles: &mut Vec<String>) {
    let name = node.tag_name().name();
    // An RBD disk in peerage's own form is accepted, although the tables lack its type and source.
    let is_rbd_disk = name == "disk" && rbd::parse_source(node).is_some();
    for rule in VALUES {
        if rule.element == name
            && !(is_rbd_disk && rule.path == "@type")
            && let Some(value) = value(node, rule.path)
            && !list_contains(rule.allowed, value)
        {
            obstacles.push(format!("<{name}>[{value}]"));
        }
    }
    if list_contains(REPLACEABLE, name) {
        return;
    }

    for child in node.children().filter(Node::is_element) {
        if name == "metadata" && is_kept_metadata(child) {
            continue;
        }
        let child_name = child.tag_name().name();
        if is_rbd_disk && child_name == "source" {
            continue;
        }
        if is_allowed_child(name, child_name) {
            collect_element_obstacles(child, obstacles);
        } else if matches!(name, "domain" | "devices") {
            // A top-level element or a device is recognizable without the name of its parent.
            obstacles.push(format!("<{other}>", other = child_name));
        } else {
            obstacles.push(format!("<{name}><{other}>", other = child_name));
        }
    }
}

fn is_kept_metadata(node: Node<'_, '_>) -> bool {
    is_own_mark(node) || ForeignMetadata::from_node(node).is_ok()
}

fn is_allowed_child(parent: &str, child: &str) -> bool {
    CHILDREN.iter().any(|&(element, children)| element == parent && list_contains(children, child))
}

fn collect_controller_obstacles(root: Node<'_, '_>, obstacles: &mut Vec<String>) {
    const PCI_MODELS: &str = "pci-root,pcie-root,pcie-root-port,pcie-to-pci-bridge,\
        dmi-to-pci-bridge,pci-bridge,pcie-switch-upstream-port,pcie-switch-downstream-port";
    let controllers = select(root, "devices/controller");
    let scsi = controllers.iter().filter(|node| node.attribute("type") == Some("scsi"));
    let has_several_scsi = scsi.count() > 1;
    for controller in controllers {
        let allowed = match controller.attribute("type") {
            Some("scsi") if has_several_scsi => "virtio-scsi",
            Some("scsi") => "virtio-scsi,lsilogic,lsisas1078,vmpvscsi",
            Some("pci") => PCI_MODELS,
            _ => continue,
        };
        if let Some(model) = controller.attribute("model")
            && !list_contains(allowed, model)
        {
            obstacles.push(format!("<controller>[{model}]"));
        }
    }
}

/// A spec holds no password, and nothing else that protects SPICE's port or restricts its use.
fn collect_spice_obstacles(root: Node<'_, '_>, obstacles: &mut Vec<String>) {
    for graphics in select(root, "devices/graphics") {
        if graphics.attribute("type") != Some("spice") {
            continue;
        }
        if graphics.has_attribute("passwd") {
            obstacles.push("<graphics>[passwd]".to_owned());
        }
        for name in ["defaultMode", "tlsPort"] {
            if graphics.attribute(name).is_some_and(|value| !list_contains("any,-1", value)) {
                obstacles.push(format!("<graphics>[{name}]"));
            }
        }
        for name in ["channel", "clipboard", "filetransfer"] {
            if exists(graphics, name) {
                obstacles.push(format!("<graphics><{name}>"));
            }
        }
    }
}

/// Reports the values that the settings of a spec cannot hold, although they have such an element.
fn collect_setting_obstacles(root: Node<'_, '_>, obstacles: &mut Vec<String>) {
    for driver in select(root, "devices/interface/driver") {
        for attribute in driver.attributes() {
            if !list_contains("name,queues", attribute.name()) {
                obstacles.push(format!("<interface><driver>[{}]", attribute.name()));
            }
        }
    }
    for watchdog in select(root, "devices/watchdog") {
        if watchdog.attribute("model") == Some("i6300esb")
            && let Some(action) = watchdog.attribute("action")
            && !list_contains("reset,poweroff,shutdown,pause", action)
        {
            obstacles.push(format!("<watchdog>[{action}]"));
        }
    }

    if !has_equal_numa_nodes(root) {
        obstacles.push("<cpu><numa>".to_owned());
    }
    // A spec has no such setting. It only widens the addresses of a VM that needs that.
    let memory_kib: u64 = parse_at(root, "memory").unwrap_or(0);
    let needs_wide_addresses = memory_kib > Q35_MEMORY_IN_40_BITS.0 / 1024
        || (exists(root, "metadata/passthrough")
            && has(root, "cpu/maxphysaddr", "mode", "passthrough"));
    if exists(root, "cpu/maxphysaddr") && !needs_wide_addresses {
        obstacles.push("<cpu><maxphysaddr>".to_owned());
    }

    let vendor = value(root, "features/hyperv/vendor_id@value");
    if vendor.is_some_and(|vendor| HyperV::default().set_vendor_id(vendor).is_err()) {
        obstacles.push("<hyperv><vendor_id>".to_owned());
    }
    for string in SMBIOS_STRINGS {
        let entry = find(root, &format!("sysinfo/{}/entry", string.block), "name", string.entry);
        if let Some(text) = entry.and_then(|entry| entry.text())
            && Smbios::default().set(string, text).is_err()
        {
            obstacles.push(format!("<sysinfo>[{}]", string.key));
        }
    }
}

/// Returns whether the domain has no NUMA nodes, or one for each socket with an equal share.
fn has_equal_numa_nodes(root: Node<'_, '_>) -> bool {
    let cells = select(root, "cpu/numa/cell");
    let Some(last_cell) = cells.last() else { return true };
    let cores: usize = parse_at(root, "vcpu").unwrap_or(1);
    if parse_at(root, "cpu/topology@sockets").unwrap_or(cores) != cells.len() {
        return false;
    }

    let cores_per_node = (cores / cells.len()).max(1);
    let last_memory: u64 = parse_at(*last_cell, "@memory").unwrap_or(0);
    // The first node also has the mebibytes that cannot be divided. libvirt prints KiB.
    let tolerance_kib = cells.len() as u64 * 1024;
    cells.iter().enumerate().all(|(node, cell)| {
        let first = node * cores_per_node;
        let expected = [format!("{first}-{}", first + cores_per_node - 1), first.to_string()];
        expected.iter().any(|cpus| cell.attribute("cpus") == Some(cpus.as_str()))
            && last_memory.abs_diff(parse_at(*cell, "@memory").unwrap_or(0)) <= tolerance_kib
    })
}

/// Reports the drives in a place that a spec cannot describe, the disks that are read-only, and the
/// CD drives beyond the limit.
fn collect_drive_obstacles(root: Node<'_, '_>, obstacles: &mut Vec<String>) {
    let mut drives = select(root, "devices/disk");
    drives.retain(|drive| value(*drive, "alias@name") != Some(SEED_ALIAS));
    let has_several_controllers =
        drives.iter().any(|drive| scsi_part(*drive, "address@controller") > 0);

    let is_pvscsi = find(root, "devices/controller", "model", "vmpvscsi").is_some();
    // PVSCSI has a drive's port as its target, and the other controllers as its unit.
    let unused_part = if is_pvscsi { "address@unit" } else { "address@target" };

    let mut cd_count = 0;
    for drive in drives {
        let name = value(drive, "target@dev").unwrap_or_default();
        let is_disk = drive.attribute("device") == Some("disk");
        if let Some(bus) = value(drive, "target@bus")
            && !DiskBus::from(bus).is_supported()
        {
            obstacles.push(format!("<disk>[{name},bus={bus}]"));
        }
        if is_disk && exists(drive, "readonly") {
            obstacles.push(format!("<disk>[{name},readonly]"));
        }

        // All SCSI drives share a controller, or each has the one with the number of its unit.
        let unit = scsi_part(drive, "address@unit");
        let controller = if has_several_controllers { unit } else { 0 };
        if scsi_part(drive, "address@controller") != controller
            || scsi_part(drive, unused_part) != 0
        {
            obstacles.push(format!("<disk>[{name},address]"));
        }

        cd_count += usize::from(!is_disk);
        if !is_disk && cd_count > CDS_MAX.into() {
            obstacles.push(format!("<disk>[{name},cdrom]"));
        }
    }
}

/// Returns a part of a drive's SCSI address, or 0 if the drive is on another bus.
fn scsi_part(drive: Node<'_, '_>, path: &str) -> u32 {
    let is_scsi = value(drive, "target@bus") == Some("scsi");
    parse_at::<u32>(drive, path).filter(|_| is_scsi).unwrap_or(0)
}

/// Returns whether a comma-separated list has this word.
fn list_contains(list: &str, word: &str) -> bool {
    list.split(',').any(|entry| entry == word)
}
