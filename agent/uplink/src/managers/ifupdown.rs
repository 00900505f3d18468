//! ifupdown, with bridge-utils: interfaces(5) and bridge-utils-interfaces(5).
//!
//! The card's stanzas become those of the bridge, in place. All other lines stay as they are.

use std::fs;
use std::path::{Path, PathBuf};

use wildmatch::WildMatch;

use super::{Conversion, Tool, Uplink, is_in};
use crate::change::Side;
use crate::command::{Step, is_installed};
use crate::devices::mentions;
use crate::files::{self, FileChange, PUBLIC};
use crate::{Obstacle, UplinkError};

const MAIN_FILE: &str = "/etc/network/interfaces";
const STATE_FILE: &str = "/run/network/ifstate";
const SOURCE_DEPTH_MAX: usize = 8;

/// The options of the methods `static`, `dhcp` and `auto`.
const ADDRESS_OPTIONS: &str = "address netmask broadcast network gateway metric pointopoint scope \
    hostname leasetime vendor client accept-ra autoconf privext dhcp request-prefix dad-attempts \
    dad-interval ll-attempts ll-interval preferred-lifetime description mtu";

/// The prefixes of the options that belong to the card itself.
const PORT_OPTIONS: &str =
    "hwaddress bond- slaves vlan- ethernet- link- offload- hardware- driver-message-level";

const HOOKS: [&str; 6] = ["pre-up", "up", "post-up", "pre-down", "down", "post-down"];

/// A logical line, which backslashes may spread over several physical ones.
#[derive(Debug)]
pub(super) struct Line {
    path: PathBuf,
    number: usize,
    /// The original text, with its line feeds.
    text: String,
    /// Empty for a comment.
    words: Vec<String>,
}

impl Line {
    fn word(&self, index: usize) -> &str {
        self.words.get(index).map_or("", String::as_str)
    }

    fn refuse(&self, reason: impl Into<String>) -> Obstacle {
        Obstacle::at(&self.path, self.number, reason)
    }

    fn is_auto_list(&self) -> bool {
        self.word(0) == "auto" || self.word(0).starts_with("allow-")
    }

    fn ends_stanza(&self) -> bool {
        let keywords =
            "iface mapping rename source source-directory source-dir no-auto-down no-scripts";
        self.is_auto_list() || is_in(keywords, self.word(0))
    }
}

pub(super) fn manages(interface: &str) -> bool {
    let state = fs::read_to_string(STATE_FILE).unwrap_or_default();
    state.lines().any(|line| line.split('=').next() == Some(interface))
}

pub(super) fn convert(uplink: &Uplink<'_>) -> Result<Conversion, UplinkError> {
    let card = &uplink.card.name;
    let bridge = uplink.bridge;
    let mut lines = Vec::new();
    read_lines(Path::new(MAIN_FILE), 0, &mut lines)?;

    let mut conversion = Conversion::new("ifupdown", side(uplink, card), side(uplink, bridge));
    conversion.tools.push(Tool { program: "brctl", package: "bridge-utils" });
    for (path, text) in rewrite(uplink, &lines)? {
        if path.starts_with("/run") {
            return Err(Obstacle::at(&path, 1, "this file is generated at each boot").into());
        }
        conversion.write(path, text, PUBLIC)?;
    }

    // dhclient keeps a DUID in each interface's lease file. dhcpcd has one for the host. Both derive
    // the IAID from the MAC address.
    for program in ["dhclient", "dhclient6"] {
        let leases = files::read_optional(format!("/var/lib/dhcp/{program}.{card}.leases"))?;
        let leases = leases.unwrap_or_default();
        if let Some(duid) = leases.lines().rfind(|line| line.starts_with("default-duid ")) {
            let path = format!("/var/lib/dhcp/{program}.{bridge}.leases");
            let seed = FileChange::new(path, Some(format!("{duid}\n")), PUBLIC)?;
            conversion.change.files.push(seed.into_state());
        }
    }
    Ok(conversion)
}

