//! Finds what a spec cannot express in a domain's definition, and would therefore discard.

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

/// The elements whose contents peerage's defaults replace without loss of a function.
const REPLACEABLE: &str = "libosinfo,resource,firmware,hyperv,clock,pm,controller,serial,console,\
    channel,input,graphics,video,watchdog,memballoon,rng";

/// For an element, a path below it and the values that it may have if it is present.
const VALUES: &[(&str, &str, &str)] = &[
    ("domain", "@type", "kvm,qemu"),
    ("os", "type@arch", "x86_64"),
    ("loader", "@type", "pflash"),
    ("vcpu", "@cpuset", ""),
    ("vcpu", "@current", ""),
    ("cpu", "@mode", "custom,host-model,host-passthrough"),
    ("clock", "@offset", "utc,localtime"),
    ("on_poweroff", "", "destroy"),
    ("on_reboot", "", "restart"),
    ("emulator", "", "/usr/bin/qemu-system-x86_64,/usr/bin/kvm,/usr/libexec/qemu-kvm"),
    ("seclabel", "@type", "dynamic"),
    ("disk", "@type", "file,block"),
    ("disk", "@device", "disk,cdrom"),
    ("disk", "driver@type", "raw,qcow2"),
    ("interface", "@type", "bridge,network"),
    ("interface", "source@portgroup", ""),
    ("serial", "@type", "pty"),
    ("serial", "target@port", "0"),
    ("console", "target@type", "serial"),
    ("channel", "target@name", "org.qemu.guest_agent.0"),
    ("input", "@type", "tablet,mouse,keyboard"),
    ("tpm", "backend@type", "emulator"),
    ("tpm", "backend@version", "2.0"),
    ("graphics", "@type", "vnc"),
    ("audio", "@type", "none"),
    ("watchdog", "@model", "itco"),
];

/// Returns the obstacles, each as an element's name with the value that is in the way.
pub(crate) fn find_obstacles(root: Node<'_, '_>) -> Vec<String> {
    let mut obstacles = Vec::new();
    check_element(root, &mut obstacles);
    check_drives(root, &mut obstacles);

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
fn check_element(node: Node<'_, '_>, obstacles: &mut Vec<String>) {
    let name = node.tag_name().name();
    for &(element, path, allowed_values) in VALUES {
        if element == name
            && let Some(value) = value(node, path)
            && !list_contains(allowed_values, value)
        {
            obstacles.push(format!("<{name}>[{value}]"));
        }
    }
    if list_contains(REPLACEABLE, name) {
        return;
    }

    let allowed_children = match CHILDREN.iter().find(|(element, _)| *element == name) {
        Some(&(_, children)) => children,
        None => "",
    };
    for child in node.children().filter(Node::is_element) {
        match child.tag_name().name() {
            known if list_contains(allowed_children, known) => check_element(child, obstacles),
            other if matches!(name, "domain" | "devices") => obstacles.push(format!("<{other}>")),
            other => obstacles.push(format!("<{name}><{other}>")),
        }
    }
}

/// Reports the disks that are read-only or on an unsupported bus, and each CD drive but the first.
fn check_drives(root: Node<'_, '_>, obstacles: &mut Vec<String>) {
    let (disks, cd_drives): (Vec<_>, Vec<_>) = select(root, "devices/disk")
        .into_iter()
        .partition(|node| node.attribute("device") == Some("disk"));
    let name = |node| value(node, "target@dev").unwrap_or_default();

    for disk in disks {
        if value(disk, "alias@name") == Some(SEED_ALIAS) {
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
