//! The seed of cloud-init's NoCloud data source: a FAT file system with the label CIDATA.
//!
//! Its files are JSON, which is also YAML, so that no value can be read as anything but a string.

use std::io::{self, Cursor, Write as _};

use fatfs::{FileSystem, FormatVolumeOptions, FsOptions, format_volume};
use ipnet::IpNet;
use peerage_guest::vm::VmId;
use serde_json::{Value, json};

use super::settings::CloudInit;

const SEED_BYTES: usize = 512 * 1024;

impl CloudInit {
    /// Returns the bytes of the seed disk for the VM `id`. `macs` has the index and the MAC address
    /// of each of the VM's network cards.
    ///
    /// # Errors
    /// The files do not fit.
    pub fn seed_image(&self, id: &VmId, macs: &[(u8, &str)]) -> io::Result<Vec<u8>> {
        let mut image = vec![0; SEED_BYTES];
        format_volume(
            Cursor::new(&mut image[..]),
            FormatVolumeOptions::new().volume_label(*b"CIDATA     "),
        )?;
        let volume = FileSystem::new(Cursor::new(&mut image[..]), FsOptions::new())?;

        let meta_data = json!({"instance-id": id, "local-hostname": self.hostname});
        let user_data = match &self.user_data {
            Some(user_data) if !self.is_restored => user_data.clone(),
            _ => format!("#cloud-config\n{:#}\n", self.cloud_config()),
        };
        let files = [
            ("meta-data", format!("{meta_data:#}\n")),
            ("user-data", user_data),
            ("network-config", format!("{:#}\n", self.network_config(macs))),
        ];
        for (name, text) in files {
            volume.root_dir().create_file(name)?.write_all(text.as_bytes())?;
        }
        volume.unmount()?;
        Ok(image)
    }

    /// Returns whether a result of [`seed_image`](Self::seed_image) sets up exactly these cards.
    /// Its files are contiguous, so the file system need not be parsed.
    pub fn is_seed_current(&self, image: &[u8], macs: &[(u8, &str)]) -> bool {
        let config = format!("{:#}\n", self.network_config(macs));
        image.windows(config.len()).any(|window| window == config.as_bytes())
    }

    /// Returns the generated user-data. Its `user` renames the image's default user, which keeps
    /// its shell, groups and sudo rule.
    fn cloud_config(&self) -> Value {
        if self.is_restored {
            // A guest from a backup is already set up. Only the modules that let a disk grow run.
            return json!({
                "preserve_hostname": true,
                "cloud_init_modules": ["growpart", "resizefs"],
                "cloud_config_modules": [],
                "cloud_final_modules": [],
            });
        }
        let mut config = json!({"manage_etc_hosts": "localhost"});
        if let Some(user) = &self.user {
            // Without `primary_group`, useradd fails if the image already has a group with the
            // user's name, such as `admin`.
            config["user"] = json!({"name": user, "primary_group": user});
            config["disable_root"] = json!(user != "root");
        }
        if !self.ssh_keys.is_empty() {
            config["ssh_authorized_keys"] = json!(self.ssh_keys);
        }
        if let Some(hash) = &self.password_hash {
            config["password"] = json!(hash);
            config["chpasswd"] = json!({"expire": false});
            config["ssh_pwauth"] = json!(self.ssh_keys.is_empty());
        }
        config
    }

    /// Returns the network configuration. All cards use DHCP, except that the first card gets the
    /// fixed addresses, if there are any.
    fn network_config(&self, macs: &[(u8, &str)]) -> Value {
        let Some((first_index, _)) = macs.first() else {
            return json!({"config": "disabled"});
        };

        let mut cards = json!({});
        // cloud-init applies the names at every boot, so a card keeps its name when another card is
        // removed.
        for (position, (index, mac)) in macs.iter().enumerate() {
            // DHCP identifies the card by its MAC address. systemd would use the machine ID, which
            // is the same in all clones.
            cards[format!("eth{index}")] = json!({
                "match": {"macaddress": mac},
                "set-name": format!("eth{index}"),
                "dhcp4": true,
                "dhcp-identifier": "mac",
                "optional": position > 0,
            });
        }

        let first_card = &mut cards[format!("eth{index}", index = first_index)];
        self.set_fixed_addresses(first_card);
        if !self.dns.is_empty() {
            first_card["nameservers"] = json!({"addresses": self.dns});
        }
        json!({"version": 2, "ethernets": cards})
    }

    /// Replaces DHCP on a card with the fixed addresses and their default routes, if there are any.
    fn set_fixed_addresses(&self, card: &mut Value) {
        let nets: Vec<IpNet> =
            self.addresses.iter().filter_map(|address| address.parse().ok()).collect();
        if nets.is_empty() {
            return;
        }

        let mut routes = Vec::new();
        for gateway in &self.gateways {
            // Older versions of cloud-init fail on `to: default`.
            let destination = if gateway.is_ipv4() { "0.0.0.0/0" } else { "::/0" };
            let is_outside_subnets = !nets.iter().any(|net| net.contains(gateway));
            routes.push(json!({"to": destination, "via": gateway, "on-link": is_outside_subnets}));
        }
        card["dhcp4"] = json!(false);
        card["addresses"] = json!(self.addresses);
        card["routes"] = Value::Array(routes);
    }
}
