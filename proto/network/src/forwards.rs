//! Publishes a guest's port on a node, by destination NAT.
//!
//! The guest's node keeps the guest's address in the forward's record. The guest sees the client's own
//! address, wherever it runs, so its firewall can judge that. Since the gateway of a VXLAN vnet is on every
//! node, a reply would leave by the guest's node, which has not translated the request. So that node
//! remembers the MAC address from which a request came through the tunnel, and bridges the replies there.

use super::nft_syntax::{NftTable, name_set};
use super::plan::{Forward, Link, LinkKind, Plan, Transport};
use super::planner::Planner;

/// The table whose map has the ways back. Its elements come and go.
pub const RETURN_TABLE: &str = "bridge peerage_returns";

impl Planner<'_> {
    /// Adds this node's forwards, and the ways back of all others, once the gateways are planned.
    pub(super) fn add_forwards(&mut self) {
        let cluster = self.cluster;
        for forward in &cluster.forwards {
            let Some(target) = &forward.target else { continue };
            let is_own = forward.node == cluster.me.id;
            let links = &self.result.plan.links;
            let of_vnet = links.iter().filter(|link| link.guest_bridge().as_str() == target.vnet);
            let mut subnets =
                of_vnet.flat_map(|link| link.subnets.iter().map(move |subnet| (link, subnet)));
            let found = subnets.find(|(_, subnet)| subnet.gateway.contains(target.address.into()));
            let has_uplink = links
                .iter()
                .any(|link| link.name.as_str() == target.vnet && !link.ports.is_empty());

            let vnet = &target.vnet;
            let outcome = match found {
                // Another guest can have its address by now.
                _ if cluster.hosts().all(|host| host.id != target.node) => {
                    Err("the guest's node was removed: recover the guest, or remove the forward"
                        .to_owned())
                }
                None => Err(format!(
                    "this node is not the gateway of the guest's subnet in {vnet}: use a node that is"
                )),
                Some(_) if target.node != cluster.me.id && !has_uplink => Err(format!(
                    "the guest runs on another node, and {vnet} does not connect the nodes: add a forward \
                     there, or use a vnet of a VXLAN zone"
                )),
                Some((link, _)) if link.is_anycast && !link.is_guest_only => {
                    Err(format!("{vnet} is a legacy vnet: set legacy=false there"))
                }
                Some((link, subnet)) => {
                    let planned = Forward {
                        document: subnet.document.clone(),
                        protocol: forward.protocol,
                        port: is_own.then_some(forward.port),
                        address: target.address,
                        guest_port: forward.guest_port,
                    };
                    let document = planned.document.clone();
                    if (is_own || link.is_anycast) && !self.result.plan.forwards.contains(&planned)
                    {
                        self.result.plan.forwards.push(planned);
                    }
                    Ok(document)
                }
            };
            if is_own {
                self.result.forwards.push((forward.clone(), outcome));
            }
        }
    }
}

impl Forward {
    /// Returns the match for its packets after the translation. `end` is `d`, or `s` for the replies.
    fn at_guest(&self, end: char) -> String {
        let Self { protocol, address, guest_port, .. } = self;
        format!("ip {end}addr {address} {protocol} {end}port {guest_port}")
    }
}

/// Returns each forward whose gateway is in effect, with the device that has the gateway.
pub(super) fn with_gateways(plan: &Plan) -> impl Iterator<Item = (&Forward, &Link)> {
    plan.forwards.iter().filter_map(|forward| {
        let mut links = plan.links.iter();
        Some((
            forward,
            links.find(|link| {
                link.subnets.iter().any(|subnet| subnet.document == forward.document)
            })?,
        ))
    })
}

