//! Storages that are not directories, and the output of the programs that report their usage.

use peerage_settings::field_problem::FieldProblem;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::restic::ResticRepository;
use super::word::check_word;

/// The limit of [`Usage::reserve`], which is otherwise one percent.
const RESERVE_BYTES_MAX: u64 = 256 << 20;

/// The size of a storage, as far as its type reports it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The capacity, in bytes.
    pub total: Option<u64>,
    /// The bytes in use.
    pub used: Option<u64>,
    /// Why it cannot be written, if its sizes may not show that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<WriteObstacle>,
}

/// Why a storage that answers cannot be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteObstacle {
    /// It is out of space, of inodes or of metadata.
    Full,
    /// It is mounted read-only, or its server denies writes.
    ReadOnly,
}

impl Usage {
    /// Creates a usage whose parts are both known.
    pub fn new(total: u64, used: u64) -> Self {
        Self { total: Some(total), used: Some(used), obstacle: None }
    }

    /// Returns the bytes that new data leaves free on a file system, for the writes of running VMs.
    pub fn reserve(capacity: u64) -> u64 {
        RESERVE_BYTES_MAX.min(capacity / 100)
    }

    /// Returns why the storage takes no new data. It is full once only its reserve is left.
    pub fn write_obstacle(&self) -> Option<WriteObstacle> {
        let (Some(total @ 1..), Some(used)) = (self.total, self.used) else { return self.obstacle };
        let is_full = total.saturating_sub(used) <= Self::reserve(total);
        self.obstacle.or(is_full.then_some(WriteObstacle::Full))
    }

    /// Parses `vgs --noheadings --units b --nosuffix -o vg_size,vg_free`.
    pub fn from_vgs(output: &str) -> Option<Self> {
        let [size, free] = numbers(output)?;
        Some(Self::new(size, size.saturating_sub(free)))
    }

    /// Parses `lvs --noheadings --units b --nosuffix -o lv_size,data_percent` for an active thin pool.
    pub fn from_lvs(output: &str) -> Option<Self> {
        let mut words = output.split_whitespace();
        let size: u64 = words.next()?.parse().ok()?;
        let percent: f64 = words.next()?.parse().ok()?;
        Some(Self::new(size, (size as f64 * percent / 100.0) as u64))
    }

    /// Parses `zfs list -Hp -o used,available`.
    pub fn from_zfs(output: &str) -> Option<Self> {
        let [used, available] = numbers(output)?;
        Some(Self::new(used.saturating_add(available), used))
    }

    /// Parses `proxmox-backup-client status --output-format json`.
    pub fn from_pbs_status(output: &str) -> Option<Self> {
        let report: Value = serde_json::from_str(output).ok()?;
        let total = report["total"].as_u64()?;
        let used = report["used"].as_u64()?;
        // A user whose rights cover only a namespace gets zeros.
        Some(if total == 0 { Self::default() } else { Self::new(total, used) })
    }
}

fn numbers(output: &str) -> Option<[u64; 2]> {
    let numbers: Option<Vec<u64>> =
        output.split_whitespace().map(|word| word.parse().ok()).collect();
    numbers?.try_into().ok()
}

/// A document under `storage/` whose type is not a directory, with its secrets decrypted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
#[expect(missing_docs, reason = "the settings schema documents the fields")]
pub enum Volume {
    Lvm {
        vgname: String,
        shared: bool,
    },
    Lvmthin {
        vgname: String,
        thinpool: String,
    },
    Zfspool {
        pool: String,
    },
    Iscsi {
        portal: String,
        target: String,
    },
    Rbd {
        pool: String,
        #[serde(default)]
        monhost: Vec<String>,
        username: String,
        keyring: Option<String>,
    },
    Pbs {
        server: String,
        port: u16,
        datastore: String,
        username: Option<String>,
        password: Option<String>,
        fingerprint: Option<String>,
    },
    Restic(ResticRepository),
}

impl Volume {
    /// The storage types that are not directories.
    pub const TYPES: [&str; 7] = ["iscsi", "lvm", "lvmthin", "pbs", "rbd", "restic", "zfspool"];

