//! The address observer: a process that listens on the tap devices of the managed VMs, and reports
//! their IP addresses to the agent. The logic is in [`peerage_vm::addresses`].
//!
//! The sockets stay here, because they could send any frame on any device. The agent names only
//! VMs. The observer writes no file, and does not call libvirt, so a daemon that hangs does not
//! affect it. It ends when the agent disconnects, or when the allowlist no longer permits VMs.

mod tap;

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};
use std::{fs, thread};

use ipnet::{IpNet, Ipv4Net};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::LinkAddr;
use peerage_guest::vm::addresses::{AddressReport, LINE_BYTES_MAX, ObservedVm, WatchList};
use peerage_guest::vm::{CloudInitDetails, VmId, VmRequest};
use peerage_helper::vms::{read_policy, state_dir};
use peerage_vm::addresses::{AddressTracker, TapPort, parse_tap_ports};
use tracing::warn;

use self::tap::Tap;
use crate::log;
use crate::state::StateDir;
use crate::system::{HostSystem as _, LocalSystem};

/// The interval at which frames are read and probes are sent.
const TICK: Duration = Duration::from_secs(1);

/// The bounds of the interval between scans for tap devices. It doubles from the agent's last
/// message on, because the record of a VM that arrives can be written after the VM is listed.
const SCAN_INTERVAL_MIN: Duration = Duration::from_secs(2);
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// A managed VM that has a process.
struct Vm {
    cloud_init: Option<CloudInitDetails>,
    /// Its cards, each with the index of its tap device.
    taps: Vec<(usize, Tap)>,
}

struct Observer {
    state: StateDir,
    watched: WatchList,
    vms: BTreeMap<VmId, Vm>,
}

/// Observes addresses for the agent whose socket is standard output. Standard input has the path of
/// the allowlist.
///
/// # Errors
/// The helper has not started this process, or the host's devices cannot be listed.
pub fn observer_main() -> io::Result<()> {
    log::begin(io::stderr);
    let allowlist_path: PathBuf = serde_json::from_reader(io::stdin().lock())?;
    let mut agent = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    let watch_lists = read_watch_lists(agent.try_clone()?);
    let state = StateDir(state_dir(&allowlist_path));
    let mut observer = Observer { state, watched: WatchList::new(), vms: BTreeMap::new() };

    // All times here, such as `now` and `scan_at`, are durations since `start`.
    let start = Instant::now();
    let mut scan_at = SCAN_INTERVAL_MIN;
    let mut scan_interval = SCAN_INTERVAL_MIN;
    let mut reported = AddressReport::new();
    loop {
        match watch_lists.recv_timeout(TICK) {
            Ok(list) => {
                observer.watched = list;
                scan_at = Duration::ZERO;
                scan_interval = SCAN_INTERVAL_MIN;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }

        let now = start.elapsed();
        if now >= scan_at {
            if read_policy(&allowlist_path, &VmRequest::DescribeHost).is_err() {
                return Ok(());
            }
            observer.scan(now)?;
            scan_at = now + scan_interval;
            scan_interval = (scan_interval * 2).min(SCAN_INTERVAL_MAX);
        }

        let report = observer.exchange_frames(now);
        if report != reported {
            let line = serde_json::to_string(&report)? + "\n";
            if agent.write_all(line.as_bytes()).is_err() {
                return Ok(());
            }
            reported = report;
        }
    }
}

/// Passes on the agent's messages, until it disconnects or sends anything else.
fn read_watch_lists(agent: UnixStream) -> Receiver<WatchList> {
    let (sender, receiver) = sync_channel(1);
    thread::spawn(move || -> Option<()> {
        let mut reader = BufReader::new(agent);
        loop {
            let mut line = Vec::new();
            reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).ok()?;
            sender.send(serde_json::from_slice(&line).ok()?).ok()?;
        }
    });
    receiver
}

