//! The staging instance, in which a new root file system is put together.
//!
//! It has no cards and no directories of the host, and cannot start.

use std::io::{self, Write as _};
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use peerage_guest::vm::architecture::Architecture;
use peerage_guest::vm::container::PROJECT;
use peerage_guest::vm::{ByteSize, VmDetails};
use peerage_vm::container::tar::{Entry, EntryKind, Extent, TarWriter};
use peerage_vm::container::{
    ContainerSpec, InstanceConfig, Location, Plan, RootDisk, Startability,
};
use peerage_vm::{Result, fail};
use serde_json::{Value, json};

use super::pools::enforces_size;
use super::record::{Record, Work, staging_name};
use super::{Containers, Root};
use crate::error::{AtPath as _, interrupted};
use crate::new_guest::{FinalState, lock_names};

/// What a copy of an instance is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyKind {
    /// It replaces its source, and has its snapshots.
    Move,
    /// It must not keep its source from being rolled back, as a clone of ZFS would.
    Independent,
    /// It may depend on its source, because it is temporary, or that is a template.
    Linked,
}

impl Containers<'_> {
    /// Creates a container. `fill` makes its staging instance, and returns that.
    pub(crate) fn build(
        &self,
        plan: Plan,
        final_state: FinalState,
        fill: impl FnOnce(&ContainerSpec) -> Result<Root>,
    ) -> Result<VmDetails> {
        self.check_room(&plan.spec)?;
        let planned = self.plan_details(&plan)?;
        if self.worker.context.is_dry_run {
            return Ok(planned);
        }
        self.worker.channel.warn_all(&planned.warnings);

        let mut record = Record::new(plan.spec);
        let _lock = self.lock_new(&record.spec.id)?;
        self.reserve(&mut record)?;
        self.transact(&mut record, Work::Create, |record| {
            let root = fill(&record.spec)?;
            self.commit_staging(record, root)
        })?;
        if final_state == FinalState::Running
            && let Err(why) = self.start(&record.spec)
        {
            fail!(
                Failed,
                "{name} was created, but it did not start: {why}",
                name = record.spec.name
            );
        }
        self.details(&record)
    }

    /// Stores the record of a container that is being created, which reserves its name.
    pub(crate) fn reserve(&self, record: &mut Record) -> Result<()> {
        let _lock = lock_names(self.worker)?;
        self.check_room(&record.spec)?;
        record.store(&self.worker.state, Some(Work::Create)).map_err(interrupted)
    }

    /// Makes the staging instance durable, and commits that it takes the container's place.
    pub(crate) fn commit_staging(&self, record: &mut Record, root: Root) -> Result<()> {
        root.check_architecture()?;
        self.fit_ids(&mut record.spec, &root)?;
        if record.spec.root.location.image_dir().is_some() {
            let used_bytes = root.used_bytes(&self.worker.channel, Duration::MAX)?;
            let warning = self.enlarge(&mut record.spec.root, used_bytes)?;
            self.worker.channel.warn_all(warning.as_slice());
        }
        root.sync()?;
        drop(root);
        self.worker.channel.check_cancelled()?;
        record.store(&self.worker.state, Some(Work::Replace))
    }

    /// Gives a container the engine's whole range of IDs if its files need that. In a range of its own,
    /// the engine would give them to nobody, or to another account.
    pub(super) fn fit_ids(&self, spec: &mut ContainerSpec, root: &Root) -> Result<()> {
        if spec.has_own_ids() && root.has_high_ids()? {
            spec.has_high_ids = true;
            self.worker.channel.report(
                "some files have an owner above 65535, so the container shares the engine's whole range of IDs",
            );
        }
        Ok(())
    }

    /// Enlarges a planned disk that would be too small for its data, because its former storage did
    /// not enforce its size. Then checks that the data fits on the storage, where each of its
    /// `snapshots` can be a whole copy.
    pub(crate) fn fit_disk(
        &self,
        plan: &mut Plan,
        used_bytes: u64,
        snapshots: usize,
    ) -> Result<()> {
        let disk = &mut plan.spec.root;
        plan.warnings.extend(self.enlarge(disk, used_bytes)?);
        self.check_space(disk, used_bytes.saturating_mul(snapshots as u64 + 1))
    }

    /// Makes a disk large enough for its data, and returns a warning if it was not.
    fn enlarge(&self, disk: &mut RootDisk, used_bytes: u64) -> Result<Option<String>> {
        // A new file system needs some of its space itself.
        let needed = ByteSize(used_bytes.saturating_add(used_bytes / 8)).aligned();
        if needed <= disk.size || !enforces_size(&disk.location)? {
            return Ok(None);
        }
        disk.size = needed.min(self.worker.max_disk());
        let size = disk.size;
        Ok(Some(format!("the disk grows to {size}, so that its files fit")))
    }

    /// Creates an empty staging instance, and opens it.
    pub(crate) fn stage_empty(&self, spec: &ContainerSpec) -> Result<Root> {
        self.create_empty(&staging_name(&spec.id), spec)
    }

    /// Creates an empty instance on the storage of `spec`, and opens it.
    pub(super) fn create_empty(&self, name: &str, spec: &ContainerSpec) -> Result<Root> {
        let mut spec = spec.clone();
        // The size of an archive's files is unknown, so the disk gets its size at the commit.
        if spec.root.location.image_dir().is_some() {
            spec.root.size = self.worker.max_disk();
        }
        let settings = self.staging_settings(&spec)?;
        let source = match spec.root.location.dir() {
            Some(_) => json!({"type": "none"}),
            None => json!({"type": "image", "fingerprint": self.provide_empty_image()?}),
        };
        self.engine.create(name, &settings, &source)?;
        self.open_for_filling(&spec.root.location, name)
    }

    pub(crate) fn open_staging(&self, spec: &ContainerSpec) -> Result<Root> {
        self.open_for_filling(&spec.root.location, &staging_name(&spec.id))
    }

    fn open_for_filling(&self, location: &Location, name: &str) -> Result<Root> {
        let mut root = self.open_root(location, name)?;
        let is_thin = location.dir().is_none() && location.is_copy_on_write();
        if is_thin || location.image_dir().is_some() {
            root.pool_free_bytes = self.free_bytes(location)?;
        }
        Ok(root)
    }

    /// Has the engine copy the instance or the snapshot `source` to the instance `name`, on the
    /// storage of `spec`, and opens that. A running source is frozen meanwhile, unless its storage
    /// has snapshots.
    pub(super) fn copy_instance(
        &self,
        source: &str,
        name: &str,
        spec: &ContainerSpec,
        kind: CopyKind,
    ) -> Result<Root> {
        let mut settings = self.staging_settings(spec)?;
        if matches!(spec.root.location, Location::Zfs(_)) {
            self.choose_zfs_copies(settings.root("pool").unwrap_or_default(), kind)?;
        }
        // A copy inherits each device that it does not replace.
        for device in self.engine.require(source)?.settings.devices.into_keys() {
            let absent = [("type".to_owned(), "none".to_owned())];
            settings.devices.entry(device).or_insert(absent.into());
        }
        let copy_source =
            json!({"type": "copy", "source": source, "instance_only": kind != CopyKind::Move});
        self.engine.create(name, &settings, &copy_source)?;
        self.open_root(&spec.root.location, name)
    }

    /// Only the pool has this setting. If two copies race for it, one is slower or stays linked.
    fn choose_zfs_copies(&self, pool: &str, kind: CopyKind) -> Result<()> {
        let config = json!({"zfs.clone_copy": (kind == CopyKind::Linked).to_string()});
        self.engine.run("PATCH", &format!("/1.0/storage-pools/{pool}"), &json!({"config": config}))
    }

    fn staging_settings(&self, spec: &ContainerSpec) -> Result<InstanceConfig> {
        self.restrict_project()?;
        let pool = self.provide_pool(&spec.root)?;
        Ok(InstanceConfig::new(&spec.detached(), &pool, Startability::Locked))
    }

    /// Returns the fingerprint of an image without files. LXD 5.0 cannot mount a volume for its
    /// files unless that has a root directory, which only an image gives it.
    fn provide_empty_image(&self) -> Result<String> {
        let image = empty_image(Architecture::HOST).at("image")?;
        let fingerprint = data_encoding::HEXLOWER.encode(digest(&SHA256, &image).as_ref());
        let _lock = lock_names(self.worker)?;
        let path = format!("/1.0/images/{fingerprint}?project={PROJECT}");
        if self.engine.get::<Value>(&path)?.is_none() {
            let request = format!(
                "POST /1.0/images?project={PROJECT} HTTP/1.1\r\nContent-Type: application/octet-stream"
            );
            let (_, head) = self.engine.send_raw(&request, &image)?;
            let operation = head.iter().find_map(|line| line.strip_prefix("Location: "));
            self.engine.finish(operation.unwrap_or_default())?;
        }
        Ok(fingerprint)
    }
}