    /// Returns the name of its type.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Lvm { .. } => "lvm",
            Self::Lvmthin { .. } => "lvmthin",
            Self::Zfspool { .. } => "zfspool",
            Self::Iscsi { .. } => "iscsi",
            Self::Rbd { .. } => "rbd",
            Self::Pbs { .. } => "pbs",
            Self::Restic(_) => ResticRepository::TYPE,
        }
    }

    /// Checks that no field could be taken for an option, a tag, a file or a list by the program that
    /// root runs with it.
    ///
    /// # Errors
    /// The first field that could.
    pub fn check(&self) -> Result<(), FieldProblem> {
        match self {
            Self::Lvm { vgname, .. } => check_word("vgname", vgname, "+"),
            Self::Lvmthin { vgname, thinpool } => {
                check_word("vgname", vgname, "+").and(check_word("thinpool", thinpool, "+"))
            }
            Self::Restic(repository) => repository.check(),
            Self::Zfspool { pool } => check_word("pool", pool, "/:"),
            Self::Iscsi { portal, target } => {
                check_word("portal", portal, "[]:").and(check_word("target", target, ":"))
            }
            Self::Rbd { monhost, username, .. } => {
                monhost.iter().try_for_each(|host| check_word("monhost", host, "[]:"))?;
                check_word("username", username, "")
            }
            Self::Pbs { server, datastore, username, .. } => {
                username.iter().try_for_each(|name| check_word("username", name, "@!"))?;
                check_word("server", server, ":").and(check_word("datastore", datastore, ""))
            }
        }
    }
}

/// Parses the `blocksize` of a ZFS storage, such as `16k`, into bytes. Returns `None` for a size that
/// is not a power of two from 512 bytes to 1 MiB.
pub fn parse_block_size(text: &str) -> Option<u64> {
    let bytes = match text.strip_suffix(['k', 'K']) {
        Some(kibibytes) => kibibytes.parse::<u64>().ok()?.checked_mul(1 << 10)?,
        None if text.eq_ignore_ascii_case("1m") => 1 << 20,
        None => text.parse().ok()?,
    };
    (bytes.is_power_of_two() && (512..=1 << 20).contains(&bytes)).then_some(bytes)
}

/// Returns the key in a Ceph keyring file, or the text itself if it is a bare key.
pub fn ceph_key(keyring: &str) -> &str {
    let key = keyring
        .lines()
        .find_map(|line| line.trim().strip_prefix("key")?.trim_start().strip_prefix('='));
    key.unwrap_or(keyring).trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_from_the_documented_output() {
        let usage = |total, used| Some(Usage::new(total, used));
        assert_eq!(Usage::from_vgs("  1000 400\n"), usage(1000, 600));
        assert_eq!(Usage::from_lvs("  2000 12.50\n"), usage(2000, 250));
        assert_eq!(Usage::from_lvs("  2000       \n"), None);
        assert_eq!(Usage::from_zfs("30\t70\n"), usage(100, 30));
        assert_eq!(Usage::from_pbs_status(r#"{"avail":5,"total":9,"used":3}"#), usage(9, 3));
        assert_eq!(Usage::from_pbs_status(r#"{"total":0,"used":0}"#), Some(Usage::default()));
    }

    #[test]
    fn names_cannot_be_options_tags_or_paths() {
        for name in ["", "--all", "@tag", "/dev/x", "a b", "a/../b"] {
            assert!(Volume::Lvm { vgname: name.into(), shared: false }.check().is_err(), "{name}");
            assert!(Volume::Zfspool { pool: name.into() }.check().is_err(), "{name}");
        }
        assert_eq!(Volume::Zfspool { pool: "tank/vm-1".into() }.check(), Ok(()));
    }

    #[test]
    fn ceph_key_is_taken_from_either_form() {
        assert_eq!(
            ceph_key("[client.admin]\n\tkey = AQD1==\n\tcaps mon = \"allow *\"\n"),
            "AQD1=="
        );
        assert_eq!(ceph_key("AQD1==\n"), "AQD1==");
    }
}
