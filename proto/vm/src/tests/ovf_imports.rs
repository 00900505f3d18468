//! Tests of the hardware that the VM in an OVA gets.

use peerage_guest::vm::hardware::ScsiController;
use peerage_guest::vm::{ByteSize, Firmware, OsType, VmId};
use serde_json::json;

use super::fixtures::{TestHost, assert_refused};
use super::pve_imports::options;
use crate::Result;
use crate::archive::samples::OVF;
use crate::import::ovf::{decode_document, translate};
use crate::models::DiskBus;
use crate::plan::plan_import;
use crate::spec::{DrivePort, VmSpec};

fn import(text: &str) -> Result<VmSpec> {
    let vm = translate(text, None, &[])?.vm;
    let id = vm.summary.uuid.clone().unwrap_or(VmId::from_random(1));
    Ok(plan_import(&TestHost::new(), &vm, &id, &options(json!({})))?.plan.spec)
}

#[test]
fn vmware_vm_keeps_its_controller_card_and_notes() {
    let spec = import(OVF).unwrap();
    assert_eq!(spec.name, "Mail-Gateway");
    assert_eq!(spec.description.as_deref(), Some("Filters <all> mail"));
    assert_eq!(spec.platform.memory, ByteSize::mib(64));
    assert_eq!(spec.platform.settings.scsi_controller, ScsiController::Pvscsi);
    assert_eq!([spec.nics[0].model.as_str(), &spec.nics[0].mac], ["vmxnet3", "00:50:56:01:02:03"]);
}

#[test]
fn descriptor_is_read_in_its_declared_encoding_and_loses_no_letter() {
    let latin = b"<?xml version='1.0' encoding='ISO-8859-1'?><Name>B\xfcro</Name>";
    assert!(decode_document(latin).unwrap().contains("Büro"));
    let mislabelled = "<?xml version=\"1.0\" encoding=\"utf-16\"?><Name>Büro</Name>";
    assert_eq!(decode_document(mislabelled.as_bytes()).unwrap(), mislabelled);
    let error = decode_document(b"<Name>B\xfcro</Name>").unwrap_err();
    assert_eq!(error.to_string(), "it is not UTF-8 text");
}

