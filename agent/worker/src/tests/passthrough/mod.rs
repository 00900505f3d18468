//! PCI and USB passthrough, on a sysfs that the tests make.

mod inventory;
mod operations;
mod starts;

use std::path::{Path, PathBuf};

use peerage_guest::vm::passthrough::HostDevices;
use peerage_guest::vm::{VmId, VmOutcome};
use peerage_vm::Result;
use serde_json::{Value, json};

use super::fakes::host::TestHost;
use super::fakes::sysfs::{AUDIO, FakeSysfs, GPU, PCI_BRIDGE, XHCI};
use crate::passthrough::map_device;

/// A host with a GPU and its sound at `01:00`, and a USB controller.
struct DeviceHost {
    host: TestHost,
    sysfs: FakeSysfs,
    usb_controller: PathBuf,
}

impl DeviceHost {
    fn new() -> Self {
        Self::on(TestHost::new())
    }

    fn on(mut host: TestHost) -> Self {
        host.worker.context.may_pass_devices = true;
        let sysfs = FakeSysfs::new(&host.machine.root);
        sysfs.bind(&sysfs.add_pci("0000:00:01.0", "8086:1901", PCI_BRIDGE, 1), "pcieport");
        sysfs.bind(&sysfs.add_pci("0000:01:00.0", "10de:1b80", GPU, 1), "nouveau");
        sysfs.bind(&sysfs.add_pci("0000:01:00.1", "10de:10f0", AUDIO, 1), "snd_hda_intel");
        let usb_controller = sysfs.add_pci("0000:00:14.0", "8086:a12f", XHCI, 2);
        Self { host, sysfs, usb_controller }
    }

    /// Does what `peerage device add` does, and returns its warnings.
    fn name(&mut self, name: &str, selector: &str) -> Result<Vec<String>> {
        let name = name.parse().unwrap();
        let root = Path::new(&self.host.machine.root);
        let new = map_device(root, &name, &selector.parse().unwrap(), None)?;
        self.host.worker.policy.devices.insert(name, new.mapping);
        Ok(new.warnings)
    }

    fn create_with(&self, vm: &str, device: &str) -> VmId {
        let id = self.host.create(vm, "linux", &["dir"]);
        self.change(&id, json!({"add_devices": [{"name": device}]})).unwrap();
        id
    }

    fn change(&self, id: &VmId, changes: Value) -> Result<VmOutcome> {
        self.host.request(&json!({"change": [id, changes]}))
    }

    fn definition(&self, id: &VmId) -> String {
        self.host.worker.hypervisor.state(id).unwrap().unwrap().xml
    }

    /// Returns whether a VM has `gpu`. Its spec, its boot order and its definition must agree.
    #[track_caller]
    fn has_gpu(&self, vm: &str) -> bool {
        let spec = self.host.spec(vm);
        let has_device = !spec.devices.is_empty();
        assert_eq!(self.definition(&spec.id).contains("<hostdev"), has_device);
        assert!(has_device || !spec.boot.contains(&"device-gpu".to_owned()));
        has_device
    }

    fn list(&self) -> HostDevices {
        match self.host.request(&json!("list_devices")) {
            Ok(VmOutcome::Devices(devices)) => devices,
            outcome => panic!("{outcome:?}"),
        }
    }

    /// Returns the problem of a named device, or an empty text.
    fn problem(&self, name: &str) -> String {
        let device = self.list().named.into_iter().find(|device| device.name.as_str() == name);
        device.unwrap().problem.unwrap_or_default()
    }
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{text:?} lacks {part:?}");
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T>, part: &str) {
    assert_contains(&result.unwrap_err().message, part);
}
