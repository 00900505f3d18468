//! Sets the addresses and routes of peerage's devices, and announces new gateways.

use peerage_network::{Cidr, IPV6_MTU_MIN, Link, LinkKind, Plan, small_mtu_problem};

use super::observe::{self, Route};
use super::pass::Pass;

/// The metric of peerage's routes. The device's index is added for a default route. The host's own
/// routes have lower ones, and take precedence.
const ROUTE_METRIC: u32 = 47_000;

fn link_local(link: &Link) -> Option<Cidr> {
    link.link_local.map(|address| Cidr::host(address.into()))
}

/// Deletes the addresses that peerage added and that the plan lacks. It precedes all additions, since
/// an address may move to another device.
pub(super) fn delete_stale(plan: &Plan, pass: &mut Pass<'_>) {
    for entry @ (name, address) in &pass.state.addresses.clone() {
        let link = plan.links.iter().find(|link| link.name == *name);
        let is_wanted = link.is_some_and(|link| {
            link.addresses.contains(address) || link_local(link) == Some(*address)
        });
        if is_wanted || pass.kept.contains(name.as_str()) {
            continue;
        }

        if let Some(link) = link
            && pass.host.has_address(name, address)
        {
            // It may have gone with its primary address.
            let _ = pass.change(&link.document, &format!("ip address delete {address} dev {name}"));
            let _ = pass.refresh(name);
        }
        if !pass.host.has_address(name, address) {
            pass.state.addresses.remove(entry);
        }
    }
}

/// Adds the addresses that a device lacks. Each has an outcome of its own.
pub(super) fn add_missing(link: &Link, pass: &mut Pass<'_>) {
    let name = &link.name;
    let wanted = Vec::from_iter(link.addresses.iter().copied().chain(link_local(link)));
    pass.state.addresses.extend(wanted.iter().map(|address| (name.clone(), *address)));
    if wanted.is_empty() || pass.save_state().and_then(|()| pass.refresh(name)).is_err() {
        return;
    }
    let Some(device) = pass.host.owned(name).cloned() else { return };
    for address in wanted.iter().filter(|address| !device.has_address(address)) {
        let document = link.document_of(address);
        let is_ipv6 = address.address().is_ipv6();
        let mut line = format!("ip address replace {address} dev {name}");
        if Some(*address) == link_local(link) {
            line += " scope link";
        } else if link.is_of_vnet {
            pass.unannounced.insert(name.clone());
            // An anycast gateway would fail duplicate address detection, and its bridge has the route.
            if is_ipv6 {
                line += " nodad";
            }
            if matches!(link.kind, LinkKind::Macvlan { .. }) {
                line += " noprefixroute";
            }
        }
        let outcome = pass.change(document, &line).map_err(|why| {
            let is_ipv6_disabled = observe::sysctl(&format!("ipv6/conf/{name}/disable_ipv6"))
                .is_none_or(|value| value != "0");
            match is_ipv6 {
                true if device.mtu < IPV6_MTU_MIN => small_mtu_problem(device.mtu),
                true if is_ipv6_disabled => {
                    format!("IPv6 is disabled on {name}: enable it on this host")
                }
                _ => why.to_string(),
            }
        });
        pass.report(document, outcome);
    }
}

pub(super) fn reconcile_routes(plan: &Plan, pass: &mut Pass<'_>) {
    for link in &plan.links {
        let Some(device) = pass.host.owned(&link.name).filter(|device| device.is_up()) else {
            continue;
        };
        let default_metric = ROUTE_METRIC + device.ifindex;
        let routes = pass.host.routes_on(link.name.as_str());
        let existing = Vec::from_iter(routes.filter(|route| route.is_in_main_table).cloned());

        reconcile_default_routes(link, &existing, default_metric, pass);
        reconcile_static_routes(link, &existing, pass);
        restore_prefix_routes(link, &existing, pass);
    }
}

fn reconcile_default_routes(link: &Link, existing: &[Route], metric: u32, pass: &mut Pass<'_>) {
    let Link { name, document, .. } = link;
    let ours = existing.iter().filter(|route| route.metric == metric);
    let gateways = Vec::from_iter(ours.filter_map(|route| route.gateway));
    let target = format!("dev {name} metric {metric}");

    for gateway in gateways.iter().filter(|gateway| !link.gateways.contains(gateway)) {
        let _ = pass.change(document, &format!("ip route delete default via {gateway} {target}"));
    }
    for gateway in link.gateways.iter().filter(|gateway| !gateways.contains(gateway)) {
        let line = format!("ip route replace default via {gateway} {target} proto static");
        pass.change_or_report(document, &line);
    }
}

fn reconcile_static_routes(link: &Link, existing: &[Route], pass: &mut Pass<'_>) {
    let ours = Vec::from_iter(existing.iter().filter(|route| route.metric == ROUTE_METRIC));
    let target = format!("dev {} metric {ROUTE_METRIC}", link.name);

    for Route { network, .. } in &ours {
        if link.routes.iter().all(|planned| planned.network != *network) {
            let _ = pass.change(&link.document, &format!("ip route delete {network} {target}"));
        }
    }
    for planned in &link.routes {
        let network = planned.network;
        if !ours.iter().any(|route| route.network == network && route.source == planned.source) {
            let source = planned.source.map(|source| format!(" src {source}")).unwrap_or_default();
            let line = format!("ip route replace {network} {target} proto static{source}");
            pass.change_or_report(&planned.document, &line);
        }
    }
}

/// Adds the missing routes to the networks of a device's addresses. The kernel adds one only together
/// with the address.
fn restore_prefix_routes(link: &Link, existing: &[Route], pass: &mut Pass<'_>) {
    if matches!(link.kind, LinkKind::Macvlan { .. }) {
        return;
    }
    let name = &link.name;
    for address in &link.addresses {
        let network = address.network();
        let source = address.address();
        let needs_route = *address != Cidr::host(source) && pass.host.has_address(name, address);
        if needs_route && existing.iter().all(|route| route.network != network) {
            let line = format!("ip route append {network} dev {name} proto kernel src {source}");
            pass.change_or_report(link.document_of(address), &line);
        }
    }
}

/// Sends gratuitous ARP requests and unsolicited neighbour advertisements, so that the guests learn
/// the MAC address of a gateway that has moved. The kernel does that whenever the MAC address is set.
pub(super) fn announce_new_gateways(plan: &Plan, pass: &mut Pass<'_>) {
    for link in plan.links.iter().filter(|link| !link.subnets.is_empty()) {
        if let Some(mac) = link.mac_text()
            && pass.unannounced.contains(&link.name)
        {
            let announced = pass.set(&link.document, &link.name, &format!("address {mac}"));
            pass.report(&link.document, announced);
        }
    }
}
