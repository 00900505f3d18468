//! Gives libvirt's domains what they need to reach a cluster: a configuration with the monitors, and
//! a private secret with the key (libvirt's `formatsecret.rst`).
//!
//! The configuration is written last, and ends with a digest of the key. So it shows whether the
//! secret is current, without a call to libvirt.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::{fs, io};

use data_encoding::HEXLOWER;
use peerage_base::atomic_file::Replacement;
use peerage_guest::vm::{CEPH_CONFIG_DIR, CephLogin, VmId};
use sha2::{Digest as _, Sha256};

use super::CephConnection;
use crate::files::error_at;
use crate::program::{ProgramError, change_with};
use crate::storage::StorageError;

const VIRSH: [&str; 4] = ["virsh", "--quiet", "--connect", "qemu:///system"];

/// Where libvirt keeps the definitions of its secrets.
const SECRETS_DIR: &str = "/etc/libvirt/secrets";

/// What precedes the digest of the key in a configuration.
const DIGEST_MARK: &str = "# The digest of the key in libvirt's secret: ";

impl CephConnection {
    fn login(&self) -> CephLogin<'_> {
        CephLogin { fsid: &self.fsid, user: &self.user }
    }

    /// Lets domains use this connection, unless they can already. libvirt's hook must not call it.
    ///
    /// # Errors
    /// libvirt refuses the secret, or the configuration cannot be written.
    pub fn register_with_libvirt(&self) -> Result<(), StorageError> {
        let path = self.login().config_path();
        let digest = HEXLOWER.encode(&Sha256::digest(&self.key)[..8]);
        let config = format!(
            "# peerage writes this file for the VMs with disks on this cluster.\n[global]\n\
             mon_host = {}\nkeyring = /dev/null\nclient_mount_timeout = 30\n{DIGEST_MARK}{digest}\n",
            self.monitors
        );
        let uuid = secret_uuid(&self.login());
        if has_secret(&uuid) && fs::read_to_string(&path).is_ok_and(|stored| stored == config) {
            return Ok(());
        }

        let usage = self.login().secret_usage();
        let xml = format!(
            "<secret ephemeral='no' private='yes'><uuid>{uuid}</uuid>\
             <usage type='ceph'><name>{usage}</name></usage></secret>"
        );
        virsh(&["secret-define", "/dev/stdin"], &xml)?;
        virsh(&["secret-set-value", uuid.as_str(), "--file", "/dev/stdin"], &self.key)?;
        Ok(write_config(&path, &config)?)
    }

    /// Passes new monitors or a new key on to libvirt, if a domain has ever used this connection.
    pub(super) fn update_libvirt(&self) -> Result<(), StorageError> {
        if Path::new(&self.login().config_path()).exists() {
            self.register_with_libvirt()?;
        }
        Ok(())
    }
}

/// Returns whether libvirt has a key of a cluster that no storage of this host names.
pub(crate) fn has_unused_secrets() -> bool {
    !unused_configs().is_empty()
}

/// Removes those keys. Their configurations stay, so that a storage that returns brings its key back.
pub(crate) fn remove_unused_secrets() -> Result<(), StorageError> {
    for (path, config) in unused_configs() {
        let Some(login) = CephLogin::from_config_path(&path) else { continue };
        let uuid = secret_uuid(&login);
        if has_secret(&uuid) {
            virsh(&["secret-undefine", uuid.as_str()], "")?;
        }
        write_config(&path, config.split(DIGEST_MARK).next().unwrap_or_default())?;
    }
    Ok(())
}

/// Returns the path and the text of each configuration that has a secret and no connection.
fn unused_configs() -> Vec<(String, String)> {
    let connections = CephConnection::all();
    let mut unused = Vec::new();
    for entry in fs::read_dir(CEPH_CONFIG_DIR).into_iter().flatten().flatten() {
        let path = entry.path().to_string_lossy().into_owned();
        if let Some(login) = CephLogin::from_config_path(&path)
            && connections.iter().all(|connection| connection.fsid != login.fsid)
            && let Ok(config) = fs::read_to_string(&path)
            && config.contains(DIGEST_MARK)
        {
            unused.push((path, config));
        }
    }
    unused
}

/// Derives a stable UUID from a login. `VmId` serves only as a UUID type here.
fn secret_uuid(login: &CephLogin<'_>) -> VmId {
    let digest = Sha256::digest(login.secret_usage());
    VmId::from_random(digest[..16].iter().fold(0, |bits, byte| bits << 8 | u128::from(*byte)))
}

fn has_secret(uuid: &VmId) -> bool {
    Path::new(&format!("{SECRETS_DIR}/{uuid}.xml")).exists()
}

fn virsh(arguments: &[&str], input: &str) -> Result<(), ProgramError> {
    change_with(&[&VIRSH, arguments].concat(), input)
}

fn write_config(path: &str, config: &str) -> io::Result<()> {
    let created = fs::DirBuilder::new().recursive(true).mode(0o755).create(CEPH_CONFIG_DIR);
    // A probe and several workers may write at once.
    let temporary = format!("{path}.{}", std::process::id());
    let file = Replacement::new(path).temp_path(temporary).mode(0o644);
    created.and_then(|()| file.write(config.as_bytes())).map_err(|error| error_at(path, error))
}
