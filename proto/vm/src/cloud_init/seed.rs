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
    /// Returns the disk for the VM with this UUID and these cards, each with its index and MAC
    /// address.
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
            // These modules let a disk grow later, and change nothing else.
            return json!({
                "preserve_hostname": true,
                "cloud_init_modules": ["growpart", "resizefs"],
                "cloud_config_modules": [],
                "cloud_final_modules": [],
            });
        }
        let mut config = json!({"manage_etc_hosts": "localhost"});
        if let Some(user) = &self.user {
            // Otherwise useradd fails if the image has a group of that name, such as `admin`.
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
            // Clones share a machine ID, which is systemd's default identifier for DHCP.
            cards[format!("eth{index}")] = json!({
                "match": {"macaddress": mac},
                "set-name": format!("eth{index}"),
                "dhcp4": true,
                "dhcp-identifier": "mac",
                "optional": position > 0,
            });
        }

        let first_card = &mut cards[format!("eth{index}", index = first_index)];
        let nets: Vec<IpNet> =
            self.addresses.iter().filter_map(|address| address.parse().ok()).collect();
        if !nets.is_empty() {
            // Older versions of cloud-init fail on `to: default`.
            let routes = self.gateways.iter().map(|via| {
                json!({
                    "to": if via.is_ipv4() { "0.0.0.0/0" } else { "::/0" },
                    "via": via,
                    "on-link": !nets.iter().any(|net| net.contains(via)),
                })
            });
            first_card["dhcp4"] = json!(false);
            first_card["addresses"] = json!(self.addresses);
            first_card["routes"] = routes.collect();
        }
        if !self.dns.is_empty() {
            first_card["nameservers"] = json!({"addresses": self.dns});
        }
        json!({"version": 2, "ethernets": cards})
    }
}
