//! The options that a guest has now.

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use peerage_api::guests::Kind;
use peerage_api::guests::vms::{ByteSize, DiskDetails, HardwareItem, VmDetails};
use peerage_inventory::GuestSize;

use super::keys::{Config, DeviceNames};
use super::native::{assign_keys, mebibytes, render};
use super::written::Written;

/// The length of the digests of Proxmox VE, in bytes.
const DIGEST_BYTES: usize = 20;

#[derive(Debug, Clone)]
pub(crate) struct Current {
    pub(super) vmid: u32,
    pub(crate) kind: Kind,
    /// `None` if the guest does not exist yet, or peerage does not manage it.
    pub(crate) vm: Option<VmDetails>,
    pub(super) names: DeviceNames,
    pub(super) written: Written,
    /// What peerage knows of the guest.
    pub(super) native: Config,
    /// What clients see.
    pub(crate) shown: Config,
}

impl Current {
    pub(crate) fn new(vmid: u32, vm: VmDetails, tags: Vec<String>, written: Written) -> Self {
        let names = assign_keys(&vm, &written);
        let native = render(vmid, &vm, &tags, &names);
        Self {
            vmid,
            kind: vm.id.kind(),
            vm: Some(vm),
            names,
            shown: written.overlay(&native),
            written,
            native,
        }
    }

    pub(crate) fn of_new(vmid: u32, kind: Kind) -> Self {
        let written = Written::default();
        Self {
            vmid,
            kind,
            vm: None,
            names: DeviceNames::new(),
            written,
            native: Config::new(),
            shown: Config::new(),
        }
    }

    pub(crate) fn of_unmanaged(
        vmid: u32,
        name: &str,
        size: Option<GuestSize>,
        tags: Vec<String>,
    ) -> Self {
        let mut shown = Config::from([
            ("name".to_owned(), name.to_owned()),
            ("tags".to_owned(), tags.join(";")),
        ]);
        if let Some(GuestSize(cores, bytes)) = size {
            shown.insert("cores".to_owned(), cores.to_string());
            shown.insert("memory".to_owned(), mebibytes(ByteSize(bytes)).to_string());
        }
        shown.retain(|_, value| !value.is_empty());
        Self { shown, ..Self::of_new(vmid, Kind::Vm) }
    }

    pub(crate) fn digest(&self) -> String {
        let hash = digest(&SHA256, format!("{:?}", self.shown).as_bytes());
        HEXLOWER.encode(&hash.as_ref()[..DIGEST_BYTES])
    }

    pub(crate) fn disk(&self, key: &str) -> Option<&DiskDetails> {
        let name = self.names.get(key)?;
        self.vm.as_ref()?.disks.iter().find(|disk| disk.name == *name)
    }

    /// Returns the value in effect of each key whose change waits for the next start. Where that cannot be
    /// expressed, it is the new value, and the key is still marked as pending.
    pub(crate) fn running_values(&self) -> Config {
        let mut values = Config::new();
        let Some(vm) = &self.vm else { return values };
        for change in &vm.pending {
            let current = change.current.as_deref().unwrap_or_default();
            let (key, value) = match &change.item {
                HardwareItem::Memory => {
                    ("memory", current.parse().ok().map(|size| mebibytes(size).to_string()))
                }
                HardwareItem::Cores => {
                    let sockets = vm.hardware.sockets.unwrap_or(1).max(1);
                    (
                        "cores",
                        current.parse().ok().map(|cores: u32| (cores / sockets).max(1).to_string()),
                    )
                }
                HardwareItem::Sockets | HardwareItem::Cpu | HardwareItem::Machine => {
                    (change.item.as_str(), change.current.clone())
                }
                HardwareItem::ScsiController => ("scsihw", change.current.clone()),
                HardwareItem::Display | HardwareItem::DisplayMemory => ("vga", None),
                HardwareItem::CpuFlags | HardwareItem::HideKvm => ("cpu", None),
                item => {
                    let device = self.names.iter().find(|(_, name)| *name == item.as_str());
                    (device.map_or(item.as_str(), |(key, _)| key), None)
                }
            };
            if let Some(next) = self.shown.get(key) {
                values.insert(key.to_owned(), value.unwrap_or_else(|| next.clone()));
            }
        }
        values
    }
}