/// Returns the steps that start and stop `interface`, which is the card or the bridge.
fn side(uplink: &Uplink<'_>, interface: &str) -> Side {
    let card = &uplink.card.name;
    let vlans = uplink.network.stacked_on(card).map(|vlan| vlan.name.as_str());
    let vlans = Vec::from_iter(vlans.filter(|vlan| manages(vlan)));

    let mut stop = uplink.disconnect(interface);
    if is_installed("dhcpcd") {
        // ifdown makes dhcpcd release its leases, which never finishes without a link.
        for family in ["", "-4", "-6"] {
            stop.push(Step::optional(&format!("dhcpcd --exit {family} {interface}")));
        }
    }
    stop.extend(vlans.iter().copied().map(ifdown));
    let mut start = Vec::new();
    if interface == card {
        // bridge-utils leaves its port without a link-local address.
        start.push(Step::optional(&format!("ip link set dev {card} addrgenmode eui64")));
        let setting = format!("net/ipv6/conf/{card}/disable_ipv6");
        if fs::read_to_string(format!("/proc/sys/{setting}")).is_ok_and(|value| value == "0\n") {
            start.push(Step::optional(&format!("sysctl --write {setting}=0")));
        }
        start.push(ifup(card));
    } else {
        stop.extend([ifdown(interface), uplink.delete_bridge()]);
        start.extend([ifup(card), ifup(interface)]);
    }
    stop.push(ifdown(card));
    start.extend(vlans.iter().copied().map(ifup));
    Side { interface: interface.to_owned(), start, stop }
}

fn ifdown(name: &str) -> Step {
    Step::optional(&format!("ifdown --force --ignore-errors {name}"))
}

fn ifup(name: &str) -> Step {
    // The scope lets a DHCP client outlive the guard.
    Step::required(&format!("systemd-run --quiet --scope ifup {name}"))
}

/// Appends the lines of a file, and of those that it sources, in the order in which ifup reads them.
pub(super) fn read_lines(
    path: &Path,
    depth: usize,
    lines: &mut Vec<Line>,
) -> Result<(), UplinkError> {
    let path = fs::canonicalize(path).map_err(UplinkError::at(path))?;
    if lines.iter().any(|line| line.path == path) {
        return Ok(());
    }
    let content = files::read(&path)?;
    let mut physical = (1..).zip(content.split_inclusive('\n'));
    while let Some((number, first)) = physical.next() {
        let mut text = first.to_owned();
        let mut words = Vec::new();
        if !text.trim_start().starts_with('#') {
            while text.ends_with("\\\n")
                && let Some((_, next)) = physical.next()
            {
                text += next;
            }
            words = text.replace("\\\n", "").split_whitespace().map(str::to_owned).collect();
        }

        let line = Line { path: path.clone(), number, text, words };
        let sourced = sourced_files(&line)?;
        if depth == SOURCE_DEPTH_MAX && !sourced.is_empty() {
            return Err(line.refuse("the files are nested too deeply").into());
        }
        lines.push(line);
        for file in sourced {
            read_lines(&file, depth + 1, lines)?;
        }
    }
    Ok(())
}

fn sourced_files(line: &Line) -> Result<Vec<PathBuf>, Obstacle> {
    let is_dir = match line.word(0) {
        "source" => false,
        "source-directory" | "source-dir" => true,
        _ => return Ok(Vec::new()),
    };
    let mut paths = Vec::new();
    for word in &line.words[1..] {
        let pattern = line.path.with_file_name("").join(word);
        let dir = pattern.parent().unwrap_or(&pattern);
        if word.contains(['[', '$', '~', '"', '\'']) || dir.to_string_lossy().contains(['*', '?']) {
            return Err(line.refuse("this pattern is not supported"));
        }
        let matcher = WildMatch::new(files::file_name(&pattern));
        paths.extend(files::list(dir).into_iter().filter(|path| {
            let name = files::file_name(path);
            matcher.matches(name) && !name.starts_with('.')
        }));
    }
    if is_dir {
        // `source-directory` reads only the files with plain names: see interfaces(5).
        paths = paths.iter().flat_map(files::list).collect();
        paths.retain(|path| {
            files::file_name(path).chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        });
    }
    paths.retain(|path| path.is_file());
    Ok(paths)
}

