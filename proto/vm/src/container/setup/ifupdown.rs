//! Edits interfaces(5), in the syntax that ifupdown, ifupdown2, ifupdown-ng and BusyBox share.
//!
//! A *stanza* is an `iface` line with the options below it. A card has one for each fixed address,
//! or one for DHCP. [`write()`] replaces them all, while [`edit`] keeps the owner's own options.

use std::net::IpAddr;

use ipnet::IpNet;

use super::interface::Interface;
use super::renumbering::{Renumbering, parse_address};
use super::{GuestFiles, Lines, PUBLIC, word_after};
use crate::Result;

const FILE: &str = "/etc/network/interfaces";
const DIR: &str = "/etc/network/interfaces.d";

/// Returns whether the file configures a card.
pub(super) fn is_in_use(files: &dyn GuestFiles) -> Result<bool> {
    let lines = Lines::read(files, FILE)?;
    Ok(lines.any(|line| word_after("iface", line).is_some_and(|name| name != "lo")))
}

/// Replaces the stanzas of one card, and keeps all others. `position` is the card's place among
/// the container's cards, from 0.
pub(super) fn write(
    files: &mut dyn GuestFiles,
    interface: &Interface,
    position: usize,
) -> Result<()> {
    let name = &interface.name;
    remove(files, name)?;
    let mut lines = Lines::read(files, FILE)?;
    if !lines.any(|line| word_after("iface", line) == Some("lo")) {
        lines.push("auto lo\niface lo inet loopback");
    }
    // The cards come up one after another, and the first must not wait for the DHCP of another.
    let other_cards = match lines.0.iter().position(|line| starts_other_card(line)) {
        Some(start) if position == 0 => lines.0.split_off(start),
        _ => Vec::new(),
    };
    if lines.0.last().is_some_and(|line| !line.is_empty()) {
        lines.push("");
    }
    lines.push(&format!("auto {name}"));
    for (_, stanza) in render(interface) {
        lines.0.extend(stanza.0);
    }
    if !other_cards.is_empty() {
        lines.push("");
        lines.0.extend(other_cards);
    }
    lines.write(files, FILE, PUBLIC)
}

/// Returns the stanzas of a card, each with its address, or with `None` for DHCP.
fn render(interface: &Interface) -> Vec<(Option<IpNet>, Lines)> {
    let name = &interface.name;
    if interface.addresses.is_empty() {
        return vec![(None, Lines(vec![format!("iface {name} inet dhcp").into_bytes()]))];
    }

    let mut stanzas = Vec::new();
    let mut gateways = interface.gateways.clone();
    for address in &interface.addresses {
        let mut lines = Lines::default();
        let is_ipv4 = address.addr().is_ipv4();
        lines.push(&format!("iface {name} {} static", family(address.addr())));
        lines.push(&format!("\taddress {}", address.addr()));
        // BusyBox takes no prefix length in the address.
        if is_ipv4 {
            lines.push(&format!("\tnetmask {}", address.netmask()));
        } else {
            lines.push(&format!("\tnetmask {}", address.prefix_len()));
        }
        for gateway in gateways.extract_if(.., |gateway| gateway.is_ipv4() == is_ipv4) {
            if is_on_link(gateway, address) {
                lines.push(&format!("\tgateway {gateway}"));
            } else {
                lines.push(&format!("\tpost-up ip route replace {gateway} dev {name}"));
                lines.push(&format!("\tpost-up ip route replace default via {gateway} dev {name}"));
            }
        }
        stanzas.push((Some(*address), lines));
    }
    stanzas
}

/// Returns whether a card with this address reaches `gateway` without a route of its own.
fn is_on_link(gateway: IpAddr, address: &IpNet) -> bool {
    address.contains(&gateway) || matches!(gateway, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "inet" } else { "inet6" }
}

pub(super) fn all_paths(files: &dyn GuestFiles) -> Result<Vec<String>> {
    let mut paths = vec![FILE.to_owned()];
    paths.extend(files.list(DIR)?.iter().map(|file| format!("{DIR}/{file}")));
    Ok(paths)
}

/// A stanza of the card or of one of its aliases, such as `eth0:1`.
struct Stanza {
    is_alias: bool,
    family: String,
    method: String,
    address: Option<IpAddr>,
}

impl Stanza {
    fn parse(section: &Lines, card: &str) -> Option<Self> {
        let header = section.texts().next()?;
        let ["iface", name, family, method, ..] = Vec::from_iter(header.split_whitespace())[..]
        else {
            return None;
        };
        if name.split(':').next() != Some(card) {
            return None;
        }
        let address =
            section.texts().find_map(|line| parse_address(line.trim().strip_prefix("address")?));
        Some(Self {
            is_alias: name != card,
            family: family.to_owned(),
            method: method.to_owned(),
            address,
        })
    }
}

fn starts_section(line: &str) -> bool {
    let keyword = line.split_whitespace().next().unwrap_or_default();
    ["auto", "iface", "mapping"].contains(&keyword)
        || keyword.starts_with("allow-")
        || keyword.starts_with("source")
}

