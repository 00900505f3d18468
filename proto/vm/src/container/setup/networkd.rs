//! Writes and edits the files of systemd-networkd (systemd.network(5)).
//!
//! A new card gets a file of its own. A change edits the card's files in two passes: [`renumber`]
//! replaces or removes the old settings, and [`add_missing`] adds the new ones that are left.

use std::net::IpAddr;

use super::interface::Interface;
use super::renumbering::{Renumbering, parse_address};
use super::{GuestFiles, Lines, PUBLIC};
use crate::Result;

const DIR: &str = "/etc/systemd/network";

/// By default the machine ID identifies the client, which a restored copy shares.
const DHCP_SECTION: &str = "\n[DHCPv4]\nClientIdentifier=mac\nUseDomains=yes";

pub(super) fn is_installed(files: &dyn GuestFiles) -> bool {
    systemd_dir(files, "systemd-networkd").is_some()
}

pub(super) fn has_resolved(files: &dyn GuestFiles) -> bool {
    systemd_dir(files, "systemd-resolved").is_some()
}

pub(super) fn is_in_use(files: &dyn GuestFiles) -> Result<bool> {
    Ok(!list(files, DIR, ".network")?.is_empty()
        || !list(files, "/etc/netplan", ".yaml")?.is_empty())
}

/// Returns the sorted paths of the files in a directory that have an extension.
fn list(files: &dyn GuestFiles, dir: &str, extension: &str) -> Result<Vec<String>> {
    let mut names = files.list(dir)?;
    names.retain(|name| name.ends_with(extension));
    names.sort();
    Ok(names.iter().map(|name| format!("{dir}/{name}")).collect())
}

/// Returns the directory of systemd that has this program.
fn systemd_dir(files: &dyn GuestFiles, program: &str) -> Option<&'static str> {
    let dirs = ["/usr/lib/systemd", "/lib/systemd"];
    dirs.into_iter().find(|dir| files.exists(&format!("{dir}/{program}")))
}

/// Enables the service of one of systemd's programs. Returns whether the container has it.
pub(super) fn enable(files: &mut dyn GuestFiles, program: &str) -> Result<bool> {
    let Some(dir) = systemd_dir(files, program) else { return Ok(false) };
    let link = format!("/etc/systemd/system/multi-user.target.wants/{program}.service");
    files.link(&link, &format!("{dir}/system/{program}.service"))?;
    Ok(true)
}

/// The first file that matches wins, so this name sorts before those of images and of netplan.
fn card_file(name: &str) -> String {
    format!("{DIR}/05-peerage-{name}.network")
}

pub(super) fn remove(files: &mut dyn GuestFiles, name: &str) -> Result<()> {
    files.remove(&card_file(name))
}

/// Writes the file of a new card. `position` is its place among the container's cards, from 0.
pub(super) fn write(
    files: &mut dyn GuestFiles,
    interface: &Interface,
    position: usize,
) -> Result<()> {
    let mut lines = Lines::default();
    lines.push("# Written by peerage. Remove this file to configure the card in another way.");
    lines.push(&format!("[Match]\nName={}", interface.name));
    if position > 0 {
        lines.push("\n[Link]\nRequiredForOnline=no");
    }
    lines.push("\n[Network]");
    for server in &interface.dns {
        lines.push(&format!("DNS={server}"));
    }
    for address in &interface.addresses {
        lines.push(&format!("Address={address}"));
    }
    if interface.addresses.is_empty() {
        lines.push("DHCP=ipv4");
        lines.push(DHCP_SECTION);
        lines.push(&format!("UseDNS={}", interface.dns.is_empty()));
    }
    for gateway in &interface.gateways {
        lines.push(&route_section(*gateway));
    }
    lines.write(files, &card_file(&interface.name), PUBLIC)?;
    enable(files, "systemd-networkd").map(drop)
}

fn route_section(gateway: IpAddr) -> String {
    format!("\n[Route]\nGateway={gateway}\nGatewayOnLink=yes")
}

/// Returns the key and the value of a line.
fn setting(line: &str) -> Option<(&str, &str)> {
    line.split_once('=').map(|(key, value)| (key.trim(), value.trim()))
}

fn values(lines: &Lines, key: &str) -> Vec<String> {
    let mut values = Vec::new();
    for line in lines.texts() {
        if let Some((name, value)) = setting(&line)
            && name == key
        {
            values.push(value.to_owned());
        }
    }
    values
}

fn is_header(line: &str) -> bool {
    line.trim_start().starts_with('[')
}

fn is_for_all_destinations(section: &Lines) -> bool {
    values(section, "Destination").iter().all(|net| net.ends_with("/0"))
}

fn has_header(section: &Lines, header: &str) -> bool {
    section.texts().next().is_some_and(|line| line.trim() == header)
}

/// Returns the first file that is for this card alone, followed by its drop-ins.
pub(super) fn find_files(files: &dyn GuestFiles, name: &str) -> Result<Vec<String>> {
    for path in list(files, DIR, ".network")? {
        if values(&Lines::read(files, &path)?, "Name") == [name] {
            let drop_ins = list(files, &format!("{path}.d"), ".conf")?;
            return Ok([vec![path], drop_ins].concat());
        }
    }
    Ok(Vec::new())
}

