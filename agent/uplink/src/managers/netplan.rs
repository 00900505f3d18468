//! netplan, with either renderer: netplan(5).
//!
//! netplan concatenates the lists of all files, so no new file can take an address away from the card.
//! In each file that defines the card, its IP settings move to the bridge.
//!
//! The renderer is driven directly, because `netplan apply` restarts every interface and never removes
//! a bridge.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::network_manager::{self, BRIDGE_KEYS, Pin, Profile};
use super::networkd::{self, CONFIG_DIR, Link};
use super::{Conversion, Uplink, is_in};
use crate::command::Step;
use crate::files::{self, HEADER, PRIVATE, PUBLIC};
use crate::ini::Ini;
use crate::yaml::{Entry, Map, Node};
use crate::{Obstacle, UplinkError};

/// In the order of rising priority.
const SEARCH_DIRS: [&str; 3] = ["/lib/netplan", "/etc/netplan", "/run/netplan"];

const DEVICE_TYPES: [&str; 3] = ["ethernets", "bonds", "vlans"];

const MOVED_KEYS: &str = "dhcp4 dhcp6 dhcp-identifier dhcp4-overrides dhcp6-overrides addresses \
    gateway4 gateway6 nameservers routes routing-policy accept-ra ra-overrides ipv6-privacy ipv6-mtu \
    ipv6-address-generation ipv6-address-token link-local critical ignore-carrier optional-addresses";
const SHARED_KEYS: &str = "mtu optional";
const PORT_KEYS: &str =
    "renderer match set-name macaddress wakeonlan emit-lldp interfaces parameters id link";

/// The keys that lead to a definition's raw NetworkManager settings.
const PASSTHROUGH: [&str; 2] = ["networkmanager", "passthrough"];

const CHANGED_HEADER: &str = "# Changed by `peerage setup`. `peerage setup --undo` restores it.\n";

pub(super) struct Document {
    pub(super) path: PathBuf,
    pub(super) root: Map,
}

/// Returns the ID of the definition from which netplan generated `file`, if it did.
pub(super) fn id_in<'p>(file: &'p Path, prefix: &str) -> Option<&'p str> {
    let stem = file.file_stem()?.to_str()?;
    stem.strip_prefix(prefix).filter(|_| file.starts_with("/run"))
}

pub(super) fn convert_for_networkd(
    uplink: &Uplink<'_>,
    id: &str,
    link: &Link,
) -> Result<Conversion, UplinkError> {
    if let Some(path) = link.drop_ins().first() {
        return Err(Obstacle::at(path, 1, "this file overrides netplan's settings").into());
    }
    let mut conversion = networkd::new_conversion("netplan and systemd-networkd", uplink);
    add_files(&mut conversion, uplink, id, "networkd", &[])?;

    // netplan has no key for the IAID.
    let mut identity = Ini::default();
    link.pin_identity(&mut identity);
    if !identity.sections.is_empty() {
        let path = format!("{CONFIG_DIR}/10-netplan-{}.network.d/peerage.conf", uplink.bridge);
        conversion.write(path, format!("{HEADER}{identity}"), PUBLIC)?;
    }
    Ok(conversion)
}

pub(super) fn convert_for_network_manager(
    uplink: &Uplink<'_>,
    id: &str,
    profile: &Profile,
) -> Result<Conversion, UplinkError> {
    let mut conversion = network_manager::new_conversion(
        "netplan and NetworkManager",
        uplink,
        profile,
        &format!("id netplan-{}", uplink.bridge),
        &format!("uuid {}", profile.uuid),
    )?;
    let mut pins = profile.pins(uplink, &mut conversion);
    pins.push(Pin::new("connection", "autoconnect-slaves", 1));
    pins.push(Pin::new("connection", "autoconnect-retries", 0));
    add_files(&mut conversion, uplink, id, "NetworkManager", &pins)?;
    Ok(conversion)
}

fn add_files(
    conversion: &mut Conversion,
    uplink: &Uplink<'_>,
    id: &str,
    renderer: &str,
    pins: &[Pin],
) -> Result<(), UplinkError> {
    let mut by_name = BTreeMap::new();
    for path in SEARCH_DIRS.iter().flat_map(files::list) {
        let name = files::file_name(&path).to_owned();
        if path.extension().is_some_and(|extension| extension == "yaml") && !name.starts_with('.') {
            by_name.insert(name, path);
        }
    }
    let mut documents = Vec::new();
    for path in by_name.into_values() {
        documents.push(Document { root: Map::parse(&path, &files::read(&path)?)?, path });
    }

    for Document { path, root } in rewrite(uplink, id, renderer, pins, documents)? {
        if !path.starts_with("/etc") {
            let reason = "a package or the boot process owns this file: move it to /etc/netplan";
            return Err(Obstacle::at(&path, 1, reason).into());
        }
        conversion.write(path, format!("{CHANGED_HEADER}{}", root.to_text()), PRIVATE)?;
    }
    conversion.change.generate = Some(Step::required("netplan generate"));
    Ok(())
}

