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

/// The numbers of the fields of `/proc/PID/stat`, from proc_pid_stat(5).
const STAT_PPID: usize = 4;
const STAT_UTIME: usize = 14;
const STAT_STIME: usize = 15;
const STAT_STARTTIME: usize = 22;

/// Name prefixes of container cgroups.
const CGROUP_PREFIXES: [&str; 5] =
    ["docker-", "libpod-", "lxc.payload", "machine-", "systemd-nspawn@"];

/// Maximum depth to which a container's nested cgroups are read.
const DEPTH_MAX: usize = 3;
/// Maximum number of processes whose memory is added up for a container.
const PROCESSES_MAX: usize = 256;
/// Maximum number of processes among which to look for a container's init.
const INIT_CANDIDATES_MAX: usize = 16;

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
    if kind == Kind::Container
        && let Some(path) = cgroup_path(pid)
        && let Some(group) = container_cgroup(&path)
    {
        let cpu = parse_keyed_number(&read_text(group.join("cpu.stat")), "usage_usec ");
        return Usage {
            cpu: cpu.map(Duration::from_micros),
            memory_kib: Some(cgroup_memory_kib(&group)),
        };
    }
    Usage { cpu: cpu_time(pid), memory_kib: resident_kib(pid) }
}

fn cpu_time(pid: u32) -> Option<Duration> {
    let ticks = stat_field(pid, STAT_UTIME)? + stat_field(pid, STAT_STIME)?;
    Some(TICK.mul_f64(ticks as f64))
}

fn resident_kib(pid: u32) -> Option<u64> {
    parse_keyed_number(&read_proc_status(pid), "VmRSS:")
}

fn cgroup_memory_kib(group: &Path) -> u64 {
    let Ok(bytes) = read_text(group.join("memory.current")).trim().parse::<u64>() else {
        // The cgroup has no memory controller.
        return pids_in_cgroup(group, DEPTH_MAX).into_iter().filter_map(resident_kib).sum();
    };
    // Exclude reclaimable page cache, as `docker stats` does.
    let cached = parse_keyed_number(&read_text(group.join("memory.stat")), "inactive_file ");
    bytes.saturating_sub(cached.unwrap_or(0)) / 1024
}

/// Returns the addresses in a process's network namespace. A container that shares the host's
/// network has none of its own.
pub fn network_of(pid: u32) -> Network {
    let of_guest = local_addresses(&pid.to_string());
    let of_host = local_addresses("self");

    let mut network = Network::default();
    for address in of_guest.into_iter().filter(|address| !of_host.contains(address)) {
        match address {
            IpAddr::V6(address) if address.is_unicast_link_local() => {
                network.macs.extend(mac_from_link_local(address))
            }
            address => network.addresses.push(address),
        }
    }
    network
}

/// Returns the addresses in the network namespace of `/proc/{process}`, except loopback.
fn local_addresses(process: &str) -> Vec<IpAddr> {
    let mut addresses = Vec::new();

    // The routing trie has each IPv4 address on one line, and the type of its route on the next.
    let trie = read_text(format!("/proc/{process}/net/fib_trie"));
    for (leaf, route) in trie.lines().zip(trie.lines().skip(1)) {
        if route.trim() == "/32 host LOCAL"
            && let Some(address) = leaf.trim().strip_prefix("|-- ")
        {
            addresses.extend(address.parse::<IpAddr>());
        }
    }

    // Each line starts with an IPv6 address in 32 hexadecimal digits.
    for line in read_text(format!("/proc/{process}/net/if_inet6")).lines() {
        if let Some(digits) = line.get(..32)
            && let Ok(bits) = u128::from_str_radix(digits, 16)
        {
            addresses.push(Ipv6Addr::from(bits).into());
        }
    }

    addresses.retain(|address| !address.is_loopback());
    addresses
}

