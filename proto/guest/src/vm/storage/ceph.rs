//! The names by which a domain's definition refers to a Ceph cluster and to its key.
//!
//! The definition has neither the monitors nor the key, so both can change without it.

/// The only directory in which libvirt's AppArmor profile lets QEMU read Ceph's configuration.
pub const CEPH_CONFIG_DIR: &str = "/etc/ceph";

/// The length of a cluster's ID, which is a UUID.
const FSID_BYTES: usize = 36;

/// A user of a Ceph cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CephLogin<'a> {
    /// The ID of the cluster.
    pub fsid: &'a str,
    /// The user, without `client.`.
    pub user: &'a str,
}

impl<'a> CephLogin<'a> {
    /// Returns the name by which libvirt finds the secret with the key.
    pub fn secret_usage(&self) -> String {
        format!("peerage-{}-{}", self.fsid, self.user)
    }

    /// Returns the path of the configuration that QEMU reads.
    pub fn config_path(&self) -> String {
        format!("{CEPH_CONFIG_DIR}/{}.conf", self.secret_usage())
    }

    /// Reverses [`Self::config_path`]. Returns `None` for the configuration of another program.
    pub fn from_config_path(path: &'a str) -> Option<Self> {
        let name = path.strip_prefix(CEPH_CONFIG_DIR)?.strip_prefix("/peerage-")?;
        let (fsid, rest) = name.strip_suffix(".conf")?.split_at_checked(FSID_BYTES)?;
        let user = rest.strip_prefix('-')?;
        is_ceph_fsid(fsid).then_some(Self { fsid, user })
    }
}

/// Returns whether a text has the form of a cluster's ID.
pub fn is_ceph_fsid(text: &str) -> bool {
    text.len() == FSID_BYTES && text.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
}
