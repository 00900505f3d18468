//! systemd-networkd: systemd.network(5) and systemd.netdev(5).
//!
//! The card's file may belong to a package or match other cards too, so it stays. New files that sort
//! before it configure the bridge and its port.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::{Conversion, Uplink, is_in};
use crate::change::Side;
use crate::command::{Step, is_active};
use crate::devices::{Device, mentions};
use crate::files::{self, HEADER, PUBLIC};
use crate::ini::{Ini, Section};
use crate::{Obstacle, UplinkError};

pub(super) const CONFIG_DIR: &str = "/etc/systemd/network";

/// In the order of rising priority.
const SEARCH_DIRS: [&str; 5] = [
    "/lib/systemd/network",
    "/usr/lib/systemd/network",
    "/usr/local/lib/systemd/network",
    "/run/systemd/network",
    CONFIG_DIR,
];

const BRIDGE_SECTIONS: &str = "Address Route RoutingPolicyRule NextHop Neighbor DHCP DHCPv4 DHCPv6 \
    IPv6AcceptRA IPv6AddressLabel";

/// The keys of `[Network]` that stay with the card, and those that rule out a bridge.
const PORT_KEYS: &str = "LLDP EmitLLDP VLAN BindCarrier";
const UNSUPPORTED_KEYS: &str = "Bridge Bond VRF MACVLAN MACVTAP IPVLAN IPVTAP VXLAN Tunnel MACsec \
    Xfrm IPoIB BatmanAdvanced KeepMaster";

/// What networkd reports about a link that it has configured.
#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) file: PathBuf,
    /// The IAIDs in use. networkd derives them from the name of the interface.
    pub(super) iaid_v4: Option<u32>,
    pub(super) iaid_v6: Option<u32>,
}

impl Link {
    pub(super) fn find(card: &Device) -> Result<Option<Self>, UplinkError> {
        let index = card.index;
        let state =
            files::read_optional(format!("/run/systemd/netif/links/{index}"))?.unwrap_or_default();
        let lease =
            files::read_optional(format!("/run/systemd/netif/leases/{index}"))?.unwrap_or_default();
        Ok(Self::parse(&state, &lease).filter(|_| is_active("systemd-networkd.service")))
    }

    pub(super) fn parse(state: &str, lease: &str) -> Option<Self> {
        fn value<'t>(text: &'t str, key: &str) -> Option<&'t str> {
            text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
        }
        // A client ID of type 255 consists of the IAID and the DUID (RFC 4361).
        let iaid_v4 = value(lease, "CLIENTID").and_then(|id| id.strip_prefix("ff")?.get(..8));
        let iaid_v6 = value(state, "DHCP6_CLIENT_IAID").and_then(|iaid| iaid.strip_prefix("0x"));
        Some(Self {
            file: value(state, "NETWORK_FILE")?.into(),
            iaid_v4: iaid_v4.and_then(|digits| u32::from_str_radix(digits, 16).ok()),
            iaid_v6: iaid_v6.and_then(|digits| u32::from_str_radix(digits, 16).ok()),
        })
    }

    pub(super) fn drop_ins(&self) -> Vec<PathBuf> {
        let name = files::file_name(&self.file);
        let mut by_name = BTreeMap::new();
        for path in SEARCH_DIRS.iter().flat_map(|dir| files::list(format!("{dir}/{name}.d"))) {
            if path.extension().is_some_and(|extension| extension == "conf") {
                by_name.insert(files::file_name(&path).to_owned(), path);
            }
        }
        by_name.into_values().collect()
    }

    pub(super) fn pin_identity(&self, network: &mut Ini) {
        for (section, iaid) in [("DHCPv4", self.iaid_v4), ("DHCPv6", self.iaid_v6)] {
            if let Some(iaid) = iaid {
                network.set(section, "IAID", iaid);
            }
        }
    }
}

