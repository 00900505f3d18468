//! A blocking connection to libvirt, which is opened when it is needed.
//!
//! The client in `peerage_engines` is asynchronous, so each call runs on a private runtime.

mod domain_files;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::pin::{Pin, pin};
use std::time::Duration;

use peerage_base::transient_unit::installed_binary;
use peerage_engines::{
    DomainState, EngineError, EngineSite, LibvirtAdmin, MigrationParameters, RunState,
};
use peerage_guest::vm::{ByteSize, VmId};
use peerage_inventory::{Engine, Health, Source};
use peerage_vm::adoption::with_volume_paths;
use peerage_vm::backup::open_disks;
use peerage_vm::render::mirror_xml;
use peerage_vm::spec::Disk;
use peerage_vm::storage::DiskSource;
use peerage_vm::{Result, fail};
use rustix::process::Pid;
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::error::{AtPath as _, run};
use crate::hypervisor::{
    BACKUP_JOB_TIMEOUT, BackupJobs, Hypervisor, LiveChanges, LiveMigration, SNAPSHOT_TIMEOUT,
};

/// Where libvirt keeps the status and the PID of each running domain.
pub(crate) const QEMU_RUNTIME_DIR: &str = "/run/libvirt/qemu";

/// The first start of a VM with a TPM generates keys, which can take a minute.
const CALL_TIMEOUT: Duration = Duration::from_secs(180);
/// systemd forces a shutdown after 30 minutes.
pub(crate) const SAVE_TIMEOUT: Duration = Duration::from_secs(20 * 60);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A backstop for libvirt's Perform phase, which the agent ends if it stalls.
const PERFORM_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

pub(crate) struct Libvirt {
    connection: Cell<Option<LibvirtAdmin>>,
    site: Option<EngineSite>,
    runtime: Runtime,
}

pub(crate) fn is_installed() -> bool {
    EngineSite::detect(Engine::Libvirt.into()).is_some()
}

impl Libvirt {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self {
            connection: Cell::new(None),
            site: EngineSite::detect(Source { engine: Engine::Libvirt, user: None }),
            runtime: Builder::new_current_thread().enable_all().build().at("libvirt")?,
        })
    }

    /// Asks a domain's guest to shut down, and does not wait for that.
    pub(crate) fn request_shutdown(&self, id: &VmId) -> Result<()> {
        self.call(async |admin| admin.request_shutdown(id).await)
    }

    /// Writes a domain's memory to a file, from which its next start continues.
    pub(crate) fn save(&self, id: &VmId) -> Result<()> {
        self.call_within(SAVE_TIMEOUT, async |admin| admin.save(id).await)
    }

    /// Runs `call` on the connection, with the default timeout.
    fn call<T>(
        &self,
        call: impl AsyncFnOnce(&mut LibvirtAdmin) -> std::result::Result<T, EngineError>,
    ) -> Result<T> {
        self.call_within(CALL_TIMEOUT, call)
    }

    /// Runs `call` on the connection. If the call times out or libvirt is gone, the connection is
    /// dropped, and the next call opens a new one.
    fn call_within<T>(
        &self,
        limit: Duration,
        call: impl AsyncFnOnce(&mut LibvirtAdmin) -> std::result::Result<T, EngineError>,
    ) -> Result<T> {
        let Some(site) = &self.site else {
            fail!(
                Refused,
                "libvirt is not running on this node: `peerage helper allow vms` says what to \
                 install"
            );
        };
        let exchange = async {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => LibvirtAdmin::connect(site).await?,
            };
            let result = call(&mut connection).await;
            let is_gone = result.as_ref().is_err_and(|error| error.health == Health::Absent);
            if !is_gone {
                self.connection.set(Some(connection));
            }
            result
        };
        self.block_on(limit, pin!(exchange))
    }

    /// Takes a trait object, so that the runtime's code is not compiled again for each call.
    fn block_on<T>(
        &self,
        limit: Duration,
        exchange: Pin<&mut dyn Future<Output = std::result::Result<T, EngineError>>>,
    ) -> Result<T> {
        match self.runtime.block_on(async { timeout(limit, exchange).await }) {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(error)) => fail!(Failed, "libvirt: {error}"),
            Err(_) => fail!(Failed, "libvirt did not answer within {} s", limit.as_secs()),
        }
    }
}

