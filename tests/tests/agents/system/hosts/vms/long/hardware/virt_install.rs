//! Compares the definitions for KVM with those that virt-install writes for the same guests.

use std::collections::BTreeSet;

use roxmltree::{Document, Node};

use super::definitions::definition_with_kvm;
use crate::system::hosts::vms::migration_site::migration_site;
use crate::system::hosts::vms::site::run;

/// Runs virt-install on this host's capabilities, with KVM added. The URI is that of its own tests.
const VIRT_INSTALL: &str = "virsh capabilities | sed \"s/domain type='qemu'/domain type='kvm'/\" >/srv/host.xml
    virsh domcapabilities --machine q35 | sed 's/>qemu</>kvm</' >/srv/domain.xml
    virt-install --connect __virtinst_test__test:///default,fakeuri=qemu:///system,caps=/srv/host.xml,\
    domcaps=/srv/domain.xml,connver=7002000,libver=9000000 --print-xml --check all=off --name a \
    --memory 64 --import --disk /srv/boot.raw --network bridge=backend --graphics spice --video qxl \
    --cpu host-model 2>/dev/null";

/// The beginnings of the settings that only virt-install may have.
const DIFFERENCES: &[&str] = &[
    // These identify the VM.
    "metadata",
    "devices/disk/source@file",
    "devices/disk/target@dev",
    "devices/interface/mac",
    // libvirt adds these by itself.
    "currentMemory",
    "devices/channel/source",
    "devices/console",
    "devices/controller@model=pcie-root",
    "devices/controller@type=pci",
    "devices/emulator",
    // peerage fixes the machine's version and the firmware, and numbers the boot devices.
    "os/type@machine=q35",
    "os@firmware",
    "os/boot",
    // Its SPICE listens on no port.
    "devices/graphics",
    // These depend on the processor, and would restrict migration.
    "features/hyperv/avic",
    "features/hyperv/evmcs",
    "features/hyperv/frequencies",
    "features/hyperv/tlbflush",
];

/// Returns the path of each element, and `PATH@NAME=VALUE` for each attribute.
fn settings(xml: &str) -> BTreeSet<String> {
    let document = Document::parse(xml).unwrap();
    let mut settings = BTreeSet::new();
    for node in document.descendants().filter(Node::is_element) {
        let ancestors = node.ancestors().filter(|node| node.parent_element().is_some());
        let mut names: Vec<&str> = ancestors.map(|node| node.tag_name().name()).collect();
        names.reverse();
        let path = names.join("/");
        for attribute in node.attributes() {
            settings.insert(format!("{path}@{}={}", attribute.name(), attribute.value()));
        }
        settings.insert(path);
    }
    settings
}

#[test]
fn new_vm_has_every_setting_that_virt_install_gives_the_same_guest() {
    let Some(site) = migration_site(1) else { return };
    let host = &site[0];
    for (os, variant) in [("linux", "debian11"), ("windows", "win11")] {
        run(
            host,
            &format!(
                "peerage guest create {os} --os {os} --memory 64M --disk san:8M --net backend \
                 --cpu host-model --display qxl --spice 1 --sound ich9 --usb-redirection 2"
            ),
        );
        let ours = settings(&definition_with_kvm(host, os, |_| {}));
        let theirs = settings(&run(host, &format!("{VIRT_INSTALL} --osinfo {variant}")));
        assert!(theirs.contains("@type=kvm"));
        assert_eq!(theirs.contains("features/hyperv"), os == "windows");

        let mut missing = Vec::from_iter(theirs.difference(&ours));
        missing.retain(|setting| !DIFFERENCES.iter().any(|known| setting.starts_with(known)));
        assert!(missing.is_empty(), "{os} lacks {missing:#?}");
    }
}
