//! Brings a replica's volumes up to date during a live migration to its node.
//!
//! QEMU cannot mirror only what a dirty bitmap marks. So libvirt treats these disks as shared, and the
//! source copies them as QEMU copies memory: in *passes*, each of which sends what was written during the
//! last. The final pass runs while the guest is paused. The guest's writes never wait for the target.
//!
//! The target writes to the volumes directly, so that the pause includes no merge. It first saves what it
//! overwrites in an undo log, which restores the replica if the migration fails.

use std::collections::BTreeMap;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use peerage_guest::vm::{ByteSize, DataChannel, VmErrorKind, VmId};
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use serde_json::{Value, json};

use super::record::PendingLog;
use super::sender::{Baseline, Sender};
use super::sink::{Route, Sink};
use super::store::Replica;
use crate::channel::Channel;
use crate::error::OrLog as _;
use crate::export::sockets::Sockets;
use crate::hypervisor::Hypervisor;
use crate::libvirt::Libvirt;
use crate::nbd::{NbdClient, read_error};
use crate::state::migration_journal::boot_id;
use crate::storage::disk_metadata::DiskEditor;
use crate::worker::Worker;

/// The bitmap that records the guest's writes, and the one that a pass reads.
const RECORDING: &str = "peerage-live";
const FROZEN: &str = "peerage-live-pass";
const SOCKET: DataChannel = DataChannel::Changes;

/// The memory is sent once a pass is this short, since the guest is paused for about as long.
const PASS_DURATION_MAX: Duration = Duration::from_millis(500);
/// After this many passes, one of [`LAST_PASS_DURATION_MAX`] will do.
const PASSES_MAX: u32 = 10;
const LAST_PASS_DURATION_MAX: Duration = Duration::from_secs(3);
const PASS_INTERVAL: Duration = Duration::from_millis(100);

/// The source's copy of the changes. [`stop_tracking`] must follow, unless the VM leaves.
pub(crate) struct LiveCopy {
    id: VmId,
    channel: Arc<Channel>,
    /// QEMU's node for each disk, by its index.
    nodes: BTreeMap<u8, Value>,
    sockets: Sockets,
    stream: UnixStream,
}

impl LiveCopy {
    /// Begins to track the disks whose replica is at one of these bitmaps. `sockets` are in a new directory.
    pub(crate) fn begin(
        worker: &Worker,
        spec: &VmSpec,
        bases: &BTreeMap<u8, String>,
        sockets: Sockets,
        qemu_user: QemuUser,
    ) -> Result<Self> {
        let id = &spec.id;
        stop_tracking(worker, spec)?;
        let editor = DiskEditor::new(worker, id)?;
        let mut nodes = BTreeMap::new();
        for disk in &spec.disks {
            let Some(base) = bases.get(&disk.index) else { continue };
            let node = editor.bitmap_node(disk)?;
            let actions = json!([
                {"type": "block-dirty-bitmap-add", "data": {"node": node, "name": RECORDING}},
                {"type": "block-dirty-bitmap-merge", "data": {"node": node, "target": RECORDING, "bitmaps": [base]}},
            ]);
            worker.hypervisor.run_qmp(id, "transaction", json!({"actions": actions}))?;
            nodes.insert(disk.index, node);
        }

        sockets.create_dir()?;
        sockets.give_to_qemu(qemu_user)?;
        let address = json!({"type": "unix", "data": {"path": sockets.path(SOCKET)}});
        worker.hypervisor.run_qmp(id, "nbd-server-start", json!({"addr": address}))?;
        let stream = worker.channel.open_stream_of(DataChannel::Changes)?;
        Ok(Self { id: id.clone(), channel: worker.channel.clone(), nodes, sockets, stream })
    }

