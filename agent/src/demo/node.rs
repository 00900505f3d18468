//! One agent of the demo, as a child process.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use peerage_api::cluster::members::{ListMembers, Member};
use peerage_api::cluster::node::GetStatus;
use peerage_api::settings::{Fields, GetDocument};
use peerage_api::{ApiError, ErrorCode};
use peerage_cli::Client;
use peerage_helper::HelperClient;
use peerage_host::config::{Config, Flags};
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use tokio::process::{Child, Command};

use super::POLL;

/// Timeout for a graceful stop, after which the agent is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of log lines shown per agent after a failed step.
const LOG_TAIL_LINES: usize = 20;

/// An agent, running or stopped.
#[derive(Debug)]
pub(super) struct Node {
    name: String,
    home: PathBuf,
    socket: PathBuf,
    /// The listen address. The kernel picks the port at the first start, and restarts reuse it.
    listen: SocketAddr,
    child: Option<Child>,
    /// The part of its configuration file that says which engines it reads.
    guests: String,
}

impl Node {
    pub(super) fn new(name: &str, folder: &Path) -> Self {
        Self {
            name: name.to_owned(),
            home: folder.join(name),
            socket: folder.join(format!("{name}.sock")),
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            child: None,
            guests: "guests = \"off\"\n".to_owned(),
        }
    }

    /// Makes the agent read the engines of this host, except those that the host's configuration
    /// turns off. If that cannot be read, the agent reads none.
    pub(super) fn show_guests(&mut self) {
        let environment = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let Ok(config) = Config::load(&Flags::default(), &environment.collect()) else { return };
        self.guests.clear();
        for (engine, socket) in &config.guests {
            let socket = socket.as_ref().map_or("off".into(), |path| path.to_string_lossy());
            self.guests += &format!("guests.{engine} = {}\n", serde_json::Value::from(socket));
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn socket(&self) -> &Path {
        &self.socket
    }

    pub(super) fn client(&self) -> Client {
        Client::new(&self.socket)
    }

    /// Starts the process without waiting until it is ready.
    pub(super) fn start_process(&mut self) -> anyhow::Result<()> {
        fs::create_dir_all(&self.home)?;
        // Use a separate configuration, so that neither the host's configuration nor its privileged
        // helper is used.
        let config = self.home.join("peerage.toml");
        let helper = self.home.join(HelperClient::DEMO_SOCKET_NAME);
        fs::write(&config, format!("helper = {helper:?}\n{}", self.guests))?;
        let log = File::options().create(true).append(true).open(self.log_path())?;
        let mut command = Command::new(std::env::current_exe()?);
        for (variable, _) in std::env::vars_os() {
            if variable.to_string_lossy().starts_with("PEERAGE_") {
                command.env_remove(variable);
            }
        }
        command
            .arg("agent")
            .arg("--config")
            .arg(config)
            .arg("--data-dir")
            .arg(self.home.join("data"))
            .arg("--socket")
            .arg(&self.socket)
            .args(["--name", &self.name, "--listen", &self.listen.to_string()])
            .env_remove("NOTIFY_SOCKET")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // A Ctrl-C on the terminal must reach only the demo, which then stops all agents.
            .process_group(0)
            .kill_on_drop(true);
        kill_on_parent_exit(&mut command);
        self.child = Some(command.spawn().context("an agent cannot be started")?);
        Ok(())
    }

    /// Waits until the agent responds, and records its port.
    pub(super) async fn wait_ready(&mut self) -> anyhow::Result<()> {
        let client = self.client();
        let child = self.child.as_mut().context("it was not started")?;
        let status = loop {
            match client.call(&GetStatus {}).await {
                Ok(status) => break status,
                Err(error) if error.code != ErrorCode::Unreachable => return Err(error.into()),
                Err(_) => tokio::time::sleep(POLL).await,
            }
            if let Some(ended) = child.try_wait()? {
                bail!("{} ended at its start ({ended})", self.name);
            }
        };
        if let Some(address) = status.addresses.first() {
            self.listen = address.parse().context("it reported an invalid address")?;
        }
        Ok(())
    }

    /// Kills the agent, as a power cut would.
    pub(super) async fn kill(&mut self) -> io::Result<()> {
        match self.child.take() {
            Some(mut child) => child.kill().await,
            None => Ok(()),
        }
    }

    /// Stops the agent with SIGTERM, and kills it after a timeout.
    pub(super) async fn stop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        let pid = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // An error is ignored, because the process might have exited already.
            let _ = kill_process(pid, Signal::TERM);
        }
        if tokio::time::timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
            let _ = child.kill().await;
        }
    }

    pub(super) async fn members(&self) -> Result<Vec<Member>, ApiError> {
        self.client().call(&ListMembers {}).await
    }

    /// Returns the fields of a document, or `None` if it does not exist.
    pub(super) async fn document_fields(&self, path: &str) -> Result<Option<Fields>, ApiError> {
        let get = GetDocument { path: path.to_owned(), ..GetDocument::default() };
        match self.client().call(&get).await {
            Ok(document) => Ok(Some(document.fields)),
            Err(error) if error.code == ErrorCode::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) fn print_log_tail(&self) {
        let log = fs::read_to_string(self.log_path()).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        eprintln!("\nThe end of the log of {}:", self.name);
        for line in &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..] {
            eprintln!("  {line}");
        }
    }

    fn log_path(&self) -> PathBuf {
        self.home.join("agent.log")
    }
}

/// Arranges for the kernel to kill the child process when the thread that spawned it exits for any
/// reason.
#[allow(unsafe_code)]
fn kill_on_parent_exit(command: &mut Command) {
    let set_death_signal = || Ok(set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: between fork and exec only async-signal-safe functions may run; this is one system
    // call without allocation or locks.
    unsafe { command.pre_exec(set_death_signal) };
}