pub(super) fn convert(uplink: &Uplink<'_>, link: &Link) -> Result<Conversion, UplinkError> {
    let bridge = uplink.bridge;
    let mut original = Ini::default();
    for path in [link.file.clone()].into_iter().chain(link.drop_ins()) {
        original.sections.extend(Ini::parse(&path, &files::read(&path)?)?.sections);
    }
    let (mut network, port) = split(uplink, original)?;
    link.pin_identity(&mut network);

    let mut netdev = Ini::default();
    netdev.set("NetDev", "Name", bridge);
    netdev.set("NetDev", "Kind", "bridge");
    netdev.set("NetDev", "MACAddress", &uplink.card.mac);
    netdev.set("Bridge", "STP", "no");

    let stems = ["00", "0"].map(|prefix| format!("{prefix}-peerage-{bridge}"));
    let stem = stems.iter().find(|stem| stem.as_str() < files::file_name(&link.file));
    let stem =
        stem.ok_or_else(|| Obstacle::at(&link.file, 1, "no name sorts before this file's"))?;

    let mut conversion = new_conversion("systemd-networkd", uplink);
    for (suffix, ini) in [(".netdev", netdev), (".network", network), ("-port.network", port)] {
        let path = Path::new(CONFIG_DIR).join(format!("{stem}{suffix}"));
        conversion.write(path, format!("{HEADER}{ini}"), PUBLIC)?;
    }
    let note =
        format!("{} stays, but no longer applies to {}", link.file.display(), uplink.card.name);
    conversion.notes.push(note);
    Ok(conversion)
}

pub(super) fn new_conversion(manager: &str, uplink: &Uplink<'_>) -> Conversion {
    Conversion::new(manager, side(uplink, &uplink.card.name), side(uplink, uplink.bridge))
}

fn side(uplink: &Uplink<'_>, interface: &str) -> Side {
    let card = &uplink.card.name;
    let mut stop = uplink.disconnect(interface);
    if interface != card {
        stop.push(uplink.delete_bridge());
        stop.extend(uplink.disconnect(card));
    }
    let start = vec![
        Step::required("networkctl reload"),
        Step::required(&format!("networkctl reconfigure {card}")),
        Step::optional(&format!("ip link set dev {card} up")),
    ];
    Side { interface: interface.to_owned(), start, stop }
}

/// Divides the card's configuration into that of the bridge and that of its port.
pub(super) fn split(uplink: &Uplink<'_>, original: Ini) -> Result<(Ini, Ini), Obstacle> {
    let card = &uplink.card.name;
    let mut network = Ini::default();
    let mut port = Ini::default();
    network.set("Match", "Name", uplink.bridge);
    port.set("Match", "Name", card);

    for mut section in original.sections {
        match section.name.as_str() {
            "Match" => continue,
            "Link" => port.sections.push(section.clone()),
            "Network" => {
                let (stay, moved) =
                    section.entries.drain(..).partition(|entry| is_in(PORT_KEYS, &entry.key));
                port.sections.push(Section { entries: stay, ..section.clone() });
                section.entries = moved;
            }
            name if is_in(BRIDGE_SECTIONS, name) => {}
            name => {
                let reason = format!("the section [{name}] is not supported");
                return Err(Obstacle::at(&section.path, section.line, reason));
            }
        }
        for entry in &section.entries {
            let names_card = entry.key != "Description" && mentions(&entry.value, card);
            if names_card || is_in(UNSUPPORTED_KEYS, &entry.key) {
                let reason = format!("{}={} is not supported", entry.key, entry.value);
                return Err(Obstacle::at(&section.path, entry.line, reason));
            }
        }
        network.sections.push(section);
    }

    port.remove("Link", "RequiredForOnline");
    port.remove("Link", "RequiredFamilyForOnline");
    port.set("Network", "Bridge", uplink.bridge);
    port.set("Network", "LinkLocalAddressing", "no");
    port.set("Network", "IPv6AcceptRA", "no");
    if let Some(mtu) = uplink.special_mtu() {
        port.set("Link", "MTUBytes", mtu);
        network.set("Link", "MTUBytes", mtu);
    }
    Ok((network, port))
}