/// Returns the documents that change.
pub(super) fn rewrite(
    uplink: &Uplink<'_>,
    id: &str,
    renderer: &str,
    pins: &[Pin],
    documents: Vec<Document>,
) -> Result<Vec<Document>, Obstacle> {
    let card = &uplink.card.name;
    let defining = find_definitions(documents, id, uplink.bridge)?;
    let Some((last, ..)) = defining.last() else {
        return Err(Obstacle::at(Path::new(SEARCH_DIRS[1]), 1, format!("no file defines {id}")));
    };
    let last_path = last.path.clone();

    // Bridging every card that a pattern matches could make a loop. So that definition stays, and the
    // card gets its own, whose generated file sorts first.
    let patterns =
        Vec::from_iter(defining.iter().filter_map(|(.., definition)| definition.map(&["match"])));
    let matches_only_card = patterns.iter().any(|pattern| {
        pattern.get("macaddress").is_some() || pattern.text("name") == Some(card.as_str())
    });
    let is_shared = !patterns.is_empty() && !matches_only_card;
    let port_id = if is_shared { format!("0-{card}") } else { id.to_owned() };
    let port_takes_precedence = renderer == "networkd" && port_id.as_str() < id;
    if is_shared && !port_takes_precedence {
        return Err(Obstacle::at(&last_path, 1, format!("{id} can match several cards")));
    }

    let mut changed = Vec::new();
    for (mut document, device_type, definition) in defining {
        let (mut bridge, mut port) = split(&document.path, definition, renderer)?;
        if is_shared {
            port.0.retain(|entry| entry.key != "match");
            port.set(&["match", "name"], Node::quoted(card));
        }
        if document.path == last_path {
            bridge.set(&["interfaces"], Node::List(vec![Node::quoted(&port_id)]));
            bridge.set(&["macaddress"], Node::quoted(&uplink.card.mac));
            bridge.set(&["parameters", "stp"], Node::plain(false));
            if let Some(mtu) = uplink.special_mtu() {
                bridge.set(&["mtu"], Node::plain(mtu));
                port.set(&["mtu"], Node::plain(mtu));
            }
            for Pin { section, key, value } in pins {
                let key = format!("{section}.{key}");
                bridge.set(&[PASSTHROUGH[0], PASSTHROUGH[1], &key], Node::quoted(value));
            }
        }
        document.root.set(&["network", device_type, &port_id], Node::Map(port));
        document.root.set(&["network", "bridges", uplink.bridge], Node::Map(bridge));
        changed.push(document);
    }
    Ok(changed)
}

/// Returns each document that defines `id`, with the device type and the definition. Fails if one
/// defines the bridge.
fn find_definitions(
    documents: Vec<Document>,
    id: &str,
    bridge: &str,
) -> Result<Vec<(Document, &'static str, Map)>, Obstacle> {
    let mut defining = Vec::new();
    for document in documents {
        if let Some(Map(bridges)) = document.root.map(&["network", "bridges"])
            && let Some(entry) = bridges.iter().find(|entry| entry.key == bridge)
        {
            let reason = format!("{bridge} is already defined");
            return Err(Obstacle::at(&document.path, entry.line, reason));
        }
        for device_type in DEVICE_TYPES {
            if let Some(definition) = document.root.map(&["network", device_type, id]).cloned() {
                defining.push((document, device_type, definition));
                break;
            }
        }
    }
    Ok(defining)
}

/// Divides a definition of the card into that of the bridge and that of its port.
fn split(path: &Path, definition: Map, renderer: &str) -> Result<(Map, Map), Obstacle> {
    let mut bridge = Map::default();
    let mut port = Map::default();
    bridge.set(&["renderer"], Node::plain(renderer));

    let passthrough = definition.map(&PASSTHROUGH).cloned();
    for entry in definition.0 {
        match entry.key.as_str() {
            key if is_in(MOVED_KEYS, key) => bridge.0.push(entry),
            key if is_in(SHARED_KEYS, key) => {
                bridge.0.push(entry.clone());
                port.0.push(entry);
            }
            key if is_in(PORT_KEYS, key) || key.ends_with("-offload") || key == PASSTHROUGH[0] => {
                port.0.push(entry);
            }
            key => {
                let reason = format!("the key {key} is not supported");
                return Err(Obstacle::at(path, entry.line, reason));
            }
        }
    }

    if let Some(Map(settings)) = passthrough {
        let (moved, kept) = settings.into_iter().partition(is_bridge_setting);
        bridge.set(&PASSTHROUGH, Node::Map(Map(moved)));
        port.set(&PASSTHROUGH, Node::Map(Map(kept)));
    }
    Ok((bridge, port))
}

/// Returns whether a setting that is passed through to NetworkManager moves to the bridge.
fn is_bridge_setting(entry: &Entry) -> bool {
    match entry.key.split_once('.') {
        Some(("connection", key)) => BRIDGE_KEYS.contains(&key),
        Some((section, _)) => matches!(section, "ipv4" | "ipv6" | "proxy" | "hostname"),
        None => false,
    }
}