/// Returns the address in a command such as `up ip addr add 10.0.0.6/24 dev eth0`.
fn address_in_command(line: &str) -> Option<IpAddr> {
    let mut words = Vec::from_iter(line.split('#').next()?.split_whitespace());
    words.retain(|word| !word.starts_with('-'));
    words.array_windows().find_map(|[program, object, _verb, address]| {
        let is_ip = program.rsplit('/').next() == Some("ip");
        // ip(8) accepts any abbreviation of `address`.
        if is_ip && "address".starts_with(object) { parse_address(address) } else { None }
    })
}

/// Returns the fixed addresses of a card and of its aliases.
pub(super) fn read_addresses(files: &dyn GuestFiles, name: &str) -> Result<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    for path in all_paths(files)? {
        for section in Lines::read(files, &path)?.into_sections(starts_section) {
            let Some(stanza) = Stanza::parse(&section, name) else { continue };
            addresses.extend(stanza.address);
            addresses.extend(section.texts().filter_map(|line| address_in_command(&line)));
        }
    }
    addresses.dedup();
    Ok(addresses)
}

/// Edits the stanzas of a card where they are. Returns `false` if it has none.
pub(super) fn edit(files: &mut dyn GuestFiles, change: &Renumbering<'_>) -> Result<bool> {
    let paths = all_paths(files)?;
    let mut contents = Vec::new();
    for path in &paths {
        contents.push(Lines::read(files, path)?.into_sections(starts_section));
    }
    let mut stanzas = Vec::new();
    for section in contents.iter_mut().flatten() {
        if let Some(stanza) = Stanza::parse(section, &change.new.name) {
            stanzas.push((stanza, section));
        }
    }
    if stanzas.iter().all(|(stanza, _)| stanza.is_alias) {
        return Ok(false);
    }

    renumber(stanzas, change);
    for (path, sections) in paths.iter().zip(contents) {
        Lines::edit(files, path, |lines| {
            lines.0 = sections.into_iter().flat_map(|section| section.0).collect()
        })?;
    }
    Ok(true)
}

/// Gives each new address the stanza of the old one that it replaces.
fn renumber(mut stanzas: Vec<(Stanza, &mut Lines)>, change: &Renumbering<'_>) {
    let Renumbering { old, new } = change;
    let keeps_addresses = old.addresses == new.addresses && old.gateways == new.gateways;
    let mut new_stanzas = if keeps_addresses { Vec::new() } else { render(new) };
    // If the address was changed inside the container, the card's first IPv4 stanza takes the new one.
    let has_old_stanza = stanzas.iter().any(|(stanza, _)| has_old_settings(stanza, change));
    let fallback = if has_old_stanza || old.addresses == new.addresses {
        None
    } else {
        stanzas.iter().position(|(stanza, _)| !stanza.is_alias && stanza.family == "inet")
    };

    for (index, (stanza, section)) in stanzas.iter_mut().enumerate() {
        let is_fallback = fallback == Some(index);
        let is_target = is_fallback || has_old_settings(stanza, change);
        if keeps_addresses || !is_target {
            section.filter_map(|line| renumber_option(line, change));
            continue;
        }

        let successor = stanza.address.and_then(|address| change.successor(address));
        let has_old_address = stanza.address.is_some() && !is_fallback;
        let position = new_stanzas.iter().position(|(new_address, _)| match new_address {
            _ if stanza.is_alias => false,
            Some(net) if has_old_address => successor == Some(*net),
            Some(net) => family(net.addr()) == stanza.family,
            // The new stanza is for DHCP.
            None => stanza.family == "inet",
        });
        let replacement = position.map(|position| new_stanzas.remove(position));
        replace_stanza(section, stanza, replacement, change);
    }

    // The addresses that replace none come last.
    if let Some((_, last)) = stanzas.last_mut() {
        last.0.extend(new_stanzas.into_iter().flat_map(|(_, stanza)| stanza.0));
    }
}

/// Puts a result of [`render`] above the options that a stanza keeps. Without a replacement, the
/// stanza gets the method `manual`, or is removed if nothing needs it.
fn replace_stanza(
    section: &mut Lines,
    stanza: &Stanza,
    replacement: Option<(Option<IpNet>, Lines)>,
    change: &Renumbering<'_>,
) {
    let header = section.0.remove(0);
    let address = replacement.as_ref().and_then(|(address, _)| *address);
    section.retain(|line| !is_replaced(line, address, change));
    section.filter_map(|line| renumber_option(line, change));

    let has_options = section.any(|line| !line.trim().is_empty() && !line.trim().starts_with('#'));
    if let Some((_, lines)) = replacement {
        section.0.splice(..0, lines.0);
    } else if has_options || stanza.is_alias {
        // An alias stays, because a line with `auto` names it.
        let header = String::from_utf8_lossy(&header).replace(&stanza.method, "manual");
        section.0.insert(0, header.into_bytes());
    }
}

