//! The facts about this host that the checks of an incoming VM need.
//!
//! The checks are in `peerage_vm::migration`, which does no I/O and asks through `ArrivalHost`.

use std::collections::BTreeMap;

use peerage_guest::vm::{ByteSize, MigrationPhase, StorageUse, VmId};
use peerage_vm::Result;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::migration::{ArrivalHost, Capacity, Offer};
use peerage_vm::plan::PlanHost;
use peerage_vm::spec::{Chain, VmSpec, Volume};

use crate::host::Host;
use crate::replica::ReplicaRecord;
use crate::state::migration_journal as journal;
use crate::storage::{locations, probes};
use crate::system::bridges::has_uplink;
use crate::system::memory::free_memory;
use crate::worker::Worker;

pub(crate) struct TargetHost<'a> {
    worker: &'a Worker,
    host: Host<'a>,
    offer: &'a Offer,
    qemu_version: u64,
    free_memory: ByteSize,
    /// The volumes of this host's replica that can be brought up to date, each with its mark.
    reusable: BTreeMap<u8, (Chain, String)>,
}

impl<'a> TargetHost<'a> {
    pub(super) fn new(
        worker: &'a Worker,
        offer: &'a Offer,
        replica: &ReplicaRecord,
    ) -> Result<Self> {
        let mut host = Self::without_source(worker, offer)?;
        host.qemu_version = worker.hypervisor.migration().qemu_version()?;
        host.reusable = replica.find_reusable(&offer.spec, offer.running.as_ref(), &offer.marks);
        host.host.avoid(replica.chains().map(|chain| chain.volume.id()));
        Ok(host)
    }

    /// Returns the mark of each disk that has the volume of the replica.
    pub(super) fn reused_disks(&self, spec: &VmSpec) -> BTreeMap<u8, String> {
        let mut reused = BTreeMap::new();
        for (index, (chain, mark)) in &self.reusable {
            reused.extend(spec.disk_on(&chain.volume.id()).map(|_| (*index, mark.clone())));
        }
        reused
    }

    /// Returns the facts for a takeover, which compares no versions.
    pub(crate) fn without_source(worker: &'a Worker, offer: &'a Offer) -> Result<Self> {
        let free_memory = unreserved_memory(worker)?;
        Ok(Self {
            worker,
            host: Host::new(worker)?,
            offer,
            qemu_version: 0,
            free_memory,
            reusable: BTreeMap::new(),
        })
    }

    pub(crate) fn qemu_user(&self) -> QemuUser {
        self.host.capabilities.qemu_user
    }
}

/// Returns the host's free memory, minus the memory of the running VMs that it is still receiving.
fn unreserved_memory(worker: &Worker) -> Result<ByteSize> {
    let ByteSize(mut free_bytes) = free_memory();
    // Each unfinished migration has a journal.
    for journal in journal::read_all(&worker.state)? {
        let is_arriving = journal.state.phase == MigrationPhase::Receiving && journal.was_running;
        if is_arriving
            && let Some(record) = worker.state.read(&journal.state.vm)?
            && let Some(spec) = record.spec
        {
            free_bytes = free_bytes.saturating_sub(spec.platform.memory.0);
        }
    }
    Ok(ByteSize(free_bytes))
}

impl ArrivalHost for TargetHost<'_> {
    fn plan_host(&self) -> &dyn PlanHost {
        &self.host
    }

    fn node_name(&self) -> &str {
        &self.worker.context.node
    }

    fn free_memory(&self) -> ByteSize {
        self.free_memory
    }

    fn qemu_version(&self) -> u64 {
        self.qemu_version
    }

    /// Looks for the probe, a marker that the source has just written to its storage of this name.
    fn sees_probe(&self, storage: &str) -> bool {
        let vm = &self.offer.spec.id;
        // The lookup takes any volume on the storage, even one that does not exist. Use the VM's
        // first disk or, if the storage allows no disks, its directory of CD images.
        let volume = if let Ok(volume) = self.disk_volume(storage, vm, 0) {
            volume
        } else if let Ok(isos) = locations::content_dir(self.worker, storage, StorageUse::Isos) {
            Volume::File(isos)
        } else {
            return false;
        };
        probes::exists(self.worker, &volume, vm, &self.offer.id)
    }

    fn is_marked_shared(&self, id: &str) -> bool {
        self.worker.context.storages.iter().any(|storage| storage.id == id && storage.is_shared)
    }

    fn disk_volume(&self, storage: &str, vm: &VmId, index: u8) -> Result<Volume> {
        locations::disk_volume(self.worker, storage, vm, index)
    }

    fn verify(&self, chain: &Chain) -> Result<()> {
        let driver = self.worker.driver(&chain.volume);
        driver.open(chain)?;
        driver.check_locks()
    }

    fn replica_of(&self, index: u8) -> Option<Chain> {
        self.reusable.get(&index).map(|(chain, _)| chain.clone())
    }

    fn capacity(&self, volume: &Volume) -> Result<Capacity> {
        let driver = self.worker.driver(volume);
        Ok(Capacity { free: driver.free_bytes()?, granularity: driver.granularity()? })
    }

    fn has_uplink(&self, bridge: &str) -> bool {
        has_uplink(bridge) == Ok(true)
    }
}