/// Where an option of the card belongs.
enum Owner {
    Port,
    Bridge,
}

fn owner_of(line: &Line) -> Result<Owner, Obstacle> {
    let option = line.word(0).replace('_', "-");
    if option.starts_with("dns-") || is_in(ADDRESS_OPTIONS, &option) {
        return Ok(Owner::Bridge);
    }
    if option == "bond-slaves" && line.word(1) == "none" {
        return Err(line.refuse("a bond must list its ports here, so that ifup can restart it"));
    }
    if PORT_OPTIONS.split(' ').any(|prefix| option.starts_with(prefix)) {
        return Ok(Owner::Port);
    }
    if !HOOKS.contains(&option.as_str()) {
        return Err(line.refuse(format!("the option {} is not supported", line.word(0))));
    }

    let command = line.words[1..].join(" ");
    let is_simple = !command.trim_end_matches("|| true").contains([';', '|', '&', '`', '(']);
    // The object of an `ip` command, which may be abbreviated, as in `ip r add`.
    let object = line.words.iter().skip(2).find(|word| !word.starts_with('-'));
    let is_about_addresses = object.is_some_and(|object| {
        ["route", "address", "rule"].iter().any(|name| name.starts_with(object.as_str()))
    });
    match files::file_name(Path::new(line.word(1))) {
        "ethtool" | "sleep" if is_simple => Ok(Owner::Port),
        "route" if is_simple => Ok(Owner::Bridge),
        "ip" if is_simple && is_about_addresses => Ok(Owner::Bridge),
        "iptables-restore" | "ip6tables-restore" if is_simple => Ok(Owner::Bridge),
        _ => {
            Err(line.refuse("it is unknown whether this command belongs to the card or the bridge"))
        }
    }
}

/// Replaces each word that `is_card` accepts, and keeps the spacing.
fn rename(text: &str, is_card: impl Fn(&str) -> bool, bridge: &str) -> String {
    let pieces = text.split_inclusive(char::is_whitespace).map(|piece| {
        let word = piece.trim_end();
        if is_card(word) { piece.replacen(word, bridge, 1) } else { piece.to_owned() }
    });
    pieces.collect()
}

/// Returns the new content of each file that changes.
pub(super) fn rewrite(
    uplink: &Uplink<'_>,
    lines: &[Line],
) -> Result<Vec<(PathBuf, String)>, Obstacle> {
    let card = uplink.card.name.as_str();
    let bridge = uplink.bridge;
    // A label such as eth0:1 becomes one more stanza of the bridge.
    let is_card = |name: &str| name.split(':').next() == Some(card);

    // Each line gets a new text, which is empty if the line is removed or moves to the port.
    let mut texts = Vec::from_iter(lines.iter().map(|line| line.text.clone()));
    let mut first_stanza = None;
    let mut last_auto = None;
    let mut port_options = String::new();
    let mut is_in_card = false;
    for (index, line) in lines.iter().enumerate() {
        let starts_file = line.number == 1;
        if line.ends_stanza() || starts_file {
            is_in_card = line.word(0) == "iface" && is_card(line.word(1));
        }
        if line.words.is_empty() {
            continue;
        }

        if line.word(0) == "iface" && line.word(1) == bridge {
            return Err(line.refuse(format!("{bridge} is already defined")));
        } else if line.word(0) == "mapping" || line.word(0) == "rename" {
            return Err(line.refuse(format!("{} is not supported", line.word(0))));
        } else if line.is_auto_list() && line.words.iter().any(|word| is_card(word)) {
            // Drops the card's labels, and the whole line if only its keyword remains.
            let kept = line.words.iter().filter(|word| *word == card || !is_card(word));
            let kept = Vec::from_iter(kept.map(String::as_str));
            texts[index] = if kept.len() > 1 { kept.join(" ") + "\n" } else { String::new() };
            if kept.contains(&card) {
                last_auto = Some(index);
            }
        } else if is_in_card && line.word(0) == "iface" {
            check_stanza(line, lines)?;
            texts[index] = rename(&line.text, is_card, bridge);
            first_stanza.get_or_insert(index);
        } else if is_in_card {
            texts[index] = match owner_of(line)? {
                Owner::Bridge => rename(&line.text, |word| word == card, bridge),
                Owner::Port => {
                    port_options += &format!("    {}\n", line.words.join(" "));
                    String::new()
                }
            };
        } else if mentions(&line.text, card) && !line.word(0).starts_with("vlan") {
            return Err(line.refuse(format!("this line names {card}")));
        }
    }
    let Some((first_stanza, last_auto)) = first_stanza.zip(last_auto) else {
        return Err(Obstacle::at(Path::new(MAIN_FILE), 1, format!("no stanza configures {card}")));
    };

    // The card stays in its `auto` or `allow-hotplug` line, so that it also starts if the old files are
    // restored during a boot. The bridge comes after it, because a bond must exist first.
    texts[last_auto] += &format!("auto {bridge}\n");
    let is_hotplug = lines[last_auto].word(0) == "allow-hotplug";
    texts[first_stanza] =
        new_stanzas(uplink, texts[first_stanza].trim_end(), port_options, is_hotplug);
    Ok(changed_files(lines, &texts))
}

