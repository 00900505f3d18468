//! What the checks of an incoming VM see of this host.

use std::path::Path;

use peerage_guest::vm::{ByteSize, MigrationPhase, StorageUse, VmId};
use peerage_vm::Result;
use peerage_vm::migration::{ArrivalHost, Capacity, Offer};
use peerage_vm::plan::PlanHost;
use peerage_vm::spec::{Chain, Volume};

use crate::bridges::has_uplink;
use crate::host::{Host, free_memory};
use crate::migration_journal as journal;
use crate::storage::{chain, files, locations, lvm, probes, space};
use crate::worker::Worker;

pub(super) struct TargetHost<'a> {
    worker: &'a Worker,
    host: Host<'a>,
    offer: &'a Offer,
    qemu_version: u64,
    free_memory: ByteSize,
}

impl<'a> TargetHost<'a> {
    pub(super) fn new(worker: &'a Worker, offer: &'a Offer) -> Result<Self> {
        let mut free_memory = free_memory();
        for journal in journal::read_all(&worker.state)? {
            if journal.state.phase == MigrationPhase::Receiving && journal.was_running {
                let spec = worker.state.read(&journal.state.vm)?.and_then(|it| it.spec);
                free_memory.0 =
                    free_memory.0.saturating_sub(spec.map_or(0, |it| it.platform.memory.0));
            }
        }
        let host = Host::new(worker)?;
        let qemu_version = worker.libvirt.call(async |it| it.qemu_version().await)?;
        Ok(Self { worker, host, offer, qemu_version, free_memory })
    }

    pub(super) fn qemu_user(&self) -> (u32, u32) {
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
        let mut dirs = [StorageUse::Disks, StorageUse::Isos]
            .into_iter()
            .flat_map(|it| locations::content_dir(self.worker, storage, it));
        dirs.next().is_some_and(|it| probes::exists(&it.dir, &self.offer.spec.id, &self.offer.id))
    }

    fn is_marked_shared(&self, storage: &str) -> bool {
        self.worker.context.storages.iter().any(|it| it.id == storage && it.is_shared)
    }

    fn disk_volume(&self, storage: &str, vm: &VmId, index: u8) -> Result<Volume> {
        locations::disk_volume(self.worker, storage, vm, index)
    }

    fn verify(&self, chain: &Chain) -> Result<()> {
        chain::open_verified(chain)?;
        chain.volume.as_file().map_or(Ok(()), files::check_locks)
    }

    fn capacity(&self, volume: &Volume) -> Result<Capacity> {
        Ok(match volume {
            Volume::File(file) => {
                Capacity { free: space::free_bytes(&file.dir)?, granularity: 512 }
            }
            Volume::Logical(it) => {
                Capacity { free: lvm::free_bytes(it)?, granularity: lvm::extent_bytes(&it.group)? }
            }
        })
    }

    fn has_file(&self, path: &str) -> bool {
        Path::new(path).is_file()
    }

    fn has_uplink(&self, bridge: &str) -> bool {
        has_uplink(bridge) == Ok(true)
    }
}