/// The host's ARP table: IPv4 addresses by MAC address. Used to find the addresses of VMs.
#[derive(Debug, Default)]
pub struct Neighbours(BTreeMap<String, Vec<IpAddr>>);

impl Neighbours {
    /// Reads the host's ARP table.
    pub fn read() -> Self {
        let mut table = Self::default();
        for line in read_text("/proc/net/arp").lines() {
            if let [address, _, _, hardware, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
                && let (Ok(address), Some(mac)) = (address.parse(), mac(hardware))
            {
                table.0.entry(mac).or_default().push(address);
            }
        }
        table
    }

    /// Returns the IP addresses of these MAC addresses.
    pub fn addresses_of(&self, macs: &[String]) -> Vec<IpAddr> {
        macs.iter().filter_map(|mac| self.0.get(mac)).flatten().copied().collect()
    }
}

/// Returns the host's MAC addresses, excluding interfaces created for guests.
pub fn own_macs() -> Vec<String> {
    let mut macs = Vec::new();
    for interface in nix::ifaddrs::getifaddrs().into_iter().flatten() {
        let name = &interface.interface_name;
        if !GUEST_INTERFACE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            && let Some(address) = interface.address
            && let Some(link) = address.as_link_addr()
        {
            macs.extend(mac(&link.to_string()));
        }
    }
    macs.sort();
    macs.dedup();
    macs
}

/// Counts an engine's running containers by their cgroups. Returns `None` if that is not possible
/// for this engine.
pub fn count_running_by_cgroups(source: Source) -> Option<u32> {
    match (source.engine, source.user) {
        (Engine::Docker, _) => {
            let by_systemd = count_containers("/system.slice", "docker-", ".scope");
            let by_cgroupfs = count_containers("/docker", "", "");
            Some(by_systemd + by_cgroupfs)
        }
        (Engine::Podman, None) => Some(count_containers("/machine.slice", "libpod-", ".scope")),
        (Engine::Podman, Some(user)) => {
            let slice = format!("/user.slice/user-{user}.slice/user@{user}.service/user.slice");
            Some(count_containers(&slice, "libpod-", ".scope"))
        }
        // The engine does not answer until the last container with a start at boot runs. Its other
        // instances look like those of LXC, so a count of zero means unknown.
        (Engine::Incus, _) => {
            let prefix = format!("lxc.payload.{PROJECT}_");
            let count = child_cgroups("").filter(|name| name.starts_with(&prefix)).count();
            (count > 0).then_some(count as u32)
        }
        _ => None,
    }
}

/// Counts the cgroups in `parent` whose name is a container ID between `prefix` and `suffix`.
fn count_containers(parent: &str, prefix: &str, suffix: &str) -> u32 {
    let containers = child_cgroups(parent).filter(|name| {
        let id = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
        id.is_some_and(|id| id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
    });
    containers.count() as u32
}

/// Returns the names of the entries in the cgroup with this path.
fn child_cgroups(path: &str) -> impl Iterator<Item = String> {
    let entries = sorted_entries(&cgroup_dir(path)).into_iter();
    entries.filter_map(|entry| Some(entry.file_name()?.to_string_lossy().into_owned()))
}

pub(super) fn process_exists(pid: u32) -> bool {
    pid != 0 && Path::new(&format!("/proc/{pid}")).exists()
}

pub(super) fn parent_pid(pid: u32) -> Option<u32> {
    stat_field(pid, STAT_PPID)?.try_into().ok()
}

/// Returns the start time of a process, in Unix milliseconds.
pub(super) fn start_time_ms(pid: u32) -> Option<u64> {
    // Cached, because the kernel recomputes the boot time when the clock is set, which would shift
    // every start time.
    static BOOT_S: OnceLock<Option<u64>> = OnceLock::new();
    let boot_s = *BOOT_S.get_or_init(|| parse_keyed_number(&read_text("/proc/stat"), "btime "));
    Some(boot_s? * 1000 + stat_field(pid, STAT_STARTTIME)? * TICK.as_millis() as u64)
}

/// Returns whether a process is stopped by a signal.
pub(super) fn is_stopped(pid: u32) -> bool {
    read_proc_status(pid).contains("\nState:\tT")
}

/// Returns whether a process is in a nested PID namespace: `NSpid:` then lists more than one pid.
pub(super) fn is_in_container(pid: u32) -> bool {
    read_proc_status(pid)
        .lines()
        .any(|line| line.starts_with("NSpid:") && line.split_whitespace().count() > 2)
}

/// Returns the path of a process in the unified cgroup hierarchy.
pub(super) fn cgroup_path(pid: u32) -> Option<String> {
    let cgroups = read_text(format!("/proc/{pid}/cgroup"));
    cgroups.lines().find_map(|line| line.strip_prefix("0::")).map(str::to_owned)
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
    read_text(group.join("cgroup.events")).contains("frozen 1")
}

/// Returns the init process of the container in this cgroup. systemd moves itself into
/// `init.scope`.
pub(super) fn init_pid(group: &Path) -> Option<u32> {
    ["init.scope", "ns/init.scope", "", "ns"]
        .iter()
        .find_map(|child| oldest_pid(&group.join(child)))
}

fn oldest_pid(group: &Path) -> Option<u32> {
    let candidates = pids_in_cgroup(group, 0).into_iter().take(INIT_CANDIDATES_MAX);
    candidates.min_by_key(|&pid| (stat_field(pid, STAT_STARTTIME).unwrap_or(u64::MAX), pid))
}

/// Returns a container's top-level cgroup, given the cgroup path of one of its processes.
fn container_cgroup(path: &str) -> Option<PathBuf> {
    let names: Vec<&str> = path.split('/').collect();
    let depth = (1..names.len()).find(|&depth| {
        ["docker", "lxc"].contains(&names[depth - 1])
            || CGROUP_PREFIXES.iter().any(|prefix| names[depth].starts_with(prefix))
    })?;
    Some(cgroup_dir(&names[..=depth].join("/")))
}

/// Returns the processes in a cgroup and in `depth` levels below it, up to [`PROCESSES_MAX`].
fn pids_in_cgroup(group: &Path, depth: usize) -> Vec<u32> {
    let own = read_text(group.join("cgroup.procs"));
    let mut pids: Vec<u32> = own.lines().filter_map(|line| line.parse().ok()).collect();
    if depth > 0
        && let Ok(entries) = fs::read_dir(group)
    {
        for entry in entries.flatten() {
            if pids.len() >= PROCESSES_MAX {
                break;
            }
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pids.extend(pids_in_cgroup(&entry.path(), depth - 1));
            }
        }
    }
    pids.truncate(PROCESSES_MAX);
    pids
}

/// Reads a field of `/proc/PID/stat` by its number.
fn stat_field(pid: u32, field: usize) -> Option<u64> {
    let line = read_text(format!("/proc/{pid}/stat"));
    // Field 2 is the name of the process, in parentheses. It may contain spaces.
    let (_, from_third) = line.rsplit_once(") ")?;
    from_third.split(' ').nth(field - 3)?.parse().ok()
}

fn read_proc_status(pid: u32) -> String {
    read_text(format!("/proc/{pid}/status"))
}

/// Reads a file, or returns no text if that fails: a process or a cgroup can vanish at any time.
fn read_text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Parses the number on the line that begins with `key`.
fn parse_keyed_number(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}

/// Returns the MAC address from which a link-local address was derived (RFC 4291, appendix A).
fn mac_from_link_local(address: Ipv6Addr) -> Option<String> {
    let [.., a, b, c, 0xff, 0xfe, d, e, f] = address.octets() else { return None };
    const UNIVERSAL_LOCAL_BIT: u8 = 2;
    Some([a ^ UNIVERSAL_LOCAL_BIT, b, c, d, e, f].map(|byte| format!("{byte:02x}")).join(":"))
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
