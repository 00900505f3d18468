//! A host with the storages `nas`, `other`, `thick` and `thin`, and the bridges `lan` and `trunk`.

use std::cell::Cell;
use std::fmt::Debug;

use peerage_guest::vm::hardware::CpuFlags;
use peerage_guest::vm::{ByteSize, ImageFormat, ImageRef, VmId};
use serde_json::{Value, from_value, json};

use crate::domain::Domain;
use crate::host::capabilities::{Capabilities, Limits, QemuUser};
use crate::passthrough::NamedInventory;
use crate::plan::{Bridge, ImageFile, Plan, PlanHost, plan_change, plan_clone, plan_creation};
use crate::render::domain_xml;
use crate::spec::{FileRef, LogicalVolume, StorageDir, VmSpec, Volume};
use crate::xml::{parse, value};
use crate::{Result, fail};

const I440FX: &str = "pc-i440fx-7.2";

pub(super) struct TestHost {
    pub(super) capabilities: Capabilities,
    pub(super) unused_macs: Vec<String>,
    pub(super) new_id: Option<VmId>,
    next_random: Cell<u128>,
}

impl TestHost {
    pub(super) fn new() -> Self {
        let machine = "pc-q35-7.2".to_owned();
        let capabilities = Capabilities {
            kvm: true,
            qemu_user: QemuUser { uid: 1, gid: 1 },
            machines: vec![machine.clone(), I440FX.to_owned()],
            machine,
            i440fx: Some(I440FX.to_owned()),
            cpus: vec!["Westmere".to_owned(), "host".to_owned()],
            uefi: true,
            tpm: true,
            spice: true,
            ..Capabilities::default()
        };
        Self { capabilities, unused_macs: Vec::new(), new_id: None, next_random: Cell::new(1) }
    }

    /// Plans a VM with one disk and one card, unless `options` says otherwise.
    pub(super) fn create(&self, options: Value) -> Result<Plan> {
        let mut all = json!({"disks": [{"storage": "nas"}], "nets": [{"network": "lan"}]});
        all.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
        plan_creation(self, &"web".parse().unwrap(), &from_value(all).unwrap())
    }

    pub(super) fn spec(&self, options: Value) -> VmSpec {
        self.create(options).unwrap().spec
    }

    /// Plans a change of a stopped VM.
    pub(super) fn change(&self, spec: &VmSpec, changes: Value) -> Result<Plan> {
        plan_change(self, spec, None, &from_value(changes).unwrap())
    }

    pub(super) fn change_live(&self, spec: &VmSpec, changes: Value) -> Result<Plan> {
        plan_change(self, spec, Some(&domain(spec)), &from_value(changes).unwrap())
    }

    #[track_caller]
    pub(super) fn changed(&self, spec: &VmSpec, changes: Value) -> VmSpec {
        self.change(spec, changes).unwrap().spec
    }

    pub(super) fn clone_vm(&self, spec: &VmSpec, options: Value) -> Result<Plan> {
        plan_clone(self, spec, &"copy".parse().unwrap(), &from_value(options).unwrap())
    }
}

impl PlanHost for TestHost {
    fn new_id(&self) -> Option<&VmId> {
        self.new_id.as_ref()
    }

    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn may_pass_devices(&self) -> bool {
        true
    }

    fn devices(&self) -> Result<NamedInventory<'_>> {
        Ok(super::passthrough::test_devices())
    }

    fn limits(&self) -> Limits {
        Limits { memory: ByteSize::gib(8), cores: 4, disk: ByteSize::gib(100) }
    }

    fn random(&self) -> u128 {
        self.next_random.replace(self.next_random.get() + 1)
    }

    fn mac_prefix(&self) -> Option<&str> {
        Some("BC:24:11")
    }

    fn unused_macs(&self) -> &[String] {
        &self.unused_macs
    }

    fn nvram_dir(&self) -> &str {
        "/var/lib/libvirt/qemu/nvram"
    }

    fn has_file(&self, path: &str) -> bool {
        !path.contains("missing")
    }

    fn check_cpu_flags(&self, flags: &CpuFlags) -> Result<()> {
        if flags.get("unknown").is_some() {
            fail!(Invalid, "libvirt does not know the flag");
        }
        Ok(())
    }

    fn bridge(&self, name: &str) -> Result<Bridge> {
        match name {
            "lan" | "trunk" => {
                Ok(Bridge { mtu: 1450, is_vlan_aware: name == "trunk", is_vnet: false })
            }
            "vnet" => Ok(Bridge { mtu: 1370, is_vlan_aware: false, is_vnet: true }),
            _ => fail!(Refused, "no bridge"),
        }
    }

    fn libvirt_network(&self, name: &str) -> Result<Bridge> {
        match name {
            "default" => Ok(Bridge { mtu: 1500, is_vlan_aware: false, is_vnet: false }),
            _ => fail!(Refused, "no network of libvirt"),
        }
    }

    fn fallback_storage(&self) -> Option<&str> {
        None
    }

    fn new_volume(&self, storage: &str, vm: &VmId, index: u8) -> Result<Volume> {
        Ok(match storage {
            "thick" | "thin" => Volume::Logical(LogicalVolume {
                storage: Some(storage.into()),
                group: "vg".into(),
                pool: (storage == "thin").then(|| "pool".to_owned()),
                name: format!("{vm}-{index}"),
            }),
            _ => Volume::File(file(storage, &format!("images/{vm}/disk{index}.qcow2"))),
        })
    }

    fn image(&self, image: &ImageRef) -> Result<ImageFile> {
        let file = file(image.storage(), &format!("import/{}", image.name()));
        Ok(ImageFile { file, format: ImageFormat::Qcow2, size: ByteSize::gib(40) })
    }

    fn fingerprint(&self, _: &FileRef, _: ImageFormat) -> Result<u64> {
        Ok(7)
    }
}

fn file(storage: &str, file: &str) -> FileRef {
    StorageDir { storage: Some(storage.into()), root: format!("/mnt/{storage}"), mount_point: None }
        .file(file)
}

/// Plans a VM on a new [`TestHost`].
pub(super) fn new_spec(options: Value) -> VmSpec {
    TestHost::new().spec(options)
}

pub(super) fn domain(spec: &VmSpec) -> Domain {
    Domain::parse(&domain_xml(spec, "/seed")).unwrap()
}

#[track_caller]
pub(crate) fn assert_refused(result: Result<impl Debug>, text: &str) {
    let message = result.expect_err(text).message;
    assert!(message.contains(text), "{message:?} lacks {text:?}");
}

#[track_caller]
pub(super) fn assert_values(xml: &str, expected: &[(&str, &str)]) {
    let document = parse(xml).unwrap();
    for (path, expected) in expected {
        assert_eq!(value(document.root_element(), path), Some(*expected), "{path}");
    }
}
