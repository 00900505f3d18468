//! Creates, changes and deletes devices, with their ports, addresses and routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use peerage_model::network::{Cidr, HOST_GROUP, Link, LinkKind, LinkName, Plan, VNET_GROUP};

use super::observe::{self, Device, Route};
use super::{Problems, report};
use crate::program::{run, run_with};

/// The metric of default routes, to which the device's index is added. The host's own routes have
/// lower ones, and take precedence.
const ROUTE_METRIC: u32 = 47_000;

/// The forwarding entry for broadcasts and unknown destinations.
const FLOOD_MAC: &str = "00:00:00:00:00:00";

const ETHERNET_MTU: u32 = 1500;
const VLAN_TAG_BYTES: u32 = 4;
const VXLAN_IPV4_BYTES: u32 = 50;
const VXLAN_IPV6_BYTES: u32 = 70;

pub(super) fn reconcile(
    plan: &Plan,
    previous: &Plan,
    problems: &mut Problems,
) -> Result<(), String> {
    let planned = BTreeMap::from_iter(plan.links.iter().map(|link| (link.name.as_str(), link)));
    let mut is_stale = false;
    let before = observe::devices()?;
    // Newest first, because deleting a device also deletes those that are built on it.
    for device in before.iter().rev().filter(|device| device.is_owned()) {
        let link = planned.get(device.ifname.as_str());
        if !link.is_some_and(|link| can_keep(device, link)) {
            is_stale = true;
            let deleted = run_with(&["ip", "link", "delete", "dev", &device.ifname], "", &[]);
            if let Some(link) = link {
                report(problems, &link.document, deleted.map(drop));
            }
        }
    }
    let devices = if is_stale { observe::devices()? } else { before };
    let devices = devices.into_iter().map(|device| (device.ifname.clone(), device)).collect();
    let mut host = Host { devices, routes: observe::default_routes()? };
    for old in &previous.links {
        host.release_former_ports(old, planned.get(old.name.as_str()).copied());
    }
    for link in &plan.links {
        if let Err(why) = host.reconcile_link(link) {
            // The addresses of a vnet's bridge come from its subnets.
            let subnets = link.subnets.iter().map(|subnet| &subnet.document);
            subnets.chain([&link.document]).for_each(|id| report(problems, id, Err(why.clone())));
        }
    }
    Ok(())
}

/// Returns whether a device can be changed to match `link`. A bridge is never recreated, because that
/// would disconnect its guests.
fn can_keep(device: &Device, link: &Link) -> bool {
    match link.kind {
        LinkKind::Bridge { .. } => device.kind() == "bridge",
        _ => device.ifalias == alias(link),
    }
}

/// Returns the alias that records with which parameters a device was set up.
fn alias(link: &Link) -> String {
    let parameters = match &link.kind {
        LinkKind::Bridge { vlans } => format!("bridge vlans {vlans:?}"),
        kind @ LinkKind::Bond { primary: Some(port), .. } => {
            format!("{} primary {port}", type_arguments(kind))
        }
        kind => type_arguments(kind),
    };
    format!("peerage: {parameters:.200}")
}

fn type_arguments(kind: &LinkKind) -> String {
    match kind {
        LinkKind::Bond { mode, hash_policy, .. } => {
            format!("type bond mode {mode} miimon 100 xmit_hash_policy {hash_policy}")
        }
        LinkKind::Vlan { parent, id, protocol, .. } => {
            format!("link {parent} type vlan protocol {protocol} id {id}")
        }
        LinkKind::Vxlan { vni, port, is_ipv6, .. } => {
            format!("type vxlan id {vni} dstport {port}{}", if *is_ipv6 { " local ::" } else { "" })
        }
        _ => "type bridge".to_owned(),
    }
}

fn set(name: &LinkName, arguments: &str) -> Result<(), String> {
    let done = run(&format!("ip link set dev {name} {arguments}"));
    done.map(drop).map_err(|why| format!("cannot set `{arguments}` on {name}: {why}"))
}

