//! The phases of libvirt's migration protocol 3, and the calls that watch and end them.
//!
//! libvirt ties a migration to the connection that began it, so each side's phases must share one.

use std::collections::BTreeMap;

use peerage_guest::vm::VmId;

use super::admin::{LibvirtAdmin, Result, domain};
use super::{DESTROY, GET_STATE, RESUME};
use crate::driver::EngineError;
use crate::xdr::{XdrReader, XdrWriter};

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

/// `virDomainMigrateFlags`: live, paused on the target, protected from changes, aborted by an I/O
/// error, and with auto-converge. Also "unsafe", because libvirt only guesses from the type of a file
/// system whether it is shared, which the caller has tested.
const FLAGS: u32 = 1 | 1 << 5 | 1 << 8 | 1 << 12 | 1 << 13 | 1 << 9;

/// The flag that copies disks. The guest's writes are mirrored in the background: with synchronous
/// writes (`1 << 18`), QEMU 7.2 corrupts its heap if the mirror is cancelled during one.
const COPY_FLAG: u32 = 1 << 6;

/// The `virTypedParameterType` of a string.
const STRING: u32 = 7;

/// The arguments that one side passes to all of its phases.
#[derive(Debug, Clone)]
pub struct MigrationParameters {
    /// The domain.
    pub id: VmId,
    /// Its name.
    pub name: String,
    /// The XML with which it runs on the target. The source only compares it with its own.
    pub xml: String,
    /// The Unix socket for the memory.
    pub memory_socket: String,
    /// The Unix socket for NBD.
    pub disks_socket: String,
    /// The disks to copy, such as `vda`.
    pub disks: Vec<String>,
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
    /// A migration has paused it, or libvirt no longer knows what has.
    PausedByMigration,
    /// It is halted by an error, asleep, starting or shutting down.
    Other,
}

impl MigrationParameters {
    fn flags(&self) -> u32 {
        if self.disks.is_empty() { FLAGS } else { FLAGS | COPY_FLAG }
    }

    /// Appends the typed parameters and, except for Begin, the cookie. Then the flags.
    fn encode(&self, to: XdrWriter, cookie: Option<&str>) -> XdrWriter {
        let [memory, disks] =
            [&self.memory_socket, &self.disks_socket].map(|it| format!("unix://{it}"));
        let mut all = vec![
            ("destination_name", &self.name),
            ("destination_xml", &self.xml),
            ("migrate_uri", &memory),
        ];
        all.extend((!self.disks.is_empty()).then_some(("disks_uri", &disks)));
        all.extend(self.disks.iter().map(|it| ("migrate_disks", it)));
        let to = all.iter().fold(to.put_u32(all.len() as u32), |to, (name, value)| {
            to.put_string(name).put_u32(STRING).put_string(value)
        });
        let to = match cookie {
            None => to,
            Some("") => to.put_u32(0),
            Some(cookie) => to.put_string(&format!("{cookie}\0")),
        };
        to.put_u32(self.flags())
    }
}

impl LibvirtAdmin {
    /// Begins a migration on its source, and returns the cookie for Prepare.
    pub async fn begin_migration(&mut self, parameters: &MigrationParameters) -> Result<String> {
        read_cookie(self.call(BEGIN, parameters.encode(domain(&parameters.id), None)).await?)
    }

    /// Starts the target's QEMU, and returns the cookie for Perform.
    pub async fn prepare_migration(
        &mut self,
        parameters: &MigrationParameters,
        cookie: &str,
    ) -> Result<String> {
        read_cookie(
            self.call(PREPARE, parameters.encode(XdrWriter::default(), Some(cookie))).await?,
        )
    }

    /// Sends the disks and the memory, and returns the cookie for Finish. The source is then paused.
    pub async fn perform_migration(
        &mut self,
        parameters: &MigrationParameters,
        cookie: &str,
    ) -> Result<String> {
        let no_connection_uri = domain(&parameters.id).put_u32(0);
        read_cookie(self.call(PERFORM, parameters.encode(no_connection_uri, Some(cookie))).await?)
    }

    /// Waits until the target's QEMU has loaded everything, and leaves it paused. Without a cookie it
    /// ends that QEMU instead, and returns the error of one that has exited by itself.
    pub async fn finish_migration(
        &mut self,
        parameters: &MigrationParameters,
        cookie: Option<&str>,
    ) -> Result<()> {
        let arguments = parameters.encode(XdrWriter::default(), Some(cookie.unwrap_or_default()));
        self.call(FINISH, arguments.put_u32(cookie.is_none().into())).await.map(drop)
    }

    /// Ends the source's QEMU after a successful migration.
    pub async fn confirm_migration(&mut self, parameters: &MigrationParameters) -> Result<()> {
        self.call(CONFIRM, parameters.encode(domain(&parameters.id), Some("")).put_u32(0))
            .await
            .map(drop)
    }

    /// Returns the numbers that describe a domain's current job, or `None` if it has none.
    pub async fn job_statistics(&mut self, id: &VmId) -> Result<Option<BTreeMap<String, u64>>> {
        let mut reply = self.call(GET_JOB_STATS, domain(id).put_u32(0)).await?;
        let has_job = reply.read_u32()? != 0;
        let mut numbers = BTreeMap::new();
        for _ in 0..reply.read_u32()? {
            let name = reply.read_string()?;
            let number = match reply.read_u32()? {
                1 | 2 | 6 => reply.read_u32()?.into(),
                3..=5 => reply.read_u64()?,
                STRING => reply.read_string().map(|_| 0)?,
                kind => {
                    return Err(EngineError::failed(format!(
                        "it has sent a value of the unknown type {kind}"
                    )));
                }
            };
            numbers.insert(name, number);
        }
        Ok(has_job.then_some(numbers))
    }

    /// Asks a domain's current job to end.
    pub async fn abort_job(&mut self, id: &VmId) -> Result<()> {
        self.call(ABORT_JOB, domain(id)).await.map(drop)
    }

    /// Sets the longest pause with which a migration may end.
    pub async fn set_max_downtime(&mut self, id: &VmId, milliseconds: u64) -> Result<()> {
        let arguments = domain(id).put_opaque(&milliseconds.to_be_bytes()).put_u32(0);
        self.call(SET_MAX_DOWNTIME, arguments).await.map(drop)
    }

    /// Returns whether a domain executes (`virDomainState` and `virDomainPausedReason`).
    pub async fn run_state(&mut self, id: &VmId) -> Result<RunState> {
        self.0.error_code = 0;
        let mut reply = match self.call(GET_STATE, domain(id).put_u32(0)).await {
            Err(_) if self.is_domain_missing() => return Ok(RunState::Off),
            reply => reply?,
        };
        Ok(match (reply.read_u32()?, reply.read_u32()?) {
            (1, _) => RunState::Running,
            (3, 1) => RunState::PausedByUser,
            (3, 0 | 2) => RunState::PausedByMigration,
            (5, _) => RunState::Off,
            _ => RunState::Other,
        })
    }

    /// Resumes a paused domain.
    pub async fn resume(&mut self, id: &VmId) -> Result<()> {
        self.call(RESUME, domain(id)).await.map(drop)
    }

    /// Kills a domain's QEMU.
    pub async fn destroy(&mut self, id: &VmId) -> Result<()> {
        self.call(DESTROY, domain(id).put_u32(0)).await.map(drop)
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

fn read_cookie(mut reply: XdrReader) -> Result<String> {
    Ok(reply.read_string()?.trim_end_matches('\0').to_owned())
}
