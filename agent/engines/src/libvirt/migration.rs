//! The phases of libvirt's migration protocol 3, and the calls that watch and end them.
//!
//! The phases are Begin (source), Prepare (target), Perform (source), Finish (target) and Confirm
//! (source). libvirt ties a migration to the connection that began it, so all phases of one side
//! must use the same connection.

use std::collections::BTreeMap;

use peerage_guest::vm::VmId;

use super::admin::{LibvirtAdmin, Result, domain};
use super::{DESTROY, GET_STATE, RESUME};
use crate::xdr::{TYPE_STRING, TypedValue, XdrReader, XdrWriter};

/// Procedure numbers from libvirt's remote_protocol.x.
const GET_HYPERVISOR_VERSION: u32 = 4;
const ABORT_JOB: u32 = 164;
const SET_MAX_DOWNTIME: u32 = 166;
const GET_JOB_STATS: u32 = 298;
const BEGIN: u32 = 302;
const PREPARE: u32 = 303;
const PERFORM: u32 = 305;
const FINISH: u32 = 306;
const CONFIRM: u32 = 307;

/// Bits of `virDomainMigrateFlags`.
const MIGRATE_LIVE: u32 = 1;
const MIGRATE_PAUSED: u32 = 1 << 5;
const MIGRATE_CHANGE_PROTECTION: u32 = 1 << 8;
const MIGRATE_UNSAFE: u32 = 1 << 9;
const MIGRATE_ABORT_ON_ERROR: u32 = 1 << 12;
const MIGRATE_AUTO_CONVERGE: u32 = 1 << 13;

/// The flags of every migration. They include "unsafe", because libvirt only guesses from the type
/// of a file system whether it is shared. The caller has tested whether it really is.
const FLAGS: u32 = MIGRATE_PAUSED
    | MIGRATE_CHANGE_PROTECTION
    | MIGRATE_UNSAFE
    | MIGRATE_ABORT_ON_ERROR
    | MIGRATE_AUTO_CONVERGE;

/// The flag that copies disks. The guest's writes are mirrored in the background: with synchronous
/// writes (`1 << 18`), QEMU 7.2 corrupts its heap if the mirror is cancelled during a write.
const COPY_FLAG: u32 = 1 << 6;

/// Values of `virDomainState`.
const STATE_RUNNING: u32 = 1;
const STATE_PAUSED: u32 = 3;
const STATE_SHUTOFF: u32 = 5;

/// Values of `virDomainPausedReason`.
const PAUSED_UNKNOWN: u32 = 0;
const PAUSED_USER: u32 = 1;
const PAUSED_MIGRATION: u32 = 2;
const PAUSED_FROM_SNAPSHOT: u32 = 7;

/// The arguments that one side passes to all of its phases.
#[derive(Debug, Clone)]
pub struct MigrationParameters {
    /// The domain.
    pub id: VmId,
    /// Its name.
    pub name: String,
    /// The domain's XML on the target. The source only compares this XML with its own.
    pub xml: String,
    /// The Unix socket for the memory.
    pub memory_socket: String,
    /// The Unix socket for NBD.
    pub disks_socket: String,
    /// The disks to copy, such as `vda`.
    pub disks: Vec<String>,
    /// Whether the guest runs while its memory is copied. It always runs while its disks are.
    pub is_live: bool,
}

/// Whether a domain executes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunState {
    /// It has no QEMU process.
    Off,
    /// It runs.
    Running,
    /// A user has paused it.
    PausedByUser,
    /// A migration has paused it, or libvirt no longer knows why it is paused.
    PausedByMigration,
    /// It is halted by an error, asleep, starting or shutting down.
    Other,
}

impl MigrationParameters {
    fn flags(&self) -> u32 {
        let flags = if self.is_live { FLAGS | MIGRATE_LIVE } else { FLAGS };
        if self.disks.is_empty() { flags } else { flags | COPY_FLAG }
    }

    /// Appends the typed parameters, the cookie and the flags. Only Begin has no cookie argument.
    fn encode(&self, mut writer: XdrWriter, cookie: Option<&str>) -> XdrWriter {
        let memory_uri = unix_uri(&self.memory_socket);
        let disks_uri = unix_uri(&self.disks_socket);
        let mut parameters = vec![
            ("destination_name", &self.name),
            ("destination_xml", &self.xml),
            ("migrate_uri", &memory_uri),
        ];
        if !self.disks.is_empty() {
            parameters.push(("disks_uri", &disks_uri));
        }
        for disk in &self.disks {
            parameters.push(("migrate_disks", disk));
        }

        writer = writer.put_u32(parameters.len() as u32);
        for (name, value) in parameters {
            writer = writer.put_string(name).put_u32(TYPE_STRING).put_string(value);
        }

        // A cookie is sent with a terminating NUL, unless it is empty.
        writer = match cookie {
            None => writer,
            Some("") => writer.put_u32(0),
            Some(cookie) => writer.put_string(&format!("{cookie}\0")),
        };
        writer.put_u32(self.flags())
    }
}

impl LibvirtAdmin {
    /// Begins a migration on its source, and returns the cookie for Prepare.
    pub async fn begin_migration(&mut self, parameters: &MigrationParameters) -> Result<String> {
        let arguments = parameters.encode(domain(&parameters.id), None);
        read_cookie(self.call(BEGIN, arguments).await?)
    }