fn empty_image(architecture: Architecture) -> io::Result<Vec<u8>> {
    let metadata = format!("architecture: {}\ncreation_date: 1\n", architecture.kernel_name());
    let size = metadata.len() as u64;
    let file = EntryKind::File { size, extents: vec![Extent { offset: 0, length: size }] };
    let mut archive = TarWriter::new(Vec::new());
    archive.begin(&entry("metadata.yaml", file))?;
    archive.write_all(metadata.as_bytes())?;
    archive.begin(&entry("rootfs/", EntryKind::Directory))?;
    archive.finish()
}

fn entry(path: &str, kind: EntryKind) -> Entry {
    Entry {
        path: path.into(),
        kind,
        mode: 0o755,
        uid: 0,
        gid: 0,
        modified_s: 1,
        modified_ns: 0,
        attributes: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The engine refuses an instance whose architecture its host lacks. The names are those in LXD's
    /// `doc/architectures.md`.
    #[test]
    fn empty_image_has_the_architecture_of_its_host() {
        for (architecture, name) in
            [(Architecture::Amd64, "x86_64"), (Architecture::Arm64, "aarch64")]
        {
            let image = empty_image(architecture).unwrap();
            assert!(String::from_utf8_lossy(&image).contains(&format!("architecture: {name}\n")));
        }
    }
}
