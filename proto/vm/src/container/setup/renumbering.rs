//! The change of one card's settings, as an edit of the files that have the old ones.
//!
//! The *successor* of an old address, gateway or DNS server is the new one that takes its place. A
//! line that names the old one is rewritten, so that whatever else it says is kept.

use std::net::IpAddr;

use ipnet::IpNet;

use super::identity::{OWN_ADDRESS, sshd_configs};
use super::interface::Interface;
use super::{GuestFiles, Lines};
use crate::Result;

pub(super) struct Renumbering<'r> {
    pub(super) old: &'r Interface,
    pub(super) new: &'r Interface,
}

impl Renumbering<'_> {
    /// Returns whether the card had this address.
    pub(super) fn had(&self, address: IpAddr) -> bool {
        self.old.has_address(address)
    }

    /// Returns the new address that takes the place of an old one.
    pub(super) fn successor(&self, address: IpAddr) -> Option<IpNet> {
        let old = Vec::from_iter(self.old.addresses.iter().map(IpNet::addr));
        let new = Vec::from_iter(self.new.addresses.iter().map(IpNet::addr));
        let successor = find_successor(&old, &new, address)?;
        self.new.addresses.iter().find(|net| net.addr() == successor).copied()
    }

    /// Returns whether a default gateway in the card's files is to go: it was the card's, or the card gets
    /// another one.
    pub(super) fn replaces_gateway(&self, gateway: IpAddr) -> bool {
        self.old.gateways.contains(&gateway)
            || self.new.gateways.iter().any(|new| new.is_ipv4() == gateway.is_ipv4())
    }

    /// Returns the servers in a list that are neither old nor new ones.
    pub(super) fn other_servers<'t>(&self, list: &'t str) -> impl Iterator<Item = &'t str> {
        list.split_whitespace().filter(|text| {
            parse_address(text)
                .is_none_or(|ip| !self.old.dns.contains(&ip) && !self.new.dns.contains(&ip))
        })
    }

    /// Returns a warning for each of these files that names an address which the card no longer has.
    pub(super) fn find_leftovers(
        &self,
        files: &dyn GuestFiles,
        paths: &[String],
    ) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        for path in paths {
            let mut lines = Lines::read(files, path)?;
            lines.retain(|line| !line.trim_start().starts_with('#'));
            for address in self.old.addresses.iter().map(IpNet::addr) {
                let is_named = lines.any(|line| {
                    line.split(is_delimiter).any(|word| without_port(word).parse() == Ok(address))
                });
                if is_named && self.successor(address).is_none() {
                    warnings.push(format!(
                        "the container's {path} names {address}, which it no longer has: correct that from \
                         `peerage guest console`"
                    ));
                }
            }
        }
        Ok(warnings)
    }

    /// Replaces each old address, gateway and DNS server in a line with its successor.
    pub(super) fn apply_to(&self, line: &str) -> String {
        let mut edited = String::new();
        for piece in line.split_inclusive(is_delimiter) {
            let word = piece.trim_end_matches(is_delimiter);
            let text = without_port(word);
            match text.parse().ok().and_then(|address| self.replacement(address, line)) {
                Some(address) => edited += &format!("{address}{}", &piece[text.len()..]),
                None => edited += piece,
            }
        }
        edited
    }

    /// A router is often the DNS server too, so the line decides which of the two it names.
    fn replacement(&self, address: IpAddr, line: &str) -> Option<IpAddr> {
        if line.to_ascii_lowercase().contains("dns") {
            return find_successor(&self.old.dns, &self.new.dns, address);
        }
        let successor = self.successor(address).map(|net| net.addr());
        successor.or_else(|| find_successor(&self.old.gateways, &self.new.gateways, address))
    }

    /// Edits the files that name the container's own address, other than those of its network manager.
    pub(super) fn apply_to_services(&self, files: &mut dyn GuestFiles) -> Result<()> {
        Lines::edit(files, "/etc/hosts", |lines| {
            lines.filter_map(|line| Some(self.apply_to_hosts(line)))
        })?;
        for path in sshd_configs(files)? {
            Lines::edit(files, &path, |lines| {
                lines.filter_map(|line| Some(self.apply_to_sshd(line)))
            })?;
        }
        Ok(())
    }

    fn apply_to_hosts(&self, line: &str) -> String {
        let word = line.split_whitespace().next().unwrap_or_default();
        let Some(old) = word.parse().ok().filter(|address| self.had(*address)) else {
            return line.to_owned();
        };
        match self.successor(old) {
            Some(net) => line.replacen(word, &net.addr().to_string(), 1),
            None => line.replacen(word, OWN_ADDRESS, 1),
        }
    }

    fn apply_to_sshd(&self, line: &str) -> String {
        let is_listen = line.trim_start().to_ascii_lowercase().starts_with("listenaddress");
        if is_listen { self.apply_to(line) } else { line.to_owned() }
    }
}

fn is_delimiter(c: char) -> bool {
    !c.is_ascii_alphanumeric() && !".:".contains(c)
}

/// An IPv4 address may be followed by a port.
fn without_port(word: &str) -> &str {
    match word.split_once(':') {
        Some((host, _port)) if host.contains('.') => host,
        _ => word,
    }
}

/// Pairs the addresses that only `old` has with those that only `new` has, in order and by IP version.
/// An address that both have is its own successor.
fn find_successor(old: &[IpAddr], new: &[IpAddr], address: IpAddr) -> Option<IpAddr> {
    if old.contains(&address) && new.contains(&address) {
        return Some(address);
    }
    let mut removed =
        old.iter().filter(|ip| ip.is_ipv4() == address.is_ipv4() && !new.contains(ip));
    let mut added = new.iter().filter(|ip| ip.is_ipv4() == address.is_ipv4() && !old.contains(ip));
    added.nth(removed.position(|ip| *ip == address)?).copied()
}

/// Parses an address, with or without a prefix length.
pub(super) fn parse_address(text: &str) -> Option<IpAddr> {
    text.trim().split('/').next()?.parse().ok()
}
