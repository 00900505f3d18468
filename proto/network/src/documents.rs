//! The documents of the `network` section, as typed values.

use std::collections::BTreeMap;
use std::net::IpAddr;

use peerage_settings::{Section, TYPE, deserialize_document};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::plan::{Cidr, DhcpRange, Keyword, LinkName};

/// Path prefix of network documents.
pub const SECTION: &str = "network/";

/// Path prefix of the system records that belong to them.
pub const RECORDS: &str = "@network/";

/// The fields of the network documents, by ID.
pub type Documents = BTreeMap<String, BTreeMap<String, Value>>;

/// The documents that are enabled and not stored only, by ID, or why one cannot be read.
pub(super) type Parsed<'d> = BTreeMap<&'d str, Result<Document, peerage_settings::FieldProblem>>;

#[derive(Debug, Deserialize)]
pub(super) struct Document {
    /// The nodes that it is restricted to.
    pub(super) nodes: Option<Vec<String>>,
    pub(super) mtu: Option<u32>,
    legacy: Option<bool>,
    /// The other zones to and from which a zone is routed.
    #[serde(default, rename = "routed-zones")]
    pub(super) routed_zones: Vec<String>,
    #[serde(rename = "@record")]
    pub(super) record: Option<Record>,
    #[serde(flatten)]
    pub(super) kind: Kind,
}

/// What was decided when a vnet or bridge was created. The module `record` has the reasons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// Whether the document is older than the record, which then counts only with `legacy=false`.
    pub(super) is_adopted: bool,
    /// The MTU of the network that carries the vnet.
    pub(super) underlay_mtu: u32,
    pub(super) is_ipv6: bool,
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
        family: Option<String>,
        encrypted: bool,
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
    #[serde(default)]
    pub(super) allow_from: Vec<Cidr>,
    #[serde(default)]
    pub(super) allow_to: Vec<Cidr>,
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
    /// Returns whether a vnet or bridge follows the rules of 8b12463e.
    pub(super) fn is_legacy(&self) -> bool {
        self.legacy.unwrap_or(self.record.is_none_or(|record| record.is_adopted))
    }

    /// Returns whether it is legacy although nobody has chosen that.
    pub(super) fn awaits_adoption(&self) -> bool {
        self.legacy.is_none() && self.is_legacy()
    }

    /// Returns the only node that it names itself.
    pub(super) fn single_node(&self) -> Option<&String> {
        if let Some([node]) = self.nodes.as_deref() { Some(node) } else { None }
    }

    pub(super) fn parent_id(&self) -> Option<&str> {
        match &self.kind {
            Kind::Subnet(subnet) => Some(&subnet.vnet),
            Kind::Vnet(vnet) => Some(&vnet.zone),
            _ => None,
        }
    }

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

    /// Returns the name of its device if it is a vnet or a bridge.
    fn bridge_name<'d>(&'d self, id: &'d str) -> Option<&'d str> {
        match self.kind {
            Kind::Vnet(_) | Kind::Bridge { .. } => self.device_name(id),
            _ => None,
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
    pub(super) fn parent<'d>(&self, parsed: &'d Parsed<'_>) -> Option<&'d Self> {
        let parent = parsed.get(self.parent_id()?)?.as_ref().ok()?;
        let is_expected = match self.kind {
            Kind::Subnet(_) => matches!(parent.kind, Kind::Vnet(_)),
            _ => parent.kind.is_zone(),
        };
        is_expected.then_some(parent)
    }

    /// Returns the nodes on which it takes effect, which its parents restrict too. `None` means all.
    pub(super) fn effective_nodes<'d>(&'d self, parsed: &'d Parsed<'_>) -> Option<Vec<&'d String>> {
        let inherited = match (&self.kind, self.parent(parsed)) {
            (_, Some(parent)) => parent.effective_nodes(parsed),
            (Kind::Vnet(_) | Kind::Subnet(_), None) => return Some(Vec::new()),
            _ => None,
        };
        let Some(listed) = &self.nodes else { return inherited };
        let nodes = listed
            .iter()
            .filter(|node| inherited.as_ref().is_none_or(|nodes| nodes.contains(node)));
        Some(nodes.collect())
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
    let mut parsed = Parsed::new();
    for (id, fields) in documents.iter().filter(|(_, fields)| has_effect(fields)) {
        parsed.insert(id, deserialize_document(&format!("{SECTION}{id}"), fields.clone()));
    }
    parsed
}

