//! What must be the same after the configuration has moved to another interface.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::{fmt, fs};

use serde::{Deserialize, Serialize};

use crate::command::Step;
use crate::devices::Network;

/// The second file lists the servers behind the stub of systemd-resolved.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// The prefix length of an address from stateless autoconfiguration (RFC 4862).
const SLAAC_PREFIX: u8 = 64;

/// The default lifetime of an advertised router (RFC 4861).
const ROUTER_LIFETIME_SECONDS: u32 = 1800;

/// The state of an interface and of the VLANs on its card, without the interface's name.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) mac: String,
    pub(crate) mtu: u32,
    pub(crate) addresses: Vec<Address>,
    pub(crate) routes: Vec<Route>,
    /// Entries such as `nameserver 10.0.0.1` and `search example.org`.
    pub(crate) dns: BTreeSet<String>,
    has_best_default_route: bool,
    /// The ports of a bridge, apart from the card.
    pub(crate) guest_ports: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Address {
    /// The VLAN device that has it, if it is not on the interface itself.
    pub(crate) vlan: Option<String>,
    pub(crate) ip: IpAddr,
    pub(crate) prefix: u8,
    /// The remaining seconds of a dynamic address.
    pub(crate) lifetime: Option<u32>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Route {
    vlan: Option<String>,
    is_ipv6: bool,
    destination: String,
    gateway: Option<IpAddr>,
    table: Option<String>,
    metric: u32,
    /// Whether it comes from a router advertisement.
    is_advertised: bool,
}

impl Address {
    pub(crate) fn is_slaac(&self) -> bool {
        let is_dynamic = self.vlan.is_none() && self.lifetime.is_some();
        is_dynamic && self.ip.is_ipv6() && self.prefix == SLAAC_PREFIX
    }

    fn is_in(&self, snapshot: &Snapshot) -> bool {
        snapshot.addresses.iter().any(|other| {
            other.vlan == self.vlan && other.ip == self.ip && other.prefix == self.prefix
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix)
    }
}

impl Route {
    /// Ignores the metric, which DHCP clients derive from the interface.
    fn is_in(&self, snapshot: &Snapshot) -> bool {
        snapshot.routes.iter().any(|other| {
            other.vlan == self.vlan
                && other.is_ipv6 == self.is_ipv6
                && other.destination == self.destination
                && other.gateway == self.gateway
                && other.table == self.table
        })
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.destination)?;
        if let Some(gateway) = self.gateway {
            write!(f, " via {gateway}")?;
        }
        if let Some(table) = &self.table {
            write!(f, " table {table}")?;
        }
        Ok(())
    }
}

impl Snapshot {
    /// Records `interface`, which is `card` or its bridge. Returns `None` if it does not exist.
    pub(crate) fn take(network: &Network, interface: &str, card: &str) -> Option<Self> {
        let files = RESOLVER_FILES.iter().filter_map(|path| fs::read_to_string(path).ok());
        let dns = files.flat_map(|text| parse_resolver(&text)).collect();
        Some(Self { dns, ..Self::without_dns(network, interface, card)? })
    }

    fn without_dns(network: &Network, interface: &str, card: &str) -> Option<Self> {
        let main = network.device(interface)?;
        let guest_ports =
            network.ports(interface).filter(|port| main.is_bridge() && port.name != card);
        let best_route = network.default_routes().into_iter().next();
        let mut snapshot = Self {
            mac: main.mac.clone(),
            mtu: main.mtu,
            has_best_default_route: best_route.is_some_and(|route| route.dev == interface),
            guest_ports: guest_ports.map(|port| port.name.clone()).collect(),
            ..Self::default()
        };

        for device in [main].into_iter().chain(network.stacked_on(card)) {
            let vlan = (device.name != interface).then(|| device.name.clone());
            for address in &device.addresses {
                let is_expiring = address.dynamic && address.deprecated;
                let is_transient = address.temporary || address.tentative || is_expiring;
                let Some(ip) = address.local else { continue };
                if address.scope != "link" && !is_transient {
                    let lifetime = address.dynamic.then_some(address.valid_life_time);
                    let prefix = address.prefixlen;
                    snapshot.addresses.push(Address { vlan: vlan.clone(), ip, prefix, lifetime });
                }
            }
            for route in network.routes.iter().filter(|route| route.dev == device.name) {
                // These follow from the addresses, or outlive a prefix that is no longer advertised.
                let is_derived = route.gateway.is_none()
                    && (matches!(route.protocol.as_str(), "kernel" | "ra")
                        || route.dst == "169.254.0.0/16");
                if !is_derived {
                    snapshot.routes.push(Route {
                        vlan: vlan.clone(),
                        is_ipv6: route.is_ipv6,
                        destination: route.dst.clone(),
                        gateway: route.gateway,
                        table: route.table.clone(),
                        metric: route.metric,
                        is_advertised: route.protocol == "ra",
                    });
                }
            }
        }
        Some(snapshot)
    }

    /// Drops the default routes of routers that are gone, which nothing would advertise again.
    pub(crate) fn without_silent_routers(mut self, peers: &BTreeSet<IpAddr>) -> Self {
        self.routes.retain(|route| {
            let is_probed = route.vlan.is_none() && route.destination == "default";
            let answers = route.gateway.is_none_or(|gateway| peers.contains(&gateway));
            !route.is_advertised || !is_probed || answers
        });
        self
    }

    /// Keeps only what an interface gets without an answer from the network.
    pub(crate) fn with_only_fixed_addresses(self) -> Self {
        let mut addresses = self.addresses;
        addresses.retain(|address| address.lifetime.is_none());
        Self { mac: self.mac, mtu: self.mtu, addresses, ..Self::default() }
    }

    /// Describes everything of this snapshot that `current` lacks.
    pub(crate) fn differences(&self, current: &Self) -> Vec<String> {
        let mut differences = Vec::new();
        if current.mac != self.mac {
            differences.push(format!("the MAC address is {} instead of {}", current.mac, self.mac));
        }
        if current.mtu != self.mtu {
            differences.push(format!("the MTU is {} instead of {}", current.mtu, self.mtu));
        }
        for address in self.addresses.iter().filter(|address| !address.is_in(current)) {
            differences.push(format!("the address {address} is missing"));
        }
        for route in self.routes.iter().filter(|route| !route.is_in(current)) {
            differences.push(format!("the route {route} is missing"));
        }
        if differences.is_empty() && self.has_best_default_route && !current.has_best_default_route
        {
            differences.push("another interface has the preferred default route".to_owned());
        }
        for entry in self.dns.difference(&current.dns) {
            differences.push(format!("the resolver lacks `{entry}`"));
        }
        differences
    }

    /// Returns the commands that add the addresses and routes that `current` lacks. A network manager
    /// does not restore what was added by hand, or a lease whose server is down.
    pub(crate) fn repairs(&self, current: &Self, interface: &str) -> Vec<Step> {
        let mut lines = vec![format!("ip link set dev {interface} up")];
        for address in self.addresses.iter().filter(|address| !address.is_in(current)) {
            let device = address.vlan.as_deref().unwrap_or(interface);
            let mut line = format!("ip address add {address} dev {device}");
            if let Some(seconds) = address.lifetime {
                line += &format!(" valid_lft {seconds} preferred_lft {seconds}");
            }
            lines.push(line);
        }

        let mut routes = Vec::from_iter(self.routes.iter().filter(|route| !route.is_in(current)));
        // A gateway may be reachable only through one of the other routes.
        routes.sort_by_key(|route| route.gateway.is_some());
        for route in routes {
            let family = if route.is_ipv6 { "-6" } else { "-4" };
            let device = route.vlan.as_deref().unwrap_or(interface);
            let metric = route.metric;
            let mut line = format!("ip {family} route append {route} dev {device} metric {metric}");
            if route.is_advertised {
                line += &format!(" proto ra expires {ROUTER_LIFETIME_SECONDS}");
            }
            lines.push(line);
        }
        lines.iter().map(|line| Step::optional(line)).collect()
    }
}

fn parse_resolver(text: &str) -> Vec<String> {
    let mut entries = Vec::new();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        let keyword = match words.next() {
            Some("nameserver") => "nameserver",
            Some("search" | "domain") => "search",
            _ => continue,
        };
        for word in words.take_while(|word| !word.starts_with(['#', ';'])) {
            // The zone of a link-local server changes with the interface.
            let value = word.split('%').next().unwrap_or(word).trim_end_matches('.');
            if !value.is_empty() {
                entries.push(format!("{keyword} {value}"));
            }
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn snapshot(name: &str, addresses: Value, routes: Value) -> Snapshot {
        let device =
            json!([{"ifname": name, "address": "02:00:00:00:00:01", "addr_info": addresses}]);
        let network =
            Network::new(from_value(device).unwrap(), from_value(routes).unwrap(), vec![]);
        Snapshot::without_dns(&network, name, "eth0").unwrap()
    }

    #[test]
    fn name_metric_and_transient_addresses_may_change() {
        let before = snapshot(
            "eth0",
            json!([
                {"local": "10.0.0.5", "prefixlen": 24},
                {"local": "fd00::5", "prefixlen": 64, "temporary": true},
                {"local": "fe80::5", "prefixlen": 64, "scope": "link"},
            ]),
            json!([{"dst": "default", "gateway": "10.0.0.1", "dev": "eth0", "metric": 1002}]),
        );
        let after = snapshot(
            "vmbr0",
            json!([{"local": "10.0.0.5", "prefixlen": 24}]),
            json!([{"dst": "default", "gateway": "10.0.0.1", "dev": "vmbr0", "metric": 1004}]),
        );
        assert_eq!(before.differences(&after), [""; 0]);
    }

    #[test]
    fn lost_addresses_and_routes_are_reported_and_repaired() {
        let before = snapshot(
            "eth0",
            json!([{"local": "10.0.0.5", "prefixlen": 24, "dynamic": true, "valid_life_time": 90}]),
            json!([{"dst": "10.9.0.0/16", "table": "7", "nexthops": [{"gateway": "10.0.0.1", "dev": "eth0"}]}]),
        );
        let after = snapshot("eth0", json!([{"local": "10.0.0.6", "prefixlen": 24}]), json!([]));
        assert_eq!(
            before.differences(&after),
            [
                "the address 10.0.0.5/24 is missing",
                "the route 10.9.0.0/16 via 10.0.0.1 table 7 is missing"
            ]
        );
        assert_eq!(
            before.repairs(&after, "eth0")[1..],
            [
                Step::optional("ip address add 10.0.0.5/24 dev eth0 valid_lft 90 preferred_lft 90"),
                Step::optional(
                    "ip -4 route append 10.9.0.0/16 via 10.0.0.1 table 7 dev eth0 metric 0"
                ),
            ]
        );
    }

    #[test]
    fn default_route_must_stay_the_preferred_one() {
        let routes = |name: &str, metric: u32| {
            json!([
                {"dst": "default", "gateway": "10.0.0.1", "dev": name, "metric": metric},
                {"dst": "default", "gateway": "10.1.0.1", "dev": "eth1", "metric": 101},
            ])
        };
        let before = snapshot("eth0", json!([]), routes("eth0", 100));
        let after = snapshot("vmbr0", json!([]), routes("vmbr0", 425));
        assert_eq!(
            before.differences(&after),
            ["another interface has the preferred default route"]
        );
    }

    #[test]
    fn advertised_route_of_a_silent_router_is_not_expected() {
        let route = |gateway| json!({"dst": "default", "gateway": gateway, "dev": "eth0", "protocol": "ra"});
        let before = snapshot("eth0", json!([]), json!([route("fe80::1"), route("fe80::2")]));
        let before = before.without_silent_routers(&["fe80::1".parse().unwrap()].into());
        let after = snapshot("vmbr0", json!([]), json!([]));
        assert_eq!(before.differences(&after), ["the route default via fe80::1 is missing"]);
    }

    #[test]
    fn resolver_entries_have_no_zone() {
        let entries =
            parse_resolver("# x\nnameserver fe80::1%eth0 # y\nsearch . lan.\noptions edns0");
        assert_eq!(entries, ["nameserver fe80::1", "search lan"]);
    }
}
