//! The kernel parameters of bridges and gateways (`ip-sysctl.rst`).

use peerage_network::{Link, LinkKind};

use super::observe;
use super::pass::Pass;

pub(super) fn reconcile(link: &Link, pass: &mut Pass<'_>) {
    let Link { name, document, .. } = link;
    let mut parameters = Vec::new();
    if link.is_guest_only {
        for (family, key, value) in guest_only_parameters(link) {
            parameters.push((family, key, value.to_owned()));
        }
        if !pass.state.guest_only.contains(name) {
            pass.needs(document, &format!("sysctl net/*/conf/{name}"));
            pass.state.guest_only.insert(name.clone());
        }
    } else if pass.state.guest_only.remove(name) {
        // The device is no longer only for guests, so it gets the host's defaults back.
        pass.needs(document, &format!("sysctl net/*/conf/{name}"));
        for (family, key, _) in guest_only_parameters(link) {
            if let Some(default) = observe::sysctl(&format!("{family}/conf/default/{key}")) {
                parameters.push((family, key, default));
            }
        }
    }
    // An uplink is up for a moment before it joins its bridge.
    let is_uplink = link.is_of_vnet && !link.is_guest_only && link.mac.is_none();
    if is_uplink && pass.created.contains(name) {
        parameters.push(("ipv6", "accept_ra", "0".to_owned()));
    }
    if !link.subnets.is_empty() {
        parameters.push(("ipv4", "arp_notify", "1".to_owned()));
        parameters.push(("ipv6", "ndisc_notify", "1".to_owned()));
    }
    for (family, key, value) in parameters {
        // The guests' network works without them.
        let key = format!("{family}/conf/{name}/{key}");
        if let Err(why) = pass.set_sysctl(document, &key, &value) {
            pass.warn(document, why.to_string());
        }
    }
}

/// Returns the parameters that keep the host out of a guest network, as family, key and value.
fn guest_only_parameters(link: &Link) -> [(&'static str, &'static str, &'static str); 5] {
    let mut networks = link.addresses.iter().chain(link.routes.iter().map(|route| &route.network));
    let has_ipv6 = networks.any(|network| network.address().is_ipv6());
    // The route to the guests of an anycast gateway is on the bridge, so its check must be loose.
    let is_anycast = matches!(link.kind, LinkKind::Macvlan { .. });
    [
        ("ipv6", "accept_ra", "0"),
        ("ipv6", "disable_ipv6", if has_ipv6 { "0" } else { "1" }),
        // ARP neither answers for the addresses of other devices nor uses them.
        ("ipv4", "arp_ignore", "1"),
        ("ipv4", "arp_announce", "2"),
        // Without an address, this drops all packets for the host.
        ("ipv4", "rp_filter", if is_anycast { "2" } else { "1" }),
    ]
}
