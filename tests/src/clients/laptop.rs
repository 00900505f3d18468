//! A machine without an agent, whose CLI reaches a cluster over HTTPS.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::command::peerage_command;
use crate::{Agent, ProcessOutput};

/// A user's home directory. The agent's socket and data directory are paths in it that do not exist.
#[derive(Debug)]
pub struct Laptop(TempDir);

impl Default for Laptop {
    fn default() -> Self {
        let laptop =
            Self(TempDir::with_prefix("peerage-laptop-").expect("a directory can be made"));
        let socket = laptop.path("run/socket");
        let data_dir = laptop.path("data");
        laptop.configure(&format!("socket = {socket:?}\ndata_dir = {data_dir:?}\n"));
        laptop
    }
}

impl Laptop {
    /// Returns a laptop that has logged in to an agent as an administrator, with a pinned certificate.
    #[track_caller]
    pub fn logged_in(agent: &Agent) -> Self {
        let laptop = Self::default();
        laptop.log_in(agent, &create_admin_token(agent)).assert_exit(0);
        laptop
    }

    /// Runs `peerage login` with the agent's current fingerprint.
    pub fn log_in(&self, agent: &Agent, token: &str) -> ProcessOutput {
        let line = format!("login {} --fingerprint {}", url_of(agent), fingerprint_of(agent));
        ProcessOutput::run(&mut self.command(&line), token)
    }

    /// Replaces the machine's `peerage.toml`.
    pub fn configure(&self, toml: &str) {
        fs::write(self.path("peerage.toml"), toml).expect("the directory is writable");
    }

    /// Returns a path in the home directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Returns the command `peerage LINE`, which runs in the home directory.
    pub fn command(&self, line: &str) -> Command {
        let mut command = peerage_command();
        command.args(line.split(' ')).current_dir(&self.0).env_remove("XDG_CONFIG_HOME");
        command.env("HOME", self.0.path()).env("PEERAGE_CONFIG", self.path("peerage.toml"));
        // The machine's trust store, which is empty unless a test writes it.
        command.env("SSL_CERT_FILE", self.path("trusted.pem")).env_remove("SSL_CERT_DIR");
        command
    }

    /// Runs `peerage LINE` without input.
    pub fn run(&self, line: &str) -> ProcessOutput {
        ProcessOutput::run(&mut self.command(line), "")
    }
}

/// Adds the administrator `ada`, and returns her token `laptop`.
#[track_caller]
pub fn create_admin_token(agent: &Agent) -> String {
    let run = |line: &str| agent.run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0);
    run("user add ada");
    run("grant add --to user:ada --role Administrator --path /");
    // As a scope, Administrator lacks the privileges since 0.3.
    run("role add consoles guest.console node.shell guest.audit");
    let scopes = "--scope Administrator@/ --scope VmAdministrator@/ --scope consoles@/";
    run(&format!("token add laptop --user ada {scopes}")).stdout.trim().to_owned()
}

/// Returns the URL of an agent that listens on 127.0.0.1.
#[track_caller]
pub fn url_of(agent: &Agent) -> String {
    format!("https://127.0.0.1:{}", agent.status()["web"]["port"])
}

/// Returns the fingerprint of an agent's certificate.
#[track_caller]
pub fn fingerprint_of(agent: &Agent) -> String {
    agent.status()["web"]["fingerprint"].as_str().expect("it serves the web UI").to_owned()
}
