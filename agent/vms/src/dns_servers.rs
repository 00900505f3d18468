//! The default DNS servers of a VM with a fixed address, which gets none from DHCP.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use peerage_api::ApiError;
use peerage_api::guests::vms::CloudInitDetails;
use peerage_crdt::Replica;
use peerage_network::{Documents, bridge_names, read_documents};
use serde_json::Value;

use super::Vms;
use super::worker::read_error;

/// The files that name the host's DNS servers. The others have the upstream servers of a local
/// systemd-resolved, NetworkManager or dnsmasq.
const RESOLVER_FILES: [&str; 4] = [
    "/etc/resolv.conf",
    "/run/systemd/resolve/resolv.conf",
    "/run/NetworkManager/no-stub-resolv.conf",
    "/run/dnsmasq/resolv.conf",
];

/// The C library uses no more servers than this.
const SERVERS_MAX: usize = 3;

/// Tailscale's resolver, which answers only on its own host.
const MAGIC_DNS: Ipv4Addr = Ipv4Addr::new(100, 100, 100, 100);

type Fields = BTreeMap<String, Value>;

/// DNS servers, by where they come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DefaultDns {
    /// The server that the subnet with this ID announces by DHCP.
    OfSubnet(String, IpAddr),
    /// The servers that this host uses.
    OfHost(Vec<IpAddr>),
}

impl Vms {
    /// Returns the DNS servers for a VM whose first card is on `bridge`, unless the VM can reach
    /// none.
    ///
    /// # Errors
    /// The agent is stopping.
    pub async fn default_dns(
        &self,
        bridge: &str,
        settings: &CloudInitDetails,
    ) -> Result<Option<DefaultDns>, ApiError> {
        let routes = GuestRoutes::new(&settings.addresses, &settings.gateways);
        if let Some(membership) = self.0.node.membership() {
            let roster = membership.roster();
            let read =
                membership.replica.read(move |replica: &Replica| read_documents(replica, &roster));
            let documents = read.await.map_err(read_error)?;
            if let Some(dns) = find_subnet_dns(&documents, bridge, &routes) {
                return Ok(Some(dns));
            }
        }

        for path in RESOLVER_FILES {
            // No host has all of these files.
            let Ok(text) = tokio::fs::read_to_string(path).await else { continue };
            let servers = usable_servers(&text, &routes);
            if !servers.is_empty() {
                return Ok(Some(DefaultDns::OfHost(servers)));
            }
        }
        Ok(None)
    }
}

/// Where a guest can send packets.
struct GuestRoutes {
    nets: Vec<IpNet>,
    gateways: Vec<IpAddr>,
}

impl GuestRoutes {
    fn new(addresses: &[String], gateways: &[IpAddr]) -> Self {
        let nets = addresses.iter().filter_map(|address| address.parse().ok()).collect();
        Self { nets, gateways: gateways.to_vec() }
    }

    fn reaches(&self, server: IpAddr) -> bool {
        self.nets.iter().any(|net| net.contains(&server))
            || self.gateways.iter().any(|gateway| gateway.is_ipv4() == server.is_ipv4())
    }
}

/// Returns the server of the vnet's subnet that has one of the guest's addresses.
fn find_subnet_dns(
    documents: &Documents,
    bridge: &str,
    routes: &GuestRoutes,
) -> Option<DefaultDns> {
    let (vnet, _) = bridge_names(documents).into_iter().find(|(_, name)| name == bridge)?;
    let zone = documents.get(text_field(documents.get(&vnet)?, "zone")?)?;
    for (id, subnet) in documents {
        let cidr = text_field(subnet, "cidr").and_then(|text| text.parse::<IpNet>().ok());
        let has_guest =
            cidr.is_some_and(|cidr| routes.nets.iter().any(|net| cidr.contains(&net.addr())));
        if has_guest
            && text_field(subnet, "vnet") == Some(vnet.as_str())
            && let Some(server) = announced_server(subnet, zone)
            && routes.reaches(server)
        {
            return Some(DefaultDns::OfSubnet(id.clone(), server));
        }
    }
    None
}

