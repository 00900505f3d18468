//! Volumes and specs for the tests.

use peerage_guest::vm::ByteSize;
use peerage_vm::spec::{LogicalVolume, RbdImage, StorageDir, VmSpec, Volume, ZfsVolume};

use crate::state::Record;

/// The ID of a Ceph cluster.
pub(super) const FSID: &str = "0a6f3c1e-52d4-4b07-9c38-7e21d5f0b964";

pub(super) fn file(storage: Option<&str>, root: &str, name: &str) -> Volume {
    let storage = storage.map(str::to_owned);
    Volume::File(StorageDir { storage, root: root.to_owned(), mount_point: None }.file(name))
}

pub(super) fn logical(storage: Option<&str>, group: &str, pool: Option<&str>) -> Volume {
    Volume::Logical(LogicalVolume {
        storage: storage.map(str::to_owned),
        group: group.to_owned(),
        pool: pool.map(str::to_owned),
        name: "disk0".to_owned(),
    })
}

pub(super) fn zvol(dataset: &str) -> Volume {
    Volume::Zvol(ZfsVolume {
        storage: Some("zfs".to_owned()),
        dataset: dataset.to_owned(),
        name: "disk0".to_owned(),
        is_sparse: true,
        block_size: ByteSize(16 * 1024),
    })
}

pub(super) fn rbd_image(fsid: &str, pool: &str) -> Volume {
    Volume::Rbd(RbdImage {
        storage: "ceph".to_owned(),
        fsid: fsid.to_owned(),
        user: "vms".to_owned(),
        pool: pool.to_owned(),
        data_pool: None,
        name: "disk0".to_owned(),
        lease_dir: None,
    })
}

/// Returns the settled record of a VM with one disk.
pub(super) fn record() -> Record {
    serde_json::from_str(include_str!("../golden/record-1.json")).unwrap()
}

/// Returns the spec of that VM, with its disk on `volume`.
pub(super) fn spec_on(volume: &Volume) -> VmSpec {
    let mut spec = record().spec.unwrap();
    spec.disks[0].chain.volume = volume.clone();
    spec
}
