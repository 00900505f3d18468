//! Knot DNS, authoritative for `example.test`, with dynamic updates (RFC 2136).

use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::sync::Arc;

use tempfile::TempDir;

use super::daemon::{Daemon, temp_dir_with};
use crate::ProcessOutput;
use crate::netlab::Namespace;
use crate::wait::{SOON, until};

const SECONDARY_PORT: u16 = 54;

/// A running Knot name server.
#[derive(Debug)]
pub struct Knot {
    _daemon: Daemon,
    folder: TempDir,
    host: Arc<Namespace>,
    /// The listen address.
    pub address: SocketAddr,
}

impl Knot {
    /// The name of the TSIG key that may update the zone.
    pub const KEY_NAME: &str = "acme";
    /// The TSIG secret, for HMAC-SHA256.
    pub const KEY: &str = "YS1rZXktb2YtdGhlLXRlc3RzLWZvci1kbnMtdXBkYXRlcyEh";

    pub(super) fn start_primary(host: &Arc<Namespace>, address: IpAddr) -> Self {
        Self::start(host, (address, 53).into(), "acl: [keyed]")
    }

    /// Starts a secondary name server for this server's zone. The secondary receives no NOTIFY, so
    /// it stays out of date until [`Knot::transfer_zone`] is called.
    pub fn start_secondary(&self) -> Self {
        Self::start(&self.host, (self.address.ip(), SECONDARY_PORT).into(), "master: primary")
    }

    fn start(host: &Arc<Namespace>, address: SocketAddr, role: &str) -> Self {
        let (ip, port, name, key) = (address.ip(), address.port(), Self::KEY_NAME, Self::KEY);
        let zone = format!("$TTL 1\n@ SOA ns admin 1 3600 3600 86400 1\n@ NS ns\nns A {ip}\n");
        let folder = temp_dir_with(&[("example.test.zone", &zone)]);
        let path = folder.path().display();
        let config = format!(
            "server:
  rundir: {path}
  listen: 0.0.0.0@{port}
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: {path}
key:
  - id: {name}
    algorithm: hmac-sha256
    secret: {key}
remote:
  - id: primary
    address: 127.0.0.1@53
    key: {name}
acl:
  - id: keyed
    key: {name}
    action: [update, transfer]
zone:
  - domain: example.test
    storage: {path}
    zonefile-sync: -1
    journal-content: none
    {role}
"
        );
        std::fs::write(folder.path().join("config"), config).expect("the folder is the test's");
        let mut command = Daemon::command_with_death_signal("knotd");
        command.args(["-c", "config"]);
        let daemon = Daemon::start(command, host, folder.path(), port);
        let knot = Self { _daemon: daemon, folder, host: host.clone(), address };
        until(
            "the zone is loaded",
            SOON,
            || knot.records("example.test", "NS"),
            |it| it.len() == 1,
        );
        knot
    }

    /// Returns the source of a shell function `update` that sends its arguments to this server as
    /// one DNS update, such as `update add NAME 1 TXT x`.
    pub fn update_shell_function(&self) -> String {
        let (ip, name, key) = (self.address.ip(), Self::KEY_NAME, Self::KEY);
        format!(
            "update() {{ printf 'server {ip}\\nzone example.test.\\nupdate %s\\nsend\\n' \"$*\" | \
             knsupdate -y hmac-sha256:{name}:{key}; }}\n"
        )
    }

    /// Adds a record, such as `TXT x`, to a name.
    pub fn add_record(&self, name: &str, record: &str) {
        self.run_tool(
            "sh",
            &["-c", &format!("{}update add {name}. 1 {record}", self.update_shell_function())],
        );
    }

    /// Returns the values of the records with this name and type.
    pub fn records(&self, name: &str, kind: &str) -> Vec<String> {
        let port = self.address.port().to_string();
        let found = self.run_tool("kdig", &["@127.0.0.1", "-p", &port, "+short", name, kind]);
        found.split_whitespace().map(|value| value.trim_matches('"').to_owned()).collect()
    }

    /// Makes this secondary server transfer the zone from its primary.
    pub fn transfer_zone(&self) {
        self.run_tool("knotc", &["-c", "config", "zone-retransfer"]);
    }

    fn run_tool(&self, program: &str, args: &[&str]) -> String {
        let mut command = Command::new(program);
        self.host.enter_on_spawn(command.args(args).current_dir(self.folder.path()));
        ProcessOutput::run(&mut command, "").assert_exit(0).stdout
    }
}