/// Returns a subnet's own DNS server, or else its gateway if dnsmasq runs there.
fn announced_server(subnet: &Fields, zone: &Fields) -> Option<IpAddr> {
    if let Some(server) = text_field(subnet, "dhcp-dns-server") {
        return server.parse().ok();
    }
    let may_serve_dhcp = if text_field(zone, "type") == Some("simple") {
        zone.get("dhcp") == Some(&Value::Bool(true))
    } else {
        list_length(subnet, "nodes") == 1
    };
    if !may_serve_dhcp || list_length(subnet, "dhcp-range") == 0 {
        return None;
    }
    text_field(subnet, "gateway")?.parse().ok()
}

fn text_field<'f>(fields: &'f Fields, name: &str) -> Option<&'f str> {
    fields.get(name)?.as_str()
}

fn list_length(fields: &Fields, name: &str) -> usize {
    fields.get(name).and_then(Value::as_array).map_or(0, Vec::len)
}

/// Returns the servers in a resolv.conf(5) that a guest can use.
fn usable_servers(resolv_conf: &str, routes: &GuestRoutes) -> Vec<IpAddr> {
    let mut servers = Vec::new();
    for line in resolv_conf.lines() {
        let mut words = line.split_whitespace();
        if words.next() == Some("nameserver")
            && let Some(Ok(server)) = words.next().map(str::parse::<IpAddr>)
            && !is_only_for_host(server)
            && routes.reaches(server)
            && !servers.contains(&server)
        {
            servers.push(server);
        }
    }
    servers.truncate(SERVERS_MAX);
    servers
}

fn is_only_for_host(server: IpAddr) -> bool {
    let is_local = match server.to_canonical() {
        IpAddr::V4(address) => {
            address.is_loopback() || address.is_link_local() || address == MAGIC_DNS
        }
        IpAddr::V6(address) => address.is_loopback() || address.is_unicast_link_local(),
    };
    is_local || server.is_unspecified()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn addresses(text: &str) -> Vec<IpAddr> {
        text.split_whitespace().map(|word| word.parse().unwrap()).collect()
    }

    fn routes(gateways: &str) -> GuestRoutes {
        GuestRoutes::new(&["10.5.0.9/24".to_owned()], &addresses(gateways))
    }

    #[test]
    fn guest_gets_only_the_servers_of_the_host_that_it_can_reach() {
        let servers = "127.0.0.53 ::1 0.0.0.0 100.100.100.100 fe80::1%eth0 2001:db8::53 192.0.2.53 \
            192.0.2.53 10.5.0.2";
        let mut file = "#nameserver 192.0.2.1\nsearch lan\n".to_owned();
        for server in servers.split(' ') {
            file += &format!("nameserver\t{server} # a comment\n");
        }
        assert_eq!(usable_servers(&file, &routes("10.5.0.1")), addresses("192.0.2.53 10.5.0.2"));
        assert_eq!(usable_servers(&file, &routes("")), addresses("10.5.0.2"));
    }

    #[test]
    fn gateway_of_a_subnet_is_the_server_only_where_dnsmasq_runs() {
        let simple = json!({"type": "simple", "dhcp": true});
        let vxlan = json!({"type": "vxlan"});
        for (zone, changes, expected) in [
            (&simple, json!({}), "10.5.0.1"),
            (&simple, json!({"dhcp-dns-server": "10.5.0.53"}), "10.5.0.53"),
            (&simple, json!({"dhcp-range": []}), ""),
            (&simple, json!({"cidr": "10.6.0.0/24"}), ""),
            (&simple, json!({"vnet": "other"}), ""),
            (&json!({"type": "simple", "dhcp": false}), json!({}), ""),
            (&vxlan, json!({}), ""),
            (&vxlan, json!({"nodes": ["pve-1"]}), "10.5.0.1"),
        ] {
            let mut documents: Documents = serde_json::from_value(json!({
                "zone": zone,
                "nat": {"type": "vnet", "zone": "zone", "vlanaware": false, "isolate-ports": false},
                "nat4": {
                    "type": "subnet", "vnet": "nat", "cidr": "10.5.0.0/24", "gateway": "10.5.0.1",
                    "snat": true, "dhcp-range": [{"start": "10.5.0.100", "end": "10.5.0.200"}],
                },
            }))
            .unwrap();
            documents.get_mut("nat4").unwrap().extend(changes.as_object().unwrap().clone());

            let server = addresses(expected).pop();
            let expected = server.map(|server| DefaultDns::OfSubnet("nat4".to_owned(), server));
            assert_eq!(find_subnet_dns(&documents, "nat", &routes("")), expected, "{changes}");
        }
    }
}
