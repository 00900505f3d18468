//! Finds what a spec cannot express in a domain's definition, and would therefore discard.

use roxmltree::Node;

use crate::render::SEED_ALIAS;
use crate::xml::{select, value};

/// The children that an element may have. One that is not listed may have none.
const CHILDREN: &[(&str, &str)] = &[
    (
        "domain",
        "name,uuid,title,description,metadata,memory,currentMemory,vcpu,resource,os,features,cpu,clock,on_poweroff,on_reboot,on_crash,pm,devices,seclabel",
    ),
    ("metadata", "libosinfo,template"),
    ("os", "type,firmware,loader,nvram,boot,bootmenu"),
    ("features", "acpi,apic,pae,vmport,smm,hyperv"),
    ("cpu", "model,topology"),
    (
        "devices",
        "emulator,disk,controller,interface,serial,console,channel,input,tpm,graphics,audio,video,watchdog,memballoon,rng",
    ),
    ("disk", "driver,source,backingStore,target,readonly,boot,alias,address"),
    ("backingStore", "format,source,backingStore"),
    ("source", "seclabel"),
    ("interface", "mac,source,model,mtu,boot,alias,address"),
    ("tpm", "backend,alias"),
    ("backend", "profile"),
];

/// The elements whose contents peerage's defaults replace without loss of a function.
const REPLACEABLE: &str = "libosinfo,resource,firmware,hyperv,clock,pm,controller,serial,console,channel,input,graphics,video,watchdog,memballoon,rng";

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
    let mut found = Vec::new();
    visit(root, &mut found);
    let (disks, drives): (Vec<_>, Vec<_>) = select(root, "devices/disk")
        .into_iter()
        .partition(|it| it.attribute("device") == Some("disk"));
    let name = |node| value(node, "target@dev").unwrap_or_default();
    for disk in disks.into_iter().filter(|it| value(*it, "alias@name") != Some(SEED_ALIAS)) {
        let bus = value(disk, "target@bus").filter(|bus| !has("virtio,sata,scsi", bus));
        found.extend(bus.map(|bus| format!("<disk>[{},bus={bus}]", name(disk))));
        found.extend(
            select(disk, "readonly").iter().map(|_| format!("<disk>[{},readonly]", name(disk))),
        );
    }
    found.extend(drives.into_iter().skip(1).map(|it| format!("<disk>[{},cdrom]", name(it))));
    let controllers = select(root, "devices/controller");
    let scsi = controllers.iter().filter(|it| it.attribute("type") == Some("scsi"));
    let models = scsi.filter_map(|it| it.attribute("model")).filter(|it| *it != "virtio-scsi");
    found.extend(models.map(|model| format!("<controller>[{model}]")));
    if value(root, "currentMemory").is_some_and(|it| Some(it) != value(root, "memory")) {
        found.push("<currentMemory>".to_owned());
    }
    found.dedup();
    found
}

fn visit(node: Node<'_, '_>, found: &mut Vec<String>) {
    let name = node.tag_name().name();
    let rules = VALUES.iter().filter(|(element, ..)| *element == name);
    let wrong =
        rules.filter_map(|(_, path, allowed)| value(node, path).filter(|it| !has(allowed, it)));
    found.extend(wrong.map(|value| format!("<{name}>[{value}]")));
    if has(REPLACEABLE, name) {
        return;
    }
    let allowed = CHILDREN.iter().find(|(element, _)| *element == name).map_or("", |it| it.1);
    for child in node.children().filter(Node::is_element) {
        match child.tag_name().name() {
            known if has(allowed, known) => visit(child, found),
            other if matches!(name, "domain" | "devices") => found.push(format!("<{other}>")),
            other => found.push(format!("<{name}><{other}>")),
        }
    }
}

fn has(list: &str, word: &str) -> bool {
    list.split(',').any(|it| it == word)
}
