//! Finds what a spec cannot express in a domain's definition, and would therefore discard.
//!
//! peerage rebuilds a VM's libvirt XML from its spec. An *obstacle* is a part of the XML that would
//! be lost that way, such as a passed-through device in a VM that peerage is asked to adopt. The
//! tables list what is accepted, as comma-separated words.

use roxmltree::Node;

use crate::models::DiskBus;
use crate::render::SEED_ALIAS;
use crate::xml::{select, value};

/// The children that an element may have. An element that is not listed may have no children.
const CHILDREN: &[(&str, &str)] = &[
    (
        "domain",
        "name,uuid,title,description,metadata,memory,currentMemory,vcpu,resource,os,features,\
         cpu,clock,on_poweroff,on_reboot,on_crash,pm,devices,seclabel",
    ),
    ("metadata", "libosinfo,template"),
    ("os", "type,firmware,loader,nvram,boot,bootmenu"),
    ("features", "acpi,apic,pae,vmport,smm,hyperv"),
    ("cpu", "model,topology"),
    (
        "devices",
        "emulator,disk,controller,interface,serial,console,channel,input,tpm,graphics,audio,\
         video,watchdog,memballoon,rng",
    ),
    ("disk", "driver,source,backingStore,target,readonly,boot,alias,address"),
    ("backingStore", "format,source,backingStore"),
    ("source", "seclabel"),
    ("interface", "mac,source,model,mtu,boot,alias,address"),
    ("tpm", "backend,alias"),
    ("backend", "profile"),
];

/// The elements whose children are not checked. peerage replaces them with its own defaults, and
/// the VM loses no function by that.
const REPLACEABLE: &str = "libosinfo,resource,firmware,hyperv,clock,pm,controller,serial,console,\
    channel,input,graphics,video,watchdog,memballoon,rng";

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
    ValueRule { element: "cpu", path: "@mode", allowed: "custom,host-model,host-passthrough" },
    ValueRule { element: "clock", path: "@offset", allowed: "utc,localtime" },
    ValueRule { element: "on_poweroff", path: OWN_TEXT, allowed: "destroy" },
    ValueRule { element: "on_reboot", path: OWN_TEXT, allowed: "restart" },
    ValueRule {
        element: "emulator",
        path: OWN_TEXT,
        allowed: "/usr/bin/qemu-system-x86_64,/usr/bin/kvm,/usr/libexec/qemu-kvm",
    },
    ValueRule { element: "seclabel", path: "@type", allowed: "dynamic" },
    ValueRule { element: "disk", path: "@type", allowed: "file,block" },
    ValueRule { element: "disk", path: "@device", allowed: "disk,cdrom" },
    ValueRule { element: "disk", path: "driver@type", allowed: "raw,qcow2" },
    ValueRule { element: "interface", path: "@type", allowed: "bridge,network" },
    ValueRule { element: "interface", path: "source@portgroup", allowed: NO_VALUE },
    ValueRule { element: "serial", path: "@type", allowed: "pty" },
    ValueRule { element: "serial", path: "target@port", allowed: "0" },
    ValueRule { element: "console", path: "target@type", allowed: "serial" },
    ValueRule { element: "channel", path: "target@name", allowed: "org.qemu.guest_agent.0" },
    ValueRule { element: "input", path: "@type", allowed: "tablet,mouse,keyboard" },
    ValueRule { element: "tpm", path: "backend@type", allowed: "emulator" },
    ValueRule { element: "tpm", path: "backend@version", allowed: "2.0" },
    ValueRule { element: "graphics", path: "@type", allowed: "vnc" },
    ValueRule { element: "audio", path: "@type", allowed: "none" },
    ValueRule { element: "watchdog", path: "@model", allowed: "itco" },
];

/// Returns the obstacles, each as an element's name with the value that is in the way.
pub(crate) fn find_obstacles(root: Node<'_, '_>) -> Vec<String> {
    let mut obstacles = Vec::new();
    collect_element_obstacles(root, &mut obstacles);
    collect_drive_obstacles(root, &mut obstacles);

    for controller in select(root, "devices/controller") {
        if controller.attribute("type") == Some("scsi")
            && let Some(model) = controller.attribute("model")
            && model != "virtio-scsi"
        {
            obstacles.push(format!("<controller>[{model}]"));
        }
    }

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
    for rule in VALUES {
        if rule.element == name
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
        let child_name = child.tag_name().name();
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

fn is_allowed_child(parent: &str, child: &str) -> bool {
    CHILDREN.iter().any(|&(element, children)| element == parent && list_contains(children, child))
}

/// Reports the disks that are read-only or on an unsupported bus, and each CD drive but the first.
fn collect_drive_obstacles(root: Node<'_, '_>, obstacles: &mut Vec<String>) {
    let (disks, cd_drives): (Vec<_>, Vec<_>) = select(root, "devices/disk")
        .into_iter()
        .partition(|node| node.attribute("device") == Some("disk"));
    let name = |node| value(node, "target@dev").unwrap_or_default();

    for disk in disks {
        let is_cloud_init_disk = value(disk, "alias@name") == Some(SEED_ALIAS);
        if is_cloud_init_disk {
            continue;
        }
        if let Some(bus) = value(disk, "target@bus")
            && !DiskBus::from(bus).is_supported()
        {
            obstacles.push(format!("<disk>[{},bus={bus}]", name(disk)));
        }
        if !select(disk, "readonly").is_empty() {
            obstacles.push(format!("<disk>[{},readonly]", name(disk)));
        }
    }
    for drive in cd_drives.into_iter().skip(1) {
        obstacles.push(format!("<disk>[{},cdrom]", name(drive)));
    }
}

/// Returns whether a comma-separated list has this word.
fn list_contains(list: &str, word: &str) -> bool {
    list.split(',').any(|entry| entry == word)
}
