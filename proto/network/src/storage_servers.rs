//! Finds the servers of the storages. They trust a host's address, which guests behind NAT share.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use peerage_types::address::{Address, bracketed};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const NFS_PORT: u16 = 2049;
const ISCSI_PORT: u16 = 3260;
const SMB_PORTS: [u16; 2] = [139, 445];
const CEPH_MONITOR_PORTS: [u16; 2] = [3300, 6789];
const PBS_PORT: u16 = 8007;

/// A TCP and UDP port of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Service {
    /// The server's address, or `None` for any.
    pub address: Option<IpAddr>,
    /// The port.
    pub port: u16,
}

/// Returns the services of these documents of `storage/`. A name that `resolve` does not know stands for
/// any address.
///
/// NFS and iSCSI admit a client by its address, so they count on every server: a storage's server can have
/// further addresses, and a host can have mounts that are no storages.
pub fn storage_servers<'f>(
    storages: impl IntoIterator<Item = &'f BTreeMap<String, Value>>,
    resolve: impl Fn(&Address) -> Vec<SocketAddr>,
) -> BTreeSet<Service> {
    let mut services =
        BTreeSet::from([NFS_PORT, ISCSI_PORT].map(|port| Service { address: None, port }));
    for fields in storages {
        for (host, port) in endpoints(fields) {
            let address = host.parse().or_else(|_| format!("{}:{port}", bracketed(host)).parse());
            let Ok(address) = address else { continue };
            let found = resolve(&address);
            if found.is_empty() {
                services.insert(Service { address: None, port });
            }
            for socket in found {
                services.insert(Service { address: Some(socket.ip()), port: socket.port() });
            }
        }
    }
    services
}

/// Returns the hosts of a storage, which may name a port themselves, each with a default port.
fn endpoints(fields: &BTreeMap<String, Value>) -> Vec<(&str, u16)> {
    let port_in_options = text(fields, "options")
        .split(',')
        .find_map(|one| one.trim().strip_prefix("port=")?.parse().ok());
    let port_in_field = fields.get("port").and_then(|port| port.as_u64()?.try_into().ok());
    let (hosts, default_ports): (Vec<&str>, &[u16]) = match text(fields, "type") {
        "nfs" => (vec![text(fields, "server")], &[NFS_PORT]),
        "cifs" => (vec![text(fields, "server")], &SMB_PORTS),
        "pbs" => (vec![text(fields, "server")], &[PBS_PORT]),
        "iscsi" => (vec![text(fields, "portal")], &[ISCSI_PORT]),
        "rbd" | "cephfs" => {
            let monitors = fields.get("monhost").and_then(Value::as_array).into_iter().flatten();
            (monitors.filter_map(Value::as_str).collect(), &CEPH_MONITOR_PORTS)
        }
        _ => return Vec::new(),
    };

    let mut endpoints = Vec::new();
    for host in hosts {
        for port in default_ports.iter().copied().chain(port_in_options).chain(port_in_field) {
            endpoints.push((host, port));
        }
    }
    endpoints
}

fn text<'f>(fields: &'f BTreeMap<String, Value>, name: &str) -> &'f str {
    fields.get(name).and_then(Value::as_str).unwrap_or_default()
}
