//! Translates the cloud-init settings (`Cloudinit.pm` in qemu-server).
//!
//! Proxmox VE's instance ID is a hash that depends on its version and its host, so it cannot be kept.
//! An imported guest is therefore treated like a restored one: cloud-init writes its network
//! configuration again, and repeats nothing else. If that configuration would differ, the VM gets no
//! cloud-init disk at all, and the guest keeps the files that it has.

use peerage_guest::vm::import::pve_config::{Properties, decode_percent};
use peerage_guest::vm::{CloudInitOptions, Difference};

use super::Translation;
use super::leftovers::{NO_EQUIVALENT, UNUSED};
use crate::cloud_init::CloudInit;

const KEYS: &[&str] = &[
    "cicustom",
    "cipassword",
    "citype",
    "ciupgrade",
    "ciuser",
    "nameserver",
    "searchdomain",
    "sshkeys",
];

impl Translation {
    /// Takes the settings. They are in effect if the VM has a cloud-init `drive`.
    pub(super) fn take_cloud_init(&mut self, drive: Option<&str>) {
        let mut keys: Vec<String> = self.config.settings.keys().cloned().collect();
        keys.retain(|key| KEYS.contains(&key.as_str()) || key.starts_with("ipconfig"));
        let mut settings = Properties::default();
        for key in &keys {
            settings.0.extend(self.config.settings.remove_entry(key));
        }
        // Differences name only the keys, because a value can be a password.
        let Some(drive) = drive else {
            if !keys.is_empty() {
                self.vm.note(Difference::minor("cloud-init", keys.join(","), UNUSED));
            }
            return;
        };

        self.vm.cloud_init = self.translate_cloud_init(&mut settings);
        if self.vm.cloud_init.is_none() {
            self.vm.note(Difference::visible(
                drive,
                keys.join(","),
                "peerage cannot express these cloud-init settings, so the VM gets none, and the \
                 guest keeps the configuration that it has",
            ));
            return;
        }
        let effect =
            "the cloud-init settings move to a VirtIO disk; the guest keeps its SSH host keys";
        self.vm.note(Difference::visible(drive, "", effect));
        if !settings.0.is_empty() {
            let lost: Vec<String> = settings.0.into_keys().collect();
            self.vm.note(Difference::visible("cloud-init", lost.join(","), NO_EQUIVALENT));
        }
    }

    /// Returns peerage's settings, and leaves in `settings` what they lack. `take_with` removes a
    /// setting only if its closure returns `Some`.
    fn translate_cloud_init(&self, settings: &mut Properties) -> Option<CloudInit> {
        settings.take("citype");
        // Only the clones of a template would still upgrade their packages.
        settings
            .take_with("ciupgrade", |value| (value == "0" || !self.vm.is_template).then_some(()));
        let servers = settings.take("nameserver").unwrap_or_default();
        let servers = servers.split([' ', ',', ';']).filter(|server| !server.is_empty());
        let mut options = CloudInitOptions {
            user: settings.take("ciuser"),
            ssh_keys: settings.take("sshkeys").iter().map(|keys| decode_percent(keys)).collect(),
            dns: servers.map(|server| server.parse().ok()).collect::<Option<_>>()?,
            ..CloudInitOptions::default()
        };

        // The guest keeps its network only if peerage can express the configuration of each card.
        let mut has_same_network = true;
        for (position, nic) in self.vm.nics.iter().enumerate() {
            let kept = settings.take_with(&format!("ipconfig{}", nic.number), |text| match text {
                "ip=dhcp" => Some(()),
                _ if position == 0 => set_fixed_addresses(&mut options, text),
                _ => None,
            });
            has_same_network &= kept.is_some();
        }
        // Without DNS servers, the guest has those of its former host.
        has_same_network &= options.addresses.is_empty() || !options.dns.is_empty();
        has_same_network &=
            !settings.0.contains_key("searchdomain") && !settings.0.contains_key("cicustom");
        let is_windows = self.windows_version > 0;
        let would_change_network = !has_same_network && !self.vm.is_template;
        if is_windows || would_change_network {
            return None;
        }

        // There is no password to hash, so the salt is unused.
        let salt = 0;
        let name = self.vm.summary.name.parse().ok()?;
        let mut cloud_init = CloudInit::new(&name, &options, None, salt).ok()?;
        settings.take_with("cipassword", |hash| cloud_init.set_password_hash(hash));
        Some(cloud_init)
    }
}

/// Applies an `ipconfig` that has nothing but fixed addresses and gateways.
pub fn set_fixed_addresses(options: &mut CloudInitOptions, text: &str) -> Option<()> {
    let mut addresses = Vec::new();
    let mut gateways = Vec::new();
    for (key, value) in Properties::parse(text, "").0 {
        match key.as_str() {
            "ip" | "ip6" if value.contains('/') => addresses.push(value),
            "gw" | "gw6" => gateways.push(value.parse().ok()?),
            _ => return None,
        }
    }
    options.addresses = addresses;
    options.gateways = gateways;
    Some(())
}
