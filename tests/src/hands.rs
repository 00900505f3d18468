//! What root does for an agent, as a process of the test.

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

/// The process `peerage hands` beside an agent. It dies with the test that started it.
#[derive(Debug)]
pub struct Hands {
    socket: PathBuf,
    list: PathBuf,
    host: Option<Host>,
    child: Option<Child>,
}

/// A host of a lab, with one folder of its own. All other files are those of this machine.
#[derive(Debug)]
pub struct Host {
    /// Its network.
    pub network: Arc<Namespace>,
    /// Where the test finds that folder.
    pub folder: PathBuf,
    /// Where the hands find it.
    pub seen_as: PathBuf,
}

impl Hands {
    /// Starts it where an agent asks for it, with what it lists.
    pub fn beside(agent: &Agent, list: &str) -> Self {
        Self::on(None, agent, list)
    }

    /// As [`Hands::beside`], on a host of a lab.
    pub fn on(host: Option<Host>, agent: &Agent, list: &str) -> Self {
        let (socket, file) = (agent.file("hands.sock"), agent.file("hands.toml"));
        let mut hands = Self { socket, list: file, host, child: None };
        hands.list(list);
        hands.start();
        hands
    }

    /// Lists something else from now on.
    pub fn list(&self, list: &str) {
        let new = self.list.with_extension("new");
        fs::write(&new, list).expect("a folder of the test can be written");
        let mode = fs::Permissions::from_mode(0o644);
        fs::set_permissions(&new, mode).expect("a file of the test can be changed");
        fs::rename(&new, &self.list).expect("a folder of the test can be written");
    }

    /// Starts it again, and waits until it listens.
    pub fn start(&mut self) {
        // The socket of an earlier run would look as if it listened.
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

    /// Kills it, and not what it runs.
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
    /// Why a document is not in use on this node, as `settings status` tells; null where it is.
    pub fn why_not_in_use(&self, path: &str) -> Value {
        let told = self.cli(&["settings", "status", path, "--json"]).exits(0).json();
        let own = told.as_array().into_iter().flatten().find(|node| node["name"] == self.name());
        let first = own.and_then(|own| own["uses"].get(0));
        first.map_or("nothing uses it".into(), |one| one["why"].clone())
    }
}
