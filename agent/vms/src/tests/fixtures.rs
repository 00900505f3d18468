//! Volumes and specs for the tests.

use peerage_vm::spec::{LogicalVolume, StorageDir, VmSpec, Volume};

use crate::state::Record;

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