#[test]
fn spelling_of_a_descriptor_makes_no_difference() {
    let utf16: Vec<u8> =
        format!("\u{feff}{OVF}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let larger = "<Item ovf:configuration='large'><ResourceType>3</ResourceType><VirtualQuantity>4</VirtualQuantity></Item>";
    let variants = [
        decode_document(&utf16).unwrap(),
        OVF.replace("byte * 2^20", "MegaBytes"),
        OVF.replace("byte * 2^20", "byte*1024*1024"),
        OVF.replace("<Item", "<ovf:StorageItem").replace("</Item", "</ovf:StorageItem"),
        OVF.replace("ovf:/disk", "/disk").replace('\n', "\r\n"),
        OVF.replace("<!-- hardware -->", larger),
    ];
    for text in variants {
        assert_eq!(import(&text), import(OVF), "{text}");
    }
}

#[test]
fn virtualbox_vm_keeps_its_uuid_firmware_and_slots() {
    let machine = "<Machine uuid='{26757690-4bbf-4a29-b782-000000000001}'><Firmware type='EFI'/>
        <Adapter slot='0'/><Adapter slot='1' enabled='true' MACAddress='080027ABCDEF' type='virtio'/></Machine>";
    let spec = import(&OVF.replace("<!-- sections -->", machine)).unwrap();
    assert_eq!(spec.id.as_str(), "26757690-4bbf-4a29-b782-000000000001");
    assert_eq!(spec.platform.firmware, Firmware::Uefi);
    assert_eq!(spec.disks[0].bus, DiskBus::Sata);
    assert_eq!(spec.nics[0].address, Some([0, 8, 0]));
    assert_eq!([spec.nics[0].model.as_str(), &spec.nics[0].mac], ["virtio", "08:00:27:ab:cd:ef"]);
}

#[test]
fn disks_with_one_unit_on_two_controllers_both_arrive() {
    let second = "<Item><InstanceID>4</InstanceID><ResourceType>5</ResourceType></Item>
        <Item><HostResource>/disk/empty</HostResource><Parent>4</Parent><ResourceType>17</ResourceType></Item>";
    let spec = import(&OVF.replace(">6<", ">5<").replace("<!-- hardware -->", second)).unwrap();
    assert!(!spec.platform.is_q35() && spec.disks.iter().all(|disk| disk.bus == DiskBus::Ide));
    assert_eq!(spec.disks[1].chain.size, ByteSize::mib(2));
}

/// vCenter's appliance has up to 17 disks on three SCSI controllers, and a CD drive.
#[test]
fn appliance_with_many_disks_on_three_controllers_arrives_whole() {
    let mut items = "<Item><ResourceType>15</ResourceType></Item>".to_owned();
    for number in [1, 2] {
        items += &format!(
            "<Item><InstanceID>{}</InstanceID><Address>{number}</Address>
            <ResourceSubType>VirtualSCSI</ResourceSubType><ResourceType>6</ResourceType></Item>",
            3 + number
        );
    }
    let on_first = (1..16).filter(|unit| *unit != 7).map(|unit| (3, unit));
    for (parent, unit) in on_first.chain([(4, 0), (5, 0)]) {
        items += &format!(
            "<Item><AddressOnParent>{unit}</AddressOnParent><Parent>{parent}</Parent>
            <HostResource>/disk/empty</HostResource><ResourceType>17</ResourceType></Item>"
        );
    }
    let text = OVF.replace("<!-- hardware -->", &items);

    for (model, bus) in [("VirtualSCSI", DiskBus::Scsi), ("lsilogic", DiskBus::Sata)] {
        let spec = import(&text.replace("VirtualSCSI", model)).unwrap();
        assert_eq!(spec.disks[0].chain.size, ByteSize::mib(1));
        let ports: Vec<_> = spec.disks.iter().map(|disk| disk.port().unwrap()).collect();
        let expected: Vec<_> = (0..17).map(|port| DrivePort { bus: bus.clone(), port }).collect();
        assert_eq!(ports, expected);
    }
}

#[test]
fn hostile_descriptor_is_refused() {
    assert_refused(
        import("<!DOCTYPE a [<!ENTITY b SYSTEM 'file:///etc/shadow'>]><a>&b;</a>"),
        "invalid",
    );
    for level in ["<a>", "<a b='/>'>", "<a><!--></a>-->", "<a><![CDATA[</a>]]>"] {
        assert_refused(import(&level.repeat(50_000)), "levels");
    }
    assert_refused(import(&"<a xmlns:z='z'/>".repeat(5000)), "namespaces");
    let attributes: String = (0..5000).map(|number| format!(" a{number}='='")).collect();
    assert_refused(import(&format!("<a{attributes}/>")), "attributes");
    assert_refused(import(&OVF.replace("2^20\"", "2^64\"")), "invalid size");
    assert_refused(import(&OVF.replace("2^20\"", "2^63\"")), "size of a disk");
    assert_refused(import(&OVF.replace("ovf:/disk/system", "/dev/sda")), "--drop disk0");
}

#[test]
fn one_of_several_vms_must_be_chosen() {
    let text = OVF.replace("</Envelope>", "<VirtualSystem id='db'/></Envelope>");
    assert_refused(import(&text), "Mail Gateway, db with --member");
    assert_eq!(translate(&text, Some("db"), &[]).unwrap().vm.summary.name, "db");
}

/// Returns the sample with a further controller, and the empty disk on it, before its own devices.
fn with_second_disk(controller: &str) -> String {
    let items = format!(
        "<VirtualHardwareSection><Item><InstanceID>4</InstanceID><Address>1</Address>{controller}</Item>
        <Item><InstanceID>9</InstanceID><AddressOnParent>1</AddressOnParent><Parent>4</Parent>
        <HostResource>/disk/empty</HostResource><ResourceType>17</ResourceType></Item>"
    );
    OVF.replace("<VirtualHardwareSection>", &items)
}

#[test]
fn disks_keep_the_order_and_the_channels_of_their_controllers() {
    let scsi = with_second_disk("<ResourceType>6</ResourceType>");
    assert_eq!(import(&scsi).unwrap().disks[0].chain.size, ByteSize::mib(1));

    let ide = with_second_disk("<ResourceType>5</ResourceType>");
    assert_eq!(import(&ide).unwrap().disks[0].settings.port, Some(3));
}

#[test]
fn boot_order_of_vmware_and_of_virtualbox_is_kept() {
    let orders = [
        ("", vec!["disk0", "disk1"]),
        ("<BootOrderSection instanceId='9' type='disk'/>", vec!["disk1", "disk0"]),
        (
            "<Machine><Boot><Order device='Network'/><Order device='HardDisk'/></Boot></Machine>",
            vec!["net0", "disk0", "disk1"],
        ),
    ];
    let text = with_second_disk("<ResourceType>6</ResourceType>");
    for (section, expected) in orders {
        assert_eq!(import(&text.replace("<!-- sections -->", section)).unwrap().boot, expected);
    }
}

#[test]
fn windows_of_vmware_keeps_secure_boot_and_is_warned_of_its_controller_and_tpm() {
    let hardware = "<Config key='firmware' value='efi'/>
        <Config key='bootOptions.efiSecureBootEnabled' value='true'/>
        <Item><ResourceType>1</ResourceType><ResourceSubType>vmware.vtpm</ResourceSubType></Item>";
    let text = OVF
        .replace("debian12_64Guest", "windows2019srvNext_64Guest")
        .replace("VirtualSCSI", "lsilogicsas")
        .replace("00:50:56:01:02:03", "00:00:00:00:00:00")
        .replace("<!-- hardware -->", hardware);

    let spec = import(&text).unwrap();
    assert!(spec.platform.os == OsType::Windows && spec.platform.tpm);
    assert_eq!(spec.platform.firmware, Firmware::UefiSecure);
    assert_eq!(spec.disks[0].bus, DiskBus::Sata);
    assert!(spec.nics[0].mac.starts_with("bc:24:11"));

    let differences = translate(&text, None, &[]).unwrap().vm.differences;
    for item in ["disk0", "firmware", "tpm"] {
        let listed = differences.iter().find(|difference| difference.item == item);
        assert!(listed.expect(item).needs_consent);
    }
}
