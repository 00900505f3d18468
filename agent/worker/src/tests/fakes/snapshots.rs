//! The snapshots of a fake storage, which are kept in the volume's image. The order of their names
//! stands for their age.

use peerage_vm::Result;
use peerage_vm::spec::Volume;
use peerage_vm::storage::SnapshotMethod;

use super::images::FakeImage;
use super::machine::Machine;
use crate::storage_driver::{SnapshotStore, StorageSnapshot};

pub(super) struct FakeSnapshots<'a> {
    pub(super) machine: &'a Machine,
    pub(super) volume: &'a Volume,
}

impl FakeSnapshots<'_> {
    fn edit(&self, change: impl FnOnce(&mut FakeImage)) -> Result<()> {
        let path = self.machine.volume_file(self.volume);
        self.machine.call("edit_image", &path, || FakeImage::update(&path, change))
    }
}

impl SnapshotStore for FakeSnapshots<'_> {
    fn list(&self) -> Result<Vec<StorageSnapshot>> {
        let path = self.machine.volume_file(self.volume);
        let image = self.machine.call("list_snapshots", &path, || FakeImage::read(&path))?;
        let mut snapshots = Vec::new();
        for name in image.snapshots.into_keys() {
            let obstacle = name.ends_with("held").then(|| "it has a hold".to_owned());
            snapshots.push(StorageSnapshot { name, obstacle });
        }
        Ok(snapshots)
    }

    fn take(&self, name: &str) -> Result<()> {
        self.edit(|image| {
            assert!(image.snapshots.insert(name.to_owned(), image.data.clone()).is_none())
        })
    }

    fn roll_back(&self, name: &str) -> Result<()> {
        let is_linear = self.volume.capabilities().snapshots == SnapshotMethod::LinearStorage;
        self.edit(|image| {
            image.data = image.snapshots[name].clone();
            image.snapshots.retain(|other, _| !is_linear || other.as_str() <= name);
        })
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.edit(|image| assert!(image.snapshots.remove(name).is_some()))
    }
}
