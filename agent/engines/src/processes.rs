//! Reads guest information that is world-readable in `/proc` and in cgroups (proc(5), cgroups(7)).
//! This gives the resource usage for all engines without querying any of them. All functions may
//! block.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use peerage_guest::vm::container::PROJECT;
use peerage_inventory::{Engine, Kind, Network, Source, mac};

use super::discovery::sorted_entries;

/// The unit of the times in `/proc`: a hundredth of a second (USER_HZ).
const TICK: Duration = Duration::from_millis(10);

/// Name prefixes of container cgroups.
const CGROUP_PREFIXES: [&str; 5] =
    ["docker-", "libpod-", "lxc.payload", "machine-", "systemd-nspawn@"];

/// Maximum depth to which a container's nested cgroups are read.
const DEPTH_MAX: usize = 3;
const PROCESSES_MAX: usize = 256;

/// Name prefixes of the network interfaces that a host creates for guests.
const GUEST_INTERFACE_PREFIXES: [&str; 12] =
    ["veth", "vnet", "tap", "ve-", "vb-", "docker", "br-", "virbr", "podman", "cni", "fw", "cali"];

/// A guest's resource usage on the host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time since the guest started.
    pub cpu: Option<Duration>,
    /// Current memory usage, in KiB.
    pub memory_kib: Option<u64>,
}

/// Returns the usage of a VM from its process, or of a container from the cgroup of its init
/// process.
pub fn usage_of(pid: u32, kind: Kind) -> Usage {
    let Some(group) = cgroup_path(pid)
        .filter(|_| kind == Kind::Container)
        .and_then(|path| container_cgroup(&path))
    else {
        let ticks =
            stat_field(pid, 14).zip(stat_field(pid, 15)).map(|(user, system)| user + system);
        return Usage {
            cpu: ticks.map(|ticks| TICK.mul_f64(ticks as f64)),
            memory_kib: resident_kib(pid),
        };
    };
    let read = |file: &str| fs::read_to_string(group.join(file)).ok();
    // Exclude reclaimable page cache, as `docker stats` does.
    let counted =
        read("memory.current").and_then(|text| text.trim().parse::<u64>().ok()).map(|bytes| {
            let cached =
                read("memory.stat").and_then(|text| parse_keyed_number(&text, "inactive_file "));
            bytes.saturating_sub(cached.unwrap_or(0)) / 1024
        });
    Usage {
        cpu: read("cpu.stat")
            .and_then(|text| parse_keyed_number(&text, "usage_usec "))
            .map(Duration::from_micros),
        memory_kib: counted.or_else(|| {
            Some(pids_in_cgroup(&group, DEPTH_MAX).into_iter().filter_map(resident_kib).sum())
        }),
    }
}

/// Returns the addresses in a process's network namespace. A container that shares the host's
/// network has none of its own.
pub fn network_of(pid: u32) -> Network {
    let read = |process: &str| {
        let file = |name: &str| {
            fs::read_to_string(format!("/proc/{process}/net/{name}")).unwrap_or_default()
        };
        let routes = file("fib_trie");
        let ipv6 = file("if_inet6");
        let routes: Vec<&str> = routes.lines().map(str::trim).collect();
        let local = routes.windows(2).filter(|pair| pair[1] == "/32 host LOCAL");
        let ipv4 = local.filter_map(|pair| pair[0].strip_prefix("|-- ")?.parse().ok());
        let ipv6 = ipv6.lines().filter_map(|line| u128::from_str_radix(line.get(..32)?, 16).ok());
        let all = ipv4.chain(ipv6.map(|bits| Ipv6Addr::from(bits).into()));
        all.filter(|address: &IpAddr| !address.is_loopback()).collect::<Vec<IpAddr>>()
    };
    let its = read(&pid.to_string());
    let hosts = read("self");
    let mut network = Network::default();
    for address in its.into_iter().filter(|address| !hosts.contains(address)) {
        match address {
            IpAddr::V6(address) if address.is_unicast_link_local() => {
                network.macs.extend(mac_from_link_local(address))
            }
            address => network.addresses.push(address),
        }
    }
    network
}

/// The host's ARP table: IPv4 addresses by MAC address. Used to find the addresses of VMs.
#[derive(Debug, Default)]
pub struct Neighbours(BTreeMap<String, Vec<IpAddr>>);