impl Hypervisor for Libvirt {
    fn is_accessible(&self) -> bool {
        self.site.is_some() && rustix::process::geteuid().is_root()
    }

    fn disconnect(&self) {
        if let Some(mut connection) = self.connection.take() {
            // The connection is dropped either way. Closing it only keeps an error out of libvirt's
            // log.
            let _ =
                self.runtime.block_on(async { timeout(CLOSE_TIMEOUT, connection.close()).await });
        }
    }

    fn capabilities(&self) -> Result<String> {
        self.call(async |admin| admin.capabilities().await)
    }

    fn domain_capabilities(&self, kind: &str) -> Result<String> {
        self.call(async |admin| admin.domain_capabilities(kind).await)
    }

    fn list(&self) -> Result<Vec<(VmId, String)>> {
        self.call(async |admin| admin.list().await)
    }

    fn state(&self, id: &VmId) -> Result<Option<DomainState>> {
        let Some(mut state) = self.call(async |admin| admin.state(id).await)? else {
            return Ok(None);
        };
        // A volume that is not found leaves its disk without a path, which prevents any change.
        let find_path = |pool: &str, volume: &str| {
            self.call(async |admin| admin.volume_path(pool, volume).await).ok()
        };
        for xml in state.live_xml.iter_mut().chain([&mut state.xml]) {
            *xml = with_volume_paths(xml, find_path)?;
        }
        Ok(Some(state))
    }

    fn is_known_not_to_use(&self, name: &str, paths: &[String]) -> bool {
        self.stored_xml(name).is_some_and(|documents| domain_files::rule_out(&documents, paths))
    }

    fn stored_xml(&self, name: &str) -> Option<Vec<String>> {
        let [definitions, statuses] =
            [domain_files::DEFINITIONS, domain_files::STATUSES].map(Path::new);
        domain_files::read(definitions, statuses, name)
    }

    fn expand_cpu(&self, kind: &str, cpu_xml: &str) -> Result<String> {
        self.call(async |admin| admin.expand_cpu(kind, cpu_xml).await)
    }

    fn define(&self, xml: &str) -> Result<()> {
        self.call(async |admin| admin.define(xml).await)
    }

    fn undefine(&self, id: &VmId) -> Result<()> {
        self.call(async |admin| admin.undefine(id).await)
    }

    fn rename(&self, id: &VmId, name: &str) -> Result<()> {
        self.call(async |admin| admin.rename(id, name).await)
    }

    fn set_autostart(&self, id: &VmId, is_on: bool) -> Result<()> {
        self.call(async |admin| admin.set_autostart(id, is_on).await)
    }

    fn start(&self, id: &VmId) -> Result<()> {
        info!(vm = %id, "starting the domain");
        self.call(async |admin| admin.start(id).await)
    }

    fn update_device(&self, id: &VmId, xml: &str) -> Result<()> {
        self.call(async |admin| admin.update_device(id, xml).await)
    }

    fn resize_disk(&self, id: &VmId, source: &DiskSource, bytes: u64) -> Result<()> {
        // libvirt finds a disk on the network only by its target.
        let Some(live_xml) = self.state(id)?.and_then(|state| state.live_xml) else {
            fail!(Failed, "the VM has stopped");
        };
        let name = source.name();
        let target = open_disks(&live_xml)?.remove(&name).map_or(name, |disk| disk.target);
        self.call(async |admin| admin.resize_disk(id, &target, bytes).await)
    }

    fn set_balloon(&self, id: &VmId, size: ByteSize) -> Result<()> {
        let size_kib = size.0 / 1024;
        self.call(async |admin| admin.set_balloon(id, size_kib).await)
    }

    fn snapshots(&self, id: &VmId) -> Result<Vec<String>> {
        self.call(async |admin| admin.snapshots(id).await)
    }

    fn snapshot_xml(&self, id: &VmId, name: &str) -> Result<String> {
        self.call(async |admin| admin.snapshot_xml(id, name).await)
    }

    fn current_snapshot(&self, id: &VmId) -> Result<Option<String>> {
        self.call(async |admin| admin.current_snapshot(id).await)
    }

    fn create_snapshot(&self, id: &VmId, xml: &str) -> Result<()> {
        self.call_within(SNAPSHOT_TIMEOUT, async |admin| admin.create_snapshot(id, xml).await)
    }

