//! A VM of another hypervisor, in terms of peerage's hardware. Each device has a *key*, such as
//! `scsi0`, by which `--drop` names it.

use peerage_guest::vm::hardware::{FirmwareSize, NEWEST_REVISION};
use peerage_guest::vm::import::{SourceNic, SourceVm};
use peerage_guest::vm::passthrough::DeviceKind;
use peerage_guest::vm::{ByteSize, Difference, Firmware, OsType, Startup, VmName, printable};

use super::firewall::ForeignFirewall;
use crate::cloud_init::CloudInit;
use crate::models::{CpuModel, DiskBus, NicModel};
use crate::settings::{DiskSettings, MachineSettings};
use crate::spec::{DrivePort, PciAddress, Platform};
use crate::xml::is_valid_in_notes;
use crate::{Result, fail_at};

/// Maximum length of the notes, in characters. Proxmox VE has the same limit.
const NOTES_CHARS_MAX: usize = 8192;

/// A VM that has not been fitted to a host.
#[derive(Debug, Clone)]
pub struct ForeignVm {
    /// What the agent learns of it.
    pub summary: SourceVm,
    pub(crate) notes: Option<String>,
    /// Its machine is `q35` or `i440fx` if any version will do.
    pub(crate) platform: Platform,
    /// The layout of its UEFI variables, if it has any.
    pub firmware_size: Option<FirmwareSize>,
    pub(crate) disks: Vec<ForeignDisk>,
    pub(crate) cds: Vec<ForeignCd>,
    pub(crate) nics: Vec<ForeignNic>,
    pub(crate) devices: Vec<ForeignDevice>,
    /// The keys of the devices that it boots from.
    pub(crate) boot: Vec<String>,
    pub(crate) cloud_init: Option<CloudInit>,
    pub(crate) is_template: bool,
    pub(crate) is_protected: bool,
    pub(crate) startup: Startup,
    pub(crate) firewall: ForeignFirewall,
    pub(crate) differences: Vec<Difference>,
}

#[derive(Debug, Clone)]
pub(crate) struct ForeignDisk {
    pub(crate) key: String,
    pub(crate) size: ByteSize,
    pub(crate) bus: DiskBus,
    pub(crate) address: Option<PciAddress>,
    pub(crate) settings: DiskSettings,
}

#[derive(Debug, Clone)]
pub(crate) struct ForeignCd {
    pub(crate) key: String,
    pub(crate) port: DrivePort,
}

#[derive(Debug, Clone)]
pub(crate) struct ForeignNic {
    pub(crate) source: SourceNic,
    pub(crate) number: u8,
    pub(crate) model: NicModel,
    pub(crate) address: Option<PciAddress>,
    pub(crate) queues: Option<u8>,
    pub(crate) mtu: Option<u32>,
}

/// A PCI or USB device of the former host.
#[derive(Debug, Clone)]
pub(crate) struct ForeignDevice {
    pub(crate) key: String,
    pub(crate) kind: DeviceKind,
    pub(crate) address: PciAddress,
    pub(crate) rombar: bool,
    pub(crate) x_vga: bool,
}

impl ForeignVm {
    /// Returns a VM without devices.
    pub(crate) fn new(name: &str, notes: &str) -> Self {
        let platform = Platform {
            memory: ByteSize::mib(512),
            cores: 1,
            cpu: CpuModel::HostModel,
            machine: "i440fx".to_owned(),
            kvm: true,
            os: OsType::Linux,
            firmware: Firmware::Bios,
            nvram: None,
            loader: None,
            nvram_template: None,
            tpm: false,
            revision: NEWEST_REVISION,
            settings: MachineSettings::default(),
        };
        let mut vm = Self {
            summary: SourceVm { name: to_vm_name(name), ..SourceVm::default() },
            notes: None,
            platform,
            firmware_size: None,
            disks: Vec::new(),
            cds: Vec::new(),
            nics: Vec::new(),
            devices: Vec::new(),
            boot: Vec::new(),
            cloud_init: None,
            is_template: false,
            is_protected: false,
            startup: Startup::default(),
            firewall: ForeignFirewall::default(),
            differences: Vec::new(),
        };
        vm.set_notes(notes);
        vm
    }

    fn set_notes(&mut self, notes: &str) {
        let mut characters = notes.trim().chars().filter(|c| is_valid_in_notes(*c));
        let kept: String = characters.by_ref().take(NOTES_CHARS_MAX).collect();
        if characters.next().is_some() {
            let effect = format!("only the first {NOTES_CHARS_MAX} characters are kept");
            self.note(Difference::minor("notes", "", effect));
        }
        self.notes = Some(kept).filter(|notes| !notes.trim().is_empty());
    }

    /// Returns the keys of its disks. The position of each is the index of its new disk.
    pub fn disk_keys(&self) -> Vec<&str> {
        self.disks.iter().map(|disk| disk.key.as_str()).collect()
    }

    pub(super) fn note(&mut self, difference: Difference) {
        self.differences.push(difference);
    }

    pub(super) fn add_nic(&mut self, mut nic: ForeignNic) {
        nic.source.network = printable(&nic.source.network);
        self.summary.nets.push(nic.source.clone());
        self.nics.push(nic);
    }

    /// Checks that each key that the user drops is among the `known` ones, and lists it.
    pub(crate) fn note_dropped(&mut self, dropped: &[String], known: &[&str]) -> Result<()> {
        for key in dropped {
            if !known.contains(&key.as_str()) {
                let key = printable(key);
                fail_at!(
                    "drop",
                    Invalid,
                    "the VM has no {key} to drop; it has: {}",
                    known.join(", ")
                );
            }
            self.note(Difference::minor(key, "", "it is left out, as you have asked"));
        }
        Ok(())
    }
}

/// Turns a name such as `Home Assistant (2)` into `Home-Assistant-2`, keeping at most 56
/// characters of it. A valid name stays as it is.
fn to_vm_name(name: &str) -> String {
    let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let joined = format!("{:.56}", words.collect::<Vec<_>>().join("-"));
    let joined = joined.trim_end_matches('-');
    let candidates = [name.to_owned(), joined.to_owned(), format!("vm-{joined}")];
    let valid = candidates.into_iter().find(|name| name.parse::<VmName>().is_ok());
    valid.unwrap_or_else(|| "imported".to_owned())
}