    /// Sends passes until they are short, and then goes on while `migrate` sends the memory and pauses the
    /// guest. Then sends the rest.
    pub(crate) fn run_during<T>(
        &self,
        hypervisor: &dyn Hypervisor,
        migrate: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        self.converge(hypervisor)?;

        let (stop, stopped) = mpsc::channel::<()>();
        let (migrated, copied) = thread::scope(|scope| {
            let passes = scope.spawn(move || {
                // `migrate` blocks the worker's own connection to libvirt.
                let result = Libvirt::new().and_then(|libvirt| {
                    while stopped.recv_timeout(PASS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                        self.send_pass(&libvirt)?;
                    }
                    Ok(())
                });
                result.inspect_err(|_| self.channel.cancel())
            });
            let migrated = migrate().inspect_err(|_| self.close());
            drop(stop);
            (migrated, passes.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        // The failure of either one cancels the other.
        let outcome = match (migrated, copied) {
            (Err(why), _) if why.kind != VmErrorKind::Cancelled => return Err(why),
            (migrated, copied) => copied.and(migrated)?,
        };

        self.send_pass(hypervisor)?;
        Sender::new(&self.stream, &|| self.channel.check_cancelled())?.end()?;
        Ok(outcome)
    }

    fn converge(&self, hypervisor: &dyn Hypervisor) -> Result<()> {
        let mut total = 0;
        for pass in 1.. {
            let begun = Instant::now();
            let sent = self.send_pass(hypervisor)?;
            total += sent;
            let limit = if pass < PASSES_MAX { PASS_DURATION_MAX } else { LAST_PASS_DURATION_MAX };
            if sent == 0 || begun.elapsed() <= limit {
                break;
            }
            if pass == PASSES_MAX {
                fail!(
                    Refused,
                    "the guest writes faster than its replica can follow: raise --bwlimit, or discard the \
                     replica, so that the disks are mirrored"
                );
            }
        }
        self.channel.report(format_args!(
            "sent the {} that have changed since the replica",
            ByteSize(total)
        ));
        Ok(())
    }

    /// Sends what was written since the last pass. Returns how many bytes that was.
    fn send_pass(&self, hypervisor: &dyn Hypervisor) -> Result<u64> {
        let id = &self.id;
        let check = || self.channel.check_cancelled();
        let mut sender = Sender::new(&self.stream, &check)?;
        let nodes = hypervisor.run_qmp(id, "query-named-block-nodes", json!({"flat": true}))?;
        for (index, node) in self.nodes.iter().filter(|(_, node)| !is_clean(&nodes, node)) {
            let actions = json!([
                {"type": "block-dirty-bitmap-add", "data": {"node": node, "name": FROZEN, "disabled": true}},
                {"type": "block-dirty-bitmap-merge", "data": {"node": node, "target": FROZEN, "bitmaps": [RECORDING]}},
                {"type": "block-dirty-bitmap-clear", "data": {"node": node, "name": RECORDING}},
            ]);
            hypervisor.run_qmp(id, "transaction", json!({"actions": actions}))?;
            // QEMU deletes an export some time after it is asked to, so each has a new name.
            let name = format!("pass{:x}", rand::random::<u64>());
            let export = json!({"type": "nbd", "id": name, "name": name, "node-name": node, "bitmaps": [FROZEN]});
            hypervisor.run_qmp(id, "block-export-add", export)?;

            let Some(connection) = self.sockets.connect(SOCKET) else {
                fail!(
                    Failed,
                    "QEMU has ended the copy early, as it does when the VM is stopped: try again"
                );
            };
            let client = NbdClient::open_changes(connection, &name, FROZEN).map_err(read_error)?;
            sender.send_disk(*index, client, Baseline::Bitmap, |_offset| {})?;

            hypervisor.run_qmp(id, "block-export-del", json!({"id": name, "mode": "hard"}))?;
            retry_while_busy(|| {
                hypervisor.run_qmp(
                    id,
                    "block-dirty-bitmap-remove",
                    json!({"node": node, "name": FROZEN}),
                )
            })?;
        }
        // The next pass can write the same blocks.
        sender.sync()?;
        Ok(sender.sent)
    }

    fn close(&self) {
        // This fails only if the connection has already ended.
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

fn is_clean(nodes: &Value, name: &Value) -> bool {
    let nodes = nodes.as_array().into_iter().flatten().filter(|node| node["node-name"] == *name);
    let mut bitmaps = nodes.filter_map(|node| node["dirty-bitmaps"].as_array()).flatten();
    bitmaps.any(|bitmap| bitmap["name"] == RECORDING && bitmap["count"] == 0)
}

/// Repeats a command on a bitmap, which stays busy until QEMU has deleted its export.
fn retry_while_busy<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    const ATTEMPTS: u32 = 200;
    const INTERVAL: Duration = Duration::from_millis(5);

    for _ in 1..ATTEMPTS {
        if let Ok(value) = attempt() {
            return Ok(value);
        }
        thread::sleep(INTERVAL);
    }
    attempt()
}

/// Removes what a [`LiveCopy`] has left in a running VM.
pub(crate) fn stop_tracking(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let editor = DiskEditor::new(worker, &spec.id)?;
    let mut tracked = Vec::new();
    for disk in spec.disks.iter().filter(|disk| editor.is_open(disk)) {
        tracked.extend(editor.inspect(disk)?.bitmaps.contains_key(RECORDING).then_some(disk));
    }
    if !tracked.is_empty() {
        // A backup needs the server. It may never have been started.
        worker
            .hypervisor
            .run_qmp(&spec.id, "nbd-server-stop", json!({}))
            .or_log("cannot stop QEMU's NBD server");
    }
    for disk in tracked {
        retry_while_busy(|| editor.remove_bitmaps(disk, |name| name.starts_with(RECORDING)))?;
    }
    Ok(())
}

impl Replica<'_> {
    /// Receives the passes of a [`LiveCopy`].
    pub(crate) fn receive_live(&mut self, stream: &UnixStream) -> Result<()> {
        let file = self.log_file()?;
        self.record.log = Some(PendingLog { file: file.clone(), undo_boot: Some(boot_id()) });
        self.save()?;
        Sink::new(self.worker, self.sink_disks(Route::VolumeWithUndo), file)
            .receive(stream)
            .map(drop)
    }
}
