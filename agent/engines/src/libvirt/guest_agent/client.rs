//! A client of the QEMU guest agent (QEMU's qga/qapi-schema.json), through libvirt.
//!
//! Each call has a timeout, and its response is at most one packet of libvirt.

use std::collections::BTreeSet;
use std::time::Duration;

use data_encoding::BASE64;
use peerage_guest::GuestError;
use peerage_guest::guest_agent::{GuestAgentError, PasswordChange};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::discovery::EngineSite;
use crate::libvirt::snapshots::{AGENT_COMMAND, QEMU_PROGRAM};
use crate::libvirt::{Domain, GET_STATE, close_connection, open_domain};
use crate::xdr::LibvirtRpc;

/// How long the guest agent may take for a call, in seconds.
const AGENT_TIMEOUT_SECONDS: u32 = 20;

/// Timeout for libvirt's response. It first waits up to 30 s for other clients of the guest agent.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a call is repeated while a backup or a snapshot has frozen or paused the guest.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(45);
const PAUSE_TIMEOUT: Duration = Duration::from_secs(3600);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The interval at which a process is polled grows between these. The guest logs each poll.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Maximum data in a call, in bytes. libvirt may garble a call that overflows its socket's buffer.
pub(super) const DATA_BYTES_MAX: usize = 64 * 1024;

/// Values of `virErrorNumber`.
const RPC_FAILED: u32 = 39;
const NO_DOMAIN: u32 = 42;
const OPERATION_INVALID: u32 = 55;
const OPERATION_TIMEOUT: u32 = 68;
const ARGUMENT_UNSUPPORTED: u32 = 74;
const AGENT_UNRESPONSIVE: u32 = 86;
const AGENT_UNSYNCED: u32 = 97;
const AGENT_COMMAND_TIMEOUT: u32 = 112;

/// Values of `virDomainState`.
const RUNNING: u32 = 1;
const PAUSED: u32 = 3;

/// As in a shell, the exit code after a signal is this plus the number of the signal.
const EXIT_SIGNAL_BASE: i64 = 128;

pub(super) type Result<T> = std::result::Result<T, GuestError>;

/// The guest agent of one domain. Calls can be made concurrently, and are cancel-safe.
pub(in crate::libvirt) struct GuestAgent {
    site: EngineSite,
    domain: Domain,
    /// `None` after a call that has not completed.
    rpc: Mutex<Option<LibvirtRpc>>,
    /// The processes whose exit was not collected. The guest agent keeps their records until then.
    pub(super) processes: Mutex<BTreeSet<i64>>,
    /// The handles of the open files.
    pub(super) files: Mutex<BTreeSet<i64>>,
}

/// The response to `guest-exec-status`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct ExecStatus {
    exited: bool,
    exitcode: Option<i64>,
    signal: Option<i64>,
    out_data: String,
    err_data: String,
    out_truncated: bool,
    err_truncated: bool,
}

/// What a process has left.
pub(super) struct ProcessOutput {
    pub(super) code: u8,
    pub(super) stdout: Vec<u8>,
    pub(super) stderr: Vec<u8>,
}

impl GuestAgent {
    pub(in crate::libvirt) async fn connect(site: &EngineSite, id: &str) -> Result<Self> {
        let (rpc, domain) = open_domain(site, id).await?;
        let rpc = Mutex::new(Some(rpc));
        let site = site.clone();
        Ok(Self { site, domain, rpc, processes: Mutex::default(), files: Mutex::default() })
    }

    pub(in crate::libvirt) async fn disconnect(self) {
        if let Some(rpc) = self.rpc.into_inner() {
            close_connection(rpc).await;
        }
    }

