//! Runs an agent as a child process in its own temporary directory.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustix::process::{Signal, set_parent_process_death_signal};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::binary;
use crate::client::{Client, Events, RequestFailure};
use crate::command::{self, ProcessOutput};
use crate::netlab::Namespace;
use crate::ports::ReservedPorts;
use crate::process;
use crate::wait::{SOON, eventually};

/// Size of the log tail, in bytes, that tests can read and that is printed when a test fails.
const LOG_TAIL_BYTES: u64 = 6000;

/// An agent under test, running or stopped. Dropping it kills the process and removes its
/// directory.
#[derive(Debug)]
pub struct Agent {
    name: String,
    home: TempDir,
    data: PathBuf,
    /// The port that the agent reported in its first status response.
    port: Option<u16>,
    /// The ports reserved for this agent. They are kept across restarts, because other nodes have
    /// stored the agent's address.
    reserved_ports: ReservedPorts,
    /// The listen address.
    listen_host: String,
    /// The contents of the configuration file.
    config: String,
    /// The network namespace to run the agent in, or `None` for that of the test process.
    network: Option<Arc<Namespace>>,
    /// Files and directories to mount, each with the path at which the agent sees it.
    mounts: Vec<(PathBuf, PathBuf)>,
    child: Option<Child>,
    /// A binary to run instead of the one under test.
    binary: Option<PathBuf>,
    args: Vec<String>,
    envs: Vec<(String, String)>,
}

impl Agent {
    /// Creates an agent without starting it.
    pub fn new(name: &str) -> Self {
        let home = tempfile::Builder::new().prefix("peerage-test-").tempdir();
        let home = home.expect("a temporary folder can be made");
        Self {
            name: name.to_owned(),
            data: home.path().join("data"),
            home,
            port: None,
            reserved_ports: ReservedPorts::reserve_any(),
            listen_host: "127.0.0.1".to_owned(),
            config: String::new(),
            network: None,
            mounts: Vec::new(),
            child: None,
            binary: None,
            args: Vec::new(),
            envs: Vec::new(),
        }
    }

    /// Starts a standalone agent and waits until it responds.
    pub fn start(name: &str) -> Self {
        let mut agent = Self::new(name);
        agent.restart();
        agent
    }