/// The host's state, kept up to date as devices change.
struct Host {
    devices: BTreeMap<String, Device>,
    routes: Vec<Route>,
}

impl Host {
    fn get(&self, name: &LinkName) -> Result<&Device, String> {
        self.devices.get(name.as_str()).ok_or_else(|| {
            format!("this node has no device {name}: create it, or leave this node out of `nodes`")
        })
    }

    fn refresh(&mut self, name: &LinkName) -> Result<(), String> {
        self.devices.insert(name.to_string(), observe::device(name)?);
        Ok(())
    }

    /// Releases the ports that peerage added and that are no longer wanted. Guests' ports stay.
    fn release_former_ports(&mut self, old: &Link, new: Option<&Link>) {
        let is_owned = self.get(&old.name).is_ok_and(Device::is_owned);
        for port in
            old.ports.iter().filter(|it| is_owned && new.is_none_or(|new| !new.ports.contains(it)))
        {
            if let Some(device) = self.devices.get_mut(port.as_str())
                && device.master.as_deref() == Some(old.name.as_str())
                && set(port, "nomaster").is_ok()
            {
                device.master = None;
            }
        }
    }

    fn reconcile_link(&mut self, link: &Link) -> Result<(), String> {
        let name = &link.name;
        match self.devices.get(name.as_str()) {
            Some(device) if device.is_owned() => {}
            Some(_) => {
                return Err(format!(
                    "this node has a device {name} that peerage did not create: choose another name, \
                     or remove it from the host's network configuration"
                ));
            }
            None => self.create(link)?,
        }
        if let LinkKind::Vlan { parent, id, .. } = &link.kind {
            // A bridge that filters VLANs passes only its own ones to the devices on top of it.
            if self.get(parent)?.filters_vlans() {
                run(&format!("bridge vlan add dev {parent} vid {id} self"))?;
            }
            if link.autostart && !self.get(parent)?.is_up() {
                set(parent, "up")?;
            }
        }
        let device = self.get(name)?.clone();
        let mac = link.mac.map(|mac| mac.map(|byte| format!("{byte:02x}")).join(":"));
        if let Some(mac) = mac.filter(|mac| *mac != device.address) {
            set(name, &format!("address {mac}"))?;
        }
        let is_new = device.ifalias != alias(link);
        if let LinkKind::Bridge { vlans } = &link.kind
            && vlans.is_some() != device.filters_vlans()
        {
            set(name, &format!("type bridge vlan_filtering {}", u8::from(vlans.is_some())))?;
        }
        // A bridge without its uplink still connects the local guests, so carry on after a failure.
        let mut outcome = Ok(());
        for port in &link.ports {
            outcome = outcome.and(self.enslave(port, link, is_new));
        }
        if let Some(mtu) =
            link.mtu.or_else(|| self.default_mtu(link)).filter(|it| *it != device.mtu)
        {
            outcome = outcome.and(set(name, &format!("mtu {mtu}")));
            self.refresh(name)?;
        }
        if is_new {
            run_with(&["ip", "link", "set", "dev", name.as_str(), "alias", &alias(link)], "", &[])?;
        }
        if link.autostart && !device.is_up() {
            set(name, "up")?;
        }
        if let LinkKind::Vxlan { peers, .. } = &link.kind {
            self.reconcile_peers(name, peers)?;
        }
        self.reconcile_addresses(link, &device)?;
        if link.autostart || device.is_up() {
            outcome = outcome.and(self.reconcile_routes(link, &device));
        }
        outcome
    }

    fn create(&mut self, link: &Link) -> Result<(), String> {
        let name = &link.name;
        if let LinkKind::Vlan { parent, .. } = &link.kind {
            self.get(parent)?;
        }
        let group = if link.is_of_vnet { VNET_GROUP } else { HOST_GROUP };
        let arguments = type_arguments(&link.kind);
        run(&format!("ip link add name {name} group {group} {arguments}"))
            .map_err(|why| format!("cannot create {name} ({arguments}): {why}"))?;
        self.refresh(name)
    }

