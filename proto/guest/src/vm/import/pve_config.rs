//! Parses the configuration of a Proxmox VE VM (qm.conf(5), and `parse_vm_config` in qemu-server).

use std::collections::BTreeMap;

use peerage_inventory::mac;
use peerage_types::text::strip_bom;
use percent_encoding::percent_decode_str;

use crate::vm::difference::printable;
use crate::vm::error::{VmError, VmErrorKind};
use crate::vm::names::VmId;

/// Maximum size of a configuration, in bytes. Proxmox VE's file system holds no larger file.
pub const CONFIG_BYTES_MAX: usize = 1 << 20;
/// A VM with all possible devices has fewer settings.
const SETTINGS_MAX: usize = 500;
const KEY_BYTES_MAX: usize = 40;
const DEVICES_PER_PREFIX_MAX: u8 = 32;

/// The buses of drives, in the order in which Proxmox VE looks for a boot disk.
pub const DRIVE_BUSES: [&str; 4] = ["ide", "scsi", "virtio", "sata"];
/// The key of the volume with the UEFI variables.
pub const EFI_DISK: &str = "efidisk0";
/// The key of the volume with the TPM's state.
pub const TPM_STATE: &str = "tpmstate0";

/// The current configuration of a VM.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PveConfig {
    /// The value of each key.
    pub settings: BTreeMap<String, String>,
    /// The notes, which the file has as comments.
    pub notes: String,
    /// The names of the snapshots, and `PENDING` if changes wait for the next start.
    pub sections: Vec<String>,
}

impl PveConfig {
    /// Parses a file, or the output of `qm config`.
    ///
    /// # Errors
    /// It is not the configuration of a VM.
    pub fn parse(text: &str) -> Result<Self, VmError> {
        let config = Self::parse_any(text)?;
        if config.get("rootfs").is_some() {
            return Err(VmErrorKind::Invalid.error(
                "this is the configuration of a container: back it up with `vzdump`, and import \
                 that archive",
            ));
        }
        Ok(config)
    }

    /// Like [`parse`](Self::parse), and also accepts the configuration of a container.
    ///
    /// # Errors
    /// It is neither.
    pub fn parse_any(text: &str) -> Result<Self, VmError> {
        let mut config = Self::default();
        let mut is_in_section = false;
        for (number, line) in (1..).zip(strip_bom(text).lines()) {
            if let Some(name) =
                line.trim().strip_prefix('[').and_then(|rest| rest.strip_suffix(']'))
            {
                is_in_section = true;
                if !name.starts_with("special:") {
                    config.sections.push(name.to_owned());
                }
            } else if !is_in_section && config.add_line(line.trim_start()).is_none() {
                return Err(VmErrorKind::Invalid.error(format!(
                    "line {number} of the VM's configuration is not of the form KEY: VALUE"
                )));
            }
        }

        if !(1..=SETTINGS_MAX).contains(&config.settings.len()) {
            return Err(
                VmErrorKind::Invalid.error("this is not the configuration of a Proxmox VE VM")
            );
        }
        config.notes.truncate(config.notes.trim_end().len());
        Ok(config)
    }

    /// Adds a setting or a line of the notes. Returns `None` if the line is malformed.
    fn add_line(&mut self, line: &str) -> Option<()> {
        if line.is_empty() || line.starts_with("#qmdump#") || line.starts_with("#vzdump#") {
            return Some(());
        }
        if let Some(note) = line.strip_prefix('#').or(line.strip_prefix("description: ")) {
            self.notes += &decode_percent(note);
            self.notes.push('\n');
            return Some(());
        }

        // A container's raw settings can also have the syntax of LXC.
        let separators: &[char] = if line.starts_with("lxc.") { &[':', '='] } else { &[':'] };
        let (key, value) = line.split_once(separators)?;
        let key = key.trim_end();
        let is_key = (1..=KEY_BYTES_MAX).contains(&key.len())
            && key
                .chars()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_.".contains(c));
        if !is_key {
            return None;
        }
        let value = value.trim();
        if value.is_empty() {
            return Some(());
        }
        match key {
            "cdrom" => self.settings.insert("ide2".to_owned(), format!("{value},media=cdrom")),
            _ => self.settings.insert(key.to_owned(), value.to_owned()),
        };
        Some(())
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.settings.get(key).map(String::as_str)
    }

    /// Returns the number and the key of each device such as `net0`, in order.
    pub fn numbered(&self, prefix: &str) -> Vec<(u8, String)> {
        let keys = (0..DEVICES_PER_PREFIX_MAX).map(|number| (number, format!("{prefix}{number}")));
        keys.filter(|(_, key)| self.settings.contains_key(key)).collect()
    }

