//! The signed resource record that a node gossips about itself.
//!
//! Every node receives every version, so the format is compact. All numbers are little-endian, and
//! amounts are `f32`, with NaN for a missing one. A reader ignores figures and trailing bytes that
//! it does not know.
//!
//! ```text
//! signature[64] prefix:u64 version:u32 time_s:u32 boot_s:u32
//! count:u8 figure*   local_used local_total   count:u8 (id_hash:u32 used total)*
//! count:u8 (length:u8 mount used total available)*
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};

use super::figures::{Figure, Figures, FileSystem, StorageUsage};

/// Maximum size of a signed record.
pub const RECORD_BYTES_MAX: usize = 512;

/// Maximum number of file systems and of shared storages in a record, and of bytes in a mount point.
const DISKS_MAX: usize = 3;
const SHARED_MAX: usize = 8;
const MOUNT_BYTES_MAX: usize = 64;

/// Upper bound on an amount, so that no node can make a total infinite.
const AMOUNT_MAX: f64 = 1e18;

/// Returns the part of a node's ID that stands for it in gossip.
pub fn node_prefix(node: &NodeId) -> u64 {
    u64::from_be_bytes(node.as_bytes()[..8].try_into().expect("an ID has 32 bytes"))
}

/// The usage of a shared storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharedUsage {
    /// A hash of its ID, by which it counts once in a total.
    pub id_hash: u32,
    /// Bytes in use.
    pub used: u64,
    /// Its size in bytes.
    pub total: u64,
}

impl SharedUsage {
    /// Returns the hash of a storage's ID (FNV-1a).
    pub fn hash(id: &str) -> u32 {
        id.bytes()
            .fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
    }
}

/// What a node reports about its resources.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Record {
    /// When it was measured, in seconds since the Unix epoch.
    pub time_s: u32,
    /// When the host started, in seconds since the Unix epoch. 0 if that is unknown.
    pub boot_s: u32,
    /// The figures, with rates since the previous record.
    pub figures: Figures,
    /// The root file system and the fullest others.
    pub disks: Vec<FileSystem>,
    /// The used and the total bytes of all storages that are not shared.
    pub local_storage: (u64, u64),
    /// The largest shared storages.
    pub shared_storage: Vec<SharedUsage>,
}

impl Record {
    /// Selects what fits into a record.
    pub fn new(
        time_s: u64,
        boot_s: Option<u64>,
        figures: Figures,
        file_systems: &[FileSystem],
        storages: &[StorageUsage],
    ) -> Self {
        let mut disks = Vec::from_iter(
            file_systems.iter().filter(|file_system| file_system.mount.len() <= MOUNT_BYTES_MAX),
        );
        // The root file system comes first, then the fullest.
        disks.sort_by(|a, b| {
            (a.mount != "/").cmp(&(b.mount != "/")).then(b.share().total_cmp(&a.share()))
        });
        let (mut shared, local): (Vec<&StorageUsage>, Vec<_>) =
            storages.iter().partition(|storage| storage.is_shared);
        shared.sort_by_key(|storage| std::cmp::Reverse(storage.total));
        let shared = shared.iter().map(|storage| SharedUsage {
            id_hash: SharedUsage::hash(&storage.id),
            used: storage.used,
            total: storage.total,
        });
        Self {
            time_s: u32::try_from(time_s).unwrap_or(u32::MAX),
            boot_s: boot_s.and_then(|seconds| seconds.try_into().ok()).unwrap_or_default(),
            figures,
            disks: disks.into_iter().take(DISKS_MAX).cloned().collect(),
            local_storage: sum_usage(local.iter().map(|storage| (storage.used, storage.total))),
            shared_storage: shared.take(SHARED_MAX).collect(),
        }
    }