    fn enslave(
        &mut self,
        port: &LinkName,
        master: &Link,
        has_new_vlans: bool,
    ) -> Result<(), String> {
        let (device, name) = (self.get(port)?.clone(), &master.name);
        let is_bond = matches!(master.kind, LinkKind::Bond { .. });
        let is_attached = match &device.master {
            Some(other) if other != name.as_str() => {
                return Err(format!("{port} is a port of {other}: release it there first"));
            }
            Some(_) if has_new_vlans && !is_bond => {
                // This clears the port's VLANs.
                set(port, "nomaster")?;
                false
            }
            Some(_) => true,
            None => self.check_unused(&device).map(|()| false)?,
        };
        if let Some(mtu) =
            master.mtu.filter(|mtu| !device.is_owned() && !is_bond && *mtu > device.mtu)
        {
            set(port, &format!("mtu {mtu}"))?;
        }
        if !is_attached {
            if is_bond {
                set(port, "down")?;
            }
            set(port, &format!("master {name}"))?;
            match &master.kind {
                LinkKind::Bridge { vlans: Some(vlans) } => {
                    for (first, last) in vlans.iter().map(|(first, last)| (*first.max(&2), *last)) {
                        match first.cmp(&last) {
                            std::cmp::Ordering::Less => {
                                run(&format!("bridge vlan add dev {port} vid {first}-{last}"))?
                            }
                            std::cmp::Ordering::Equal => {
                                run(&format!("bridge vlan add dev {port} vid {first}"))?
                            }
                            std::cmp::Ordering::Greater => continue,
                        };
                    }
                }
                LinkKind::Bond { primary: Some(primary), .. } if primary == port => {
                    set(name, &format!("type bond primary {port}"))?;
                }
                _ => {}
            }
            self.refresh(port)?;
        }
        match master.autostart && !self.get(port)?.is_up() {
            true => set(port, "up"),
            false => Ok(()),
        }
    }

    /// Refuses a device through which the host communicates, directly or through a VLAN on it. A port
    /// cannot use its addresses.
    fn check_unused(&self, port: &Device) -> Result<(), String> {
        let is_upper = |it: &&Device| {
            it.link.as_ref() == Some(&port.ifname) && it.kind() != "veth" && !it.is_owned()
        };
        for device in self.devices.values().filter(is_upper).chain([port]) {
            let reason = if self.routes.iter().any(|route| route.dev == device.ifname) {
                "carries this host's default route".to_owned()
            } else if let Some((address, _)) = device.configured_addresses().next() {
                format!("has the address {address}, which may be its cluster link")
            } else if let Some(master) = &device.master {
                format!("is a port of {master}")
            } else {
                continue;
            };
            let (port, device) = (&port.ifname, &device.ifname);
            return Err(format!(
                "{port} is not made a port, because {device} {reason}: use another interface, or \
                 remove that from the host's network configuration"
            ));
        }
        Ok(())
    }

    fn default_mtu(&self, link: &Link) -> Option<u32> {
        match &link.kind {
            LinkKind::Vxlan { peers, port, is_ipv6, .. } => {
                let paths =
                    self.remote(peers).into_iter().filter_map(|it| observe::path_mtu(it, *port));
                let overhead = if *is_ipv6 { VXLAN_IPV6_BYTES } else { VXLAN_IPV4_BYTES };
                Some(paths.min().unwrap_or(ETHERNET_MTU).saturating_sub(overhead))
            }
            LinkKind::Vlan { parent, is_nested, .. } => Some(
                self.get(parent).ok()?.mtu.saturating_sub(u32::from(*is_nested) * VLAN_TAG_BYTES),
            ),
            LinkKind::Bridge { .. } => {
                link.ports.iter().filter_map(|it| Some(self.get(it).ok()?.mtu)).min()
            }
            _ => None,
        }
    }

