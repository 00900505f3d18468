//! A guest as root's side sees it on its host.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::switches::Switches;

/// A guest of this host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalGuest {
    /// Its UUID.
    pub uuid: String,
    /// Its options.
    pub switches: Switches,
    /// Its network cards.
    pub cards: Vec<LocalCard>,
    /// The fixed addresses in its settings.
    pub addresses: Vec<IpAddr>,
    /// The gateways in its settings.
    pub gateways: Vec<IpAddr>,
}

impl LocalGuest {
    /// Returns the names of its ports.
    pub fn ports(&self) -> impl Iterator<Item = &str> {
        self.cards.iter().filter_map(|card| card.port.as_deref())
    }
}

/// A network card of a [`LocalGuest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalCard {
    /// The number in its name, such as 0 for `net0`.
    pub index: u8,
    /// Its MAC address.
    pub mac: [u8; 6],
    /// Its bridge, or its network in libvirt.
    pub network: String,
    /// Whether that network exists only on this host.
    pub is_host_only: bool,
    /// Its VLAN.
    pub tag: Option<u16>,
    /// The bridge that it is attached to.
    pub bridge: String,
    /// The name of its port there. That of a VM is known only while the VM runs.
    pub port: Option<String>,
}

impl LocalCard {
    /// Returns the name of its broadcast domain in the cluster. `node` is the ID of its host.
    pub fn network_id(&self, node: &str) -> String {
        match self.tag {
            _ if self.is_host_only => format!("{}@{node}", self.network),
            Some(tag) => format!("{} {tag}", self.network),
            None => self.network.clone(),
        }
    }
}
