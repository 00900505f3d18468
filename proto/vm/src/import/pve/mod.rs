//! Gives a VM the hardware that qemu-server 9.2 gives its configuration (`config_to_command`).
//!
//! Each step takes the settings that it can keep out of the configuration. `leftovers` then lists all
//! others, so a setting that is unknown here cannot be lost silently.

mod cloud_init;
mod devices;
mod drives;
mod layout;
mod leftovers;
mod nics;
mod options;
mod platform;

use std::collections::BTreeMap;

use peerage_guest::vm::import::pve_config::{Properties, PveConfig, parse_flag};
use peerage_guest::vm::printable;

pub use self::cloud_init::set_fixed_addresses;
pub use self::drives::{drive_port, take_disk_settings};
use self::layout::Chipset;
pub use self::leftovers::find_visible_loss;
pub use self::nics::take_model_and_mac;
pub use self::options::{PveMachine, read_machine};
pub(crate) use self::platform::parse_version;
use super::ForeignVm;
use crate::{Result, fail};

/// Maximum number of tags that are read.
const TAGS_MAX: usize = 100;

/// The version of a machine type that follows QEMU's. It counts as newer than all others.
const UNPINNED_VERSION: [u32; 2] = [u32::MAX; 2];

/// A configuration, and what comes with it.
#[derive(Debug, Clone, Default)]
pub struct PveSource {
    /// The name of the archive or of the configuration file, which may have the VMID.
    pub file_name: String,
    /// The text of the configuration.
    pub config: String,
    /// The text of its `.fw` file. It is empty if there is none, and `None` if that is unknown.
    pub firewall: Option<String>,
    /// The size in bytes of each volume that comes with it, by its key.
    pub sizes: BTreeMap<String, u64>,
}

struct Translation {
    /// The settings that no step has taken yet.
    config: PveConfig,
    /// The size in bytes of each volume that no step has taken yet, by its key.
    sizes: BTreeMap<String, u64>,
    vm: ForeignVm,
    chipset: Chipset,
    /// The major and minor version of the machine type.
    version: [u32; 2],
    /// The major version of Windows (5 for XP, 6 for Vista), or 0 for another system.
    windows_version: u32,
}

/// Translates a configuration without the keys in `dropped`.
///
/// # Errors
/// The configuration is invalid, or lacks one of those keys.
pub fn translate(source: &PveSource, dropped: &[String]) -> Result<ForeignVm> {
    let original = PveConfig::parse(&source.config)?;
    let mut config = original.clone();
    let mut sizes = source.sizes.clone();
    config.settings.retain(|key, _| !dropped.contains(key));
    sizes.retain(|key, _| !dropped.contains(key));

    let vmid = original.vmid(&source.file_name);
    let name = config.settings.remove("name").or(vmid.map(|vmid| format!("vm{vmid}")));
    let mut vm = ForeignVm::new(&name.unwrap_or_default(), &config.notes);
    vm.note_dropped(dropped, &original.settings.keys().map(String::as_str).collect::<Vec<_>>())?;
    vm.summary.proxmox = true;
    vm.summary.vmid = vmid;
    vm.summary.uuid = config.uuid();
    vm.summary.obstacles = config.obstacles();
    vm.firewall.text.clone_from(&source.firewall);

    let mut translation = Translation::new(config, sizes, vm);
    translation.take_options();
    translation.take_platform()?;
    translation.take_devices();
    translation.take_nics()?;
    translation.take_drives();
    translation.take_boot_order();
    translation.lay_out_buses(&original);
    translation.list_leftovers();
    Ok(translation.vm)
}

impl Translation {
    fn new(config: PveConfig, sizes: BTreeMap<String, u64>, vm: ForeignVm) -> Self {
        Self {
            config,
            sizes,
            vm,
            chipset: Chipset::I440fx,
            version: UNPINNED_VERSION,
            windows_version: 0,
        }
    }

    fn take_options(&mut self) {
        self.vm.is_template = self.take_flag("template") == Some(true);
        self.vm.is_protected = self.take_flag("protection") == Some(true);
        // A value that cannot be read stays, and is listed among the differences.
        if let Some(Ok(startup)) = self.config.get("startup").map(str::parse) {
            self.vm.startup = startup;
            self.take("startup");
        }
        let tags = self.take("tags").unwrap_or_default().to_lowercase();
        let tags = tags.split([';', ',', ' ']).filter(|tag| !tag.is_empty());
        self.vm.summary.tags = tags.take(TAGS_MAX).map(printable).collect();
    }

    fn take(&mut self, key: &str) -> Option<String> {
        self.config.settings.remove(key)
    }

    fn take_flag(&mut self, key: &str) -> Option<bool> {
        let flag = parse_flag(self.config.get(key)?)?;
        self.take(key);
        Some(flag)
    }

    fn take_number(&mut self, key: &str) -> Result<Option<u32>> {
        self.take(key).map(|text| parse_number(key, &text)).transpose()
    }

    /// Takes a property string. The caller passes what it does not use to `list_properties`.
    fn take_properties(&mut self, key: &str, default_key: &str) -> Properties {
        Properties::parse(&self.take(key).unwrap_or_default(), default_key)
    }
}

fn parse_number<T: std::str::FromStr>(key: &str, text: &str) -> Result<T> {
    match text.parse() {
        Ok(number) => Ok(number),
        Err(_) => {
            let text = printable(text);
            fail!(Invalid, "{key} has the invalid number {text:?}: correct it, or add --drop {key}")
        }
    }
}
