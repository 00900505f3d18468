//! Adds and releases the ports of bridges and bonds.

use peerage_network::{Link, LinkKind, LinkName, Plan};

use super::error::NetworkError;
use super::observe::{self, Device};
use super::pass::{Mode, NO_DOCUMENT, Pass};

/// Releases the ports that peerage added and that are no longer wanted. Guests' ports stay.
pub(super) fn release_stale(plan: &Plan, pass: &mut Pass<'_>) {
    for entry @ (master, port) in &pass.state.ports.clone() {
        let link = plan.links.iter().find(|link| link.name == *master);
        if link.is_some_and(|link| link.ports.contains(port)) || pass.kept.contains(master.as_str())
        {
            continue;
        }
        let current_master = pass.host.get(port).ok().and_then(|device| device.master.as_deref());
        let is_attached =
            pass.host.owned(master).is_some() && current_master == Some(master.as_str());
        let document = link.map_or(NO_DOCUMENT, |link| &link.document);
        if is_attached && pass.set(document, port, "nomaster").is_err() {
            continue;
        }

        pass.state.ports.remove(entry);
        if pass.state.were_up.remove(port) && pass.mode == Mode::Change {
            let _ = pass.set(document, port, "up");
        }
        if is_attached && let Some(device) = pass.host.devices.get_mut(port.as_str()) {
            device.master = None;
        }
    }
}

/// Makes a device a port of the bridge or bond `master`, with its MTU and VLANs.
pub(super) fn enslave(
    port: &LinkName,
    master: &Link,
    has_new_vlans: bool,
    pass: &mut Pass<'_>,
) -> Result<(), NetworkError> {
    if pass.would_create(port) {
        return Ok(());
    }
    let device = pass.host.get(port)?.clone();
    let Link { name, document, .. } = master;
    if master.is_of_vnet && !device.is_owned() {
        return Err(NetworkError::Conflict(format!(
            "this node already has a device {port} that peerage did not create: remove it"
        )));
    }
    let is_bond = matches!(master.kind, LinkKind::Bond { .. });
    let is_attached = match &device.master {
        Some(other) if other != name.as_str() => {
            return Err(NetworkError::Conflict(format!(
                "{port} is already a port of {other}: release it there first"
            )));
        }
        Some(_) if has_new_vlans && !is_bond => {
            // This clears the port's VLANs.
            pass.set(document, port, "nomaster")?;
            false
        }
        attached => attached.is_some(),
    };

    pass.state.ports.insert((name.clone(), port.clone()));
    if let Some(mtu) = master.mtu
        && mtu > device.mtu
        && !device.is_owned()
        && !is_bond
    {
        pass.set(document, port, &format!("mtu {mtu}"))?;
    }
    // Two tunnels on one bridge would form a loop until they are isolated from each other.
    let waits_for_isolation = !is_attached && master.standby_port.is_some();
    if waits_for_isolation {
        pass.set(document, port, "down")?;
    }
    if !is_attached {
        attach(port, &device, master, pass)?;
    }
    if master.is_of_vnet && device.kind() == "vxlan" {
        set_tunnel_role(port, master, pass)?;
    }
    if waits_for_isolation {
        pass.set(document, port, "up")?;
    }

    let is_attached_now = is_attached || pass.mode == Mode::Change;
    if let LinkKind::Bridge { vlans: Some(vlans) } = &master.kind
        && is_attached_now
    {
        // VLAN 1 is the default one, which the port carries untagged.
        let tagged = vlans.iter().map(|(first, last)| (u64::from(*first).max(2), u64::from(*last)));
        add_vlans(document, port, &Vec::from_iter(tagged), "", pass)?;
    }
    // A tunnel is brought up with its own device, which explains a failure.
    if master.autostart && !master.is_of_vnet && !pass.host.get(port)?.is_up() {
        pass.set(document, port, "up")?;
    }
    Ok(())
}

/// Makes a bridge only receive from its standby tunnel, and pass nothing between its two tunnels.
fn set_tunnel_role(
    port: &LinkName,
    bridge: &Link,
    pass: &mut Pass<'_>,
) -> Result<(), NetworkError> {
    let device = pass.host.get(port)?;
    let is_isolated = bridge.standby_port.is_some();
    let is_active = bridge.standby_port.as_ref() != Some(port);
    let wanted = [("isolated", is_isolated), ("learning", is_active), ("flood", is_active)];
    if wanted
        .iter()
        .all(|(flag, is_on)| device.port_flag(flag).is_none_or(|actual| actual == *is_on))
    {
        return Ok(());
    }
    let flags = wanted.map(|(flag, is_on)| format!("{flag} {}", if is_on { "on" } else { "off" }));
    let flush = if is_active { "" } else { " fdb_flush" };
    pass.set(&bridge.document, port, &format!("type bridge_slave {}{flush}", flags.join(" ")))
}

fn attach(
    port: &LinkName,
    device: &Device,
    master: &Link,
    pass: &mut Pass<'_>,
) -> Result<(), NetworkError> {
    let Link { name, document, .. } = master;
    let is_bond = matches!(master.kind, LinkKind::Bond { .. });
    if is_bond && device.is_up() {
        pass.state.were_up.insert(port.clone());
    }
    // The state comes first, because only it distinguishes this port from a guest's.
    pass.save_state()?;

    // Going down also ends what a device of peerage has learned from router advertisements.
    let has_ipv6 = device.cidrs().any(|cidr| cidr.address().is_ipv6());
    let must_forget_ipv6 = device.is_owned() && !master.is_of_vnet && has_ipv6;
    if is_bond || must_forget_ipv6 {
        pass.set(document, port, "down")?;
    }
    pass.set(document, port, &format!("master {name}"))?;
    if matches!(&master.kind, LinkKind::Bond { primary: Some(primary), .. } if primary == port) {
        pass.set(document, name, &format!("type bond primary {port}"))?;
    }
    pass.refresh(port)
}

/// Adds the inclusive ranges of VLANs that a bridge or a port does not carry in full. `flags` ends the
/// `bridge vlan add` command: `self` for a bridge, and empty for a port.
pub(super) fn add_vlans(
    document: &str,
    name: &LinkName,
    ranges: &[(u64, u64)],
    flags: &str,
    pass: &mut Pass<'_>,
) -> Result<(), NetworkError> {
    let present = observe::vlans(name)?;
    for (first, last) in ranges {
        let mut vlans = *first..=*last;
        if vlans.all(|vlan| present.iter().any(|(from, to)| (*from..=*to).contains(&vlan))) {
            continue;
        }
        let range = if first == last { first.to_string() } else { format!("{first}-{last}") };
        pass.change(document, &format!("bridge vlan add dev {name} vid {range} {flags}"))?;
    }
    Ok(())
}

/// Reports a device none of whose cables has a link.
pub(super) fn check_carrier(link: &Link, pass: &mut Pass<'_>) {
    let is_cabled = !link.is_of_vnet || matches!(link.kind, LinkKind::Vlan { .. });
    if !is_cabled || !link.autostart {
        return;
    }
    let lower = Vec::from_iter(link.lower_devices());
    let is_dead = lower
        .iter()
        .all(|name| pass.host.get(name).is_ok_and(|device| device.has_flag("NO-CARRIER")));
    if is_dead && let Some(name) = lower.first() {
        let why = format!("{name} has no carrier: check its cable and the switch");
        pass.report.no_carrier.insert(link.document.clone(), why);
    }
}