    fn record_snapshot(&self, id: &VmId, xml: &str) -> Result<()> {
        self.call(async |admin| admin.record_snapshot(id, xml).await)
    }

    fn forget_snapshot(&self, id: &VmId, name: &str) -> Result<()> {
        self.call(async |admin| admin.forget_snapshot(id, name).await)
    }

    fn revert_to_snapshot(&self, id: &VmId, name: &str) -> Result<()> {
        self.call_within(SNAPSHOT_TIMEOUT, async |admin| admin.revert_to_snapshot(id, name).await)
    }

    fn take_console(&self, id: &VmId) -> Result<()> {
        self.call(async |admin| admin.take_console(id).await)
    }

    fn run_qmp(&self, id: &VmId, command: &str, arguments: Value) -> Result<Value> {
        // Anything but a query gets the long timeout of a snapshot.
        let limit = if command.starts_with("query") { CALL_TIMEOUT } else { SNAPSHOT_TIMEOUT };
        self.call_within(limit, async |admin| admin.run_qmp(id, command, arguments).await)
    }

    fn run_in_guest(&self, id: &VmId, command: &str, timeout_s: u32) -> Result<Value> {
        self.call(async |admin| admin.run_in_guest(id, command, timeout_s).await)
    }

    fn job_statistics(&self, id: &VmId) -> Result<Option<BTreeMap<String, u64>>> {
        self.call(async |admin| admin.job_statistics(id).await)
    }

    fn abort_job(&self, id: &VmId) -> Result<()> {
        self.call(async |admin| admin.abort_job(id).await)
    }

    fn run_state(&self, id: &VmId) -> Result<RunState> {
        self.call(async |admin| admin.run_state(id).await)
    }

    fn destroy(&self, id: &VmId) -> Result<()> {
        let Err(error) = self.call(async |admin| admin.destroy(id).await) else { return Ok(()) };
        // libvirt can kill QEMU, and then fail the call because the domain no longer runs.
        match self.state(id) {
            Ok(Some(state)) if state.live_xml.is_none() => {
                warn!(vm = %id, %error, "the domain has stopped despite an error");
                Ok(())
            }
            _ => Err(error),
        }
    }

    fn live_changes(&self) -> &dyn LiveChanges {
        self
    }

    fn backup_jobs(&self) -> &dyn BackupJobs {
        self
    }

    fn migration(&self) -> &dyn LiveMigration {
        self
    }
}

/// The first argument that selects the watcher of reboots.
pub const REBOOT_WATCHER: &str = "@vm-reboot";

impl LiveChanges for Libvirt {
    fn drop_disk_at_reboot(&self, id: &VmId, path: &str) -> Result<()> {
        run(&[
            "systemd-run",
            "--collect",
            "--quiet",
            "--property=Restart=on-failure",
            "--property=RestartSec=5",
            &installed_binary().at("peerage")?.to_string_lossy(),
            REBOOT_WATCHER,
            id.as_str(),
            // systemd would expand `$NAME` in an argument.
            &path.replace('$', "$$"),
        ])
        .map(drop)
    }

    fn attach_device(&self, id: &VmId, xml: &str) -> Result<()> {
        self.call(async |admin| admin.attach_device(id, xml).await)
    }

    fn detach_device(&self, id: &VmId, xml: &str) -> Result<()> {
        self.call(async |admin| admin.detach_device(id, xml).await)
    }

    fn set_metadata(&self, id: &VmId, namespace: &str, xml: &str) -> Result<()> {
        self.call(async |admin| admin.set_live_metadata(id, namespace, xml).await)
    }

    fn pause(&self, id: &VmId) -> Result<()> {
        self.call(async |admin| admin.pause(id).await)
    }

    fn begin_mirror(&self, id: &VmId, target: &str, destination: &Disk) -> Result<()> {
        self.call(async |admin| admin.begin_mirror(id, target, &mirror_xml(destination)).await)
    }

    fn mirror_progress(&self, id: &VmId, target: &str) -> Result<Option<(u64, u64)>> {
        self.call(async |admin| admin.mirror_progress(id, target).await)
    }

    fn pivot_mirror(&self, id: &VmId, target: &str) -> Result<()> {
        self.call(async |admin| admin.pivot_mirror(id, target).await)
    }