    /// Makes the checks of Begin, above all that a running domain has the hardware that `xml`
    /// describes. Without change protection, libvirt keeps no job afterwards.
    pub async fn check_migration(&mut self, id: &VmId, xml: &str) -> Result<()> {
        let parameter = domain(id).put_u32(1).put_string("destination_xml").put_u32(TYPE_STRING);
        let arguments = parameter.put_string(xml).put_u32(MIGRATE_LIVE | MIGRATE_UNSAFE);
        self.execute(BEGIN, arguments).await
    }

    /// Starts the target's QEMU, and returns the cookie for Perform.
    pub async fn prepare_migration(
        &mut self,
        parameters: &MigrationParameters,
        cookie: &str,
    ) -> Result<String> {
        let arguments = parameters.encode(XdrWriter::default(), Some(cookie));
        read_cookie(self.call(PREPARE, arguments).await?)
    }

    /// Sends the disks and the memory, and returns the cookie for Finish. The source is then paused.
    pub async fn perform_migration(
        &mut self,
        parameters: &MigrationParameters,
        cookie: &str,
    ) -> Result<String> {
        let target_uri = None;
        let leading_arguments = domain(&parameters.id).put_optional_string(target_uri);
        let arguments = parameters.encode(leading_arguments, Some(cookie));
        read_cookie(self.call(PERFORM, arguments).await?)
    }

    /// Waits until the target's QEMU has loaded everything, and leaves it paused.
    ///
    /// Without a cookie, ends the target's QEMU instead. If QEMU has already exited by itself, its
    /// error is returned.
    pub async fn finish_migration(
        &mut self,
        parameters: &MigrationParameters,
        cookie: Option<&str>,
    ) -> Result<()> {
        let arguments = parameters.encode(XdrWriter::default(), Some(cookie.unwrap_or_default()));
        let is_cancelled = cookie.is_none();
        self.execute(FINISH, arguments.put_u32(is_cancelled.into())).await
    }

    /// Ends the source's QEMU after a successful migration.
    pub async fn confirm_migration(&mut self, parameters: &MigrationParameters) -> Result<()> {
        let arguments = parameters.encode(domain(&parameters.id), Some(""));
        let is_cancelled = false;
        self.execute(CONFIRM, arguments.put_u32(is_cancelled.into())).await
    }

    /// Returns the numbers that describe a domain's current job, or `None` if it has none.
    pub async fn job_statistics(&mut self, id: &VmId) -> Result<Option<BTreeMap<String, u64>>> {
        let mut reply = self.call(GET_JOB_STATS, domain(id).put_u32(0)).await?;
        let has_job = reply.read_u32()? != 0;

        let mut statistics = BTreeMap::new();
        let count = reply.read_u32()?;
        for _ in 0..count {
            let name = reply.read_string()?;
            if let TypedValue::Number(number) = reply.read_typed_value()? {
                statistics.insert(name, number);
            }
        }
        if has_job { Ok(Some(statistics)) } else { Ok(None) }
    }

    /// Asks a domain's current job to end.
    pub async fn abort_job(&mut self, id: &VmId) -> Result<()> {
        self.execute(ABORT_JOB, domain(id)).await
    }

    /// Sets the longest pause with which a migration may end.
    pub async fn set_max_downtime(&mut self, id: &VmId, milliseconds: u64) -> Result<()> {
        let arguments = domain(id).put_u64(milliseconds).put_u32(0);
        self.execute(SET_MAX_DOWNTIME, arguments).await
    }

    /// Returns whether a domain executes (`virDomainState` and `virDomainPausedReason`).
    pub async fn run_state(&mut self, id: &VmId) -> Result<RunState> {
        // Keep `is_domain_missing` from seeing the error of an earlier call.
        self.0.error_code = 0;
        let mut reply = match self.call(GET_STATE, domain(id).put_u32(0)).await {
            Err(_) if self.is_domain_missing() => return Ok(RunState::Off),
            reply => reply?,
        };

        let state = reply.read_u32()?;
        let reason = reply.read_u32()?;
        Ok(match state {
            STATE_RUNNING => RunState::Running,
            STATE_PAUSED => match reason {
                PAUSED_USER | PAUSED_FROM_SNAPSHOT => RunState::PausedByUser,
                PAUSED_UNKNOWN | PAUSED_MIGRATION => RunState::PausedByMigration,
                _ => RunState::Other,
            },
            STATE_SHUTOFF => RunState::Off,
            _ => RunState::Other,
        })
    }

    /// Resumes a paused domain.
    pub async fn resume(&mut self, id: &VmId) -> Result<()> {
        self.execute(RESUME, domain(id)).await
    }

    /// Kills a domain's QEMU.
    pub async fn destroy(&mut self, id: &VmId) -> Result<()> {
        self.execute(DESTROY, domain(id).put_u32(0)).await
    }

    /// Has QEMU announce a domain's MAC addresses to the switches. libvirt has no call for that,
    /// and notes the QMP command in the domain's log.
    pub async fn announce(&mut self, id: &VmId) -> Result<()> {
        let timing = serde_json::json!({"initial": 50, "max": 550, "rounds": 6, "step": 100});
        self.run_qmp(id, "announce-self", timing).await.map(drop)
    }

    /// Returns the version of QEMU: major, minor and micro, with three digits each.
    pub async fn qemu_version(&mut self) -> Result<u64> {
        self.call(GET_HYPERVISOR_VERSION, XdrWriter::default()).await?.read_u64()
    }
}

fn unix_uri(socket: &str) -> String {
    format!("unix://{socket}")
}

/// Reads the cookie that a phase returns, without its terminating NUL.
fn read_cookie(mut reply: XdrReader) -> Result<String> {
    Ok(reply.read_string()?.trim_end_matches('\0').to_owned())
}