impl Observer {
    /// Opens the tap devices that are new, and closes those that are gone.
    fn scan(&mut self, now: Duration) -> io::Result<()> {
        let interfaces: Vec<InterfaceAddress> = getifaddrs()?.collect();
        let mut previous = std::mem::take(&mut self.vms);
        for (id, ports) in running_domains() {
            let Some(watched) = self.watched.get(&id) else { continue };
            // The health check reports a record that cannot be read.
            let Ok(Some(record)) = self.state.read(&id) else { continue };
            let Some(spec) = record.specs().next() else { continue };

            let mut vm = Vm { cloud_init: spec.to_details().cloud_init, taps: Vec::new() };
            let mut old_taps: BTreeMap<usize, Tap> =
                previous.remove(&id).into_iter().flat_map(|old| old.taps).collect();
            let has_ports = !ports.is_empty();
            for port in ports {
                let Some(device) = find_device(&interfaces, &port.device) else { continue };
                let already_open = old_taps.remove(&device.ifindex());
                let tap = already_open.or_else(|| open_tap(&port, device, &watched.hints, now));
                let Some(mut tap) = tap else { continue };
                tap.tracker.set_search_space(vm.fixed_addresses(), subnets(&interfaces, &port));
                vm.taps.push((device.ifindex(), tap));
            }
            // For a VM that is left out, the agent falls back on the host's ARP table.
            if !has_ports || !vm.taps.is_empty() {
                self.vms.insert(id, vm);
            }
        }
        Ok(())
    }

    /// Reads and sends the frames of all cards, and returns what is known then.
    fn exchange_frames(&mut self, now: Duration) -> AddressReport {
        let mut report = AddressReport::new();
        for (id, vm) in &mut self.vms {
            let is_running = self.watched.get(id).is_some_and(|watched| watched.is_running);
            let mut addresses = Vec::new();
            for (_, tap) in &mut vm.taps {
                tap.receive(now);
                if is_running {
                    tap.send_probes(now);
                }
                // Linux answers on each card for the addresses of all its cards.
                for address in tap.tracker.addresses() {
                    if !addresses.contains(&address) {
                        addresses.push(address);
                    }
                }
            }
            let has_cloud_init = vm.cloud_init.is_some();
            let user = vm.cloud_init.as_ref().and_then(|settings| settings.user.clone());
            report.insert(id.clone(), ObservedVm { addresses, has_cloud_init, user });
        }
        report
    }
}

impl Vm {
    fn fixed_addresses(&self) -> Vec<IpAddr> {
        let texts = self.cloud_init.iter().flat_map(|settings| &settings.addresses);
        texts.filter_map(|text| text.parse::<IpNet>().ok()).map(|net| net.addr()).collect()
    }
}

/// Reads libvirt's status files. A file that is missing belongs to a domain that has just ended.
fn running_domains() -> Vec<(VmId, Vec<TapPort>)> {
    let directory = format!("{}/qemu", LocalSystem.runtime_dir());
    let mut domains = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.extension().is_some_and(|extension| extension == "xml")
            && let Ok(xml) = fs::read_to_string(path)
        {
            domains.extend(parse_tap_ports(&xml));
        }
    }
    domains
}

fn open_tap(port: &TapPort, device: &LinkAddr, hints: &[IpAddr], now: Duration) -> Option<Tap> {
    let tracker = AddressTracker::new(port.mac, device.addr()?, hints, now);
    Tap::open(device, port.mac, tracker)
        .inspect_err(|error| warn!(device = port.device, %error, "cannot observe addresses"))
        .ok()
}

fn find_device<'i>(interfaces: &'i [InterfaceAddress], name: &str) -> Option<&'i LinkAddr> {
    let mut named = interfaces.iter().filter(|interface| interface.interface_name == name);
    named.find_map(|interface| interface.address.as_ref()?.as_link_addr())
}

/// Returns the host's IPv4 addresses on the bridge of a port.
fn subnets(interfaces: &[InterfaceAddress], port: &TapPort) -> Vec<Ipv4Net> {
    let on_bridge = interfaces
        .iter()
        .filter(|interface| port.bridge.as_ref() == Some(&interface.interface_name));
    on_bridge.filter_map(to_subnet).collect()
}

fn to_subnet(interface: &InterfaceAddress) -> Option<Ipv4Net> {
    let address = interface.address.as_ref()?.as_sockaddr_in()?.ip();
    let netmask = interface.netmask.as_ref()?.as_sockaddr_in()?.ip();
    Ipv4Net::with_netmask(address, netmask).ok()
}