    /// Calls a command, and waits while the guest is frozen or paused.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        command: &str,
        arguments: Value,
    ) -> Result<T> {
        let mut was_thawed = false;
        // A snapshot both freezes and pauses a guest, so each wait has its own limit.
        let mut freeze_wait = FREEZE_TIMEOUT;
        let mut pause_wait = PAUSE_TIMEOUT;
        loop {
            let start = Instant::now();
            let (error, wait) = match self.call_once(command, &arguments).await {
                // A frozen guest rejects a command as it does a blocked one, and may have been
                // thawed since. So only a second rejection counts.
                Err(GuestError::Agent(GuestAgentError::Blocked(_))) if !was_thawed => {
                    let status = self.call_once("guest-fsfreeze-status", &json!({})).await;
                    let is_paused = status == Err(GuestAgentError::Paused.into());
                    was_thawed = !is_paused && status != Ok(json!("frozen"));
                    (GuestAgentError::Busy, &mut freeze_wait)
                }
                Err(GuestError::Agent(error @ GuestAgentError::Busy)) => (error, &mut freeze_wait),
                Err(GuestError::Agent(error @ GuestAgentError::Paused)) => (error, &mut pause_wait),
                response => {
                    let value = serde_json::from_value(response?);
                    return Ok(value.map_err(|_| GuestAgentError::InvalidResponse)?);
                }
            };
            sleep(RETRY_INTERVAL).await;
            *wait = wait.checked_sub(start.elapsed()).ok_or(error)?;
        }
    }

    async fn call_once(&self, command: &str, arguments: &Value) -> Result<Value> {
        let request = json!({"execute": command, "arguments": arguments}).to_string();
        let mut idle = self.rpc.lock().await;
        let exchange = async {
            let mut rpc = match idle.take() {
                Some(rpc) => rpc,
                None => open_domain(&self.site, &self.domain.uuid_string()).await?.0,
            };
            let call = self.domain.encode().put_string(&request).put_u32(AGENT_TIMEOUT_SECONDS);
            let reply = rpc.call_program(QEMU_PROGRAM, AGENT_COMMAND, call.put_u32(0)).await?;
            // libvirt has one error for a domain that is paused and for one that has stopped.
            if reply.is_err()
                && rpc.error_code == OPERATION_INVALID
                && let Ok(mut state) =
                    rpc.call_procedure(GET_STATE, self.domain.encode().put_u32(0)).await?
                && !matches!(state.read_u32()?, RUNNING | PAUSED)
            {
                rpc.error_code = NO_DOMAIN;
            }
            Result::Ok((rpc, reply))
        };
        let (rpc, reply) =
            timeout(CALL_TIMEOUT, exchange).await.map_err(|_| GuestError::TimedOut)??;
        let code = rpc.error_code;
        *idle = Some(rpc);

        let mut reply = reply.map_err(|error| classify(command, code, &error.why))?;
        let _is_present = reply.read_u32()?;
        let mut response: Value = serde_json::from_str(&reply.read_string()?).unwrap_or_default();
        Ok(response.get_mut("return").ok_or(GuestAgentError::InvalidResponse)?.take())
    }

    /// Starts a process, and returns its ID. Without `captures`, its output is discarded.
    pub(super) async fn start(&self, argv: &[String], input: &[u8], captures: bool) -> Result<i64> {
        let mut arguments = json!({"path": argv[0], "arg": argv[1..], "capture-output": captures});
        if !input.is_empty() {
            arguments["input-data"] = BASE64.encode(input).into();
        }
        let started: Value = self.call("guest-exec", arguments).await?;
        let pid = started["pid"].as_i64().ok_or(GuestAgentError::InvalidResponse)?;
        self.processes.lock().await.insert(pid);
        Ok(pid)
    }

    /// Returns what a process has left, if it has exited.
    pub(super) async fn poll(&self, pid: i64) -> Result<Option<ProcessOutput>> {
        let status: ExecStatus = self.call("guest-exec-status", json!({"pid": pid})).await?;
        if !status.exited {
            return Ok(None);
        }
        self.processes.lock().await.remove(&pid);
        if status.out_truncated || status.err_truncated {
            return Err(GuestAgentError::OutputTooLarge.into());
        }
        // The codes of Windows have 32 bits, and must not wrap around to success.
        let after_signal = status.signal.map(|signal| signal.saturating_add(EXIT_SIGNAL_BASE));
        let code = status.exitcode.or(after_signal).and_then(|code| u8::try_from(code).ok());
        let stdout = decode(&status.out_data)?;
        let stderr = decode(&status.err_data)?;
        Ok(Some(ProcessOutput { code: code.unwrap_or(u8::MAX), stdout, stderr }))
    }

    pub(super) async fn wait(&self, pid: i64) -> Result<ProcessOutput> {
        let mut interval = POLL_INTERVAL_MIN;
        loop {
            sleep(interval).await;
            if let Some(output) = self.poll(pid).await? {
                return Ok(output);
            }
            interval = (interval * 3 / 2).min(POLL_INTERVAL_MAX);
        }
    }

    /// Runs a process that must succeed, and returns its standard output.
    pub(super) async fn run(&self, argv: &[String], input: &[u8]) -> Result<Vec<u8>> {
        let captures = true;
        let output = self.wait(self.start(argv, input, captures).await?).await?;
        if output.code != 0 {
            let why = String::from_utf8_lossy(&output.stderr).trim().replace(char::is_control, " ");
            return Err(GuestAgentError::Failed(format!("{why:.400}")).into());
        }
        Ok(output.stdout)
    }

    /// Opens a file with a mode of fopen(3), and returns its handle.
    pub(super) async fn open_file(&self, path: &str, mode: &str) -> Result<i64> {
        let handle = self.call("guest-file-open", json!({"path": path, "mode": mode})).await?;
        self.files.lock().await.insert(handle);
        Ok(handle)
    }

    pub(super) async fn close_file(&self, handle: i64) -> Result<()> {
        self.call::<Value>("guest-file-close", json!({"handle": handle})).await?;
        self.files.lock().await.remove(&handle);
        Ok(())
    }

    pub(in crate::libvirt) async fn set_password(&self, change: &PasswordChange) -> Result<()> {
        let password = BASE64.encode(change.password.as_bytes());
        let arguments = json!({"username": change.user, "password": password, "crypted": false});
        match self.call::<Value>("guest-set-user-password", arguments).await {
            Err(GuestError::Agent(GuestAgentError::Failed(why))) => {
                Err(GuestAgentError::PasswordRejected(why).into())
            }
            response => response.map(drop),
        }
    }
}

pub(super) fn decode(base64: &str) -> Result<Vec<u8>> {
    Ok(BASE64.decode(base64.as_bytes()).map_err(|_| GuestAgentError::InvalidResponse)?)
}

/// Converts an error of libvirt, which passes on only the text of the guest agent's own errors.
fn classify(command: &str, code: u32, why: &str) -> GuestAgentError {
    let why = why.split_once(&format!("'{command}': ")).map_or(why, |(_, reported)| reported);
    match code {
        ARGUMENT_UNSUPPORTED => GuestAgentError::NoChannel,
        AGENT_UNRESPONSIVE | AGENT_UNSYNCED | AGENT_COMMAND_TIMEOUT => {
            GuestAgentError::Unresponsive
        }
        OPERATION_INVALID => GuestAgentError::Paused,
        NO_DOMAIN => GuestAgentError::NotRunning,
        OPERATION_TIMEOUT => GuestAgentError::Busy,
        RPC_FAILED => GuestAgentError::OutputTooLarge,
        _ if why.contains(&format!("{command} has been disabled"))
            || why.contains(&format!("{command} has not been found")) =>
        {
            GuestAgentError::Blocked(command.to_owned())
        }
        _ => GuestAgentError::Failed(why.to_owned()),
    }
}
