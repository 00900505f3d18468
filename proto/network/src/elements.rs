//! The parts of a plan that can cut a host off, and that can be withheld one by one.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::plan::{Cidr, Link, LinkName, Plan};

/// A part of a plan that affects the host's own traffic. Each has the ID of its document.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Element {
    /// A device is enslaved, and cannot use its own addresses.
    Port(String, LinkName),
    /// A network is routed to one of peerage's devices.
    Network(String, Cidr),
    /// A default route leads through this gateway.
    DefaultRoute(String, IpAddr),
}

impl Element {
    /// Returns the ID of its document.
    pub fn document(&self) -> &str {
        let (Self::Port(id, _) | Self::Network(id, _) | Self::DefaultRoute(id, _)) = self;
        id
    }
}

impl Link {
    /// Returns the element that one of its addresses belongs to.
    pub fn element_of(&self, address: &Cidr) -> Element {
        Element::Network(self.document_of(address).to_owned(), address.network())
    }

    /// Returns its elements. The ports of a vnet are peerage's own devices, and do not count.
    pub fn elements(&self) -> impl Iterator<Item = Element> {
        let ports = self.ports.iter().filter(|_| !self.is_of_vnet);
        let ports = ports.map(|port| Element::Port(self.document.clone(), port.clone()));
        let addresses = self.addresses.iter().map(|address| self.element_of(address));
        let routes =
            self.routes.iter().map(|route| Element::Network(route.document.clone(), route.network));
        let defaults = self
            .gateways
            .iter()
            .map(|gateway| Element::DefaultRoute(self.document.clone(), *gateway));
        ports.chain(addresses).chain(routes).chain(defaults)
    }
}

impl Plan {
    /// Returns the elements of all devices.
    pub fn elements(&self) -> BTreeSet<Element> {
        self.links.iter().flat_map(Link::elements).collect()
    }

    /// Returns the plan without these elements, and without what depends on them.
    pub fn without(&self, elements: &BTreeSet<Element>) -> Self {
        let mut plan = self.clone();
        for link in &mut plan.links {
            let id = &link.document;
            let old = link.clone();
            link.ports.retain(|port| !elements.contains(&Element::Port(id.clone(), port.clone())));
            link.addresses.retain(|address| !elements.contains(&old.element_of(address)));
            link.subnets.retain(|subnet| link.addresses.contains(&subnet.gateway));
            link.routes.retain(|route| {
                !elements.contains(&Element::Network(route.document.clone(), route.network))
            });
            link.gateways.retain(|gateway| {
                let is_on_link = link.addresses.iter().any(|cidr| cidr.contains(*gateway));
                let was_on_link = old.addresses.iter().any(|cidr| cidr.contains(*gateway));
                !elements.contains(&Element::DefaultRoute(id.clone(), *gateway))
                    && is_on_link == was_on_link
            });
        }
        plan
    }
}
