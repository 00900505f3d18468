//! Finds the guests, ports and bridges of this host, without asking an engine.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use peerage_firewall::nft::{Bridge, Host};
use peerage_firewall::{LocalCard, LocalGuest, Policy, Switches, link_local_address};
use peerage_guest::vm::VmId;
use peerage_helper::vms::{CONTAINER_EXTENSION, RECORD_EXTENSION};
use peerage_vm::addresses::{TapPort, parse_mac, parse_tap_ports};
use peerage_vm::cloud_init::CloudInit;
use peerage_vm::container::{ContainerSpec, is_port_name, port_name};
use peerage_vm::domain::Domain;
use peerage_vm::spec::{NICS_MAX, Nic};
use peerage_vm::{Result, fail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::RUN_DIR;
use crate::error::{AtPath as _, optional, run};
use crate::libvirt::QEMU_RUNTIME_DIR;
use crate::state::StateDir;

/// After this time, libvirt's daemon has died during a start, and will not run the hook.
const START_MAX: Duration = Duration::from_secs(3600);

/// A device in the output of `ip -json -details address`.
#[derive(Deserialize)]
struct Device {
    ifindex: u32,
    ifname: String,
    /// The parent of a macvlan device.
    link: Option<String>,
    master: Option<String>,
    address: Option<String>,
    #[serde(default)]
    linkinfo: Value,
    #[serde(default)]
    addr_info: Vec<Value>,
}

impl Device {
    fn is(&self, kind: &str) -> bool {
        self.linkinfo["info_kind"] == kind
    }
}

fn ip<T: DeserializeOwned>(arguments: &[&str]) -> Result<Vec<T>> {
    serde_json::from_str(&run(&[&["ip", "-json"], arguments].concat())?).at("ip")
}

/// Observes the host. The caller has the lock, so the notes are complete.
pub(super) fn observe(state: &StateDir, policy: &Policy) -> Result<Host> {
    let devices: Vec<Device> = ip(&["-details", "address"])?;
    let mut host = Host { bridges: bridges(&devices), routers: routers()?, ..Host::default() };
    let mut taps = read_taps(&devices);
    for id in state.list(RECORD_EXTENSION)? {
        let taps = taps.remove(&id).unwrap_or_default();
        let (guest, nics) = match state.read_spec(&id) {
            Ok(Some(spec)) if !spec.template => {
                (describe_guest(&id, spec.firewall, spec.cloud_init.as_ref()), spec.nics)
            }
            Ok(_) => continue,
            Err(_) => (describe_damaged(&id, policy), Vec::new()),
        };
        host.guests.push(LocalGuest { cards: describe_nics(&nics, taps), ..guest });

        let age = fs::metadata(note_path(&id)).and_then(|metadata| metadata.modified());
        let is_recent = age.is_ok_and(|time| time.elapsed().unwrap_or_default() < START_MAX);
        if let Some(earlier) = read_note::<BTreeSet<u32>>(&id).filter(|_| is_recent) {
            host.earlier_taps =
                if host.starting.is_empty() { earlier } else { &host.earlier_taps & &earlier };
            host.starting.insert(id.to_string());
        }
    }
    for id in state.list(CONTAINER_EXTENSION)? {
        let mut guest = match read_container_spec(state, &id) {
            Ok(Some(spec)) if !spec.template => describe_container(&spec),
            Ok(_) => continue,
            Err(_) => describe_damaged(&id, policy),
        };
        if let Some(configured) = read_note::<LocalGuest>(&id) {
            guest = LocalGuest { cards: configured.cards, switches: configured.switches, ..guest };
        }
        host.guests.push(guest);
    }

    // Each host can have a private bridge of the same name, with the same addresses.
    let uplinks = devices.iter().filter(|port| !port.is("tun") && !is_port_name(&port.ifname));
    let connected = BTreeSet::from_iter(uplinks.filter_map(|port| port.master.as_ref()));
    let vnets = &policy.ownership.networks.vnets;
    for card in host.guests.iter_mut().flat_map(|guest| &mut guest.cards) {
        card.is_host_only |= !connected.contains(&card.bridge) && !vnets.contains_key(&card.bridge);
    }
    host.guests.sort_by(|a, b| a.uuid.cmp(&b.uuid));
    Ok(host)
}

pub(super) fn read_container_spec(state: &StateDir, id: &VmId) -> Result<Option<ContainerSpec>> {
    #[derive(Deserialize)]
    struct SpecField {
        spec: ContainerSpec,
    }
    Ok(state.read_json::<SpecField>(id, CONTAINER_EXTENSION)?.map(|record| record.spec))
}

/// Describes a guest whose record cannot be read. It keeps its rules, and stops no other guest.
fn describe_damaged(id: &VmId, policy: &Policy) -> LocalGuest {
    let switches = policy.guests.get(id.as_str()).map(|known| known.switches);
    describe_guest(id, switches.unwrap_or_default(), None)
}

/// Checks that [`observe`] will find each tap device of a VM that has just started.
pub(super) fn check_taps_are_known(id: &VmId, domain: &Domain) -> Result<()> {
    let known = read_taps(&ip(&["link"])?).remove(id).unwrap_or_default();
    let mut taps = domain.ports.iter().filter_map(|port| port.tap.as_ref());
    match taps.find(|tap| known.iter().all(|port| port.device != **tap)) {
        Some(tap) => fail!(Failed, "libvirt's status file lacks its port {tap}"),
        None => Ok(()),
    }
}

fn bridges(devices: &[Device]) -> BTreeMap<String, Bridge> {
    let mut bridges = BTreeMap::new();
    for device in devices.iter().filter(|device| device.is("bridge")) {
        let options = &device.linkinfo["info_data"];
        let calls_ip_hooks = options["nf_call_iptables"] == 1 && options["nf_call_ip6tables"] == 1;
        let mut bridge = Bridge { index: device.ifindex, calls_ip_hooks, ..Bridge::default() };
        let children = devices.iter().filter(|child| child.link.as_ref() == Some(&device.ifname));
        for own in children.chain([device]) {
            bridge.macs.extend(own.address.as_deref().and_then(parse_mac));
            bridge
                .addresses
                .extend(own.addr_info.iter().filter_map(|info| parse_ip(&info["local"])));
        }
        bridges.insert(device.ifname.clone(), bridge);
    }
    bridges
}

fn parse_ip(value: &Value) -> Option<IpAddr> {
    value.as_str()?.parse().ok()
}

/// Returns the default gateways, and the link-local addresses that stand for their MAC addresses.
fn routers() -> Result<Vec<IpAddr>> {
    let mut routes: Vec<Value> = ip(&["route", "show", "default"])?;
    // A host can be without IPv6.
    routes.extend(ip(&["-6", "route", "show", "default"]).unwrap_or_default());
    let mut routers = Vec::from_iter(routes.iter().filter_map(|route| parse_ip(&route["gateway"])));
    for neighbour in ip::<Value>(&["neighbour"])? {
        if parse_ip(&neighbour["dst"]).is_some_and(|address| routers.contains(&address)) {
            routers
                .extend(neighbour["lladdr"].as_str().and_then(parse_mac).map(link_local_address));
        }
    }
    Ok(routers)
}

/// Reads the tap devices of the running VMs from libvirt's status files.
fn read_taps(devices: &[Device]) -> BTreeMap<VmId, Vec<TapPort>> {
    let existing = BTreeSet::from_iter(devices.iter().map(|device| device.ifname.as_str()));
    let paths =
        fs::read_dir(QEMU_RUNTIME_DIR).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut taps = BTreeMap::new();
    for path in paths.filter(|path| path.extension().is_some_and(|extension| extension == "xml")) {
        if let Some((id, mut ports)) =
            fs::read_to_string(path).ok().and_then(|xml| parse_tap_ports(&xml))
        {
            ports.retain(|port| existing.contains(port.device.as_str()));
            taps.insert(id, ports);
        }
    }
    taps
}

fn describe_guest(id: &VmId, switches: Switches, settings: Option<&CloudInit>) -> LocalGuest {
    let mut guest = LocalGuest { uuid: id.to_string(), switches, ..LocalGuest::default() };
    if let Some(details) = settings.map(CloudInit::to_details) {
        let networks = details.addresses.iter().filter_map(|text| text.parse::<IpNet>().ok());
        guest.addresses = networks.map(|network| network.addr()).collect();
        guest.gateways = details.gateways;
    }
    guest
}

/// Describes the cards of a VM's spec, as they run, and those that it has yet to lose.
fn describe_nics(nics: &[Nic], mut taps: Vec<TapPort>) -> Vec<LocalCard> {
    let mut cards = Vec::new();
    for nic in nics {
        let mac = parse_mac(&nic.mac).unwrap_or_default();
        let tap = taps.extract_if(.., |tap| tap.mac == mac).next();
        let bridge = tap.as_ref().and_then(|tap| tap.bridge.clone()).unwrap_or(nic.network.clone());
        cards.push(LocalCard {
            index: nic.index,
            mac,
            network: if nic.is_libvirt_network { nic.network.clone() } else { bridge.clone() },
            is_host_only: nic.is_libvirt_network,
            tag: nic.tag,
            bridge,
            port: tap.map(|tap| tap.device),
        });
    }
    for (index, TapPort { device, bridge, mac }) in (NICS_MAX..=u8::MAX).zip(taps) {
        let bridge = bridge.unwrap_or_default();
        let network = bridge.clone();
        cards.push(LocalCard {
            index,
            mac,
            network,
            bridge,
            port: Some(device),
            ..LocalCard::default()
        });
    }
    cards
}

fn describe_container(spec: &ContainerSpec) -> LocalGuest {
    let cards = spec.cards.iter().map(|card| LocalCard {
        index: card.index,
        mac: parse_mac(&card.mac).unwrap_or_default(),
        network: card.network.clone(),
        is_host_only: false,
        tag: card.tag,
        bridge: card.network.clone(),
        port: Some(port_name(spec, card)),
    });
    LocalGuest {
        cards: cards.collect(),
        ..describe_guest(&spec.id, spec.firewall, Some(&spec.settings))
    }
}

fn note_path(id: &VmId) -> PathBuf {
    Path::new(RUN_DIR).join(format!("{id}.note"))
}

fn read_note<T: DeserializeOwned>(id: &VmId) -> Option<T> {
    serde_json::from_slice(&fs::read(note_path(id)).ok()?).ok()
}

fn write_note(id: &VmId, note: &impl Serialize) -> Result<()> {
    fs::write(note_path(id), serde_json::to_vec(note).at(id)?).at(RUN_DIR)
}

/// Notes that a VM starts, with the tap devices that cannot be its own.
pub(super) fn note_start(id: &VmId) -> Result<()> {
    let devices: Vec<Device> = ip(&["-details", "link"])?;
    let taps = devices.iter().filter(|device| device.is("tun"));
    write_note(id, &BTreeSet::from_iter(taps.map(|tap| tap.ifindex)))
}

/// Notes the cards that a container's engine has.
pub(super) fn note_container(spec: &ContainerSpec) -> Result<()> {
    write_note(&spec.id, &describe_container(spec))
}

pub(super) fn forget_note(id: &VmId) -> Result<()> {
    optional(fs::remove_file(note_path(id)).at(RUN_DIR)).map(drop)
}
