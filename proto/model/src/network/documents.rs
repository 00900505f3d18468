//! The documents of the `network` section, as typed values.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Deserialize;
use serde_json::Value;

use super::plan::{Cidr, DhcpRange, Keyword, LinkName};
use crate::settings::{Section, TYPE, deserialize_document};

/// Path prefix of network documents.
pub const SECTION: &str = "network/";

/// The fields of the network documents, by ID.
pub type Documents = BTreeMap<String, BTreeMap<String, Value>>;

/// The documents that are enabled and not stored only, by ID, or why one cannot be read.
pub(super) type Parsed<'d> = BTreeMap<&'d str, Result<Document, String>>;

#[derive(Debug, Deserialize)]
pub(super) struct Document {
    /// The nodes that it is restricted to.
    pub(super) nodes: Option<Vec<String>>,
    pub(super) mtu: Option<u32>,
    #[serde(flatten)]
    pub(super) kind: Kind,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub(super) enum Kind {
    Simple {
        dhcp: bool,
    },
    Vlan {
        bridge: LinkName,
    },
    Qinq {
        bridge: LinkName,
        tag: u32,
        vlan_protocol: Keyword,
    },
    Vxlan {
        peers: Option<Vec<String>>,
        vxlan_port: u16,
    },
    Vnet(Vnet),
    Subnet(Subnet),
    #[serde(rename_all = "snake_case")]
    Bridge {
        #[serde(flatten)]
        interface: Interface,
        #[serde(default)]
        bridge_ports: Vec<LinkName>,
        bridge_vlan_aware: bool,
        bridge_vids: String,
    },
    #[serde(rename_all = "snake_case")]
    Bond {
        #[serde(flatten)]
        interface: Interface,
        slaves: Vec<LinkName>,
        bond_mode: Keyword,
        #[serde(rename = "bond-primary")]
        primary: Option<LinkName>,
        bond_xmit_hash_policy: Keyword,
    },
    VlanInterface {
        #[serde(flatten)]
        interface: Interface,
        vlan_raw_device: LinkName,
        vlan_id: u32,
    },
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Vnet {
    pub(super) zone: String,
    pub(super) tag: Option<u32>,
    pub(super) vlanaware: bool,
    pub(super) isolate_ports: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Subnet {
    pub(super) vnet: String,
    pub(super) cidr: Cidr,
    pub(super) gateway: Option<IpAddr>,
    pub(super) snat: bool,
    #[serde(default)]
    pub(super) dhcp_range: Vec<DhcpRange>,
    pub(super) dhcp_dns_server: Option<IpAddr>,
}

/// The fields that bridges, bonds and VLAN interfaces have in common.
#[derive(Debug, Deserialize)]
pub(super) struct Interface {
    pub(super) iface: Option<String>,
    pub(super) cidr: Option<Cidr>,
    pub(super) cidr6: Option<Cidr>,
    pub(super) gateway: Option<IpAddr>,
    pub(super) gateway6: Option<IpAddr>,
    pub(super) autostart: bool,
}

impl Document {
    pub(super) fn interface(&self) -> Option<&Interface> {
        match &self.kind {
            Kind::Bridge { interface, .. }
            | Kind::Bond { interface, .. }
            | Kind::VlanInterface { interface, .. } => Some(interface),
            _ => None,
        }
    }

    /// Returns the name of the device that the document `id` describes, if it describes one.
    pub(super) fn device_name<'d>(&'d self, id: &'d str) -> Option<&'d str> {
        match &self.kind {
            Kind::Vnet(_) => Some(id),
            _ => Some(self.interface()?.iface.as_deref().unwrap_or(id)),
        }
    }

    /// Returns the devices that it enslaves.
    pub(super) fn ports(&self) -> &[LinkName] {
        match &self.kind {
            Kind::Bridge { bridge_ports: ports, .. } | Kind::Bond { slaves: ports, .. } => ports,
            _ => &[],
        }
    }

    /// Returns the document that it belongs to: a subnet's vnet, or a vnet's zone.
    pub(super) fn parent<'d>(&self, all: &'d Parsed<'_>) -> Option<&'d Self> {
        let (id, is_expected): (_, fn(&Kind) -> bool) = match &self.kind {
            Kind::Subnet(subnet) => (&subnet.vnet, |kind| matches!(kind, Kind::Vnet(_))),
            Kind::Vnet(vnet) => (&vnet.zone, Kind::is_zone),
            _ => return None,
        };
        all.get(id.as_str())?.as_ref().ok().filter(|parent| is_expected(&parent.kind))
    }

    /// Returns the nodes on which it takes effect, which its parents restrict too. `None` means all.
    pub(super) fn effective_nodes<'d>(&'d self, all: &'d Parsed<'_>) -> Option<Vec<&'d String>> {
        let inherited = match (&self.kind, self.parent(all)) {
            (_, Some(parent)) => parent.effective_nodes(all),
            (Kind::Vnet(_) | Kind::Subnet(_), None) => return Some(Vec::new()),
            _ => None,
        };
        let Some(own) = &self.nodes else { return inherited };
        let is_inherited = |node: &&String| inherited.as_ref().is_none_or(|it| it.contains(node));
        Some(own.iter().filter(is_inherited).collect())
    }
}

impl Kind {
    fn is_zone(&self) -> bool {
        matches!(
            self,
            Self::Simple { .. } | Self::Vlan { .. } | Self::Qinq { .. } | Self::Vxlan { .. }
        )
    }
}

pub(super) fn parse(documents: &Documents) -> Parsed<'_> {
    let has_effect = |fields: &BTreeMap<String, Value>| {
        let type_name = fields.get(TYPE).and_then(Value::as_str).unwrap_or_default();
        fields.get("disable").is_none_or(|it| it != true)
            && Section::of("network").is_some_and(|it| !it.is_type_stored_only(type_name))
    };
    let read = |id: &str, fields| deserialize_document(&format!("{SECTION}{id}"), fields);
    let enabled = documents.iter().filter(|(_, fields)| has_effect(fields));
    enabled.map(|(id, fields)| (id.as_str(), read(id, fields.clone()))).collect()
}