    /// Returns the volume of each disk, of the UEFI variables and of the TPM, by its key.
    pub fn volumes(&self) -> BTreeMap<String, String> {
        let mut volumes = BTreeMap::new();
        for prefix in DRIVE_BUSES.into_iter().chain(["efidisk", "tpmstate"]) {
            for (_, key) in self.numbered(prefix) {
                let mut drive = Properties::parse(&self.settings[&key], "file");
                let volume = drive.take_volume();
                if drive.take("media").as_deref() != Some("cdrom") && volume != "none" {
                    volumes.insert(key, volume);
                }
            }
        }
        volumes
    }

    /// Returns the SMBIOS UUID.
    pub fn uuid(&self) -> Option<VmId> {
        parse_uuid(&Properties::parse(self.get("smbios1")?, "").take("uuid")?)
    }

    /// Returns the MAC addresses.
    pub fn macs(&self) -> Vec<String> {
        let cards = self.numbered("net");
        let values = cards.iter().flat_map(|(_, key)| self.settings[key].split([',', '=']));
        values.filter_map(mac).collect()
    }

    /// Returns the VMID in a file name such as `100.conf` or `vzdump-qemu-100-DATE.vma`, or else the
    /// one in the names of the volumes.
    pub fn vmid(&self, file_name: &str) -> Option<u32> {
        if let Some(vmid) = file_name.strip_suffix(".conf").and_then(|stem| stem.parse().ok()) {
            return Some(vmid);
        }
        let after_kind =
            file_name.strip_prefix("vzdump-qemu-").or(file_name.strip_prefix("vzdump-lxc-"));
        if let Some(vmid) = after_kind.and_then(leading_number) {
            return Some(vmid);
        }
        self.volumes().values().find_map(|volume| {
            let name = volume.rsplit(['/', ':']).next()?;
            leading_number(name.strip_prefix("vm-").or(name.strip_prefix("base-"))?)
        })
    }

    /// Returns the keys with which the VM cannot be imported, each with the reason.
    pub fn obstacles(&self) -> BTreeMap<String, String> {
        let mut obstacles = BTreeMap::new();
        for (key, value) in &self.settings {
            let value = printable(value);
            let reason = match key.as_str() {
                "args" => format!(
                    "peerage passes no arguments to QEMU, and the guest may need these: {value}"
                ),
                "arch" if value != "x86_64" => {
                    format!("the VM has the architecture {value}, and peerage runs only x86-64")
                }
                "lock" if value != "suspended" => format!(
                    "Proxmox VE has locked the VM ({value}), so its disks may be incomplete"
                ),
                _ => continue,
            };
            obstacles.insert(key.clone(), reason);
        }
        obstacles
    }
}

fn leading_number(text: &str) -> Option<u32> {
    text.split_once('-')?.0.parse().ok()
}

/// The `KEY=VALUE` pairs of one setting that have not been taken yet.
#[derive(Debug, Clone, Default)]
pub struct Properties(pub BTreeMap<String, String>);

impl Properties {
    /// Parses a property string. A value without a key belongs to `default_key`.
    pub fn parse(text: &str, default_key: &str) -> Self {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        let pairs = parts.map(|part| part.split_once('=').unwrap_or((default_key, part)));
        Self(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    /// Removes a property, and returns its value.
    pub fn take(&mut self, key: &str) -> Option<String> {
        self.0.remove(key)
    }

    /// Removes a property if `parse` accepts it.
    pub fn take_with<T>(&mut self, key: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let value = parse(self.0.get(key)?)?;
        self.0.remove(key);
        Some(value)
    }

    /// Removes a property if it is a boolean.
    pub fn take_flag(&mut self, key: &str) -> Option<bool> {
        self.take_with(key, parse_flag)
    }

    /// Removes the volume of a drive.
    pub fn take_volume(&mut self) -> String {
        self.take("file").or_else(|| self.take("volume")).unwrap_or_else(|| "none".to_owned())
    }
}

/// Parses a boolean.
pub fn parse_flag(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "on" | "yes" | "true" => Some(true),
        "0" | "off" | "no" | "false" => Some(false),
        _ => None,
    }
}

/// Parses a UUID in either case. libvirt refuses one whose bytes are all the same.
pub fn parse_uuid(text: &str) -> Option<VmId> {
    let id: VmId = text.to_ascii_lowercase().parse().ok()?;
    let bytes = id.to_bits().to_be_bytes();
    (bytes != [bytes[0]; 16]).then_some(id)
}

/// Decodes percent-encoded UTF-8. A malformed escape, and a text whose escapes are not UTF-8, stay
/// as they are.
pub fn decode_percent(text: &str) -> String {
    percent_decode_str(text).decode_utf8().unwrap_or(text.into()).into_owned()
}
