//! pebble-challtestsrv, a mock name server that serves the records that a test adds, in the order
//! added.

use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::sync::Arc;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::daemon::{Daemon, temp_dir_with};
use super::http::Message;
use crate::netlab::Namespace;

const MANAGEMENT_PORT: u16 = 8055;

/// A mock name server (pebble-challtestsrv) on port 53 of a test host.
#[derive(Debug)]
pub struct MockDns {
    _daemon: Daemon,
    _folder: TempDir,
    host: Arc<Namespace>,
}

impl MockDns {
    /// Starts the server. A name without A records resolves to `default`.
    pub(super) fn start(host: &Arc<Namespace>, default: IpAddr) -> Self {
        let (mut command, folder) =
            (Daemon::command_with_death_signal("pebble-challtestsrv"), temp_dir_with(&[]));
        command.args(["-dns01=:53", "-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="]);
        command.arg(format!("-defaultIPv4={default}"));
        let daemon = Daemon::start(command, host, folder.path(), MANAGEMENT_PORT);
        Self { _daemon: daemon, _folder: folder, host: host.clone() }
    }

    /// Adds A and AAAA records to a name.
    pub fn add_addresses(&self, name: &str, addresses: &[IpAddr]) {
        for address in addresses {
            let path = if address.is_ipv4() { "/add-a" } else { "/add-aaaa" };
            self.post_to_management_api(path, &json!({"host": name, "addresses": [address]}));
        }
    }

    /// Adds a CAA record that allows this CA to issue for a name.
    pub fn add_caa(&self, name: &str, ca: &str) {
        self.post_to_management_api(
            "/add-caa",
            &json!({"host": name, "policies": [{"tag": "issue", "value": ca}]}),
        );
    }

    fn post_to_management_api(&self, path: &str, body: &Value) {
        let request = Message::new_request("POST", path, &body.to_string());
        let stream =
            self.host.run_inside(|| TcpStream::connect((Ipv4Addr::LOCALHOST, MANAGEMENT_PORT)));
        let reply = stream.and_then(|mut stream| request.send(&mut stream)).expect("it responds");
        assert_eq!(reply.status(), 200, "{reply:?}");
    }
}