/// Returns the fixed addresses of a card.
pub(super) fn read_addresses(files: &dyn GuestFiles, name: &str) -> Result<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    for path in find_files(files, name)? {
        let values = values(&Lines::read(files, &path)?, "Address");
        addresses.extend(values.iter().filter_map(|value| parse_address(value)));
    }
    Ok(addresses)
}

/// Edits the files of a card. Returns `false` if it has none.
pub(super) fn edit(files: &mut dyn GuestFiles, change: &Renumbering<'_>) -> Result<bool> {
    let name = &change.new.name;
    let paths = find_files(files, name)?;
    let Some(main_path) = paths.first() else { return Ok(false) };
    for path in &paths {
        Lines::edit(files, path, |lines| {
            for section in std::mem::take(lines).into_sections(is_header) {
                lines.0.extend(renumber(section, change).0);
            }
        })?;
    }

    let present = read_addresses(files, name)?;
    Lines::edit(files, main_path, |lines| add_missing(lines, change, &present))?;
    Ok(true)
}

/// Returns a section with the successors of the old settings, and without those that have none.
fn renumber(mut section: Lines, change: &Renumbering<'_>) -> Lines {
    let Renumbering { old, new } = change;
    let is_route = has_header(&section, "[Route]");
    // A route of another table, or a fallback, is the owner's.
    let is_extra = ["Table", "Metric"].iter().any(|key| !values(&section, key).is_empty());
    let replaces_route =
        is_for_all_destinations(&section) && !is_extra && old.gateways != new.gateways;
    // Such a section describes one item, and is removed together with it.
    let is_single_item = is_route || has_header(&section, "[Address]");

    let mut has_lost_item = false;
    section.filter_map(|line| {
        let Some((key, value)) = setting(line) else { return Some(line.to_owned()) };
        // `None` drops the line.
        let edited = match (key, parse_address(value)) {
            ("Address", Some(address)) if change.had(address) => change
                .successor(address)
                .map(|successor| line.replace(value, &successor.to_string())),
            // A gateway outside the subnet needs a section of its own. So the line is edited only in
            // a `[Route]`. Otherwise it is dropped, and `add_missing` adds any new route.
            ("Gateway", Some(gateway))
                if replaces_route
                    && change.replaces_gateway(gateway)
                    && !new.gateways.contains(&gateway) =>
            {
                let renumbered = change.apply_to(line);
                (is_route && renumbered != line).then_some(renumbered)
            }
            ("DNS", _) if old.dns != new.dns => {
                let servers = Vec::from_iter(change.other_servers(value));
                (!servers.is_empty()).then(|| line.replace(value, &servers.join(" ")))
            }
            ("UseDNS", _) if old.dns.is_empty() != new.dns.is_empty() => {
                Some(format!("UseDNS={}", new.dns.is_empty()))
            }
            ("DHCP", _) if old.addresses.is_empty() != new.addresses.is_empty() => {
                let has_ipv6 = ["yes", "true", "both", "ipv6", "v6"].contains(&value);
                let mode = match (new.addresses.is_empty(), has_ipv6) {
                    (true, true) => "yes",
                    (true, false) => "ipv4",
                    (false, true) => "ipv6",
                    (false, false) => "no",
                };
                Some(format!("DHCP={mode}"))
            }
            _ if line.trim_start().starts_with(['#', ';']) => Some(line.to_owned()),
            _ => Some(change.apply_to(line)),
        };
        has_lost_item |= edited.is_none();
        edited
    });
    if has_lost_item && is_single_item { Lines::default() } else { section }
}

/// Adds the new settings that have taken the place of no old one. `present` has the card's addresses.
fn add_missing(lines: &mut Lines, change: &Renumbering<'_>, present: &[IpAddr]) {
    let Renumbering { old, new } = change;
    let mut settings = Vec::new();
    if old.dns != new.dns {
        settings.extend(new.dns.iter().map(|server| format!("DNS={server}")));
    }
    if old.addresses != new.addresses {
        let missing = new.addresses.iter().filter(|net| !present.contains(&net.addr()));
        settings.extend(missing.map(|net| format!("Address={net}")));
    }
    let turns_dhcp_on = new.addresses.is_empty() && !old.addresses.is_empty();
    if turns_dhcp_on && values(lines, "DHCP").is_empty() {
        settings.push("DHCP=ipv4".to_owned());
    }
    if !settings.is_empty() {
        let header = lines.texts().position(|line| line.trim() == "[Network]");
        let position = match header {
            Some(header) => header + 1,
            None => {
                lines.push("\n[Network]");
                lines.0.len()
            }
        };
        lines.0.splice(position..position, settings.into_iter().map(String::into_bytes));
    }

    if turns_dhcp_on && values(lines, "ClientIdentifier").is_empty() {
        lines.push(DHCP_SECTION);
    }
    if new.addresses.is_empty() && !new.dns.is_empty() && values(lines, "UseDNS").is_empty() {
        lines.push("\n[DHCPv4]\nUseDNS=false");
    }

    let sections = Lines(lines.0.clone()).into_sections(is_header);
    for gateway in new.gateways.iter().filter(|gateway| !old.gateways.contains(gateway)) {
        let is_present = sections.iter().any(|section| {
            is_for_all_destinations(section)
                && values(section, "Gateway").contains(&gateway.to_string())
        });
        if !is_present {
            lines.push(&route_section(*gateway));
        }
    }
}
