//! The calls for snapshots, checkpoints and backup jobs, and those that pass a command on to QEMU or
//! to the guest agent.

use peerage_guest::vm::VmId;
use serde_json::{Value, json};

use super::admin::{LibvirtAdmin, Result, domain};
use crate::driver::EngineError;
use crate::xdr::XdrWriter;

/// Procedure numbers from libvirt's remote_protocol.x.
const CREATE_SNAPSHOT: u32 = 185;
const GET_SNAPSHOT_XML: u32 = 186;
const HAS_CURRENT_SNAPSHOT: u32 = 190;
const GET_CURRENT_SNAPSHOT: u32 = 191;
const REVERT_TO_SNAPSHOT: u32 = 192;
const DELETE_SNAPSHOT: u32 = 193;
const OPEN_CONSOLE: u32 = 201;
const LIST_SNAPSHOTS: u32 = 274;
const CREATE_CHECKPOINT: u32 = 411;
const LIST_CHECKPOINTS: u32 = 413;
const DELETE_CHECKPOINT: u32 = 417;
const BEGIN_BACKUP: u32 = 421;
const GET_BACKUP_XML: u32 = 422;

/// The program of qemu_protocol.x, and its procedures.
pub(super) const QEMU_PROGRAM: u32 = 0x2000_8087;
const MONITOR_COMMAND: u32 = 1;
pub(super) const AGENT_COMMAND: u32 = 3;

/// The flags that only store a record, and that make it the current one.
const REDEFINE: u32 = 1;
const CURRENT: u32 = 2;

/// The flag that deletes only a record.
const METADATA_ONLY: u32 = 2;

/// The flag that takes a console from its client.
const FORCE: u32 = 1;

impl LibvirtAdmin {
    /// Returns the XML of each snapshot of a domain.
    pub async fn snapshots(&mut self, id: &VmId) -> Result<Vec<String>> {
        let mut snapshots = Vec::new();
        for name in self.list_names(LIST_SNAPSHOTS, id).await? {
            snapshots.push(self.snapshot_xml(id, &name).await?);
        }
        Ok(snapshots)
    }

    /// Returns the XML of one snapshot.
    pub async fn snapshot_xml(&mut self, id: &VmId, name: &str) -> Result<String> {
        self.call(GET_SNAPSHOT_XML, named(id, name).put_u32(0)).await?.read_string()
    }

    /// Returns the name of the snapshot that a domain descends from.
    pub async fn current_snapshot(&mut self, id: &VmId) -> Result<Option<String>> {
        if self.call(HAS_CURRENT_SNAPSHOT, domain(id).put_u32(0)).await?.read_u32()? == 0 {
            return Ok(None);
        }
        self.call(GET_CURRENT_SNAPSHOT, domain(id).put_u32(0)).await?.read_string().map(Some)
    }

    /// Takes a snapshot.
    pub async fn create_snapshot(&mut self, id: &VmId, xml: &str) -> Result<()> {
        self.execute(CREATE_SNAPSHOT, domain(id).put_string(xml).put_u32(0)).await
    }

    /// Stores the record of a snapshot as the current one, without touching a disk.
    pub async fn record_snapshot(&mut self, id: &VmId, xml: &str) -> Result<()> {
        self.execute(CREATE_SNAPSHOT, domain(id).put_string(xml).put_u32(REDEFINE | CURRENT)).await
    }

    /// Deletes the record of a snapshot, without touching a disk.
    pub async fn forget_snapshot(&mut self, id: &VmId, name: &str) -> Result<()> {
        self.execute(DELETE_SNAPSHOT, named(id, name).put_u32(METADATA_ONLY)).await
    }

    /// Starts a stopped domain from the memory in a snapshot.
    pub async fn revert_to_snapshot(&mut self, id: &VmId, name: &str) -> Result<()> {
        self.execute(REVERT_TO_SNAPSHOT, named(id, name).put_u32(0)).await
    }