/// Returns whether the stanza was written for the card's former settings.
fn has_old_settings(stanza: &Stanza, change: &Renumbering<'_>) -> bool {
    match stanza.address {
        Some(address) => change.had(address),
        None => {
            let uses_dhcp = change.old.addresses.is_empty() || change.new.addresses.is_empty();
            uses_dhcp && stanza.family == "inet" && stanza.method == "dhcp"
        }
    }
}

/// Returns whether an option is obsolete in a stanza that gets `address` from [`render`].
fn is_replaced(line: &str, address: Option<IpNet>, change: &Renumbering<'_>) -> bool {
    let mut words = Vec::from_iter(line.split_whitespace());
    words.retain(|word| !["-4", "-6"].contains(word));
    match words[..] {
        ["address" | "netmask", ..] => true,
        ["network" | "broadcast", value] => match (address, parse_address(value)) {
            (Some(net), Some(ip)) => ip != net.network() && ip != net.broadcast(),
            _ => true,
        },
        ["gateway", value] => parse_address(value).is_some_and(|gateway| {
            change.replaces_gateway(gateway) || address.is_none_or(|net| !is_on_link(gateway, &net))
        }),
        // This is how Proxmox VE and `render` reach a gateway outside the subnet.
        [_, "ip", "route", _, gateway, "dev", _]
        | [_, "ip", "route", _, "default", "via", gateway, "dev", _] => {
            gateway.parse().is_ok_and(|gateway| change.old.gateways.contains(&gateway))
        }
        _ => false,
    }
}

/// Returns an option with the successors of the old settings, unless it adds an address that has none.
fn renumber_option(line: &str, change: &Renumbering<'_>) -> Option<String> {
    if line.trim_start().starts_with('#') {
        return Some(line.to_owned());
    }
    if let Some((start, servers)) = line.split_once("dns-nameservers")
        && change.old.dns != change.new.dns
    {
        let mut kept = Vec::from_iter(change.new.dns.iter().map(IpAddr::to_string));
        kept.extend(change.other_servers(servers).map(str::to_owned));
        return (!kept.is_empty()).then(|| format!("{start}dns-nameservers {}", kept.join(" ")));
    }
    if let Some(address) = address_in_command(line)
        && change.had(address)
        && change.successor(address).is_none()
    {
        return None;
    }
    Some(change.apply_to(line))
}

fn starts_other_card(line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_whitespace();
    words.next() == Some("auto") && words.all(|name| name != "lo")
}

/// Removes the stanzas of one card from all files.
pub(super) fn remove(files: &mut dyn GuestFiles, name: &str) -> Result<()> {
    for path in all_paths(files)? {
        Lines::edit(files, &path, |lines| lines.0 = without_card(&lines.0, name))?;
    }
    Ok(())
}

fn without_card(lines: &[Vec<u8>], name: &str) -> Vec<Vec<u8>> {
    let mut kept = Vec::new();
    let mut is_in_stanza = false;
    for line in lines {
        let text = String::from_utf8_lossy(line);
        let mut words: Vec<&str> = text.split_whitespace().collect();
        let keyword = words.first().copied().unwrap_or_default();
        let is_list = keyword == "auto" || keyword.starts_with("allow-");
        if starts_section(&text) {
            is_in_stanza = word_after("iface", &text) == Some(name);
        }

        if is_list && words.contains(&name) {
            words.retain(|word| *word != name);
            if words.len() > 1 {
                kept.push(words.join(" ").into_bytes());
            }
        } else if !is_in_stanza || keyword.starts_with('#') {
            kept.push(line.clone());
        }
    }
    kept
}

/// Keeps each DHCP client from replacing the servers in `resolv_conf`. An empty text undoes that.
pub(super) fn pin_resolver(files: &mut dyn GuestFiles, resolv_conf: &str) -> Result<()> {
    const DHCLIENT_HOOK: &str = "/etc/dhcp/dhclient-enter-hooks.d/peerage-dns";
    const DHCPCD_HEAD: &str = "/etc/resolv.conf.head";
    const UDHCPC_CONFIG: &str = "/etc/udhcpc/udhcpc.conf";
    const UDHCPC_SETTING: &str = "RESOLV_CONF=no";
    let is_pinned = !resolv_conf.is_empty();

    if files.exists("/usr/share/udhcpc/default.script") {
        let mut lines = Lines::read(files, UDHCPC_CONFIG)?;
        lines.retain(|line| line != UDHCPC_SETTING);
        if is_pinned {
            lines.push(UDHCPC_SETTING);
        }
        lines.write(files, UDHCPC_CONFIG, PUBLIC)?;
    }
    if files.exists("/etc/dhcpcd.conf") {
        Lines::edit(files, DHCPCD_HEAD, |lines| {
            lines.retain(|line| !line.starts_with("nameserver"));
            lines.0.extend(resolv_conf.lines().map(Vec::from));
        })?;
    }
    if !is_pinned {
        return files.remove(DHCLIENT_HOOK);
    }
    if files.exists("/etc/dhcp/dhclient.conf") {
        files.write(DHCLIENT_HOOK, b"make_resolv_conf() { :; }\n", PUBLIC)?;
    }
    Ok(())
}
