//! Translates the login and the addresses: cloud-init for a VM, and the files of a container.

use peerage_api::guests::vms::CloudInitSetting;
use peerage_guest::vm::import::pve_config::{Properties, decode_percent};
use peerage_vm::import::pve::set_fixed_addresses;

use super::keys::{natural_order, number_of};
use super::translation::Translation;
use crate::error::{Error, Result};
use crate::params::{parse, split_list};

impl Translation<'_> {
    /// Takes a key, and clears the setting if the key is deleted.
    fn take_setting(&mut self, key: &str, setting: CloudInitSetting) -> Option<String> {
        let value = self.rest.remove(key)?;
        if value.is_none() {
            self.changes.clear_cloud_init.push(setting);
        }
        value
    }

    pub(super) fn take_login(
        &mut self,
        password_key: &str,
        ssh_key: &str,
        decode: fn(&str) -> String,
    ) -> Result<()> {
        let password = self.take_setting(password_key, CloudInitSetting::Password);
        let is_hash = |text: &str| {
            ["$1$", "$2", "$5$", "$6$", "$y$"].iter().any(|start| text.starts_with(start))
        };
        if password.as_deref().is_some_and(|text| is_hash(text) && text.matches('$').count() >= 3) {
            return Err(Error::at(
                password_key,
                "peerage takes no hash here: give the password, or an SSH key",
            ));
        }
        self.changes.cloud_init.password = password;
        let keys = self.take_setting(ssh_key, CloudInitSetting::SshKeys);
        self.changes.cloud_init.ssh_keys.extend(keys.as_deref().map(decode));

        let servers = self.take_setting("nameserver", CloudInitSetting::Dns).unwrap_or_default();
        self.changes.cloud_init.dns = split_list(&servers)
            .map(|server| parse("nameserver", server))
            .collect::<Result<_>>()?;
        Ok(())
    }

    pub(super) fn take_cloud_init(&mut self) -> Result<()> {
        self.take_login("cipassword", "sshkeys", decode_percent)?;
        self.changes.cloud_init.user = self.take_setting("ciuser", CloudInitSetting::User);
        if self.take("citype", "nocloud").is_some_and(|kind| kind != "nocloud") {
            return Err(Error::at("citype", "peerage supports only nocloud"));
        }
        // It is on by default in Proxmox VE, so clients send it unasked.
        if self.take("ciupgrade", "0").as_deref() == Some("1") {
            self.warnings.push(
                "ciupgrade has no effect: the guest does not upgrade its packages".to_owned(),
            );
        }
        for (key, value) in
            self.take_all(|key| number_of(key, "ipconfig").is_some_and(|number| number < 32))
        {
            let properties = Properties::parse(&value.unwrap_or_default(), "");
            self.set_addresses(&key, &key.replace("ipconfig", "net"), properties)?;
        }
        Ok(())
    }

    /// Translates the addresses of the card `net`, which the option `key` has.
    pub(super) fn set_addresses(
        &mut self,
        key: &str,
        net: &str,
        mut properties: Properties,
    ) -> Result<()> {
        let uses_dhcp = properties.0.get("ip").is_some_and(|address| address == "dhcp");
        if uses_dhcp && properties.0.get("ip6").is_some_and(|address| address.contains('/')) {
            return Err(Error::at(
                key,
                "in peerage, a card with a fixed IPv6 address does not use DHCP",
            ));
        }
        properties.0.retain(|name, value| {
            !value.is_empty()
                && !matches!(
                    (&**name, &**value),
                    ("ip", "dhcp") | ("ip6", "auto" | "dhcp" | "manual")
                )
        });
        let cards = self.after.keys().filter(|key| number_of(key, "net").is_some());
        let is_first = cards.min_by_key(|key| natural_order(key)).is_none_or(|first| first == net);
        if !is_first {
            let refusal =
                || Error::at(key, "in peerage, only the first card can have fixed addresses");
            return properties.0.is_empty().then_some(()).ok_or_else(refusal);
        }

        let text =
            Vec::from_iter(properties.0.iter().map(|(name, value)| format!("{name}={value}")))
                .join(",");
        set_fixed_addresses(&mut self.changes.cloud_init, &text).ok_or_else(|| {
            Error::at(key, "peerage takes dhcp, or an address with its prefix length and a gateway")
        })?;
        self.changes.clear_cloud_init.push(CloudInitSetting::Addresses);
        Ok(())
    }
}