impl Neighbours {
    /// Reads the host's ARP table.
    pub fn read() -> Self {
        let mut all = Self::default();
        for line in fs::read_to_string("/proc/net/arp").unwrap_or_default().lines() {
            if let [address, _, _, hardware, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
                && let (Ok(address), Some(mac)) = (address.parse(), mac(hardware))
            {
                all.0.entry(mac).or_default().push(address);
            }
        }
        all
    }

    /// Returns the IP addresses of these MAC addresses.
    pub fn addresses_of(&self, macs: &[String]) -> Vec<IpAddr> {
        macs.iter().filter_map(|mac| self.0.get(mac)).flatten().copied().collect()
    }
}

/// Returns the host's MAC addresses, excluding interfaces created for guests.
pub fn own_macs() -> Vec<String> {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let own = all.filter(|interface| {
        !GUEST_INTERFACE_PREFIXES.iter().any(|start| interface.interface_name.starts_with(start))
    });
    let mut macs: Vec<String> =
        own.filter_map(|interface| mac(&interface.address?.as_link_addr()?.to_string())).collect();
    macs.sort();
    macs.dedup();
    macs
}

/// Counts an engine's running containers by their cgroups. Returns `None` if that is not possible
/// for this engine.
pub fn count_running_by_cgroups(source: Source) -> Option<u32> {
    let count = |folder: &str, start: &str, end: &str| {
        let is_id = |id: &str| id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_container = |path: &PathBuf| {
            let name = path.file_name().and_then(|name| name.to_str());
            name.and_then(|name| name.strip_prefix(start)?.strip_suffix(end)).is_some_and(is_id)
        };
        sorted_entries(&cgroup_dir(folder)).into_iter().filter(is_container).count() as u32
    };
    match (source.engine, source.user) {
        (Engine::Docker, _) => {
            Some(count("/system.slice", "docker-", ".scope") + count("/docker", "", ""))
        }
        (Engine::Podman, None) => Some(count("/machine.slice", "libpod-", ".scope")),
        (Engine::Podman, Some(user)) => Some(count(
            &format!("/user.slice/user-{user}.slice/user@{user}.service/user.slice"),
            "libpod-",
            ".scope",
        )),
        // The engine does not answer until the last container with a start at boot runs. Its other
        // instances look like those of LXC, so a count of zero means unknown.
        (Engine::Incus, _) => {
            let prefix = format!("lxc.payload.{PROJECT}_");
            let is_container = |path: &&PathBuf| {
                path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix))
            };
            let count = sorted_entries(&cgroup_dir("")).iter().filter(is_container).count();
            (count > 0).then_some(count as u32)
        }
        _ => None,
    }
}

pub(super) fn process_exists(pid: u32) -> bool {
    pid != 0 && Path::new(&format!("/proc/{pid}")).exists()
}

pub(super) fn parent_pid(pid: u32) -> Option<u32> {
    stat_field(pid, 4)?.try_into().ok()
}

/// Returns the start time of a process, in Unix milliseconds.
pub(super) fn start_time_ms(pid: u32) -> Option<u64> {
    // Cached, because the kernel recomputes the boot time when the clock is set, which would shift
    // every start time.
    static BOOT_S: OnceLock<Option<u64>> = OnceLock::new();
    let boot_s = (*BOOT_S
        .get_or_init(|| parse_keyed_number(&fs::read_to_string("/proc/stat").ok()?, "btime ")))?;
    Some(boot_s * 1000 + stat_field(pid, 22)? * TICK.as_millis() as u64)
}

/// Returns whether a process is stopped by a signal.
pub(super) fn is_stopped(pid: u32) -> bool {
    read_proc_status(pid).contains("\nState:\tT")
}

/// Returns whether a process is in a nested PID namespace.
pub(super) fn is_in_container(pid: u32) -> bool {
    read_proc_status(pid)
        .lines()
        .any(|line| line.starts_with("NSpid:") && line.split_whitespace().count() > 2)
}

/// Returns the path of a process in the unified cgroup hierarchy.
pub(super) fn cgroup_path(pid: u32) -> Option<String> {
    let all = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    all.lines().find_map(|line| line.strip_prefix("0::")).map(str::to_owned)
}