/// Returns the table that translates the addresses.
pub(super) fn translation_table(plan: &Plan) -> NftTable<'_> {
    let subnets = Vec::from_iter(plan.links.iter().flat_map(|link| &link.subnets));
    // The gateways' own ports, such as that of DNS, stay theirs.
    let gateways = subnets.iter().map(|subnet| subnet.gateway.address()).filter(|ip| ip.is_ipv4());
    let except = String::from_iter(gateways.map(|gateway| format!(" ip daddr != {gateway}")));

    let mut documents = Vec::new();
    let mut requests = String::new();
    let mut hairpins = String::new();
    for (forward, _) in with_gateways(plan) {
        let Forward { document, protocol, port: Some(port), address, guest_port } = forward else {
            continue;
        };
        documents.push(document.as_str());
        requests += &format!(
            "{protocol} dport {port} ip daddr != 127.0.0.0/8{except} fib daddr type local \
             dnat ip to {address}:{guest_port}\n"
        );
        // A guest would answer its neighbour directly, past the translation.
        for subnet in subnets.iter().filter(|subnet| subnet.document == *document) {
            let (network, gateway) = (subnet.gateway.network(), subnet.gateway.address());
            let target = forward.at_guest('d');
            hairpins +=
                &format!("ct status dnat ip saddr {network} {target} snat ip to {gateway}\n");
        }
    }
    let body = format!(
        "chain arriving {{\ntype nat hook prerouting priority -100;\n{requests}}}\n\
         chain local {{\ntype nat hook output priority -100;\n{requests}}}\n\
         chain hairpins {{\ntype nat hook postrouting priority 99;\n{hairpins}}}"
    );
    NftTable::new("inet peerage_forwards", documents, &body)
}

/// Returns the table that leads each reply back to the node that has routed its request.
pub(super) fn return_table(plan: &Plan) -> NftTable<'_> {
    let mut documents = Vec::new();
    let mut rules = String::new();
    for (forward, gateway) in with_gateways(plan) {
        let LinkKind::Macvlan { parent } = &gateway.kind else { continue };
        let Some(bridge) = plan.links.iter().find(|link| link.name == *parent) else { continue };
        let (Some(shared_mac), Some(own_mac)) = (gateway.mac_text(), bridge.mac_text()) else {
            continue;
        };
        documents.push(forward.document.as_str());
        let tunnels = name_set(bridge.ports.iter());
        let request = format!("iifname {tunnels} {}", forward.at_guest('d'));
        let reply = forward.at_guest('s');
        let way = "ip saddr . th sport . ip daddr . th dport";
        let back = "ip daddr . th dport . ip saddr . th sport";
        rules += &format!(
            "{request} update @recent {{ {way} : ether saddr }}\n\
             ether daddr {shared_mac} {reply} ether daddr set {back} map @recent accept\n\
             iifname {tunnels} ether daddr {own_mac} {reply} ether daddr set {shared_mac} accept\n"
        );
        // Only the first fragment has ports.
        let fragment =
            format!("ip saddr {} ip protocol udp ip frag-off & 0x1fff != 0", forward.address);
        rules += &match forward.protocol {
            Transport::Tcp => format!(
                "{request} tcp flags & (psh | fin | rst) == psh update @open {{ {way} : ether saddr }}\n\
                 {request} tcp flags & (fin | rst) != 0 update @open {{ {way} timeout 1s : ether saddr }}\n\
                 ether daddr {shared_mac} {reply} ether daddr set {back} map @open accept\n"
            ),
            Transport::Udp => format!(
                "{request} update @clients {{ ip saddr . ip daddr : ether saddr }}\n\
                 ether daddr {shared_mac} {fragment} ether daddr set ip daddr . ip saddr map @clients accept\n\
                 iifname {tunnels} ether daddr {own_mac} {fragment} ether daddr set {shared_mac} accept\n"
            ),
        };
    }
    if documents.is_empty() {
        return NftTable::new(RETURN_TABLE, documents, "");
    }

    // Only a connection that has carried data, and has not ended, is remembered for long.
    let flow = "ipv4_addr . inet_service . ipv4_addr . inet_service";
    let maps =
        [("recent", flow, "3m"), ("open", flow, "1d"), ("clients", "ipv4_addr . ipv4_addr", "3m")];
    let maps = String::from_iter(maps.map(|(name, key, timeout)| {
        format!("map {name} {{ type {key} : ether_addr; flags dynamic,timeout; timeout {timeout}; size 1048576; }}\n")
    }));
    // The maps outlast a change of the rules.
    let script = format!(
        "table {RETURN_TABLE} {{\n{maps}chain main {{ type filter hook prerouting priority -250; }}\n}}\n\
         flush chain {RETURN_TABLE} main\ntable {RETURN_TABLE} {{\nchain main {{\n{rules}}}\n}}\n"
    );
    NftTable { name: RETURN_TABLE, script, documents }
}
