//! What the worker asks of libvirt. It is a trait so that a test can fail any call.
//!
//! Every call blocks, and has a timeout. A call that has failed may still have taken effect.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_engines::{DomainState, MigrationParameters, RunState};
use peerage_guest::vm::{ByteSize, VmId};
use peerage_vm::Result;
use peerage_vm::domain::Domain;
use peerage_vm::spec::Disk;
use peerage_vm::storage::DiskSource;
use serde_json::Value;

/// A backstop for a snapshot, whose time grows with the disk and the memory.
pub(crate) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// How long libvirt may take to begin or to end a backup job.
pub(crate) const BACKUP_JOB_TIMEOUT: Duration = Duration::from_secs(60);

/// The domains of this host, and their snapshots.
pub(crate) trait Hypervisor {
    /// Returns whether libvirt is installed, and this process may manage its domains.
    fn is_accessible(&self) -> bool;

    /// Closes the connection until the next call. libvirt may restart during a long copy.
    fn disconnect(&self);

    /// Returns the XML of the host's capabilities.
    fn capabilities(&self) -> Result<String>;

    /// Returns the XML of what a q35 machine of this domain type can have.
    fn domain_capabilities(&self, kind: &str) -> Result<String>;

    /// Returns a `<cpu>` with all of its features listed, as a domain of this type would get it.
    fn expand_cpu(&self, kind: &str, cpu_xml: &str) -> Result<String>;

    /// Returns the UUID and the name of each domain.
    fn list(&self) -> Result<Vec<(VmId, String)>>;

    /// Returns the state of a domain, if it exists.
    fn state(&self, id: &VmId) -> Result<Option<DomainState>>;

    /// Returns whether a quick look shows that the XML of the domain `name` has none of these paths.
    /// Otherwise only [`state`](Self::state) can tell.
    fn is_known_not_to_use(&self, _name: &str, _paths: &[String]) -> bool {
        false
    }

    /// Returns libvirt's files of the domain `name`, each with a `domain` element: the definition,
    /// and the status if it runs. They are quicker to read than [`state`](Self::state).
    fn stored_xml(&self, _name: &str) -> Option<Vec<String>> {
        None
    }

    /// Creates or replaces a definition.
    fn define(&self, xml: &str) -> Result<()>;

    /// Removes a domain's definition and everything else that belongs to it, except for its disks and
    /// its UEFI variables.
    fn undefine(&self, id: &VmId) -> Result<()>;

    /// Renames a stopped domain.
    fn rename(&self, id: &VmId, name: &str) -> Result<()>;

    /// Sets whether a domain starts at boot.
    fn set_autostart(&self, id: &VmId, is_on: bool) -> Result<()>;

    /// Starts a domain.
    fn start(&self, id: &VmId) -> Result<()>;

    /// Changes a device of a running domain.
    fn update_device(&self, id: &VmId, xml: &str) -> Result<()>;

    /// Sets the size of a running domain's disk. libvirt does not refuse a smaller size.
    fn resize_disk(&self, id: &VmId, source: &DiskSource, bytes: u64) -> Result<()>;

    /// Asks a running domain's guest to use only this much of its memory.
    fn set_balloon(&self, id: &VmId, size: ByteSize) -> Result<()>;

    /// Returns the XML of each snapshot of a domain.
    fn snapshots(&self, id: &VmId) -> Result<Vec<String>>;

    /// Returns the XML of one snapshot.
    fn snapshot_xml(&self, id: &VmId, name: &str) -> Result<String>;

    /// Returns the name of the snapshot that a domain descends from.
    fn current_snapshot(&self, id: &VmId) -> Result<Option<String>>;

    /// Takes a snapshot.
    fn create_snapshot(&self, id: &VmId, xml: &str) -> Result<()>;

    /// Stores the record of a snapshot as the current one, without touching a disk.
    fn record_snapshot(&self, id: &VmId, xml: &str) -> Result<()>;

    /// Deletes the record of a snapshot, without touching a disk.
    fn forget_snapshot(&self, id: &VmId, name: &str) -> Result<()>;

    /// Starts a stopped domain from the memory in a snapshot.
    fn revert_to_snapshot(&self, id: &VmId, name: &str) -> Result<()>;

    /// Ends the session of whoever has a domain's serial console. The caller must then disconnect.
    fn take_console(&self, id: &VmId) -> Result<()>;

    /// Runs a QMP command, which libvirt notes in the domain's log.
    fn run_qmp(&self, id: &VmId, command: &str, arguments: Value) -> Result<Value>;

    /// Runs a command of the guest agent with its own timeout. libvirt's dedicated calls for such
    /// commands are avoided, because all clients share their timeout.
    fn run_in_guest(&self, id: &VmId, command: &str, timeout_s: u32) -> Result<Value>;

    /// Returns the numbers that describe a domain's current job, or `None` if it has none.
    fn job_statistics(&self, id: &VmId) -> Result<Option<BTreeMap<String, u64>>>;

    /// Asks a domain's current job to end.
    fn abort_job(&self, id: &VmId) -> Result<()>;

    /// Returns whether a domain executes (`virDomainState` and `virDomainPausedReason`).
    fn run_state(&self, id: &VmId) -> Result<RunState>;

    /// Kills a domain's QEMU.
    fn destroy(&self, id: &VmId) -> Result<()>;

    fn live_changes(&self) -> &dyn LiveChanges;

