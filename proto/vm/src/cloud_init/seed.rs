//! The seed of cloud-init's NoCloud data source: a FAT file system with the label CIDATA.
//!
//! Its generated settings are JSON, which is also YAML, so that no value can be read as anything
//! but a string.

use std::io::{self, Cursor, Write as _};

use fatfs::{FileSystem, FormatVolumeOptions, FsOptions, format_volume};
use peerage_guest::vm::VmId;
use serde_json::{Value, json};

use super::settings::CloudInit;

const SEED_BYTES: usize = 512 * 1024;
const SECTOR_BYTES: usize = 512;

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

        let mut meta_data = self.identity(id);
        meta_data["peerage_network"] = json!(self.network_id(id, macs));
        let files = [
            ("meta-data", format!("{meta_data:#}\n")),
            ("user-data", self.user_data_file()),
            ("network-config", format!("{:#}\n", self.network_config(macs))),
            ("vendor-data", self.boothook(id, macs)),
        ];
        for (name, text) in files {
            volume.root_dir().create_file(name)?.write_all(text.as_bytes())?;
        }
        volume.unmount()?;
        Ok(image)
    }

    /// Returns whether a result of [`seed_image`](Self::seed_image) is of this revision of the
    /// settings.
    pub fn is_revision_in_seed(&self, image: &[u8], id: &VmId) -> bool {
        // The meta-data starts with the identity. In a seed of release 0.4, nothing follows.
        let identity = format!("{:#}", self.identity(id));
        has_file(image, identity.trim_end_matches("\n}"))
    }

    /// Returns whether a result of [`seed_image`](Self::seed_image) is of this revision, and sets
    /// up exactly these cards.
    pub fn is_seed_current(&self, image: &[u8], id: &VmId, macs: &[(u8, &str)]) -> bool {
        let config = format!("{:#}\n", self.network_config(macs));
        self.is_revision_in_seed(image, id) && has_file(image, &config)
    }

    fn identity(&self, id: &VmId) -> Value {
        json!({"instance-id": self.history.instance_id(id), "local-hostname": self.hostname})
    }

    fn user_data_file(&self) -> String {
        // A guest that is already set up gets only a file that was given in a change.
        let needs_file = !self.is_restored || self.history.user_data > 0;
        match &self.user_data {
            Some(user_data) if needs_file => user_data.clone(),
            _ => format!("#cloud-config\n{:#}\n", self.cloud_config()),
        }
    }
}

/// The files of a seed are contiguous, so the file system need not be parsed.
fn has_file(image: &[u8], text: &str) -> bool {
    // A file starts at a sector.
    (0..image.len()).step_by(SECTOR_BYTES).any(|start| image[start..].starts_with(text.as_bytes()))
}
