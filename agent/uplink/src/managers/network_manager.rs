//! NetworkManager: nm-settings-keyfile(5).
//!
//! The profiles are written as files, because a rollback at boot cannot use `nmcli`. The card's profile
//! becomes the bridge's port, and its IP settings go to a new profile.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER_PERMISSIVE;

use super::{Conversion, Uplink};
use crate::change::{Side, join};
use crate::command::{Step, is_active, run};
use crate::files::{self, FileChange, HEADER, PRIVATE};
use crate::ini::Ini;
use crate::{Obstacle, UplinkError};

const PROFILE_DIR: &str = "/etc/NetworkManager/system-connections";

const BRIDGE_SECTIONS: [&str; 4] = ["ipv4", "ipv6", "proxy", "hostname"];
const PORT_SECTIONS: [&str; 8] =
    ["connection", "ethernet", "802-3-ethernet", "ethtool", "link", "match", "bond", "vlan"];

/// The keys of `[connection]` that concern the interface with the addresses.
pub(super) const BRIDGE_KEYS: [&str; 7] =
    ["zone", "stable-id", "mdns", "llmnr", "dns-over-tls", "metered", "secondaries"];

/// What NetworkManager adds to the metric of a default route without Internet access.
const METRIC_PENALTY: u32 = 20_000;

/// The value of `route-metric` that selects the default for the type of device.
const AUTOMATIC_METRIC: &str = "-1";

/// The highest `autoconnect-priority`.
const PRIORITY_MAX: u32 = 999;

/// The profile that is active on a card.
#[derive(Debug, Default)]
pub(super) struct Profile {
    pub(super) file: PathBuf,
    pub(super) uuid: String,
    /// Its settings, such as `ipv4.method`, and the options of its leases, such as `DHCP6.iaid`.
    pub(super) properties: BTreeMap<String, String>,
}

/// A setting of the bridge that keeps what NetworkManager would derive from the interface.
pub(super) struct Pin {
    pub(super) section: &'static str,
    pub(super) key: &'static str,
    pub(super) value: String,
}

impl Pin {
    pub(super) fn new(section: &'static str, key: &'static str, value: impl ToString) -> Self {
        Self { section, key, value: value.to_string() }
    }
}

fn nmcli(arguments: &[&str]) -> Result<String, UplinkError> {
    run(&[&["nmcli", "--terse", "--escape", "no"], arguments].concat())
}

impl Profile {
    pub(super) fn find(card: &str) -> Result<Option<Self>, UplinkError> {
        if !is_active("NetworkManager.service") {
            return Ok(None);
        }
        // NetworkManager also shows a profile for a device that another program has configured.
        if nmcli(&["--fields", "GENERAL.STATE", "device", "show", card])?.contains("externally") {
            return Ok(None);
        }
        let active =
            nmcli(&["--fields", "DEVICE,UUID,FILENAME", "connection", "show", "--active"])?;
        let found = active.lines().find_map(|line| line.strip_prefix(card)?.strip_prefix(':'));
        let Some((uuid, file)) = found.and_then(|rest| rest.split_once(':')) else {
            return Ok(None);
        };
        let properties = parse_properties(&nmcli(&["connection", "show", "uuid", uuid])?);
        Ok(Some(Self { file: file.into(), uuid: uuid.to_owned(), properties }))
    }

    fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the settings that keep the DHCP identity, the route metrics and the IPv6 address. Notes
    /// in `conversion` which addresses cannot be kept.
    pub(super) fn pins(&self, uplink: &Uplink<'_>, conversion: &mut Conversion) -> Vec<Pin> {
        let mut pins = Vec::new();
        if let Some(id) = self.property("DHCP4.dhcp_client_identifier") {
            pins.push(Pin::new("ipv4", "dhcp-client-id", id));
        }
        if let Some(duid) = self.property("DHCP6.dhcp6_client_id") {
            pins.push(Pin::new("ipv6", "dhcp-duid", duid));
        }
        if let Some(iaid) = self.property("DHCP6.iaid").and_then(parse_iaid) {
            pins.push(Pin::new("ipv6", "dhcp-iaid", iaid));
        }

        // A bridge's default metric is worse than that of any card.
        let routes = uplink.network.routes.iter().filter(|route| route.dev == uplink.card.name);
        let automatic = routes.filter(|route| {
            route.dst == "default" || (!route.is_ipv6 && route.protocol == "kernel")
        });
        if let Some(metric) = automatic.map(|route| route.metric % METRIC_PENALTY).next() {
            for section in ["ipv4", "ipv6"] {
                if self.property(&format!("{section}.route-metric")) == Some(AUTOMATIC_METRIC) {
                    pins.push(Pin::new(section, "route-metric", metric));
                }
            }
        }

        // A stable-privacy address (RFC 7217) is a hash of the prefix and the name of the interface. A
        // token keeps it, but there is only one token for all prefixes.
        let slaac = uplink.snapshot.addresses.iter().filter(|address| address.is_slaac());
        let mut slaac = Vec::from_iter(slaac.filter_map(|address| match address.ip {
            IpAddr::V6(ip) => Some(ip),
            IpAddr::V4(_) => None,
        }));
        // Global addresses sort first, so the token keeps one of those.
        slaac.sort_by_key(Ipv6Addr::is_unique_local);
        if let Some(token) = slaac.first().map(interface_id) {
            pins.push(Pin::new("ipv6", "addr-gen-mode", "eui64"));
            pins.push(Pin::new("ipv6", "token", token));
            conversion.change.is_slaac_by_name = true;
            let replaced = slaac.into_iter().filter(|ip| interface_id(ip) != token);
            conversion.replaced = replaced.map(IpAddr::from).collect();
        }
        if !conversion.replaced.is_empty() {
            let replaced = join(&conversion.replaced);
            conversion.notes.push(format!("replace {replaced} by a new autoconfigured address"));
        }
        pins
    }
}

/// Parses `name:value` lines. `DHCP6.OPTION[1]:iaid = 7` becomes the property `DHCP6.iaid`.
pub(super) fn parse_properties(listing: &str) -> BTreeMap<String, String> {
    let mut properties = BTreeMap::new();
    for (name, value) in listing.lines().filter_map(|line| line.split_once(':')) {
        match name.split_once(".OPTION[").zip(value.split_once(" = ")) {
            Some(((group, _), (option, value))) => {
                properties.insert(format!("{group}.{option}"), value.to_owned())
            }
            None => properties.insert(name.to_owned(), value.to_owned()),
        };
    }
    properties
}

/// Parses four bytes with colons, or a decimal number.
fn parse_iaid(text: &str) -> Option<u32> {
    if !text.contains(':') {
        return text.parse().ok();
    }
    let bytes = HEXLOWER_PERMISSIVE.decode(text.replace(':', "").as_bytes()).ok()?;
    Some(u32::from_be_bytes(bytes.try_into().ok()?))
}

/// `bridge` and `port` select the new profiles for `nmcli`, such as `uuid UUID`.
pub(super) fn new_conversion(
    manager: &str,
    uplink: &Uplink<'_>,
    profile: &Profile,
    bridge: &str,
    port: &str,
) -> Result<Conversion, UplinkError> {
    let card = &uplink.card.name;
    let reload = Step::required("nmcli connection reload");
    // Restarting a bond takes its ports down.
    let mut bond_ports = Vec::new();
    for device in uplink.network.ports(card) {
        if let Some(port) = Profile::find(&device.name)? {
            bond_ports.push(activate(&format!("uuid {}", port.uuid)));
        }
    }

    let mut old = Side {
        interface: card.clone(),
        start: vec![
            reload.clone(),
            uplink.delete_bridge(),
            activate(&format!("uuid {} ifname {card}", profile.uuid)),
        ],
        stop: Vec::new(),
    };
    let mut new = Side {
        interface: uplink.bridge.to_owned(),
        start: vec![reload, activate(bridge), activate(&format!("{port} ifname {card}"))],
        stop: vec![Step::optional(&format!("nmcli connection down {bridge}"))],
    };
    old.start.extend(bond_ports.clone());
    new.start.extend(bond_ports);
    Ok(Conversion::new(manager, old, new))
}

fn activate(profile: &str) -> Step {
    // The guard waits for the result itself.
    Step::required(&format!("nmcli --wait 0 connection up {profile}"))
}

/// Returns the lower 64 bits of an address.
fn interface_id(ip: &Ipv6Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(ip.to_bits() & u128::from(u64::MAX))
}

fn profile_path(name: &str) -> PathBuf {
    Path::new(PROFILE_DIR).join(format!("peerage-{name}.nmconnection"))
}

