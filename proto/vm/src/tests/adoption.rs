//! The differences of an adoption, quirks, and the metadata of other programs.

use peerage_guest::vm::Difference;
use serde_json::{from_value, json};

use super::fixtures::{TestHost, domain, new_spec};
use super::hardware::first_revision;
use crate::adoption::{find_adoption_obstacles, list_differences, with_volume_paths};
use crate::domain::Domain;
use crate::format::{FIRST_FORMAT, Stored as _};
use crate::metadata::ForeignMetadata;
use crate::quirks::Quirk;
use crate::render::domain_xml;

/// Compares a VM with an original that had `extra` before the first `place` in its XML.
fn differences_without(extra: &str, place: &str) -> Vec<Difference> {
    let spec = new_spec(json!({"disks": [{"storage": "nas", "bus": "scsi"}]}));
    let xml = domain_xml(&spec, "");
    let original = xml.replacen(place, &format!("{extra}{place}"), 1);
    assert_eq!(find_adoption_obstacles(&original).unwrap(), [""; 0], "{extra}");
    list_differences(&original, &xml, &spec).unwrap()
}

#[test]
fn every_loss_that_a_guest_can_notice_needs_consent() {
    for (extra, place, item) in [
        ("<filterref filter='a'/>", "</interface>", "net0"),
        ("<alias name='ua-data'/>", "</disk>", "disk0"),
        ("future='on' ", "discard=", "disk0"),
        ("<future/>", "</features>", "features"),
        ("<timer name='tsc' present='no'/>", "</clock>", "clock"),
        ("<video><model type='vga'/></video>", "</devices>", "video[vga]#2"),
        ("<address port='5'/>", "</channel>", "channel[org.qemu.guest_agent.0]"),
        ("<panic/>", "</devices>", "panic"),
        ("<currentMemory>1024</currentMemory>", "<vcpu>", "currentMemory"),
    ] {
        let differences = differences_without(extra, place);
        let [only] = &differences[..] else { panic!("{extra}: {differences:?}") };
        assert!(only.needs_consent && only.item == item, "{only}");
    }
}

#[test]
fn balloon_that_begins_to_report_memory_is_no_difference() {
    let spec = new_spec(json!({}));
    let xml = domain_xml(&spec, "");
    let original = xml.replace("<stats period='10'/>", "");
    assert_ne!(original, xml);
    assert_eq!(list_differences(&original, &xml, &spec).unwrap(), []);
}

#[test]
fn default_is_no_difference_and_a_password_is_not_shown() {
    assert_eq!(differences_without("<input type='mouse' bus='ps2'/>", "</devices>"), []);
    let lost = differences_without("passwd='secret' ", "type='vnc'").remove(0);
    assert!(!lost.needs_consent && lost.removed == ["passwd=***"], "{lost}");
}

#[test]
fn quirk_survives_other_changes_and_yields_to_an_option_that_needs_the_device() {
    let host = TestHost::new();
    let hardware = json!({"machine": "i440fx", "tablet": false, "display": "none"});
    for (quirk, changes) in [
        (Quirk::NoAcpi, json!({"firmware": "uefi"})),
        (Quirk::NoCdDrive, json!({"iso": "nas/a.iso"})),
        (Quirk::NoCdDrive, json!({"add_cds": [{}]})),
        (Quirk::NoVideo, json!({"hardware": {"display": "vga"}})),
        (Quirk::NoUsb, json!({"hardware": {"tablet": true}})),
        (Quirk::Piix3Usb, json!({"hardware": {"machine": "q35"}})),
        (Quirk::NoAgentChannel, json!({"upgrade_hardware": true})),
        (Quirk::NoRng, json!({"upgrade_hardware": true})),
    ] {
        let mut spec = host.spec(json!({"hardware": hardware}));
        spec.platform.settings.quirks.insert(quirk);
        let quirks_after = |changes| domain(&host.changed(&spec, changes)).platform.settings.quirks;
        assert_eq!(quirks_after(json!({"cores": 2})), [quirk].into());
        assert_eq!(quirks_after(changes), [].into(), "{quirk:?}");
    }
}

#[test]
fn metadata_is_kept_with_its_inherited_namespace_and_passwords_stay_on_the_host() {
    let original = "<domain><metadata xmlns:a='urn:a'><a:vm>R&amp;D</a:vm>\
        <c:data xmlns:c='urn:c'><c:root_password>x</c:root_password></c:data></metadata></domain>";
    let mut spec = first_revision(&TestHost::new(), "linux");
    spec.metadata = Domain::parse(original).unwrap().metadata;

    assert_eq!(spec.metadata.len(), 2);
    assert_eq!(domain(&spec).metadata, spec.metadata);
    assert_eq!(domain(&spec).obstacles, [""; 0]);
    assert_eq!(spec.lowest_format(), FIRST_FORMAT);
    let stored = json!(spec.without_secrets().metadata);
    assert_eq!(stored, json!(["<a:vm xmlns:a='urn:a'>R&amp;D</a:vm>"]));
}

#[test]
fn forged_metadata_cannot_leave_its_element_or_pass_for_that_of_peerage() {
    let deep = format!("<a xmlns='a'>{}</a>", "<b>".repeat(5000));
    for text in [
        "<a xmlns='a'/></metadata><devices/><metadata>",
        "<?xml version='1.0'?><a xmlns='a'/>",
        "<a xmlns='a'/><!-- -->",
        "<incoming xmlns='a'/>",
        "<a xmlns='urn:peerage'/>",
        "<a/>",
        &deep,
    ] {
        assert!(from_value::<ForeignMetadata>(json!(text)).is_err(), "{text}");
    }
}

#[test]
fn volume_of_a_pool_gets_its_path() {
    let xml = "<domain><devices><disk type='volume' device='disk'><source pool='p' volume='v'/>\
        <target dev='vda'/></disk></devices></domain>";
    let found = with_volume_paths(xml, |pool, volume| Some(format!("/{pool}'/{volume}"))).unwrap();
    assert_eq!(Domain::parse(&found).unwrap().disks[0].path, "/p'/v");
}

#[test]
fn quirks_do_not_depend_on_what_libvirt_adds_or_reorders() {
    let quirks = |devices: &[&str]| {
        let xml = format!("<domain><devices>{}</devices></domain>", devices.concat());
        Domain::parse(&xml).unwrap().platform.settings.quirks
    };
    let first_cd = "<disk device='cdrom'><serial>cloudinit</serial></disk>";
    let second_cd = "<disk device='cdrom'><alias name='ua-cdrom1'/></disk>";
    let console = "<console><target type='virtio'/></console>";
    let controller = "<controller type='virtio-serial'/>";
    let rendered = quirks(&[first_cd, second_cd, console]);
    assert_eq!(rendered, quirks(&[second_cd, first_cd, controller, console]));
}
