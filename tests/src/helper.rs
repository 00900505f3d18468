//! Runs the privileged helper as a child process of a test.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;

use serde_json::Value;

use crate::agent::kill_on_parent_exit;
use crate::binary::peerage_binary;
use crate::netlab::Namespace;
use crate::wait::{SOON, until};
use crate::{Agent, command};

/// A `peerage helper` process for one agent. It dies with the test that started it.
#[derive(Debug)]
pub struct HelperProcess {
    binary: PathBuf,
    socket: PathBuf,
    config: PathBuf,
    host: Option<HelperHost>,
    path: Option<String>,
    child: Option<Child>,
}

/// A simulated host for the privileged helper: a network namespace and one private directory. All
/// other files are shared with this machine.
#[derive(Debug)]
pub struct HelperHost {
    /// The host's network namespace.
    pub network: Arc<Namespace>,
    /// The real path of the private directory.
    pub folder: PathBuf,
    /// The path at which the helper sees that directory.
    pub mount_point: PathBuf,
}

impl HelperProcess {
    /// Starts a privileged helper on the socket that `agent` expects, with the given allowlist.
    pub fn start_for_agent(agent: &Agent, allowlist: &str) -> Self {
        Self::start_on_host(None, agent, allowlist)
    }

    /// Starts a privileged helper like [`HelperProcess::start_for_agent`], inside `host` if one is given.
    pub fn start_on_host(host: Option<HelperHost>, agent: &Agent, allowlist: &str) -> Self {
        Self::start_binary(peerage_binary(), host, agent, allowlist)
    }

    /// Starts another version's helper like [`HelperProcess::start_on_host`].
    pub fn start_binary(
        binary: &Path,
        host: Option<HelperHost>,
        agent: &Agent,
        allowlist: &str,
    ) -> Self {
        let (socket, file) =
            (agent.temp_file_path("helper.sock"), agent.temp_file_path("helper.toml"));
        let mut helper =
            Self { binary: binary.to_owned(), socket, config: file, host, path: None, child: None };
        helper.set_allowlist(allowlist);
        helper.start();
        helper
    }

    /// Returns what the helper has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(self.config.with_extension("log")).unwrap_or_default()
    }

    /// Replaces the allowlist.
    pub fn set_allowlist(&self, allowlist: &str) {
        let new = self.config.with_extension("new");
        fs::write(&new, allowlist).expect("a folder of the test can be written");
        let mode = fs::Permissions::from_mode(0o644);
        fs::set_permissions(&new, mode).expect("a file of the test can be changed");
        fs::rename(&new, &self.config).expect("a folder of the test can be written");
    }

    /// Starts the process and waits until it listens.
    pub fn start(&mut self) {
        // Remove any old socket file, because readiness is detected by waiting for the socket to
        // exist.
        let _ = fs::remove_file(&self.socket);
        let mut helper = command::command_for_binary(&self.binary);
        helper.arg("helper").arg("--config").arg(&self.config).arg("--listen").arg(&self.socket);
        let log =
            fs::File::options().create(true).append(true).open(self.config.with_extension("log"));
        helper.stdin(Stdio::null()).stderr(log.expect("a folder of the test can be written"));
        helper.envs(self.path.iter().map(|path| ("PATH", path)));
        if let Some(host) = &self.host {
            host.network.enter_on_spawn(&mut helper);
            Namespace::bind_mount(&mut helper, &host.folder, &host.mount_point);
        }
        kill_on_parent_exit(&mut helper);
        self.child = Some(helper.spawn().expect("it starts"));
        until("it listens", SOON, || self.socket.exists(), |exists| *exists);
    }

    /// Restarts the helper with this `PATH`.
    pub fn restart_with_path(&mut self, path: &str) {
        self.kill();
        self.path = Some(path.to_owned());
        self.start();
    }

    /// Kills the helper, but not the commands that it started.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("a child can be killed");
            child.wait().expect("a child can be waited for");
        }
    }
}

impl Drop for HelperProcess {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- the log of the helper:\n{}", self.log());
        }
        self.kill();
    }
}

impl Agent {
    /// Returns the reason that `settings status` gives for a document not being applied on this
    /// node, or null if it is applied.
    pub fn reason_not_applied(&self, path: &str) -> Value {
        let status = self.run_cli(&["settings", "status", path, "--json"]).assert_exit(0).json();
        let own = status.as_array().into_iter().flatten().find(|node| node["name"] == self.name());
        let first = own.and_then(|own| own["uses"].get(0));
        first.map_or("nothing uses it".into(), |one| one["why"].clone())
    }
}