pub(super) fn convert(uplink: &Uplink<'_>, profile: &Profile) -> Result<Conversion, UplinkError> {
    let card = uplink.card.name.as_str();
    let bridge = uplink.bridge;
    if files::file_name(&profile.file).starts_with("ifcfg-") {
        let reason =
            "the ifcfg format is not supported: convert it with `nmcli connection migrate`";
        return Err(Obstacle::at(&profile.file, 1, reason).into());
    }
    if profile.file.starts_with("/etc/network/") {
        return Err(Obstacle::at(&profile.file, 1, "NetworkManager only imports this file").into());
    }
    let original = Ini::parse(&profile.file, &files::read(&profile.file)?)?;

    // A profile that may serve other cards too stays as it is.
    let is_for_card = original.get("connection", "interface-name") == Some(card)
        || original.get("ethernet", "mac-address").is_some();
    let edits_in_place = is_for_card && profile.file.starts_with(PROFILE_DIR);
    let bridge_uuid = new_uuid()?;
    let port_uuid = if edits_in_place { profile.uuid.clone() } else { new_uuid()? };
    let mut conversion = new_conversion(
        "NetworkManager",
        uplink,
        profile,
        &format!("uuid {bridge_uuid}"),
        &format!("uuid {port_uuid}"),
    )?;

    let (mut master, mut port) = split(uplink, original, &bridge_uuid)?;
    for Pin { section, key, value } in profile.pins(uplink, &mut conversion) {
        master.set(section, key, value);
    }
    conversion.write(profile_path(bridge), format!("{HEADER}{master}"), PRIVATE)?;
    if edits_in_place {
        conversion.write(&profile.file, port.to_string().trim_start().to_owned(), PRIVATE)?;
        return Ok(conversion);
    }

    let name = format!("{bridge}-port");
    port.set("connection", "id", &name);
    port.set("connection", "uuid", port_uuid);
    port.set("connection", "interface-name", card);
    port.set("connection", "autoconnect-priority", PRIORITY_MAX);
    port.remove("connection", "multi-connect");
    conversion.write(profile_path(&name), format!("{HEADER}{port}"), PRIVATE)?;
    if is_for_card && profile.file.starts_with("/run") {
        // NetworkManager drops its automatic profile once the card has another. A rollback needs it.
        conversion.change.files.push(FileChange::new(&profile.file, None, PRIVATE)?.into_state());
    }
    Ok(conversion)
}

fn new_uuid() -> Result<String, UplinkError> {
    Ok(files::read(Path::new("/proc/sys/kernel/random/uuid"))?.trim().to_owned())
}

/// Divides the card's profile into that of the bridge and that of its port.
pub(super) fn split(
    uplink: &Uplink<'_>,
    original: Ini,
    uuid: &str,
) -> Result<(Ini, Ini), Obstacle> {
    let mut master = Ini::default();
    master.set("connection", "id", uplink.bridge);
    master.set("connection", "uuid", uuid);
    master.set("connection", "type", "bridge");
    master.set("connection", "interface-name", uplink.bridge);
    master.set("connection", "autoconnect-slaves", 1);
    // Without a limit, so that the bridge outlasts a DHCP server that starts late.
    master.set("connection", "autoconnect-retries", 0);
    master.set("bridge", "mac-address", &uplink.card.mac);
    master.set("bridge", "stp", false);

    let mut port = Ini::default();
    for section in original.sections {
        match section.name.as_str() {
            name if BRIDGE_SECTIONS.contains(&name) => master.sections.push(section),
            name if PORT_SECTIONS.contains(&name) || name == "user" => port.sections.push(section),
            ".nmmeta" => {}
            name => {
                let reason = format!("the section [{name}] is not supported");
                return Err(Obstacle::at(&section.path, section.line, reason));
            }
        }
    }
    for key in BRIDGE_KEYS {
        if let Some(value) = port.get("connection", key) {
            master.set("connection", key, value);
        }
    }
    port.remove("connection", "secondaries");
    port.remove("connection", "autoconnect");
    port.set("connection", "master", uuid);
    port.set("connection", "slave-type", "bridge");
    port.set("connection", "autoconnect-retries", 0);
    if let Some(mtu) = uplink.special_mtu() {
        port.set("ethernet", "mtu", mtu);
        master.set("ethernet", "mtu", mtu);
    }
    Ok((master, port))
}