    fn backup_jobs(&self) -> &dyn BackupJobs;

    fn migration(&self) -> &dyn LiveMigration;
}

/// The calls that change the devices of a running domain, and leave its definition. A `target` is
/// libvirt's name of a disk, such as `vda`.
pub(crate) trait LiveChanges {
    /// Plugs in a device.
    fn attach_device(&self, id: &VmId, xml: &str) -> Result<()>;

    /// Asks the guest to release a device. It also succeeds if the guest has not done that yet.
    fn detach_device(&self, id: &VmId, xml: &str) -> Result<()>;

    /// Makes the next reboot a fresh start, if the VM then still has the hot-plugged disk at `path`.
    fn drop_disk_at_reboot(&self, id: &VmId, path: &str) -> Result<()>;

    /// Replaces the element of one namespace in the metadata.
    fn set_metadata(&self, id: &VmId, namespace: &str, xml: &str) -> Result<()>;

    /// Pauses the guest, and flushes its disks.
    fn pause(&self, id: &VmId) -> Result<()>;

    /// Begins to mirror a disk to the volume of `destination`, which exists.
    fn begin_mirror(&self, id: &VmId, target: &str, destination: &Disk) -> Result<()>;

    /// Returns the bytes that a mirror has copied and has to copy, or `None` if it has ended.
    fn mirror_progress(&self, id: &VmId, target: &str) -> Result<Option<(u64, u64)>>;

    /// Ends a mirror that is ready, and switches its disk to the destination. libvirt then also
    /// changes the definition, if that has the same disk.
    fn pivot_mirror(&self, id: &VmId, target: &str) -> Result<()>;

    /// Ends a mirror, and leaves its disk where it is.
    fn abort_mirror(&self, id: &VmId, target: &str) -> Result<()>;
}

/// The calls that only the making of a backup needs. A *checkpoint* is libvirt's name for a dirty
/// bitmap in each disk, which tracks the blocks that were written since a backup.
pub(crate) trait BackupJobs {
    /// Returns the names of a domain's checkpoints.
    fn checkpoints(&self, id: &VmId) -> Result<Vec<String>>;

    /// Stores the record of a checkpoint whose bitmaps exist.
    fn record_checkpoint(&self, id: &VmId, xml: &str) -> Result<()>;

    /// Deletes the record of a checkpoint, and leaves its bitmaps.
    fn forget_checkpoint(&self, id: &VmId, name: &str) -> Result<()>;

    /// Begins a backup job and, at the same instant, a checkpoint.
    fn begin_backup(&self, id: &VmId, xml: &str, checkpoint: Option<&str>) -> Result<()>;

    /// Returns the XML of a domain's backup job, if it has one.
    fn backup_xml(&self, id: &VmId) -> Result<Option<String>>;
}

/// The calls that only a migration needs.
///
/// libvirt migrates in five phases, which alternate between the source and the target: Begin,
/// Prepare, Perform, Finish and Confirm. A *cookie* is opaque data that one phase passes to the
/// next.
pub(crate) trait LiveMigration {
    /// Checks that a running domain can be migrated to a QEMU with this definition.
    fn check_migration(&self, id: &VmId, xml: &str) -> Result<()>;

    /// Begins a migration on its source, and returns the cookie for Prepare.
    fn begin_migration(&self, parameters: &MigrationParameters) -> Result<String>;

    /// Starts the target's QEMU, and returns the cookie for Perform.
    fn prepare_migration(&self, parameters: &MigrationParameters, cookie: &str) -> Result<String>;

    /// Sends the disks and the memory, and returns the cookie for Finish. The source is then
    /// paused.
    fn perform_migration(&self, parameters: &MigrationParameters, cookie: &str) -> Result<String>;

    /// Waits until the target's QEMU has loaded everything, and leaves it paused.
    ///
    /// Without a cookie, ends the target's QEMU instead. If QEMU has already exited by itself, its
    /// error is returned.
    fn finish_migration(
        &self,
        parameters: &MigrationParameters,
        cookie: Option<&str>,
    ) -> Result<()>;

    /// Ends the source's QEMU after a successful migration.
    fn confirm_migration(&self, parameters: &MigrationParameters) -> Result<()>;

    /// Sets the longest pause with which a migration may end.
    fn set_max_downtime(&self, id: &VmId, milliseconds: u64) -> Result<()>;

    /// Resumes a paused domain.
    fn resume(&self, id: &VmId) -> Result<()>;

    /// Has QEMU announce a domain's MAC addresses to the switches. libvirt has no call for that,
    /// and notes the QMP command in the domain's log.
    fn announce(&self, id: &VmId) -> Result<()>;

    /// Returns the version of QEMU: major, minor and micro, with three digits each.
    fn qemu_version(&self) -> Result<u64>;
}

/// Parses the XML of a running domain. Returns `None` if the domain is stopped or unknown.
pub(crate) fn parse_live_domain(state: Option<&DomainState>) -> Result<Option<Domain>> {
    let Some(state) = state else { return Ok(None) };
    let Some(xml) = &state.live_xml else { return Ok(None) };
    Domain::parse_running(xml, state.migratable_xml.as_ref().unwrap_or(xml)).map(Some)
}

/// Returns the hardware of a running domain as it is now.
pub(crate) fn read_live_domain(hypervisor: &dyn Hypervisor, id: &VmId) -> Result<Option<Domain>> {
    parse_live_domain(hypervisor.state(id)?.as_ref())
}
