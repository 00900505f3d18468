//! The checks of `peerage doctor` that need no agent: what would keep one from starting.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerage_api::monitor::doctor::Finding;
use peerage_helper::{AllowlistEditor, FILE};
use peerage_host::config::Config;
use peerage_types::address::Host;
use rustix::fs::StatVfsMountFlags;

/// The agent needs at least this much free space for its data.
const FREE_BYTES_MIN: u64 = 50_000_000;

/// 2026-01-01. An earlier time means that the clock was never set.
const EARLIEST_TIME: Duration = Duration::from_secs(1_767_225_600);

/// Checks this host. The ports are only checked if no agent runs.
pub fn check_host(config: &Config, agent_runs: bool) -> Vec<Finding> {
    let mut findings = Vec::from_iter(check_data_dir(&config.data_dir));
    if SystemTime::now() < UNIX_EPOCH + EARLIEST_TIME {
        findings.push(Finding::failed(
            "clock",
            "the clock is years behind",
            "synchronize it: `timedatectl set-ntp true`",
        ));
    }
    let hosts = config.links.iter().flat_map(|(links, _)| links).map(|link| &link.address.host);
    let addresses = hosts.filter(|host| matches!(host, Host::Name(_))).map(ToString::to_string);
    for host in addresses.filter(|host| (host.as_str(), 0).to_socket_addrs().is_err()) {
        findings.push(Finding::failed(
            "dns",
            format!("the advertised name {host} does not resolve"),
            "add the name to DNS or /etc/hosts, or correct `advertise` in peerage.toml",
        ));
    }
    if !agent_runs {
        findings.extend(check_ports(config));
        let is_readable = std::fs::File::open(FILE).is_ok();
        if is_readable && let Err(error) = AllowlistEditor::open(Path::new(FILE)) {
            findings.push(Finding::failed("helper", error.to_string(), format!("correct {FILE}")));
        }
    }
    if findings.is_empty() {
        let ports = if agent_runs { "" } else { "ports, " };
        findings.push(Finding::ok(
            "config",
            format!("the configuration, {ports}data directory and advertised names are usable"),
        ));
    }
    findings
}

fn check_data_dir(folder: &Path) -> Option<Finding> {
    let existing = folder.ancestors().find(|path| path.exists())?;
    let name = folder.display();
    if !existing.is_dir() {
        return Some(Finding::failed(
            "data",
            format!("{} is not a directory", existing.display()),
            "move it away, or correct `data_dir` in peerage.toml",
        ));
    }
    let stats = rustix::fs::statvfs(existing).ok()?;
    // The agent's own sandbox does not apply here, so this is the real state of the mount.
    if stats.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Some(Finding::failed(
            "data",
            format!("{name} is on a read-only file system"),
            "look for disk errors with `dmesg`, then mount it writable",
        ));
    }
    let free_bytes = stats.f_bavail.saturating_mul(stats.f_frsize);
    let lacks_space = stats.f_blocks > 0 && free_bytes < FREE_BYTES_MIN;
    let lacks_inodes = stats.f_files > 0 && stats.f_favail == 0;
    let message = format!("the file system of {name} is full");
    (lacks_space || lacks_inodes)
        .then(|| Finding::failed("disk-space", message, "delete files, or enlarge it"))
}

fn check_ports(config: &Config) -> Vec<Finding> {
    let candidates = config.listen.candidates();
    let mut findings = Vec::from_iter(check_mesh_port(&candidates));
    if let Some(mesh) = candidates.last()
        && let Some(address) = config.web.listen.address(config.listen, *mesh)
        && let Err(error) = TcpListener::bind(address)
    {
        findings.extend(bind_problem("TCP", "web", address, error.kind()));
    }
    findings
}

/// Returns the first problem, unless one of the candidates can be bound.
fn check_mesh_port(candidates: &[SocketAddr]) -> Option<Finding> {
    let mut first_problem = None;
    for address in candidates {
        let Err(error) = UdpSocket::bind(address) else { return None };
        if first_problem.is_none() {
            first_problem = bind_problem("UDP", "listen", *address, error.kind());
        }
    }
    first_problem
}

fn bind_problem(
    protocol: &str,
    key: &str,
    address: SocketAddr,
    kind: ErrorKind,
) -> Option<Finding> {
    match kind {
        ErrorKind::AddrInUse => Some(Finding::failed(
            "port",
            format!("another program uses {protocol} {address}"),
            format!("stop it (`ss -lnptu` names it), or change `{key}` in peerage.toml"),
        )),
        ErrorKind::AddrNotAvailable => Some(Finding::failed(
            "port",
            format!("this host does not have the address of {protocol} {address}"),
            format!("correct `{key}` in peerage.toml: `ip address` shows the addresses"),
        )),
        _ => None,
    }
}
