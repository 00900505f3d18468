//! Fuzzes the parser of libvirt's domain XML, and the comparison of its result with a spec.

#![no_main]

use libfuzzer_sys::fuzz_target;
use peerage_fuzz::{VM_SPEC, write_seed_corpus};
use peerage_vm::adoption::{find_adoption_obstacles, list_differences};
use peerage_vm::domain::Domain;
use peerage_vm::render::domain_xml;

/// A definition with elements that peerage does not write.
const FOREIGN: &str = "<domain type='kvm'><name>old</name><title>a &amp; b</title>\
    <metadata xmlns:a='urn:a'><a:vm>b</a:vm></metadata>\
    <memory>1024</memory><vcpu>2</vcpu><cpu mode='host-model'/><clock offset='localtime'/>\
    <os firmware='efi'><type machine='pc'>hvm</type><boot dev='hd'/></os><devices>\
    <disk device='disk'><source dev='/dev/vg/a'/><target dev='sda' bus='sata'/>\
    <backingStore><source file='/base'/></backingStore></disk>\
    <disk device='cdrom'><source file='/a.iso'/></disk>\
    <interface type='network'><source network='default'/><alias name='ua-net1-vlan20'/></interface>\
    <hostdev/><tpm/></devices></domain>";

fn samples() -> [Vec<u8>; 2] {
    [domain_xml(&VM_SPEC, "/seed.img").into(), FOREIGN.into()]
}

fn check(data: &[u8]) {
    let Ok(xml) = str::from_utf8(data) else { return };
    let Ok(domain) = Domain::parse(xml) else { return };

    // A file that is missing from the sources would count as unused.
    for drive in domain.disks.iter().chain(domain.cds.values()) {
        assert!(drive.path.is_empty() || domain.sources.contains(&drive.path));
    }

    let differences = domain.differences(&VM_SPEC).expect("the spec is valid");
    let mut running = domain.running_spec(&VM_SPEC);
    running.metadata.clone_from(&domain.metadata);
    if differences.is_empty() {
        assert_eq!(running.platform.cores, VM_SPEC.platform.cores);
        assert_eq!(running.platform.cpu, VM_SPEC.platform.cpu);
    }

    // The values that a spec takes from a domain must not become markup in the next definition.
    let rendered = Domain::parse(&domain_xml(&running, "")).expect("every value is escaped");
    assert_eq!(rendered.ports.len(), domain.ports.len());
    assert!(rendered.disks.len() <= VM_SPEC.disks.len());
    assert_eq!(rendered.metadata, domain.metadata);

    find_adoption_obstacles(xml).expect("blanking elements keeps the XML well-formed");
    list_differences(xml, &domain_xml(&running, ""), &running).expect("both are well-formed");
}

fuzz_target!(init: write_seed_corpus(samples()), |data: &[u8]| check(data));
