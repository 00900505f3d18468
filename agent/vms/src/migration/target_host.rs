//! The facts about this host that the checks of an incoming VM need.
//!
//! The checks are in `peerage_vm::migration`, which does no I/O and asks through `ArrivalHost`.

use std::path::Path;

use peerage_guest::vm::{ByteSize, MigrationPhase, StorageUse, VmId};
use peerage_vm::Result;
use peerage_vm::capabilities::QemuUser;
use peerage_vm::migration::{ArrivalHost, Capacity, Offer};
use peerage_vm::plan::PlanHost;
use peerage_vm::spec::{Chain, Volume};

use crate::bridges::has_uplink;
use crate::host::{Host, free_memory};
use crate::migration_journal as journal;
use crate::storage::{chain, files, locations, lvm, probes, space};
use crate::worker::Worker;

/// The granularity of the size of a disk in a file.
const SECTOR_BYTES: u64 = 512;

pub(super) struct TargetHost<'a> {
    worker: &'a Worker,
    host: Host<'a>,
    offer: &'a Offer,
    qemu_version: u64,
    free_memory: ByteSize,
}

impl<'a> TargetHost<'a> {
    pub(super) fn new(worker: &'a Worker, offer: &'a Offer) -> Result<Self> {
        // Running VMs that are still arriving will need their memory too.
        let mut free_memory = free_memory();
        for journal in journal::read_all(&worker.state)? {
            let is_arriving =
                journal.state.phase == MigrationPhase::Receiving && journal.was_running;
            if is_arriving
                && let Some(record) = worker.state.read(&journal.state.vm)?
                && let Some(spec) = record.spec
            {
                free_memory.0 = free_memory.0.saturating_sub(spec.platform.memory.0);
            }
        }

        let host = Host::new(worker)?;
        let qemu_version = worker.hypervisor.migration().qemu_version()?;
        Ok(Self { worker, host, offer, qemu_version, free_memory })
    }

    pub(super) fn qemu_user(&self) -> QemuUser {
        self.host.capabilities.qemu_user
    }
}

impl ArrivalHost for TargetHost<'_> {
    fn plan_host(&self) -> &dyn PlanHost {
        &self.host
    }

    fn free_memory(&self) -> ByteSize {
        self.free_memory
    }

    fn qemu_version(&self) -> u64 {
        self.qemu_version
    }

    fn sees_probe(&self, storage: &str) -> bool {
        // Either use leads to the same root directory, but the storage may allow only one of them.
        for purpose in [StorageUse::Disks, StorageUse::Isos] {
            if let Ok(content) = locations::content_dir(self.worker, storage, purpose) {
                return probes::exists(&content.dir, &self.offer.spec.id, &self.offer.id);
            }
        }
        false
    }

    fn is_marked_shared(&self, id: &str) -> bool {
        self.worker.context.storages.iter().any(|storage| storage.id == id && storage.is_shared)
    }

    fn disk_volume(&self, storage: &str, vm: &VmId, index: u8) -> Result<Volume> {
        locations::disk_volume(self.worker, storage, vm, index)
    }

    fn verify(&self, chain: &Chain) -> Result<()> {
        chain::open_verified(chain)?;
        if let Some(file) = chain.volume.as_file() {
            files::check_locks(file)?;
        }
        Ok(())
    }

    fn capacity(&self, volume: &Volume) -> Result<Capacity> {
        Ok(match volume {
            Volume::File(file) => {
                Capacity { free: space::free_bytes(&file.dir)?, granularity: SECTOR_BYTES }
            }
            Volume::Logical(logical) => Capacity {
                free: lvm::free_bytes(logical)?,
                granularity: lvm::extent_bytes(&logical.group)?,
            },
        })
    }

    fn has_file(&self, path: &str) -> bool {
        Path::new(path).is_file()
    }

    fn has_uplink(&self, bridge: &str) -> bool {
        has_uplink(bridge) == Ok(true)
    }
}
