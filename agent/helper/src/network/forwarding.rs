//! Turns on the forwarding that gateways need, without making the host a router for its own networks.
//!
//! Linux forwards a packet if forwarding is on for the interface on which it arrives. So it is turned
//! on for each interface, behind a rule that drops what would pass between two of the host's own.
//! `ip_forward` stays off: Docker sets its `DROP` policy only if it finds that off, and whoever turns
//! it on wants a router, so peerage then removes its rule.

use std::collections::BTreeSet;
use std::fs;

use peerage_network::{Plan, guard_table};

use super::error::NetworkError;
use super::firewall::load_table;
use super::observe::{self, Device};
use super::pass::{NO_DOCUMENT, Pass};

const IPV4_FORWARDING: &str = "ipv4/ip_forward";
const IPV6_FORWARDING: &str = "ipv6/conf/all/forwarding";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

fn is_on(key: &str) -> bool {
    observe::sysctl(key).is_some_and(|value| value != "0")
}

fn key_of(interface: &str) -> String {
    format!("ipv4/conf/{interface}/forwarding")
}

pub(super) fn reconcile(plan: &Plan, pass: &mut Pass<'_>) {
    let mut documents = Vec::new();
    for (link, subnet) in
        plan.links.iter().flat_map(|link| link.subnets.iter().map(move |subnet| (link, subnet)))
    {
        let id = subnet.document.as_str();
        let outcome = match subnet.gateway.address().is_ipv6() {
            // Turning it on would make the host ignore router advertisements, and lose its own route.
            true if subnet.snat && !is_on(IPV6_FORWARDING) => {
                let remedy = "IPv6 forwarding is off on this host: set \
                              net.ipv6.conf.all.forwarding=1, and accept_ra=2 on its uplink";
                Err(NetworkError::Conflict(remedy.to_owned()))
            }
            true => Ok(()),
            false if link.is_guest_only => {
                documents.push(id);
                pass.set_sysctl(id, &key_of(link.name.as_str()), "1")
            }
            false => pass.set_sysctl(id, IPV4_FORWARDING, "1"),
        };
        pass.report(id, outcome);
    }
    let outcome = reconcile_interfaces(plan, &documents, pass);
    pass.report_all(documents, &outcome);
}

/// Turns forwarding on for the host's own interfaces if the subnets `documents` need it, or else off.
fn reconcile_interfaces(
    plan: &Plan,
    documents: &[&str],
    pass: &mut Pass<'_>,
) -> Result<(), NetworkError> {
    let boot_id = fs::read_to_string(BOOT_ID).unwrap_or_default();
    let is_same_boot = pass.state.boot_id == boot_id;
    let is_router = is_on(IPV4_FORWARDING);
    let recorded = pass.state.forwarding.clone();

    // `routed` has the indexes of all interfaces with IPv4 routes. `ours`, `names` and `bridges` have
    // those among them whose forwarding is peerage's doing.
    let mut routed = Vec::new();
    let mut ours = Vec::new();
    let mut bridges = Vec::new();
    let mut names = BTreeSet::new();
    for (name, device) in pass.host.devices.iter().filter(|(_, device)| !is_exempt(device, plan)) {
        // At boot, an uplink is recorded before it has an address.
        let is_recorded = recorded.contains(name);
        if !is_recorded && !pass.host.routes_on(name).any(|route| route.network.address().is_ipv4())
        {
            continue;
        }
        routed.push(device.ifindex);
        if is_router {
            continue;
        }
        let is_off = !is_on(&key_of(name));
        let was_turned_on_by_us = is_same_boot && is_recorded;
        if is_off || was_turned_on_by_us {
            ours.push(device.ifindex);
            names.insert(name.clone());
            if device.kind() == "bridge" {
                bridges.push(device.ifindex);
            }
        }
    }
    let guard = guard_table(documents, &ours, &bridges, &routed);

    let Some(document) = documents.first() else {
        // No subnet needs forwarding: turn it off, and then remove the guard.
        for name in names.intersection(&recorded) {
            pass.set_sysctl(NO_DOCUMENT, &key_of(name), "0")?;
        }
        pass.state.forwarding.clear();
        let _ = load_table(&guard, pass);
        return Ok(());
    };
    // Forwarding is never turned on without its guard.
    if load_table(&guard, pass).is_err() {
        return Ok(());
    }

    // The state comes first, because only it shows that peerage has turned forwarding on.
    pass.state.forwarding = names.clone();
    pass.state.boot_id = boot_id;
    pass.save_state()?;
    names.iter().try_for_each(|name| pass.set_sysctl(document, &key_of(name), "1"))
}

/// Returns whether a device is the loopback, or only for guests.
fn is_exempt(device: &Device, plan: &Plan) -> bool {
    device.is_of_vnet()
        || device.has_flag("LOOPBACK")
        || plan.links.iter().any(|link| link.is_guest_only && link.name.as_str() == device.ifname)
}
