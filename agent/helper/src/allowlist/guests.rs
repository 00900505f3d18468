//! Guest operations on allowlisted engines. The helper talks to the engine itself and never passes
//! its socket on, because access to Docker's socket is equivalent to root.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use peerage_engines::{self as engines, EngineSite};
use peerage_helper_proto::HelperResponse;
use peerage_inventory::{Engine, Health, Report, Source};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::WriteHalf;
use tokio::sync::mpsc;
use tracing::info;

use crate::allowlist_error::AllowlistError;

/// The `[guests]` table of the allowlist.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AllowedEngines {
    /// The engines whose guests the agent is allowed to list.
    list: Vec<Engine>,
    /// The engines whose guests the agent is allowed to start, stop and list.
    power: Vec<Engine>,
    /// The sockets and directories of engines that are not at their default locations.
    at: BTreeMap<Engine, PathBuf>,
}

/// The `[logs]` or `[consoles]` table. Nothing in `[guests]` implies them.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct EngineList {
    pub(crate) engines: Vec<Engine>,
}

/// The kind of access to an engine that the agent requests.
#[derive(Clone, Copy)]
pub(crate) enum EngineAccess {
    List,
    Power,
    /// Starting, stopping and querying a guest that peerage manages, which `[vms]` or
    /// `[containers]` permits too.
    ManagedPower,
    Logs,
    Consoles,
    /// Root in a VM, which needs `[guest-agent]`. No other table implies it.
    GuestAgent,
    /// A migration by the engine itself, which needs `[migration]` and may stop and start the guest.
    Migration,
    /// Snapshots by the engine itself, which need `[snapshots]`. A rollback stops the guest.
    Snapshots,
}

impl AllowedEngines {
    /// Returns the table's validation error, if any.
    pub(crate) fn validation_error(&self, others: [&EngineList; 2]) -> Option<String> {
        let others = others.into_iter().flat_map(|table| &table.engines);
        let mut named = self.list.iter().chain(&self.power).chain(others).chain(self.at.keys());
        named.any(|engine| *engine == Engine::Other).then(|| {
            format!(
                "names an unknown engine; valid engines: {}",
                Engine::ALL.map(Engine::as_str).join(", ")
            )
        })
    }

    /// Returns the engine's location if this access is allowed. `configured_path` is the engine's
    /// path in the agent's configuration. May block.
    ///
    /// # Errors
    /// A message that says how to allow the access in `file`.
    pub(crate) fn authorize_engine(
        &self,
        access: EngineAccess,
        [logs, consoles]: [&EngineList; 2],
        source: Source,
        configured_path: Option<&Path>,
        file: &Path,
    ) -> Result<EngineSite, AllowlistError> {
        let engine = source.engine;
        let file = file.display();
        let (is_listed, name, key) = match access {
            EngineAccess::List => {
                (self.list.contains(&engine) || self.power.contains(&engine), "guests", "list")
            }
            EngineAccess::Power
            | EngineAccess::ManagedPower
            | EngineAccess::Migration
            | EngineAccess::Snapshots => (self.power.contains(&engine), "guests", "power"),
            EngineAccess::Logs => (logs.engines.contains(&engine), "logs", "engines"),
            EngineAccess::Consoles => (consoles.engines.contains(&engine), "consoles", "engines"),
            // Its table lists no engines, and the caller has checked that it exists.
            EngineAccess::GuestAgent => (true, "guest-agent", "engines"),
        };
        if !is_listed {
            return Err(AllowlistError::NotAllowed(format!(
                "to allow it, run `peerage helper allow {name}` as root, or set `{key} = \
                 [\"{engine}\"]` in [{name}] of {file}"
            )));
        }
        match configured_path {
            None => EngineSite::detect(source).ok_or_else(|| {
                AllowlistError::NoEngine(format!("{source} was not found on this host"))
            }),
            Some(configured_path)
                if self.at.get(&engine).is_some_and(|at| at == configured_path) =>
            {
                Ok(EngineSite::at_configured_path(source, configured_path.to_owned()))
            }
            Some(configured_path) => Err(AllowlistError::NotAllowed(format!(
                "to allow it, set `{engine} = {configured_path:?}` in [guests.at] of {file}"
            ))),
        }
    }
}

/// Sends the response and then streams reports, until the agent disconnects or `is_allowed` returns
/// false.
pub(crate) async fn stream_reports<F: Future<Output = bool>>(
    site: &EngineSite,
    stream: &mut UnixStream,
    is_allowed: impl Fn() -> F,
) {
    info!("lists the guests of {} for the agent", site.source);
    let (sender, mut reports) = mpsc::channel(1);
    let (mut reader, mut writer) = stream.split();
    let watching = async move {
        if let Some(error) = engines::watch(site, &sender).await {
            let _ = sender.send(Report::Trouble { health: Health::Denied, why: error.why }).await;
        }
    };
    let writing = async move {
        write_json_line(&mut writer, &HelperResponse::Done { changed: false }).await?;
        while let Some(report) = reports.recv().await {
            if !is_allowed().await {
                return None;
            }
            write_json_line(&mut writer, &report).await?;
        }
        Some(())
    };
    tokio::select! {
        _ = async { tokio::join!(watching, writing) } => {}
        _ = reader.read_u8() => {}
    }
}

async fn write_json_line(to: &mut WriteHalf<'_>, line: &(impl Serialize + Sync)) -> Option<()> {
    let mut line = serde_json::to_vec(line).ok()?;
    line.push(b'\n');
    to.write_all(&line).await.ok()
}
