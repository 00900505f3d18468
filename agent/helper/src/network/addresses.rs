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
        let is_wanted =
            |link: &Link| link.addresses.contains(address) || link_local(link) == Some(*address);
        if link.is_some_and(is_wanted) || pass.kept.contains(name.as_str()) {
            continue;
        }
        let has_it = |pass: &Pass<'_>| {
            pass.host.owned(name).is_some_and(|device| device.has_address(address))
        };
        if let Some(link) = link.filter(|_| has_it(pass)) {
            // It may have gone with its primary address.
            let _ = pass.change(&link.document, &format!("ip address delete {address} dev {name}"));
            let _ = pass.refresh(name);
        }
        if !has_it(pass) {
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
            line += if is_ipv6 { " nodad" } else { "" };
            line +=
                if matches!(link.kind, LinkKind::Macvlan { .. }) { " noprefixroute" } else { "" };
        }
        let outcome = pass.change(document, &line).map_err(|why| {
            let is_off = observe::sysctl(&format!("ipv6/conf/{name}/disable_ipv6"))
                .is_none_or(|value| value != "0");
            match is_ipv6 {
                true if device.mtu < IPV6_MTU_MIN => small_mtu_problem(device.mtu),
                true if is_off => format!("IPv6 is disabled on {name}: enable it on this host"),
                _ => why.to_string(),
            }
        });
        pass.report(document, outcome);
    }
}

pub(super) fn reconcile_routes(plan: &Plan, pass: &mut Pass<'_>) {
    for link @ Link { name, document, .. } in &plan.links {
        let Some(device) = pass.host.owned(name).filter(|device| device.is_up()) else { continue };
        let default_metric = ROUTE_METRIC + device.ifindex;
        let own = pass
            .host
            .routes
            .iter()
            .filter(|route| route.dev == name.as_str() && route.is_in_main_table);
        let own = Vec::from_iter(own.cloned());
        let with_metric = |metric| own.iter().filter(move |route: &&Route| route.metric == metric);

        let gateways =
            Vec::from_iter(with_metric(default_metric).filter_map(|route| route.gateway));
        let via = |gateway| format!("default via {gateway} dev {name} metric {default_metric}");
        for gateway in gateways.iter().filter(|gateway| !link.gateways.contains(gateway)) {
            let _ = pass.change(document, &format!("ip route delete {}", via(gateway)));
        }
        for gateway in link.gateways.iter().filter(|gateway| !gateways.contains(gateway)) {
            let added =
                pass.change(document, &format!("ip route replace {} proto static", via(gateway)));
            pass.report(document, added);
        }

        let to = |network| format!("{network} dev {name} metric {ROUTE_METRIC}");
        let is_stale =
            |route: &&Route| link.routes.iter().all(|planned| planned.network != route.network);
        for route in with_metric(ROUTE_METRIC).filter(is_stale) {
            let _ = pass.change(document, &format!("ip route delete {}", to(route.network)));
        }
        for route in &link.routes {
            if !with_metric(ROUTE_METRIC).any(|existing| {
                existing.network == route.network && existing.source == route.source
            }) {
                let source =
                    route.source.map(|source| format!(" src {source}")).unwrap_or_default();
                let line = format!("ip route replace {} proto static{source}", to(route.network));
                let added = pass.change(&route.document, &line);
                pass.report(&route.document, added);
            }
        }

        // The kernel adds the route to an address's network only together with the address.
        let needs_route = |address: &&Cidr| {
            !matches!(link.kind, LinkKind::Macvlan { .. })
                && **address != Cidr::host(address.address())
        };
        for address in link.addresses.iter().filter(needs_route) {
            let has_address =
                pass.host.owned(name).is_some_and(|device| device.has_address(address));
            if has_address && own.iter().all(|route| route.network != address.network()) {
                let document = link.document_of(address);
                let network = address.network();
                let added = pass.change(
                    document,
                    &format!(
                        "ip route append {network} dev {name} proto kernel src {}",
                        address.address()
                    ),
                );
                pass.report(document, added);
            }
        }
    }
}

/// Sends gratuitous ARP requests and unsolicited neighbour advertisements, so that the guests learn
/// the MAC address of a gateway that has moved. The kernel does that whenever the address is set.
pub(super) fn announce_new_gateways(plan: &Plan, pass: &mut Pass<'_>) {
    for link in plan.links.iter().filter(|link| !link.subnets.is_empty()) {
        if let Some(mac) = link.mac_text().filter(|_| pass.unannounced.contains(&link.name)) {
            let announced = pass.set(&link.document, &link.name, &format!("address {mac}"));
            pass.report(&link.document, announced);
        }
    }
}
