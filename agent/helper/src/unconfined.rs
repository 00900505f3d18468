//! Runs work on network devices and volumes in a subprocess, which is killed if it hangs.
//!
//! The helper's sandbox has no access to devices and may not change the network. It stays that way on
//! hosts that allow neither: the subprocess gets a transient systemd unit of its own.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{fmt, io};

use peerage_base::process::{RunError, Runner};
use peerage_base::transient_unit::{self, installed_binary};
use peerage_helper_proto::HostResponse;
use peerage_network::NetworkRequest;
use peerage_storage::{ResticRepository, Volume};
use rustix::process::geteuid;
use rustix::thread::{CapabilitySet, capabilities};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

use super::allowlist::Allowlist;
use super::{change_log, network};
use crate::FILE;
use crate::error::RequestError;
use crate::storage::libvirt_pool::Pool;
use crate::storage::{ceph, disks, libvirt_pool, restic, volume};

/// The first argument that selects the subprocess.
pub const HOST_TASK: &str = "@host-task";

/// The first argument with which `peerage-network.service` restores the network at boot.
pub const RESTORE_NETWORK: &str = "@restore-network";

const TASK_TIMEOUT: Duration = Duration::from_secs(100);

/// Maximum size of the subprocess's response, in bytes.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;

/// The input of the subprocess.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum HostTask {
    ReconcileNetwork {
        request: NetworkRequest,
        state_dir: PathBuf,
    },
    Volume {
        volume: Box<Volume>,
        is_active: bool,
    },
    /// Probes an `rbd` storage. With its ID, also stores its connection.
    Rbd {
        id: Option<String>,
        volume: Box<Volume>,
        data_pool: Option<String>,
    },
    RemoveCephSecrets,
    /// Stores a backup of the cluster in a restic repository.
    StoreResticBackup {
        repository: Box<ResticRepository>,
        name: String,
        contents: Vec<u8>,
        keep: u32,
        age_min_s: u64,
    },
    DefinePool {
        id: String,
        pool: Pool,
    },
    UndefinePool {
        id: String,
        pool: Pool,
    },
    /// Checks the health of disks and pools.
    CheckDisks,
}

impl HostTask {
    pub(super) async fn run(&self) -> Result<HostResponse, RequestError> {
        let mut command = subprocess_command().map_err(subprocess_error)?;
        command.arg(HOST_TASK).env_remove("INVOCATION_ID");
        let request = serde_json::to_vec(self).map_err(subprocess_error)?;
        let runner = Runner::new(command, TASK_TIMEOUT).own_process_group().input(&request);
        let output = runner.redirect_stderr(Stdio::inherit()).capture(RESPONSE_BYTES_MAX).await;
        let output = output.map_err(|error| match error {
            RunError::TimedOut(_) => RequestError::TimedOut(format!(
                "there was no answer within {} s",
                TASK_TIMEOUT.as_secs()
            )),
            error => subprocess_error(error),
        })?;
        match serde_json::from_slice(&output.stdout).map_err(subprocess_error)? {
            HostResponse::Failed(why) => Err(RequestError::Process(why)),
            response => Ok(response),
        }
    }

    fn execute(self) -> Result<HostResponse, RequestError> {
        match self {
            Self::ReconcileNetwork { request, state_dir } => {
                return Ok(HostResponse::NetworkReport(network::reconcile(&request, &state_dir)?));
            }
            Self::Volume { volume, is_active } => {
                return Ok(volume::activate(&volume, is_active)?.into_response());
            }
            Self::Rbd { id, volume, data_pool } => {
                let status = ceph::probe(id.as_deref(), &volume, data_pool.as_deref())?;
                return Ok(status.into_response());
            }
            Self::CheckDisks => return Ok(HostResponse::DiskCheck(disks::check()?)),
            Self::StoreResticBackup { repository, name, contents, keep, age_min_s } => {
                restic::store_backup(&repository, &name, &contents, keep, age_min_s)?;
            }
            Self::RemoveCephSecrets => ceph::remove_unused_secrets()?,
            Self::DefinePool { id, pool } => libvirt_pool::define(&id, &pool)?,
            Self::UndefinePool { id, pool } => libvirt_pool::undefine(&id, &pool)?,
        }
        Ok(HostResponse::Allowed)
    }
}

fn subprocess_error(error: impl fmt::Display) -> RequestError {
    RequestError::Process(format!("the helper's subprocess failed: {error}"))
}

/// Returns whether the helper runs in the sandbox of its systemd unit.
pub(super) fn is_confined() -> io::Result<bool> {
    Ok(geteuid().is_root()
        && !capabilities(None)?.effective.contains(CapabilitySet::NET_ADMIN)
        && Path::new("/run/systemd/system").exists())
}

/// Returns a command that runs this program outside the helper's sandbox, if necessary in a
/// transient unit with these properties.
pub(super) fn unconfined_command(description: &str, properties: &[&str]) -> io::Result<Command> {
    if !is_confined()? {
        return Ok(Command::new("/proc/self/exe"));
    }
    let mut options = vec![format!("--description={description}")];
    options.extend(properties.iter().map(|property| format!("--property={property}")));
    let mut command = transient_unit::command(options);
    command.arg(installed_binary()?);
    Ok(command)
}

/// Starts a process that gets `input` as JSON, and whose standard output is a socket. Returns it
/// with the other end of that socket.
pub(super) async fn spawn_with_socket(
    mut command: Command,
    argument: &str,
    input: &(impl Serialize + Sync),
) -> io::Result<(Child, OwnedFd)> {
    let (agent_end, process_end) = UnixStream::pair()?;
    let mut child =
        command.arg(argument).stdin(Stdio::piped()).stdout(OwnedFd::from(process_end)).spawn()?;
    // The input is not an argument, since systemd would expand and log it.
    child.stdin.take().expect("it is piped").write_all(&serde_json::to_vec(input)?).await?;
    Ok((child, agent_end.into()))
}

fn subprocess_command() -> io::Result<Command> {
    let properties = [
        &format!("RuntimeMaxSec={}", TASK_TIMEOUT.as_secs()),
        // A process in uninterruptible sleep ignores signals, and must not delay the response.
        "TimeoutStopSec=2",
        // The network is checked every few seconds, and systemd would log each start and end.
        "LogLevelMax=notice",
    ];
    unconfined_command("peerage host task", &properties)
}

/// Runs the task on standard input, and prints the response.
pub fn host_task_main() {
    change_log::begin_for_host_task();
    let outcome = match serde_json::from_reader::<_, HostTask>(io::stdin().lock()) {
        Ok(task) => task.execute(),
        Err(error) => Err(RequestError::Invalid(error.to_string())),
    };
    let response = outcome.unwrap_or_else(|error| HostResponse::Failed(error.to_string()));
    println!("{}", serde_json::to_string(&response).unwrap_or_default());
}

/// Applies the saved network plan, if the allowlist still permits it. Problems with single documents
/// are printed; the agent reports and retries them.
///
/// # Errors
/// The allowlist cannot be read, or no part of the plan can be applied.
pub fn restore_network_main() -> anyhow::Result<()> {
    if Allowlist::read(Path::new(FILE))?.network.is_some() {
        let state_dir = network::state_dir(Path::new(FILE));
        for (document, problem) in network::restore(&state_dir)? {
            eprintln!("network/{document}: {problem}");
        }
    }
    Ok(())
}