/// Checks that the bridge can take over the stanza with this `header`: `iface NAME FAMILY METHOD`.
fn check_stanza(header: &Line, lines: &[Line]) -> Result<(), Obstacle> {
    let is_known = matches!(header.word(2), "inet" | "inet6")
        && matches!(header.word(3), "static" | "dhcp" | "auto" | "manual");
    if !is_known || header.words.len() > 4 {
        return Err(header.refuse("this kind of stanza is not supported"));
    }
    if !is_started(lines, header.word(1)) {
        return Err(header.refuse(format!("no `auto` line starts {}", header.word(1))));
    }
    Ok(())
}

/// Returns the stanza of the card as a port, and the start of the bridge's, which has this `header`.
fn new_stanzas(
    uplink: &Uplink<'_>,
    header: &str,
    mut port_options: String,
    is_hotplug: bool,
) -> String {
    let card = &uplink.card.name;
    let bridge = uplink.bridge;
    let mut bridge_options = format!(
        "    bridge_ports {card}\n    bridge_hw {}\n    \
         bridge_stp off\n    bridge_fd 0\n    bridge_maxwait 0\n",
        uplink.card.mac
    );
    if is_hotplug {
        // A card on USB can appear late, or again.
        bridge_options += "    bridge_waitport 30\n";
        port_options +=
            &format!("    post-up ip link set dev {card} master {bridge} 2>/dev/null || true\n");
    }
    if let Some(mtu) = uplink.special_mtu() {
        port_options += &format!("    mtu {mtu}\n");
    }
    // The card is up before it is a port. A route that it autoconfigures then would shadow the bridge's.
    port_options +=
        &format!("    post-up echo 1 >/proc/sys/net/ipv6/conf/{card}/disable_ipv6 || true\n");
    format!("iface {card} inet manual\n{port_options}\n{header}\n{bridge_options}")
}

/// Returns the content of each file in which a line's text differs from its entry in `texts`.
fn changed_files(lines: &[Line], texts: &[String]) -> Vec<(PathBuf, String)> {
    let mut changed: Vec<(PathBuf, String)> = Vec::new();
    for (line, text) in lines.iter().zip(texts) {
        if line.text != *text && changed.iter().all(|(path, _)| *path != line.path) {
            let in_file = lines.iter().zip(texts).filter(|(other, _)| other.path == line.path);
            changed.push((line.path.clone(), in_file.map(|(_, text)| text.as_str()).collect()));
        }
    }
    changed
}

/// Returns whether an `auto` or `allow-hotplug` line names the interface.
fn is_started(lines: &[Line], name: &str) -> bool {
    lines.iter().any(|line| line.is_auto_list() && line.words.iter().any(|word| word == name))
}
