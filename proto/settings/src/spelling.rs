//! Rewrites the ways in which people type a string to the spelling that is stored.
//!
//! Each function returns input that it does not recognize trimmed but otherwise unchanged, so that
//! validation can reject it.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use peerage_types::text::{strip_bom, url_encoded};

use crate::zone::Zone;

pub(super) fn trim(text: &str) -> String {
    strip_bom(text).trim().to_owned()
}

/// Removes the byte order mark and the final line break that a file adds to a single line.
pub(super) fn password(text: &str) -> String {
    let line = strip_bom(text);
    let line = line.strip_suffix("\r\n").or_else(|| line.strip_suffix('\n')).unwrap_or(line);
    if line.contains('\n') { text } else { line }.to_owned()
}

/// Removes the brackets of an IPv6 address, and converts an internationalized name to ASCII.
pub(super) fn host(text: &str) -> String {
    let text = trim(text);
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    match bare.filter(|bare| bare.parse::<Ipv6Addr>().is_ok()) {
        Some(bare) => bare.to_owned(),
        None if text.is_ascii() => text,
        None => idna::domain_to_ascii(&text).unwrap_or(text),
    }
}

/// Converts the internationalized name in `[USER@]HOST[:PORT]` to ASCII.
pub(super) fn authority(text: &str) -> String {
    let text = trim(text);
    let (user, rest) = text.split_at(text.rfind('@').map_or(0, |at| at + 1));
    let (name, port) = rest.split_at(rest.find(':').unwrap_or(rest.len()));
    if name.is_ascii() { text } else { format!("{user}{}{port}", host(name)) }
}

/// Adds the DNS port to an address that has none.
pub(super) fn name_server(text: &str) -> String {
    host(text)
        .parse::<IpAddr>()
        .map_or_else(|_| trim(text), |ip| SocketAddr::new(ip, 53).to_string())
}

/// Converts a URL to ASCII, and removes the spaces inside its `{{ placeholders }}`.
pub(super) fn url(text: &str) -> String {
    let mut compact = String::new();
    let text = trim(text);
    for part in text.split_inclusive("}}") {
        match part.split_once("{{") {
            Some((before, inner)) if part.ends_with("}}") => {
                compact.extend([before, "{{", &inner.replace(' ', "")])
            }
            _ => compact += part,
        }
    }
    let Some((scheme, rest)) = compact.split_once("://") else { return compact };
    let (server, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    format!("{}://{}{}", scheme.to_ascii_lowercase(), authority(server), url_path(path))
}

/// Percent-encodes the characters that cannot appear in a request line.
pub(super) fn url_path(text: &str) -> String {
    let mut path = String::new();
    for c in text.trim().chars() {
        if !c.is_ascii() || " <>`".contains(c) {
            let keep_slashes = false;
            path += &url_encoded(&c.to_string(), keep_slashes);
        } else {
            path.push(c);
        }
    }
    path
}

/// Splits `Name <address>` into the name and the address.
pub(super) fn split_mailbox(text: &str) -> (&str, &str) {
    let text = strip_bom(text).trim();
    let parts = text.strip_suffix('>').and_then(|rest| rest.rsplit_once('<'));
    // An address in the name would be a recipient that is lost.
    let parts = parts.filter(|(name, _)| name.starts_with('"') || !name.contains('@'));
    parts.map_or(("", text), |(name, address)| (name.trim().trim_matches('"'), address.trim()))
}

pub(super) fn email(text: &str) -> String {
    let (_, address) = split_mailbox(text);
    authority(address.strip_prefix("mailto:").unwrap_or(address))
}

/// Rewrites `0o640` and `0o0640` to `0640`.
pub(super) fn mode(text: &str) -> String {
    let text = trim(text);
    let Some(digits) = text.strip_prefix("0o") else { return text };
    let digits = digits.strip_prefix('0').filter(|rest| rest.len() == 3).unwrap_or(digits);
    format!("0{digits:0>3}")
}

pub(super) fn document_path(text: &str) -> String {
    trim(text).trim_matches('/').to_owned()
}

pub(super) fn mac_prefix(text: &str) -> String {
    trim(text).replace('-', ":").trim_end_matches(':').to_owned()
}

pub(super) fn time_zone(text: &str) -> String {
    let text = trim(text);
    Zone::named(&text).map_or(text, |zone| zone.name().to_owned())
}

/// Adds `.service` to a unit name without a type, as `systemctl` does.
pub(super) fn unit(text: &str) -> String {
    let text = trim(text);
    if text.is_empty() || has_unit_type(&text) { text } else { text + ".service" }
}

/// Returns whether a unit name ends with a type of systemd.unit(5).
fn has_unit_type(name: &str) -> bool {
    let types = "service socket device mount automount swap target path timer slice scope";
    name.rsplit_once('.').is_some_and(|(_, suffix)| types.split(' ').any(|known| known == suffix))
}

pub(super) fn parse_switch(text: &str) -> Option<bool> {
    match trim(text).to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

pub(super) fn yes_no_or_path(text: &str) -> String {
    if ["true", "false", "1", "0"].contains(&text) {
        return text.to_owned();
    }
    match parse_switch(text) {
        Some(true) => "yes".to_owned(),
        Some(false) => "no".to_owned(),
        None => trim(text),
    }
}

/// Parses an integer literal of TOML or YAML. A leading zero is rejected, because it may or may not
/// mean octal.
pub(super) fn parse_integer(text: &str) -> Option<i64> {
    let digits = trim(text).replace('_', "");
    match digits.split_at_checked(2) {
        Some(("0x", rest)) => i64::from_str_radix(rest, 16).ok(),
        Some(("0o", rest)) => i64::from_str_radix(rest, 8).ok(),
        Some(("0b", rest)) => i64::from_str_radix(rest, 2).ok(),
        Some(_) if digits.starts_with('0') => None,
        _ => digits.parse().ok(),
    }
}

/// Parses a duration of whole seconds, such as `5m` or `90 days`.
pub(super) fn parse_seconds(text: &str) -> Option<i64> {
    // A month has no fixed length.
    let has_months = text.contains('M') || text.contains("month");
    let duration = humantime::parse_duration(text.trim()).ok()?;
    if has_months || duration.subsec_nanos() != 0 {
        return None;
    }
    duration.as_secs().try_into().ok()
}

/// Splits a list whose items contain no spaces.
pub(super) fn split_words(text: &str) -> Vec<&str> {
    text.split(|c: char| c == ',' || c == ';' || c.is_whitespace()).collect()
}

pub(super) fn split_commas(text: &str) -> Vec<&str> {
    text.split(',').collect()
}

/// Splits recipients, each of which is an address or `Name <address>`.
pub(super) fn split_mailboxes(text: &str) -> Vec<&str> {
    let mut is_quoted = false;
    let mailboxes = text.split(|c| {
        is_quoted ^= c == '"';
        !is_quoted && ",;\n".contains(c)
    });
    mailboxes
        .flat_map(
            |mailbox| if mailbox.contains('<') { vec![mailbox] } else { split_words(mailbox) },
        )
        .collect()
}

/// Splits conditions, whose own values may contain commas.
pub(super) fn split_conditions(text: &str) -> Vec<&str> {
    let mut conditions = Vec::new();
    let mut start = 0;
    for (at, _) in text.match_indices([',', '\n']) {
        let rest = text[at + 1..].trim_start();
        if rest.starts_with("exact:") || rest.starts_with("regex:") {
            conditions.push(&text[start..at]);
            start = at + 1;
        }
    }
    conditions.push(&text[start..]);
    conditions
}