    /// Ends the session of whoever has a domain's serial console. The caller must then disconnect.
    pub async fn take_console(&mut self, id: &VmId) -> Result<()> {
        let default_device = 0;
        self.execute(OPEN_CONSOLE, domain(id).put_u32(default_device).put_u32(FORCE)).await
    }

    /// Returns the names of a domain's checkpoints.
    pub async fn checkpoints(&mut self, id: &VmId) -> Result<Vec<String>> {
        self.list_names(LIST_CHECKPOINTS, id).await
    }

    /// Stores the record of a checkpoint whose bitmaps exist.
    pub async fn record_checkpoint(&mut self, id: &VmId, xml: &str) -> Result<()> {
        self.execute(CREATE_CHECKPOINT, domain(id).put_string(xml).put_u32(REDEFINE)).await
    }

    /// Deletes the record of a checkpoint, and leaves its bitmaps.
    pub async fn forget_checkpoint(&mut self, id: &VmId, name: &str) -> Result<()> {
        self.execute(DELETE_CHECKPOINT, named(id, name).put_u32(METADATA_ONLY)).await
    }

    /// Begins a backup job and, at the same instant, a checkpoint.
    pub async fn begin_backup(
        &mut self,
        id: &VmId,
        xml: &str,
        checkpoint: Option<&str>,
    ) -> Result<()> {
        let arguments = domain(id).put_string(xml).put_optional_string(checkpoint);
        self.execute(BEGIN_BACKUP, arguments.put_u32(0)).await
    }

    /// Returns the XML of a domain's backup job, if it has one.
    pub async fn backup_xml(&mut self, id: &VmId) -> Result<Option<String>> {
        let reply = self.0.call_procedure(GET_BACKUP_XML, domain(id).put_u32(0)).await?;
        reply.ok().map(|mut reply| reply.read_string()).transpose()
    }

    /// Runs a QMP command, which libvirt notes in the domain's log.
    pub async fn run_qmp(&mut self, id: &VmId, command: &str, arguments: Value) -> Result<Value> {
        let command = json!({"execute": command, "arguments": arguments}).to_string();
        let arguments = domain(id).put_string(&command).put_u32(0);
        let mut reply = self.0.call_program(QEMU_PROGRAM, MONITOR_COMMAND, arguments).await??;
        parse_reply(&reply.read_string()?)
    }

    /// Runs a command of the guest agent. libvirt's own calls share one timeout among all clients.
    pub async fn run_in_guest(
        &mut self,
        id: &VmId,
        command: &str,
        timeout_s: u32,
    ) -> Result<Value> {
        let command = json!({"execute": command}).to_string();
        let arguments = domain(id).put_string(&command).put_u32(timeout_s).put_u32(0);
        let mut reply = self.0.call_program(QEMU_PROGRAM, AGENT_COMMAND, arguments).await??;
        let _is_present = reply.read_u32()?;
        parse_reply(&reply.read_string()?)
    }

    async fn list_names(&mut self, procedure: u32, id: &VmId) -> Result<Vec<String>> {
        let need_results = 1;
        let mut reply = self.call(procedure, domain(id).put_u32(need_results).put_u32(0)).await?;
        let names = (0..reply.read_u32()?).map(|_| {
            let name = reply.read_string()?;
            let _domain = reply.read_string()?;
            let _uuid_and_id = reply.read_opaque(20)?;
            Ok(name)
        });
        names.collect()
    }
}

/// Encodes a snapshot or a checkpoint: its name, then the name, UUID and numeric id of its domain.
fn named(id: &VmId, name: &str) -> XdrWriter {
    XdrWriter::default()
        .put_string(name)
        .put_string(id.as_str())
        .put_opaque(&id.to_bits().to_be_bytes())
        .put_u32(0)
}

fn parse_reply(text: &str) -> Result<Value> {
    let mut reply: Value = serde_json::from_str(text).map_err(EngineError::failed)?;
    if let Some(value) = reply.get_mut("return") {
        return Ok(value.take());
    }
    let why = reply["error"]["desc"].as_str().unwrap_or(text);
    Err(EngineError::failed(format!("{:.400}", why)))
}