fn has_effect(fields: &BTreeMap<String, Value>) -> bool {
    let type_name = fields.get(TYPE).and_then(Value::as_str).unwrap_or_default();
    fields.get("disable").is_none_or(|value| value != true)
        && Section::of("network").is_some_and(|section| !section.is_type_stored_only(type_name))
}

/// Returns the nodes on which each document takes effect, by ID. `None` means all. A document is
/// absent if it or a parent is disabled or stored only.
pub fn nodes_by_document(documents: &Documents) -> BTreeMap<&str, Option<Vec<String>>> {
    let parsed = parse(documents);
    let entries = documents.iter().filter_map(|(id, fields)| {
        let nodes = match parsed.get(id.as_str())? {
            Ok(document) if broken_reference(document, &parsed, documents).is_none() => {
                let topmost =
                    std::iter::successors(Some(document), |child| child.parent(&parsed)).last()?;
                // A parent is disabled or stored only.
                if topmost.parent_id().is_some() {
                    return None;
                }
                document.effective_nodes(&parsed).map(|nodes| nodes.into_iter().cloned().collect())
            }
            // It fails on the nodes that it names itself.
            _ => fields.get("nodes").and_then(|nodes| serde_json::from_value(nodes.clone()).ok()),
        };
        Some((id.as_str(), nodes))
    });
    entries.collect()
}

/// Returns the bridges that the document `id` or one in it describes, each with its nodes.
pub fn guest_bridges(documents: &Documents, id: &str) -> BTreeMap<String, Option<Vec<String>>> {
    let parsed = parse(documents);
    let mut bridges = BTreeMap::new();
    for (bridge_id, nodes) in nodes_by_document(documents) {
        if let Some(Ok(document)) = parsed.get(bridge_id)
            && let Some(name) = document.bridge_name(bridge_id)
            && (bridge_id == id || document.parent_id() == Some(id))
        {
            bridges.insert(name.to_owned(), nodes);
        }
    }
    bridges
}

/// Returns the name of the bridge of each enabled vnet and bridge, by ID.
pub fn bridge_names(documents: &Documents) -> BTreeMap<String, String> {
    let names = parse(documents).into_iter().filter_map(|(id, document)| {
        Some((id.to_owned(), document.ok()?.bridge_name(id)?.to_owned()))
    });
    names.collect()
}

/// Returns the subnets of each vnet, each with its gateway.
pub fn subnets_by_vnet(
    documents: &Documents,
) -> BTreeMap<String, Vec<(ipnet::IpNet, Option<IpAddr>)>> {
    let mut vnets = BTreeMap::<_, Vec<_>>::new();
    for (id, document) in parse(documents) {
        match document.map(|document| document.kind) {
            Ok(Kind::Vnet(_)) => {
                vnets.entry(id.to_owned()).or_default();
            }
            Ok(Kind::Subnet(subnet)) => {
                vnets.entry(subnet.vnet).or_default().push((subnet.cidr.0.trunc(), subnet.gateway))
            }
            _ => {}
        }
    }
    vnets
}

/// Says which zone or vnet a document has lost, directly or through its vnet.
pub(super) fn broken_reference(
    document: &Document,
    parsed: &Parsed<'_>,
    documents: &Documents,
) -> Option<String> {
    let topmost = std::iter::successors(Some(document), |child| child.parent(parsed)).last()?;
    let id = topmost.parent_id()?;
    let is_disabled_or_stored_only = documents.contains_key(id) && !parsed.contains_key(id);
    if is_disabled_or_stored_only {
        return None;
    }
    Some(match topmost.kind {
        Kind::Vnet(_) => format!("its zone {id} does not exist: create it, or choose another zone"),
        _ => format!("its vnet {id} does not exist: create it, or choose another vnet"),
    })
}
