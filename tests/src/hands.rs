//! Runs the privileged helper as a child process of a test.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::Arc;

use serde_json::Value;

use crate::agent::die_with_parent;
use crate::netlab::Namespace;
use crate::patience::{SOON, until};
use crate::{Agent, command};

/// A `peerage helper` process for one agent. It dies with the test that started it.
#[derive(Debug)]
pub struct Hands {
    socket: PathBuf,
    list: PathBuf,
    host: Option<Host>,
    child: Option<Child>,
}

/// A lab host with one private directory. All other files are shared with this machine.
#[derive(Debug)]
pub struct Host {
    /// The host's network namespace.
    pub network: Arc<Namespace>,
    /// The real path of the private directory.
    pub folder: PathBuf,
    /// The path at which the helper sees that directory.
    pub seen_as: PathBuf,
}

impl Hands {
    /// Starts a helper on the socket that `agent` expects, with `list` as its allowlist.
    pub fn beside(agent: &Agent, list: &str) -> Self {
        Self::on(None, agent, list)
    }

    /// Like [`Hands::beside`], on a lab host.
    pub fn on(host: Option<Host>, agent: &Agent, list: &str) -> Self {
        let (socket, file) = (agent.file("hands.sock"), agent.file("hands.toml"));
        let mut hands = Self { socket, list: file, host, child: None };
        hands.list(list);
        hands.start();
        hands
    }

    /// Replaces the allowlist.
    pub fn list(&self, list: &str) {
        let new = self.list.with_extension("new");
        fs::write(&new, list).expect("a folder of the test can be written");
        let mode = fs::Permissions::from_mode(0o644);
        fs::set_permissions(&new, mode).expect("a file of the test can be changed");
        fs::rename(&new, &self.list).expect("a folder of the test can be written");
    }

    /// Starts the process and waits until it listens.
    pub fn start(&mut self) {
        // A stale socket would make the wait below succeed too early.
        let _ = fs::remove_file(&self.socket);
        let mut hands = command::peerage();
        hands.arg("hands").arg("--config").arg(&self.list).arg("--listen").arg(&self.socket);
        hands.stdin(Stdio::null());
        if let Some(host) = &self.host {
            host.network.enter(&mut hands);
            Namespace::show(&mut hands, &host.folder, &host.seen_as);
        }
        die_with_parent(&mut hands);
        self.child = Some(hands.spawn().expect("it starts"));
        until("it listens", SOON, || self.socket.exists(), |exists| *exists);
    }

    /// Kills the helper, but not the commands that it started.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("a child can be killed");
            child.wait().expect("a child can be waited for");
        }
    }
}

impl Drop for Hands {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Agent {
    /// Returns the reason that `settings status` gives for a document not being applied on this
    /// node, or null if it is applied.
    pub fn why_not_in_use(&self, path: &str) -> Value {
        let told = self.cli(&["settings", "status", path, "--json"]).exits(0).json();
        let own = told.as_array().into_iter().flatten().find(|node| node["name"] == self.name());
        let first = own.and_then(|own| own["uses"].get(0));
        first.map_or("nothing uses it".into(), |one| one["why"].clone())
    }
}