    /// Adds command-line arguments for subsequent starts.
    #[must_use]
    pub fn args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(ToString::to_string));
        self
    }

    /// Adds an environment variable for subsequent starts.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.envs.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Makes the agent listen on the given address, such as `[::]`, instead of 127.0.0.1.
    #[must_use]
    pub fn with_listen_host(mut self, host: &str) -> Self {
        self.set_listen_host(host);
        self
    }

    /// Changes the address on which the agent listens, from its next start on.
    pub fn set_listen_host(&mut self, host: &str) {
        host.clone_into(&mut self.listen_host);
    }

    /// Sets the contents of the agent's configuration file, from its next start on.
    #[must_use]
    pub fn with_config(mut self, toml: &str) -> Self {
        toml.clone_into(&mut self.config);
        self
    }

    /// Uses this data directory instead of a temporary one.
    #[must_use]
    pub fn with_data_dir(mut self, data: PathBuf) -> Self {
        self.data = data;
        self
    }

    /// Runs the agent in this network namespace, listening on all addresses at the default port.
    #[must_use]
    pub fn in_network(mut self, network: &Arc<Namespace>) -> Self {
        self.network = Some(network.clone());
        self
    }

    /// Mounts `file` as the agent's `/etc/hosts`; later writes to it are visible too. Requires
    /// root, like a [`Lab`](crate::Lab).
    #[must_use]
    pub fn with_hosts(self, file: &Path) -> Self {
        self.with_mount(file, "/etc/hosts")
    }

    /// Mounts `path` at `seen_as` for the agent alone. Requires root.
    #[must_use]
    pub fn with_mount(mut self, path: &Path, seen_as: &str) -> Self {
        self.mounts.push((path.to_owned(), seen_as.into()));
        self
    }

    /// Uses this binary for both the agent and the CLI, instead of the one under test.
    #[must_use]
    pub fn with_binary(mut self, binary: &Path) -> Self {
        self.binary = Some(binary.to_owned());
        self
    }

    /// Switches to the binary under test from the next start on.
    pub fn upgrade(&mut self) {
        self.binary = None;
    }

    /// Clears what [`Agent::args`] and [`Agent::env`] added.
    pub fn clear_args_and_env(&mut self) {
        self.args.clear();
        self.envs.clear();
    }

    /// Returns the node name that the agent is started with.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the data directory.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Returns the path of the API socket.
    pub fn socket(&self) -> PathBuf {
        self.home.path().join("peerage.sock")
    }

    /// Returns a path in the agent's temporary directory, outside the data directory.
    pub fn temp_file_path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Returns the process ID.
    ///
    /// # Panics
    /// If the agent is not running.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the agent runs").id()
    }

    /// Returns the listen port, or `None` before the first start.
    pub fn port(&self) -> Option<u16> {
        self.port
    }

    /// Starts the process without waiting for it to respond.
    ///
    /// The agent is killed when the calling thread exits, so that thread must outlive it.
    pub fn spawn(&mut self) {
        assert!(self.child.is_none(), "{} runs already", self.name);
        // Always pass a configuration file, so that the host's is ignored.
        fs::write(self.config_path(), &self.config).expect("a folder of the test can be written");
        let mut command = self.agent_command();
        let log = File::options().create(true).append(true).open(self.log_path());
        let log = log.expect("the log can be opened");
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a file clones")).stderr(log);
        kill_on_parent_exit(&mut command);
        self.child = Some(command.spawn().expect("the agent starts"));
    }

    /// Starts the agent with its previous data and port, and waits until it responds.
    pub fn restart(&mut self) {
        self.spawn();
        self.wait_ready();
    }

    /// Waits until the agent responds, and records its port.
    pub fn wait_ready(&mut self) {
        let client = self.client();
        let child = self.child.as_mut().expect("the agent was started");
        let status = eventually(&format!("{} answers", self.name), SOON, || {
            if let Some(status) = child.try_wait().expect("a child can be waited for") {
                return Ok(Err(status));
            }
            client.get("status").map(Ok)
        });
        match status {
            Ok(status) => self.port = self.port.or_else(|| port_from_status(&status)),
            Err(status) => {
                panic!("{} ended at its start, {status}: {}", self.name, self.log_tail())
            }
        }
    }

    /// Runs an agent that is expected to exit by itself. Panics if it does not exit in time.
    pub fn run_until_exit(&mut self) -> ProcessOutput {
        fs::write(self.config_path(), &self.config).expect("a folder of the test can be written");
        let mut child = self
            .agent_command()
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the agent starts");
        if wait_with_timeout(&mut child, SOON).is_none() {
            child.kill().expect("a child can be killed");
            panic!("{} was expected to end and still runs", self.name);
        }
        child.wait_with_output().expect("the agent ended").into()
    }

    /// Kills the agent with SIGKILL, so that anything not yet committed to disk is lost.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("a child can be killed");
            child.wait().expect("a child can be waited for");
        }
    }

    /// Sends SIGTERM, as systemd does, and waits for the agent to exit.
    ///
    /// # Panics
    /// As [`Agent::wait_for_exit`].
    pub fn stop(&mut self) -> ExitStatus {
        self.request_stop();
        self.wait_for_exit()
    }

    /// Sends SIGTERM, as systemd does, without waiting.
    pub fn request_stop(&self) {
        self.send_signal(Signal::TERM);
    }

    /// Waits for the agent to exit after a stop request.
    ///
    /// # Panics
    /// If the agent does not exit within [`SOON`].
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("the agent runs");
        match wait_with_timeout(&mut child, SOON) {
            Some(status) => status,
            None => {
                child.kill().expect("a child can be killed");
                panic!("{} did not stop within {SOON:?}", self.name)
            }
        }
    }

    /// Sends SIGSTOP to simulate a hung host.
    pub fn pause(&self) {
        self.send_signal(Signal::STOP);
    }

    /// Resumes a paused process with SIGCONT.
    pub fn resume(&self) {
        self.send_signal(Signal::CONT);
    }

    /// Copies the data directory to `to`, replacing it. The agent must be stopped.
    pub fn save_disk(&self, to: &Path) {
        assert!(self.child.is_none(), "the disk of a running agent changes while it is copied");
        copy_dir(self.data(), to);
    }

    /// Restores the data directory from a copy made by [`Agent::save_disk`]. The agent must be
    /// stopped.
    pub fn restore_disk(&self, from: &Path) {
        assert!(self.child.is_none(), "the disk of a running agent cannot be replaced");
        copy_dir(from, self.data());
    }

    /// Returns an API client for this agent.
    pub fn client(&self) -> Client {
        Client::new(self.socket())
    }

    /// Runs `peerage --socket S ARGS` against this agent.
    pub fn run_cli(&self, args: &[&str]) -> ProcessOutput {
        self.run_cli_with_stdin(args, "")
    }

    /// Runs a CLI command against this agent like [`Agent::run_cli`], with `stdin` as its standard
    /// input.
    pub fn run_cli_with_stdin(&self, args: &[&str], stdin: &str) -> ProcessOutput {
        ProcessOutput::run(&mut self.cli_command(args), stdin)
    }

    /// Returns the command that [`Agent::run_cli`] runs.
    pub fn cli_command(&self, args: &[&str]) -> Command {
        let mut command = self.binary_command();
        command.arg("--socket").arg(self.socket()).args(args);
        command
    }

    /// Creates a cluster.
    #[track_caller]
    pub fn create_cluster(&self, datacenter: &str) {
        self.client()
            .post("create", &json!({ "name": datacenter }))
            .expect("the cluster is created");
    }

    /// Creates Join Information with these options, and returns the token.
    #[track_caller]
    pub fn create_join_token(&self, options: Value) -> String {
        let invite = self.client().post("invites", &options).expect("it invites");
        invite["token"].as_str().expect("an invitation has a token").to_owned()
    }

    /// Makes the agent join a cluster with a join token, under the name that the agent was started
    /// with.
    pub fn join(&self, token: &str) -> Result<Value, RequestFailure> {
        self.client().post("join", &json!({ "token": token }))
    }

    /// Returns the agent's status.
    #[track_caller]
    pub fn status(&self) -> Value {
        self.client().get("status").expect("the status request succeeds")
    }

    /// Returns the agent's member list.
    #[track_caller]
    pub fn members(&self) -> Vec<Value> {
        match self.client().get("members").expect("it lists the members") {
            Value::Array(members) => members,
            other => panic!("members are a list, not {other}"),
        }
    }

    /// Returns the state of a member as seen by this agent, or an empty string if it is unknown.
    pub fn member_state(&self, name: &str) -> String {
        let members = self.client().get("members").unwrap_or_default();
        let members = members.as_array().map(Vec::as_slice).unwrap_or_default();
        let member = members.iter().find(|member| member["name"] == name);
        member.and_then(|member| member["state"].as_str()).unwrap_or_default().to_owned()
    }

    /// Sets fields of a document, and returns once they are on the agent's disk.
    #[track_caller]
    pub fn set_fields(&self, path: &str, fields: Value) -> Value {
        self.try_set_fields(path, fields).expect("it sets")
    }

    /// Sets fields of a document like [`Agent::set_fields`], but returns an error instead of panicking.
    pub fn try_set_fields(&self, path: &str, fields: Value) -> Result<Value, RequestFailure> {
        self.client().patch(&format!("settings/{path}"), &json!({ "set": fields }))
    }

    /// Returns the fields of a document, or `null` if it does not exist or the agent does not
    /// respond.
    pub fn document_fields(&self, path: &str) -> Value {
        let document = self.client().get(&format!("settings/{path}"));
        document.map(|document| document["fields"].clone()).unwrap_or_default()
    }

    /// Returns all documents with their paths.
    #[track_caller]
    pub fn documents(&self) -> Value {
        self.client().get("settings").expect("it lists the settings")
    }

    /// Returns the digest of the agent's settings.
    pub fn settings_digest(&self) -> String {
        let status = self.client().get("status").unwrap_or_default();
        status["settings"]["digest"].as_str().unwrap_or_default().to_owned()
    }

    /// Returns the value of a metric that has no labels.
    #[track_caller]
    pub fn metric(&self, name: &str) -> f64 {
        let metrics = self.client().get("/metrics").expect("it serves metrics");
        let mut lines = metrics.as_str().unwrap_or_default().lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.unwrap_or_else(|| panic!("{} has no metric {name}", self.name))
    }

    /// Opens an event stream.
    #[track_caller]
    pub fn open_event_stream(&self, path: &str) -> Events {
        self.client().open_event_stream(path, None).expect("it streams")
    }

    /// Returns the last `LOG_TAIL_BYTES` of the log.
    pub fn log_tail(&self) -> String {
        let Ok(mut file) = File::open(self.log_path()) else { return String::new() };
        let length = file.metadata().map(|metadata| metadata.len()).unwrap_or(0);
        let mut tail = Vec::new();
        let start = length.saturating_sub(LOG_TAIL_BYTES);
        if file.seek(SeekFrom::Start(start)).is_ok() {
            let _ = file.read_to_end(&mut tail);
        }
        String::from_utf8_lossy(&tail).into_owned()
    }

    fn log_path(&self) -> PathBuf {
        self.temp_file_path("agent.log")
    }

    fn config_path(&self) -> PathBuf {
        self.temp_file_path("peerage.toml")
    }

    fn binary_command(&self) -> Command {
        command::command_for_binary(
            self.binary.as_deref().unwrap_or_else(|| binary::peerage_binary()),
        )
    }

    fn agent_command(&self) -> Command {
        let mut command = self.binary_command();
        command
            .arg("agent")
            .arg("--config")
            .arg(self.config_path())
            .arg("--data-dir")
            .arg(self.data())
            .arg("--socket")
            .arg(self.socket())
            .args(["--name", &self.name])
            // Point the agent at its own helper socket, so that tests never use the host's real
            // privileged helper.
            .env("PEERAGE_HELPER", self.temp_file_path("helper.sock"))
            .args(&self.args)
            .envs(self.envs.iter().map(|(name, value)| (name, value)));
        // Turn off guest discovery, so that tests do not see the host's real VMs and containers.
        // This is skipped for tests that configure `[guests]` themselves, and for older binaries,
        // which have no guest support.
        if self.binary.is_none() && !self.config.contains("[guests]") {
            command.env("PEERAGE_GUESTS", "off");
        }
        for (path, seen_as) in &self.mounts {
            Namespace::bind_mount(&mut command, path, seen_as);
        }
        match &self.network {
            Some(network) => network.enter_on_spawn(&mut command),
            // Agents on the same host need distinct ports.
            None => {
                command.args([
                    "--listen",
                    &format!("{}:{}", self.listen_host, self.reserved_ports.port()),
                ]);
            }
        }
        command
    }

    fn send_signal(&self, signal: Signal) {
        process::send_signal(self.pid(), signal);
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("--- {} in {}:\n{}", self.name, self.home.path().display(), self.log_tail());
        }
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Returns the port of the first address in a status response.
fn port_from_status(status: &Value) -> Option<u16> {
    status["addresses"][0].as_str()?.rsplit(':').next()?.parse().ok()
}

/// Waits for a process to exit. Returns `None` on timeout.
pub fn wait_with_timeout(child: &mut Child, timeout: Duration) -> Option<ExitStatus> {
    let deadline = std::time::Instant::now() + timeout;
    loop {
        if let Some(status) = child.try_wait().expect("a child can be waited for") {
            return Some(status);
        }
        if std::time::Instant::now() >= deadline {
            return None;
        }
        thread::sleep(Duration::from_millis(2));
    }
}

/// Makes the kernel kill the process when the spawning thread exits for any reason.
#[allow(unsafe_code)]
pub fn kill_on_parent_exit(command: &mut Command) {
    let bind = || Ok(set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: between fork and exec only async-signal-safe functions may run; this is one system
    // call without allocation or locks.
    unsafe { command.pre_exec(bind) };
}

fn copy_dir(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).expect("a folder of the test can be removed");
    }
    // `cp -a` preserves file modes, which the agent checks.
    let done = Command::new("cp").arg("-a").arg(from).arg(to).status().expect("cp runs");
    assert!(done.success(), "{} could not be copied", from.display());
}