    /// Returns the used and the total bytes of the storages of several nodes. Shared ones count once.
    pub fn total_storage<'r>(records: impl Iterator<Item = &'r Self> + Clone) -> (u64, u64) {
        let shared = records
            .clone()
            .flat_map(|record| &record.shared_storage)
            .map(|storage| (storage.id_hash, (storage.used, storage.total)));
        let local = records.map(|record| record.local_storage);
        sum_usage(BTreeMap::from_iter(shared).into_values().chain(local))
    }

    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.extend([self.time_s, self.boot_s].iter().flat_map(|seconds| seconds.to_le_bytes()));
        bytes.push(Figure::ALL.len() as u8);
        for figure in self.figures.0 {
            bytes.extend(figure.map_or(f32::NAN, |value| value as f32).to_le_bytes());
        }
        write_amounts(bytes, &[self.local_storage.0, self.local_storage.1]);
        bytes.push(self.shared_storage.len() as u8);
        for storage in &self.shared_storage {
            bytes.extend(storage.id_hash.to_le_bytes());
            write_amounts(bytes, &[storage.used, storage.total]);
        }
        bytes.push(self.disks.len() as u8);
        for disk in &self.disks {
            bytes.push(disk.mount.len() as u8);
            bytes.extend(disk.mount.as_bytes());
            write_amounts(bytes, &[disk.used, disk.total, disk.available]);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let mut record = Self { time_s: reader.u32()?, boot_s: reader.u32()?, ..Self::default() };
        for at in 0..usize::from(reader.u8()?) {
            let value = f64::from(f32::from_le_bytes(reader.array()?));
            if let Some(&figure) = Figure::ALL.get(at) {
                let limit = if figure.is_share() { 1.0 } else { AMOUNT_MAX };
                // The comparison is also false for NaN, which stands for a missing figure.
                record.figures[figure] = (value >= 0.0).then(|| value.min(limit));
            }
        }
        record.local_storage = (reader.amount()?, reader.amount()?);
        for _ in 0..reader.u8()? {
            record.shared_storage.push(SharedUsage {
                id_hash: reader.u32()?,
                used: reader.amount()?,
                total: reader.amount()?,
            });
        }
        for _ in 0..reader.u8()? {
            let length = reader.u8()?;
            let mount =
                String::from_utf8_lossy(reader.take(length.into())?).replace(char::is_control, "");
            let used = reader.amount()?;
            let total = reader.amount()?;
            let available = reader.amount()?;
            let disk = FileSystem { mount, used, total, available, ..FileSystem::default() };
            record.disks.push(disk);
        }
        Some(record)
    }
}

/// Adds up pairs of used and total bytes.
fn sum_usage(usages: impl Iterator<Item = (u64, u64)>) -> (u64, u64) {
    usages.fold((0, 0), |(used_sum, total_sum), (used, total)| {
        (used_sum.saturating_add(used), total_sum.saturating_add(total))
    })
}

fn write_amounts(bytes: &mut Vec<u8>, amounts: &[u64]) {
    bytes.extend(amounts.iter().flat_map(|amount| (*amount as f32).to_le_bytes()))
}

/// A record with its signature. It keeps the signed bytes, so that it can be passed on unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedRecord {
    /// The [`node_prefix`] of its node.
    pub prefix: u64,
    /// It replaces the records with a lower version.
    pub version: u32,
    bytes: Arc<[u8]>,
}

impl SignedRecord {
    /// Signs a record.
    pub fn sign(key: &Keypair, datacenter: DataCenterId, version: u32, record: &Record) -> Self {
        let prefix = node_prefix(&key.node_id());
        let mut body = [&prefix.to_le_bytes()[..], &version.to_le_bytes()].concat();
        record.write(&mut body);
        let signature = key.sign(Domain::Resources, &[&datacenter.0[..], &body].concat());
        Self { prefix, version, bytes: [&signature[..], &body].concat().into() }
    }

    /// Parses a record, without verifying it. Returns `None` if it is malformed.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > RECORD_BYTES_MAX {
            return None;
        }
        let mut reader = Reader(bytes.get(SIGNATURE_LEN..)?);
        let prefix = reader.u64()?;
        let version = reader.u32().filter(|version| *version > 0)?;
        Record::read(&mut reader).map(|_| Self { prefix, version, bytes: bytes.into() })
    }

    /// Returns whether `node` signed it for this cluster.
    pub fn is_signed_by(&self, node: &NodeId, datacenter: DataCenterId) -> bool {
        self.bytes.split_first_chunk().is_some_and(|(signature, body)| {
            node.verify(Domain::Resources, &[&datacenter.0[..], body].concat(), signature).is_ok()
        })
    }

    /// Returns the signed bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Decodes the contents.
    pub fn to_record(&self) -> Record {
        let header = SIGNATURE_LEN + size_of::<u64>() + size_of::<u32>();
        Record::read(&mut Reader(&self.bytes[header..])).unwrap_or_default()
    }
}

/// Reads little-endian numbers from untrusted bytes.
pub(super) struct Reader<'b>(pub(super) &'b [u8]);

impl<'b> Reader<'b> {
    pub(super) fn take(&mut self, length: usize) -> Option<&'b [u8]> {
        self.0.split_off(..length)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    pub(super) fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub(super) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn amount(&mut self) -> Option<u64> {
        self.array().map(|bytes| (f32::from_le_bytes(bytes) as u64).min(AMOUNT_MAX as u64))
    }
}
