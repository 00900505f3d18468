//! Edits interfaces(5), in the syntax that ifupdown, ifupdown2, ifupdown-ng and BusyBox share.

use std::net::IpAddr;

use ipnet::IpNet;

use super::interface::Interface;
use super::renumbering::{Renumbering, parse_address};
use super::{GuestFiles, Lines, PUBLIC};
use crate::Result;

const FILE: &str = "/etc/network/interfaces";
const DIR: &str = "/etc/network/interfaces.d";

/// Returns whether the file configures a card.
pub(super) fn is_in_use(files: &dyn GuestFiles) -> Result<bool> {
    Ok(Lines::read(files, FILE)?.any(|line| stanza_name(line).is_some_and(|name| name != "lo")))
}

/// Replaces the stanzas of one card, and keeps all others.
pub(super) fn write(
    files: &mut dyn GuestFiles,
    interface: &Interface,
    position: usize,
) -> Result<()> {
    let name = &interface.name;
    remove(files, name)?;
    let mut lines = Lines::read(files, FILE)?;
    if !lines.any(|line| stanza_name(line) == Some("lo")) {
        lines.push("auto lo\niface lo inet loopback");
    }
    // The cards come up one after another, and the first must not wait for the DHCP of another.
    let others_start = lines.0.iter().position(|line| position == 0 && starts_other_card(line));
    let others = lines.0.split_off(others_start.unwrap_or(lines.0.len()));
    if lines.0.last().is_some_and(|line| !line.is_empty()) {
        lines.push("");
    }
    lines.push(&format!("auto {name}"));
    for (_, stanza) in render(interface) {
        lines.0.extend(stanza.0);
    }
    if !others.is_empty() {
        lines.push("");
        lines.0.extend(others);
    }
    lines.write(files, FILE, PUBLIC)
}

/// Returns the stanzas of a card, each with its address.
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
            let is_link_local = matches!(gateway, IpAddr::V6(ip) if ip.is_unicast_link_local());
            if address.contains(&gateway) || is_link_local {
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
        let address =
            section.texts().find_map(|line| parse_address(line.trim().strip_prefix("address")?));
        (name.split(':').next() == Some(card)).then(|| Self {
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
    let mut wanted = if keeps_addresses { Vec::new() } else { render(new) };
    // If the address was changed inside the container, the card's first IPv4 stanza takes the new one.
    let mut needs_fallback = !stanzas.iter().any(|(stanza, _)| is_ours(change, stanza))
        && old.addresses != new.addresses;

    for (stanza, section) in &mut stanzas {
        let is_fallback =
            !stanza.is_alias && stanza.family == "inet" && std::mem::take(&mut needs_fallback);
        if keeps_addresses || !(is_fallback || is_ours(change, stanza)) {
            section.filter_map(|line| renumber_option(line, change));
            continue;
        }

        let successor = stanza.address.and_then(|address| change.successor(address));
        let position = wanted.iter().position(|(address, _)| match address {
            _ if stanza.is_alias => false,
            Some(address) if stanza.address.is_some() && !is_fallback => {
                successor == Some(*address)
            }
            Some(address) => family(address.addr()) == stanza.family,
            None => stanza.family == "inet",
        });
        let header = section.0.remove(0);
        let (address, mut edited) = match position {
            Some(position) => wanted.remove(position),
            None => {
                let header = String::from_utf8_lossy(&header).replace(&stanza.method, "manual");
                (None, Lines(vec![header.into_bytes()]))
            }
        };
        section.retain(|line| !is_replaced(line, address, change));
        section.filter_map(|line| renumber_option(line, change));
        // An alias stays, because a line with `auto` names it.
        let has_options =
            section.any(|line| !line.trim().is_empty() && !line.trim().starts_with('#'));
        if position.is_none() && !stanza.is_alias && !has_options {
            edited.0.clear();
        }
        section.0.splice(..0, edited.0);
    }

    if let Some((_, last)) = stanzas.last_mut() {
        last.0.extend(wanted.into_iter().flat_map(|(_, stanza)| stanza.0));
    }
}

/// Returns whether the stanza was written for the card's former settings.
fn is_ours(change: &Renumbering<'_>, stanza: &Stanza) -> bool {
    match stanza.address {
        Some(address) => change.had(address),
        None => {
            let uses_dhcp = change.old.addresses.is_empty() || change.new.addresses.is_empty();
            uses_dhcp && stanza.family == "inet" && stanza.method == "dhcp"
        }
    }
}

/// Returns whether [`render`] has what an option says, for a stanza that gets `address`.
fn is_replaced(line: &str, address: Option<IpNet>, change: &Renumbering<'_>) -> bool {
    let mut words = Vec::from_iter(line.split_whitespace());
    words.retain(|word| !["-4", "-6"].contains(word));
    match words[..] {
        ["address" | "netmask", ..] => true,
        ["network" | "broadcast", value] => !address
            .zip(parse_address(value))
            .is_some_and(|(net, ip)| [net.network(), net.broadcast()].contains(&ip)),
        ["gateway", value] => parse_address(value).is_some_and(|gateway| {
            let is_link_local = matches!(gateway, IpAddr::V6(ip) if ip.is_unicast_link_local());
            change.replaces_gateway(gateway)
                || !address.is_some_and(|net| is_link_local || net.contains(&gateway))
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
    let is_dropped = address_in_command(line)
        .is_some_and(|address| change.had(address) && change.successor(address).is_none());
    (!is_dropped).then(|| change.apply_to(line))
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
            is_in_stanza = stanza_name(&text) == Some(name);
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

/// Returns the card whose stanza a line begins.
fn stanza_name(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace();
    if words.next()? == "iface" { words.next() } else { None }
}

/// Keeps each DHCP client from replacing the servers in `resolv_conf`, or lets it if that is empty.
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