    fn abort_mirror(&self, id: &VmId, target: &str) -> Result<()> {
        self.call(async |admin| admin.abort_mirror(id, target).await)
    }
}

impl BackupJobs for Libvirt {
    fn checkpoints(&self, id: &VmId) -> Result<Vec<String>> {
        self.call(async |admin| admin.checkpoints(id).await)
    }

    fn record_checkpoint(&self, id: &VmId, xml: &str) -> Result<()> {
        self.call(async |admin| admin.record_checkpoint(id, xml).await)
    }

    fn forget_checkpoint(&self, id: &VmId, name: &str) -> Result<()> {
        self.call(async |admin| admin.forget_checkpoint(id, name).await)
    }

    fn begin_backup(&self, id: &VmId, xml: &str, checkpoint: Option<&str>) -> Result<()> {
        self.call_within(BACKUP_JOB_TIMEOUT, async |admin| {
            admin.begin_backup(id, xml, checkpoint).await
        })
    }

    fn backup_xml(&self, id: &VmId) -> Result<Option<String>> {
        self.call(async |admin| admin.backup_xml(id).await)
    }
}

impl LiveMigration for Libvirt {
    fn check_migration(&self, id: &VmId, xml: &str) -> Result<()> {
        self.call(async |admin| admin.check_migration(id, xml).await)
    }

    fn begin_migration(&self, parameters: &MigrationParameters) -> Result<String> {
        self.call(async |admin| admin.begin_migration(parameters).await)
    }

    fn prepare_migration(&self, parameters: &MigrationParameters, cookie: &str) -> Result<String> {
        self.call(async |admin| admin.prepare_migration(parameters, cookie).await)
    }

    fn perform_migration(&self, parameters: &MigrationParameters, cookie: &str) -> Result<String> {
        self.call_within(PERFORM_TIMEOUT, async |admin| {
            admin.perform_migration(parameters, cookie).await
        })
    }

    fn finish_migration(
        &self,
        parameters: &MigrationParameters,
        cookie: Option<&str>,
    ) -> Result<()> {
        self.call(async |admin| admin.finish_migration(parameters, cookie).await)
    }

    fn confirm_migration(&self, parameters: &MigrationParameters) -> Result<()> {
        self.call(async |admin| admin.confirm_migration(parameters).await)
    }

    fn set_max_downtime(&self, id: &VmId, milliseconds: u64) -> Result<()> {
        self.call(async |admin| admin.set_max_downtime(id, milliseconds).await)
    }

    fn resume(&self, id: &VmId) -> Result<()> {
        self.call(async |admin| admin.resume(id).await)
    }

    fn announce(&self, id: &VmId) -> Result<()> {
        self.call(async |admin| admin.announce(id).await)
    }

    fn qemu_version(&self) -> Result<u64> {
        self.call(async |admin| admin.qemu_version().await)
    }
}

/// Returns the process of a running domain.
pub(crate) fn qemu_pid(name: &str) -> Option<Pid> {
    read_pid_file(format!("{QEMU_RUNTIME_DIR}/{}", pid_file_name(name)))
}

/// Returns whether a VM's QEMU was started to receive a migration, or `true` if that is unknown.
pub(crate) fn may_have_arrived_by_migration(name: &str) -> bool {
    let Some(pid) = qemu_pid(name) else { return true };
    let path = format!("/proc/{}/cmdline", pid.as_raw_nonzero());
    let Ok(command_line) = std::fs::read(path) else { return true };
    command_line.split(|byte| *byte == 0).any(|argument| argument == b"-incoming")
}

/// libvirt escapes the domain's name as for XML (`virPidFileBuildPath`).
fn pid_file_name(name: &str) -> String {
    let entities =
        [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("\"", "&quot;"), ("'", "&apos;")];
    let mut file_name = format!("{name}.pid");
    for (character, entity) in entities {
        file_name = file_name.replace(character, entity);
    }
    file_name
}

pub(crate) fn read_pid_file(path: impl AsRef<std::path::Path>) -> Option<Pid> {
    let text = std::fs::read_to_string(path).ok()?;
    let pid: u32 = text.trim().parse().ok()?;
    Pid::from_raw(pid.try_into().ok()?)
}

impl Drop for Libvirt {
    fn drop(&mut self) {
        self.disconnect();
    }
}
