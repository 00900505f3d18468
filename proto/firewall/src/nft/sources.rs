//! The chains that keep a guest from passing for another guest, or for a router.
//!
//! They match `meta protocol`, which sees through one VLAN tag, and `meta l4proto`, which skips IPv6's
//! extension headers. A frame with two tags has none of the allowed protocols.

use std::net::IpAddr;

use ipnet::IpNet;

use super::rules::FAMILIES;
use super::{Builder, quoted};
use crate::claims::link_local_address;
use crate::local_guest::{LocalCard, LocalGuest};
use crate::short_hash;

/// The target of a neighbour advertisement (RFC 4861, 4.4), for which nft before 1.0.9 has no name.
const TARGET: &str = "@th,64,128";

impl Builder<'_> {
    /// A guest `is_confined` to the addresses that it holds if a rule drops what comes from those. It can
    /// still announce another one, which it then gets to hold.
    pub(super) fn check_sources(&mut self, guest: &LocalGuest, is_confined: bool) {
        let policy = self.policy;
        let held = policy.guests.get(&guest.uuid).map(|member| &member.addresses[..]);
        self.set("cards", "type ifname . ether_addr;");
        self.set("confined", "type ifname;");
        self.set("own4", "type ifname . ipv4_addr;");
        self.set("own6", "type ifname . ipv6_addr;");
        self.set("own_targets", &format!("typeof iifname . {TARGET};"));

        for card in &guest.cards {
            let Some(port) = card.port.as_deref().map(quoted) else { continue };
            let network = card.network_id(&policy.node);
            let reserved = self.reserved_by_host(card, &network);
            let chain = self.add_network(&network, &reserved);
            self.dispatch("checked").push(format!("{port} : goto {chain}"));
            if is_confined {
                self.set("confined", "").push(port.clone());
            }

            // A card whose MAC address another guest had first sends nothing.
            let own = link_local_address(card.mac);
            if !policy.ownership.is_claimed_by_other(&network, own, &guest.uuid)
                && !reserved.contains(&own)
            {
                let mac = card.mac.map(|byte| format!("{byte:02x}")).join(":");
                self.set("cards", "").push(format!("{port} . {mac}"));
            }
            for address in held.unwrap_or_default() {
                if reserved.contains(address)
                    || policy.ownership.holder(&network, *address) != Some(&guest.uuid)
                {
                    continue;
                }
                let set = if address.is_ipv4() { "own4" } else { "own6" };
                self.set(set, "").push(format!("{port} . {address}"));
                if let IpAddr::V6(address) = address {
                    self.set("own_targets", "").push(format!("{port} . {:#x}", address.to_bits()));
                }
            }
        }
    }

    /// Returns the addresses of the host and of its routers that a card could reach.
    fn reserved_by_host(&self, card: &LocalCard, network: &str) -> Vec<IpAddr> {
        let mut reserved = Vec::new();
        if let Some(bridge) = self.host.bridges.get(&card.bridge) {
            reserved.extend(&bridge.addresses);
            reserved.extend(bridge.macs.iter().copied().map(link_local_address));
        }
        if self.policy.ownership.networks.may_reach_hosts(network) {
            reserved.extend(&self.host.routers);
        }
        reserved
    }

    /// Adds the chain for the cards on one network, unless it is there. Returns its name.
    fn add_network(&mut self, network: &str, reserved: &[IpAddr]) -> String {
        let id = short_hash(network);
        let chain = format!("sources_{id}");
        if !self.chain(&chain).is_empty() {
            return chain;
        }

        let mut taken = self.policy.ownership.taken(network);
        taken.extend(reserved.iter().copied().map(IpNet::from));
        self.add_address_sets(&format!("taken_{id}"), &taken);
        let mut targets = Vec::from_iter(taken.iter().filter_map(|network| match network {
            IpNet::V6(single) if single.prefix_len() == 128 => Some(single.addr().to_bits()),
            _ => None,
        }));
        targets.sort_unstable();
        targets.dedup();
        *self.set(&format!("targets_{id}"), &format!("typeof {TARGET};")) =
            targets.iter().map(|target| format!("{target:#x}")).collect();

        let mut rules = vec![
            "iifname . ether saddr != @cards goto drop_spoofed_frame".to_owned(),
            // QEMU announces a migrated guest by RARP.
            "meta protocol != { ip, ip6, arp, 0x8035 } goto drop_spoofed_frame".to_owned(),
            format!(
                "meta protocol arp arp saddr ip @taken_{id}4 iifname . arp saddr ip != @own4 \
                 goto drop_spoofed"
            ),
        ];
        for (ip, version) in FAMILIES {
            rules.push(format!(
                "meta protocol {ip} {ip} saddr @taken_{id}{version} \
                 iifname . {ip} saddr != @own{version} goto drop_spoofed"
            ));
        }
        for forbidden in [
            "ip udp dport 68",
            "ip6 udp dport 546",
            "ip6 icmpv6 type { nd-router-advert, nd-redirect }",
            &format!(
                "ip6 icmpv6 type nd-neighbor-advert {TARGET} @targets_{id} iifname . {TARGET} != @own_targets"
            ),
            // Fragments could hide those messages (RFC 6980).
            "ip6 ip6 hoplimit 255 exthdr frag exists",
            "ip iifname @confined ip saddr != 0.0.0.0 iifname . ip saddr != @own4",
        ] {
            rules.push(format!("meta protocol {forbidden} goto drop_spoofed"));
        }
        rules.extend([
            "meta protocol ip6 icmpv6 type 130-143 return".to_owned(),
            "meta protocol ip6 udp sport 546 udp dport 547 return".to_owned(),
            "meta protocol ip6 iifname @confined iifname . ip6 saddr != @own6 goto drop_spoofed"
                .to_owned(),
        ]);
        *self.chain(&chain) = rules;
        chain
    }
}