/// Returns the directory of the cgroup with this path.
pub(super) fn cgroup_dir(path: &str) -> PathBuf {
    static ROOT: OnceLock<&str> = OnceLock::new();
    let hybrid = "/sys/fs/cgroup/unified";
    let root =
        ROOT.get_or_init(|| if Path::new(hybrid).exists() { hybrid } else { "/sys/fs/cgroup" });
    format!("{root}{path}").into()
}

pub(super) fn is_frozen(group: &Path) -> bool {
    fs::read_to_string(group.join("cgroup.events")).is_ok_and(|events| events.contains("frozen 1"))
}

/// Returns the init process of the container in this cgroup. systemd moves itself into
/// `init.scope`.
pub(super) fn init_pid(group: &Path) -> Option<u32> {
    let oldest = |folder: &str| {
        let all = pids_in_cgroup(&group.join(folder), 0).into_iter().take(16);
        all.min_by_key(|pid| (stat_field(*pid, 22).unwrap_or(u64::MAX), *pid))
    };
    ["init.scope", "ns/init.scope", "", "ns"].into_iter().find_map(oldest)
}

/// Returns a container's top-level cgroup, given the cgroup path of one of its processes.
fn container_cgroup(path: &str) -> Option<PathBuf> {
    let parts: Vec<&str> = path.split('/').collect();
    let is_its = |pair: &[&str]| {
        CGROUP_PREFIXES.iter().any(|start| pair[1].starts_with(start))
            || ["docker", "lxc"].contains(&pair[0])
    };
    let at = parts.windows(2).position(is_its)?;
    Some(cgroup_dir(&parts[..at + 2].join("/")))
}

fn pids_in_cgroup(group: &Path, depth: usize) -> Vec<u32> {
    let own = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    let own = own.lines().filter_map(|line| line.parse().ok());
    let below =
        (depth > 0).then(|| fs::read_dir(group).ok()).flatten().into_iter().flatten().flatten();
    let below = below.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    own.chain(below.flat_map(|entry| pids_in_cgroup(&entry.path(), depth - 1)))
        .take(PROCESSES_MAX)
        .collect()
}

/// Reads a field of `/proc/PID/stat` by its number in proc_pid_stat(5). The process name may
/// contain spaces.
fn stat_field(pid: u32, field: usize) -> Option<u64> {
    let line = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    line.rsplit_once(") ")?.1.split(' ').nth(field - 3)?.parse().ok()
}

fn read_proc_status(pid: u32) -> String {
    fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default()
}

fn resident_kib(pid: u32) -> Option<u64> {
    parse_keyed_number(&read_proc_status(pid), "VmRSS:")
}

/// Parses the number on the line that begins with `key`.
fn parse_keyed_number(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}

/// Returns the MAC address from which a link-local address was derived (RFC 4291, appendix A).
fn mac_from_link_local(address: Ipv6Addr) -> Option<String> {
    let [.., a, b, c, 0xff, 0xfe, d, e, f] = address.octets() else { return None };
    Some([a ^ 2, b, c, d, e, f].map(|byte| format!("{byte:02x}")).join(":"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_cgroup_is_found_at_any_depth() {
        for (path, own) in [
            ("/system.slice/docker-ab.scope", Some("/system.slice/docker-ab.scope")),
            (
                "/machine.slice/systemd-nspawn@m.service/payload/init.scope",
                Some("/machine.slice/systemd-nspawn@m.service"),
            ),
            ("/lxc.payload.c/system.slice/docker-ab.scope", Some("/lxc.payload.c")),
            ("/lxc/101/ns/init.scope", Some("/lxc/101")),
            ("/system.slice/libvirtd.service", None),
        ] {
            assert_eq!(container_cgroup(path), own.map(cgroup_dir), "{path}");
        }
    }

    #[test]
    fn host_process_has_usage_but_no_own_network() {
        let usage = usage_of(std::process::id(), Kind::Vm);
        assert!(usage.cpu.is_some() && usage.memory_kib > Some(1000), "{usage:?}");
        assert_eq!(network_of(std::process::id()), Network::default());
        assert_eq!(
            mac_from_link_local("fe80::5054:ff:fe12:3456".parse().unwrap()).unwrap(),
            "52:54:00:12:34:56"
        );
    }
}