    /// Returns the peers that are not this host.
    fn remote(&self, peers: &[IpAddr]) -> BTreeSet<IpAddr> {
        let own = self.devices.values().flat_map(Device::configured_addresses).map(|(ip, _)| ip);
        &BTreeSet::from_iter(peers.iter().copied()) - &own.collect()
    }

    fn reconcile_peers(&self, name: &LinkName, peers: &[IpAddr]) -> Result<(), String> {
        let peers = self.remote(peers);
        let (mut missing, mut commands) = (peers.clone(), String::new());
        for (mac, dst) in observe::fdb(name)?.into_iter().filter_map(|it| Some((it.mac, it.dst?))) {
            if !peers.contains(&dst) {
                // This includes learned entries, which would keep pointing to a former address.
                commands += &format!("fdb delete {mac} dev {name} dst {dst}\n");
            } else if mac == FLOOD_MAC {
                missing.remove(&dst);
            }
        }
        commands.extend(
            missing.iter().map(|it| format!("fdb append {FLOOD_MAC} dev {name} dst {it}\n")),
        );
        if !commands.is_empty() {
            run_with(&["bridge", "-force", "-batch", "-"], &commands, &[])?;
        }
        Ok(())
    }

    fn reconcile_addresses(&self, link: &Link, device: &Device) -> Result<(), String> {
        let name = &link.name;
        let wanted =
            BTreeSet::from_iter(link.addresses.iter().map(|it| (it.address(), it.prefix_len())));
        let fixed = device.configured_addresses().filter(|(_, address)| !address.dynamic);
        let present = BTreeSet::from_iter(fixed.map(|(ip, address)| (ip, address.prefixlen)));
        for (ip, prefix) in present.difference(&wanted) {
            run(&format!("ip address delete {ip}/{prefix} dev {name}"))?;
        }
        for (ip, prefix) in wanted.difference(&present) {
            link.addresses
                .iter()
                .filter(|it| it.address() == *ip)
                .try_for_each(|it| self.check_no_overlap(it))?;
            // An anycast gateway would fail duplicate address detection.
            let flags = if ip.is_ipv6() && link.is_of_vnet { "nodad" } else { "" };
            run(&format!("ip address replace {ip}/{prefix} dev {name} {flags}"))?;
        }
        Ok(())
    }

    /// Refuses a network that would take over addresses which the host reaches through its own devices.
    fn check_no_overlap(&self, cidr: &Cidr) -> Result<(), String> {
        let foreign = self.devices.values().filter(|device| !device.is_owned());
        for device in foreign {
            let addresses = device.configured_addresses().map(|(ip, it)| (ip, it.prefixlen));
            let routes = self.routes.iter().filter(|route| route.dev == device.ifname);
            let gateways = routes
                .filter_map(|it| it.gateway)
                .map(|ip| (ip, if ip.is_ipv6() { 128 } else { 32 }));
            if let Some((ip, prefix)) =
                addresses.chain(gateways).find(|(ip, prefix)| cidr.overlaps(*ip, *prefix))
            {
                let name = &device.ifname;
                return Err(format!(
                    "{cidr} overlaps {ip}/{prefix} on this host's {name}: choose another network"
                ));
            }
        }
        Ok(())
    }

    fn reconcile_routes(&self, link: &Link, device: &Device) -> Result<(), String> {
        let (name, metric) = (&link.name, ROUTE_METRIC + device.ifindex);
        let own = self.routes.iter().filter(|it| it.dev == name.as_str() && it.metric == metric);
        for gateway in
            own.filter_map(|route| route.gateway).filter(|it| !link.gateways.contains(it))
        {
            // It may have gone with its address.
            let _ =
                run(&format!("ip route delete default via {gateway} dev {name} metric {metric}"));
        }
        for gateway in &link.gateways {
            run(&format!(
                "ip route replace default via {gateway} dev {name} metric {metric} proto static"
            ))?;
        }
        Ok(())
    }
}
