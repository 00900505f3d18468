//! The source's part in a round: it captures a VM at one point in time, and sends what the replica lacks.
//!
//! The disks that can have dirty bitmaps are *tracked*, and share one export and one bitmap. No QEMU has
//! any other disk open, so those cannot change under the VM's lock.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;

use peerage_engines::RunState;
use peerage_guest::vm::replica::ReplicaOrder;
use peerage_guest::vm::{VmErrorKind, VmId};
use peerage_vm::format::Stored as _;
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::container;
use super::sender::{Baseline, Sender, explain};
use super::store::firmware_digest;
use super::target::{Commit, Contents, Opening, Step};
use super::tracking::{Marks, place, stamp, stamp_disk};
use crate::backup::DiskBitmaps;
use crate::channel::peer::Peer;
use crate::error::{AtPath as _, OrLog as _};
use crate::export::{Export, Freeze, check_io_threads};
use crate::libvirt::may_have_arrived_by_migration;
use crate::nbd::{NbdClient, read_error};
use crate::records::state_files::StateFiles;
use crate::state::LockMode;
use crate::state::yielding_lock::YieldingLock;
use crate::storage::disk_metadata::{BitmapSupport, DiskEditor};
use crate::storage::volumes;
use crate::vm::Vm;
use crate::vm_lock::{load_locked, lock_definition};
use crate::worker::Worker;
use crate::{lease, ownership};

/// Runs one round. The error is `Busy` if another operation has the VM, or has asked for it.
pub(super) fn send(worker: &Worker, order: &ReplicaOrder, frames: Receiver<Vec<u8>>) -> Result<()> {
    let peer = Peer::start(&worker.channel, frames);
    let lock = YieldingLock::take(&worker.state, &order.vm, &worker.channel)?;
    let result = if order.vm.is_container() {
        container::send_round(worker, order, &peer)
    } else {
        run_round(worker, order, peer)
    };
    match (lock.release(), result) {
        (true, Err(why)) if why.kind != VmErrorKind::Interrupted => {
            fail!(
                Busy,
                "another operation on the VM is in progress: see `peerage task list --status running`"
            )
        }
        (_, result) => result,
    }
}

/// Removes the bitmaps that track a VM for its former replica on `peer`.
pub(super) fn untrack(worker: &Worker, id: &VmId, peer: &str) -> Result<()> {
    let (vm, _lock) = lock_definition(worker, id, LockMode::Exclusive)?;
    DiskBitmaps::inspect(&DiskEditor::new(worker, id)?, &vm.spec, &place(peer))?
        .remove_all_except(None)
}

struct Round<'a> {
    worker: &'a Worker,
    peer: Peer,
    editor: &'a DiskEditor<'a>,
    /// The VM, with the current sizes of its disks.
    spec: &'a VmSpec,
    /// The marks of each disk that the replica has a volume for.
    stored: Marks,
    /// The data connection, once something has to be sent.
    stream: Option<UnixStream>,
    /// The size of the disks that have been sent, for the progress.
    finished_bytes: Cell<u64>,
}

fn run_round(worker: &Worker, order: &ReplicaOrder, peer: Peer) -> Result<()> {
    let id = &order.vm;
    let vm = load_locked(worker, id)?;
    ownership::check_may_use(worker, id, &vm.spec.disks)?;
    lease::require(&worker.state, &vm.spec)?;
    vm.check_own_disks()?;
    check_io_threads(worker, &vm)?;

    let editor = DiskEditor::new(worker, id)?;
    let mut spec = vm.spec.clone();
    let mut stamps = BTreeMap::new();
    for disk in &mut spec.disks {
        let volume = volumes::open(worker, &disk.chain)?.swap_remove(0);
        disk.chain.size = volume.size;
        if !editor.is_open(disk) {
            stamps.extend(stamp(worker, id, &volume).map(|stamp| (disk.index, stamp)));
        }
    }

    let mut round = Round {
        worker,
        peer,
        editor: &editor,
        spec: &spec,
        stored: Marks::new(),
        stream: None,
        finished_bytes: Cell::new(0),
    };
    let stored_firmware = round.open(order)?;
    round.run(&vm, order, stamps, stored_firmware)
}

