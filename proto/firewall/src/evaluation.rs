//! Decides the first packet of a connection, as the ruleset does, to explain that to a user.

use std::net::IpAddr;

use crate::policy::{EffectiveRule, Policy};
use crate::rule::{Action, Direction, Rule};
use crate::service::{ICMPV6, Ports};
use crate::switches::Switches;

/// The types of ICMPv6 without which no address works: MLD (RFC 3810) and neighbour discovery (RFC 4861).
pub(crate) const ESSENTIAL_ICMPV6: [(u16, u16); 2] = [(130, 136), (143, 143)];

/// One end of a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// The UUID of its guest, unless it is outside.
    pub guest: Option<String>,
    /// That guest's options.
    pub switches: Switches,
    /// Its address. A guest without one is matched only by its name, its tags and its pool.
    pub address: Option<IpAddr>,
}

/// What decides a packet at one guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// No rule matches, so it passes.
    NoRule,
    /// IPv6 needs it, so it always passes.
    Essential,
    /// This rule.
    Rule(Box<EffectiveRule>),
}

/// What one guest's filter does with a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// `Out` at the source, and `In` at the destination.
    pub direction: Direction,
    /// What decides.
    pub reason: Reason,
}

impl Decision {
    /// Returns whether the packet passes.
    pub fn allows(&self) -> bool {
        !matches!(&self.reason, Reason::Rule(effective) if effective.rule.action == Action::Drop)
    }
}

impl Policy {
    /// Returns the decision of each guest that a packet meets, up to the first that drops it.
    pub fn test(&self, from: &Endpoint, to: &Endpoint, ports: Ports) -> Vec<Decision> {
        let mut decisions: Vec<Decision> = Vec::new();
        for (direction, subject, peer) in [(Direction::Out, from, to), (Direction::In, to, from)] {
            if let Some(uuid) = &subject.guest
                && decisions.iter().all(Decision::allows)
            {
                let reason = self.decide(uuid, subject, direction, peer, ports);
                decisions.push(Decision { direction, reason });
            }
        }
        decisions
    }

    fn decide(
        &self,
        uuid: &str,
        subject: &Endpoint,
        direction: Direction,
        peer: &Endpoint,
        ports: Ports,
    ) -> Reason {
        let mut essential = ESSENTIAL_ICMPV6.iter();
        if essential.any(|range| Ports { protocol: ICMPV6, range: Some(*range) }.contains(ports)) {
            return Reason::Essential;
        }
        let card = self.card_towards(uuid, subject.address, peer);
        let found = self.effective_rules(uuid, subject.switches).into_iter().find(|effective| {
            let rule = &effective.rule;
            rule.direction == direction
                && rule.net.is_none_or(|net| Some(net) == card)
                && self.matches(rule, uuid, peer, ports)
        });
        found.map_or(Reason::NoRule, |rule| Reason::Rule(rule.into()))
    }

    /// Returns the card on the subnet of `address`, or the one beside the peer, or else the first one.
    fn card_towards(&self, uuid: &str, address: Option<IpAddr>, peer: &Endpoint) -> Option<u8> {
        let cards = &self.guests.get(uuid)?.networks;
        let networks = &self.ownership.networks;
        let addressed = cards
            .iter()
            .find(|(_, network)| address.is_some_and(|ip| networks.has_address(network, ip)));
        let shared = self.networks_of(peer.guest.as_deref().unwrap_or_default());
        let beside = cards.iter().find(|(_, network)| shared.contains(network.as_str()));
        addressed.or(beside).or(cards.first()).map(|(index, _)| *index)
    }

    fn matches(&self, rule: &Rule, subject: &str, peer: &Endpoint, ports: Ports) -> bool {
        let matches = self.resolve(rule);
        if matches.ports.is_some_and(|listed| !listed.iter().any(|listed| listed.contains(ports))) {
            return false;
        }
        let Some(peers) = matches.peers else { return true };
        peers.iter().any(|named| match (peer.address, &peer.guest) {
            (Some(address), _) => {
                let networks = self.addresses_of(named, rule.action, subject);
                networks.iter().any(|network| network.contains(&address))
            }
            (None, Some(uuid)) => self.selects(named, rule.action, subject, uuid),
            (None, None) => false,
        })
    }
}