/// Refuses a VM that has been paused since a migration brought it here. QEMU activates its disks only when it
/// resumes, and cannot export them before.
fn check_disks_are_active(worker: &Worker, vm: &Vm) -> Result<()> {
    let id = &vm.spec.id;
    if vm.live.is_none() || worker.hypervisor.run_state(id)? == RunState::Running {
        return Ok(());
    }
    let devices = worker.hypervisor.run_qmp(id, "query-blockstats", json!({}))?;
    let mut statistics = devices.as_array().into_iter().flatten().map(|device| &device["stats"]);
    let has_used_disks =
        statistics.any(|stats| stats["rd_operations"] != 0 || stats["wr_operations"] != 0);
    if !has_used_disks && may_have_arrived_by_migration(vm.domain_name()) {
        fail!(
            Refused,
            "{name} has been paused since its migration: resume it",
            name = vm.spec.name
        );
    }
    Ok(())
}

impl Round<'_> {
    fn call<T: DeserializeOwned>(&self, step: &Step) -> Result<T> {
        self.worker.channel.check_cancelled()?;
        self.peer.begin(step, None)?;
        self.peer.wait(|| self.worker.channel.check_cancelled())
    }

    /// Has the target prepare a volume for each disk. Returns the digest of the replica's firmware state.
    fn open(&mut self, order: &ReplicaOrder) -> Result<Option<String>> {
        let opening = Opening {
            format: self.spec.lowest_format(),
            spec: self.spec.clone(),
            storage: order.storage.clone(),
            every_s: order.every_s,
        };
        let Contents { marks, firmware } = self.call(&Step::Open(opening.into()))?;
        self.stored = marks;

        let mut needed = BTreeMap::new();
        for Disk { index, chain, .. } in
            self.spec.disks.iter().filter(|disk| !self.stored.contains_key(&disk.index))
        {
            needed.insert(*index, self.worker.driver(&chain.volume).allocated_bytes(chain)?);
        }
        if !needed.is_empty() {
            self.call::<()>(&Step::Create(needed))?;
        }
        Ok(firmware)
    }

    fn run(
        mut self,
        vm: &Vm,
        order: &ReplicaOrder,
        mut stamps: BTreeMap<u8, String>,
        stored_firmware: Option<String>,
    ) -> Result<()> {
        let Self { worker, editor, spec, .. } = self;
        let mut changed = spec.clone();
        changed.disks.retain(|disk| {
            !stamps.get(&disk.index).is_some_and(|stamp| self.has_mark(disk, stamp))
        });
        let tracked = self.tracked_disks(vm, &changed)?;
        let mut untracked = changed;
        untracked.disks.retain(|disk| tracked.disk_on(&disk.volume_id()).is_none());

        let bitmaps = DiskBitmaps::inspect(editor, &tracked, &place(&order.peer))?;
        let base = self.find_base(&tracked, &bitmaps);
        let is_idle =
            tracked.disks.is_empty() || base.as_ref().is_some_and(|base| bitmaps.is_clean(base));
        let new_bitmap = bitmaps.generate_name().filter(|_| !is_idle);
        let mut marks = self.stored.clone();
        let firmware = if is_idle {
            StateFiles::read_firmware(worker, spec)?
        } else {
            check_disks_are_active(worker, vm)?;
            // The base stays until the commit, in case this round fails.
            bitmaps.remove_all_except(base.as_deref())?;
            marks.extend(
                tracked
                    .disks
                    .iter()
                    .map(|disk| (disk.index, BTreeSet::from_iter(new_bitmap.clone()))),
            );
            self.send_disks(&tracked, base.as_deref(), new_bitmap.as_deref())?
        };
        if !untracked.disks.is_empty() {
            self.send_disks(&untracked, None, None)?;
            marks.extend(
                untracked
                    .disks
                    .iter()
                    .map(|disk| (disk.index, BTreeSet::from_iter(stamps.remove(&disk.index)))),
            );
        }
        self.end_transfer()?;

        let was_running = vm.live.is_some();
        let firmware =
            Some(firmware).filter(|files| Some(firmware_digest(files)) != stored_firmware);
        self.call::<()>(&Step::Commit(Commit { marks: marks.clone(), firmware, was_running }))?;
        if is_idle {
            return Ok(());
        }
        // The next round also removes the base.
        bitmaps
            .remove_all_except(new_bitmap.as_deref())
            .or_log("cannot remove the old dirty bitmap");
        if was_running {
            return Ok(());
        }

        // A change of the bitmaps is a write, so the stamps of these disks are known only now.
        for disk in &tracked.disks {
            marks.entry(disk.index).or_default().extend(stamp_disk(worker, &spec.id, disk)?);
        }
        self.call(&Step::Commit(Commit { marks, firmware: None, was_running }))
    }

    fn has_mark(&self, disk: &Disk, mark: &str) -> bool {
        self.stored.get(&disk.index).is_some_and(|marks| marks.contains(mark))
    }

    /// Returns the VM with only its tracked disks, or with none if no disk may have `changed`.
    fn tracked_disks(&self, vm: &Vm, changed: &VmSpec) -> Result<VmSpec> {
        let mut disks = Vec::new();
        for disk in &self.spec.disks {
            let is_tracked = if vm.live.is_some() {
                self.editor.is_open(disk)
            } else {
                // The others are those that it will have open when it starts.
                !(changed.disks.is_empty() || disk.is_detached || self.spec.template)
                    && self.editor.inspect(disk)?.bitmap_support == BitmapSupport::Persistent
            };
            disks.extend(is_tracked.then(|| disk.clone()));
        }
        Ok(VmSpec { disks, ..self.spec.clone() })
    }

    /// Returns the bitmap that has every write to the tracked disks since the replica's point in time.
    fn find_base(&self, tracked: &VmSpec, bitmaps: &DiskBitmaps<'_>) -> Option<String> {
        let mut candidates = self.stored.get(&tracked.disks.first()?.index)?.iter();
        candidates
            .find(|mark| {
                bitmaps.is_valid(mark) && tracked.disks.iter().all(|disk| self.has_mark(disk, mark))
            })
            .cloned()
    }

    /// Exports and sends the disks of `spec`. Returns the firmware state at the time of the export.
    fn send_disks(
        &mut self,
        spec: &VmSpec,
        base: Option<&str>,
        new_bitmap: Option<&str>,
    ) -> Result<StateFiles> {
        let stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                let (stream, agent_end) = UnixStream::pair().at("a socket")?;
                self.peer.begin(&Step::Transfer, Some(agent_end))?;
                stream
            }
        };

        let export = Export::new(self.worker, self.editor, spec, base)?;
        let result = self.send_export(&export, spec, new_bitmap, &stream);
        let ended = export.end();
        let firmware = result.map_err(|why| explain(&self.peer, why, &stream));
        self.stream = Some(stream);
        ended.and(firmware)
    }

    fn send_export(
        &self,
        export: &Export<'_>,
        spec: &VmSpec,
        new_bitmap: Option<&str>,
        stream: &UnixStream,
    ) -> Result<StateFiles> {
        let channel = &self.worker.channel;
        channel.check_cancelled()?;
        export.begin(new_bitmap, Freeze::Never)?;
        let firmware = StateFiles::read_firmware(self.worker, self.spec)?;
        // libvirt may restart during a long copy.
        self.worker.hypervisor.disconnect();

        let total_bytes = self.spec.disks.iter().map(|disk| disk.chain.size.0).sum();
        let check = || channel.check_cancelled().and_then(|()| export.check_scratch_space());
        let mut sender = Sender::new(stream, &check)?;
        for disk in &spec.disks {
            export.read_disk(disk, |connection, names| {
                let (client, baseline) = match &names.bitmap {
                    Some(bitmap) => (
                        NbdClient::open_changes(connection, &names.export, bitmap),
                        Baseline::Bitmap,
                    ),
                    None if self.stored.contains_key(&disk.index) => {
                        (NbdClient::open(connection, &names.export, None), Baseline::Unknown)
                    }
                    None => (NbdClient::open(connection, &names.export, None), Baseline::Empty),
                };
                let client = client.map_err(read_error)?;
                if client.size != disk.chain.size.0 {
                    fail!(
                        Failed,
                        "{} was resized outside of peerage: stop and start the VM",
                        disk.name()
                    );
                }
                let finished_bytes =
                    self.finished_bytes.replace(self.finished_bytes.get() + client.size);
                sender.send_disk(disk.index, client, baseline, |offset| {
                    channel.progress(finished_bytes + offset, total_bytes)
                })
            })?;
        }
        Ok(firmware)
    }

    fn end_transfer(&self) -> Result<()> {
        let Some(stream) = &self.stream else { return Ok(()) };
        let check = || self.worker.channel.check_cancelled();
        Sender::new(stream, &check)?.end().map_err(|why| explain(&self.peer, why, stream))?;
        self.peer.wait(check)
    }
}
