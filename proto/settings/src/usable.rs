//! Checks of single strings that are stricter than their stored format.
//!
//! Each returns what is wrong, as a clause that follows the field and its value.

use std::net::{IpAddr, Ipv6Addr};

use data_encoding::BASE64;
use jiff::tz::TimeZoneDatabase;
use peerage_types::address::HostName;

use crate::zone::Zone;

pub(super) type Verdict = Result<(), UnusableError>;

#[derive(Debug, thiserror::Error)]
pub(super) enum UnusableError {
    #[error("{0}")]
    Requirement(&'static str),
    #[error("is not in the IANA time zone database; did you mean {}?", .closest)]
    UnknownTimeZone { closest: String },
    #[error(
        "gives other users more access than the owner: write{meant} \"0{text}\" if you mean it"
    )]
    DecimalMode { meant: String, text: String },
    #[error("has a truncated or damaged certificate (number {}): copy it again", .index + 1)]
    DamagedCertificate { index: usize },
}

pub(super) fn require(holds: bool, otherwise: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(UnusableError::Requirement(otherwise)) }
}

pub(super) fn one_line(text: &str) -> Verdict {
    require(!text.contains(char::is_control), "must be one line without control characters")
}

pub(super) fn word(text: &str) -> Verdict {
    require(!text.is_empty() && !text.contains(char::is_whitespace), "must be one word")
}

pub(super) fn base64(text: &str) -> Verdict {
    require(BASE64.decode(text.trim().as_bytes()).is_ok(), "must be in base64")
}

pub(super) fn host_name(text: &str) -> Verdict {
    require(text.parse::<HostName>().is_ok(), "must be a DNS name, such as example.org")
}

pub(super) fn header_name(text: &str) -> Verdict {
    // A token of RFC 9110, section 5.6.2.
    let is_valid = (1..=256).contains(&text.len()) && consists_of(text, "!#$%&'*+-.^_`|~");
    require(is_valid, "must be the name of a header, such as X-Token")
}

pub(super) fn account(text: &str) -> Verdict {
    require(
        !text.is_empty() && !text.contains([':', '/']),
        "must be one name or numeric id; the owner and the group are separate fields",
    )
}

pub(super) fn unit(text: &str) -> Verdict {
    require(consists_of(text, ":-_.\\@"), "must be the exact name of a unit, such as app.service")
}

pub(super) fn ipv4(text: &str) -> Verdict {
    require(!text.contains(':'), "must be IPv4; the field for IPv6 ends with 6")
}

pub(super) fn ipv6(text: &str) -> Verdict {
    require(text.contains(':'), "must be IPv6; the field for IPv4 has no 6 in its name")
}

pub(super) fn mac_prefix(text: &str) -> Verdict {
    require(
        text.chars().all(|c| c == ':' || c.is_ascii_hexdigit()),
        "must be hexadecimal, such as BC:24:11",
    )
}

pub(super) fn vlan_ranges(text: &str) -> Verdict {
    let mut ranges = text.split([' ', ',', ';']).filter(|range| !range.is_empty());
    require(
        ranges.all(is_vlan_range),
        "must be VLAN ids from 1 to 4094 and ranges, such as 10 20-29",
    )
}

fn is_vlan_range(range: &str) -> bool {
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let (Ok(first), Ok(last)) = (first.parse::<u16>(), last.parse()) else { return false };
    1 <= first && first <= last && last <= 4094
}

pub(super) fn time_zone(text: &str) -> Verdict {
    if Zone::named(text).is_some() {
        return Ok(());
    }
    let closest =
        TimeZoneDatabase::bundled().available().map(|zone| zone.to_string()).min_by_key(|zone| {
            let city = zone.rsplit('/').next().unwrap_or_default();
            strsim::levenshtein(text, zone).min(strsim::levenshtein(text, city))
        });
    Err(UnusableError::UnknownTimeZone { closest: closest.unwrap_or_else(|| "UTC".to_owned()) })
}

/// Rejects three digits that give others more than the owner. That is how a mode looks after some
/// program has converted it to decimal: 0640 becomes 416, which is world-writable.
pub(super) fn mode(text: &str) -> Verdict {
    let bits = u32::from_str_radix(text, 8).unwrap_or_default();
    // The permissions of the group or of others that the owner lacks.
    let beyond_owner = (bits >> 3 | bits) & !(bits >> 6) & 0o7;
    let has_leading_zero = text.len() == 4;
    if has_leading_zero || beyond_owner == 0 {
        return Ok(());
    }
    let octal = text.parse::<u32>().ok().filter(|decimal| *decimal <= 0o777);
    let meant = octal
        .map(|octal| format!(" \"{octal:04o}\" if it was converted to decimal, or"))
        .unwrap_or_default();
    Err(UnusableError::DecimalMode { meant, text: text.to_owned() })
}

pub(super) fn private_mode(text: &str) -> Verdict {
    mode(text)?;
    require(
        text.ends_with('0'),
        "makes a secret readable by all users: use 0600, or 0640 with a group",
    )
}

/// Accepts a dot-atom (RFC 5322, section 3.4.1) at a DNS name.
pub(super) fn email(text: &str) -> Verdict {
    let (local, domain) = text.rsplit_once('@').unwrap_or_default();
    let is_valid = local.len() <= 64
        && local
            .split('.')
            .all(|atom| !atom.is_empty() && consists_of(atom, "!#$%&'*+-/=?^_`{|}~"))
        && !domain.ends_with('.')
        && host_name(domain).is_ok();
    require(is_valid, "must be one e-mail address, such as admin@example.org")
}

pub(super) fn url(text: &str) -> Verdict {
    let authority = authority_of(text);
    let server = authority.rsplit('@').next().unwrap_or_default();
    let (name, is_port_valid) = match server.rsplit_once(':') {
        Some((name, port)) if !server.ends_with(']') => {
            (name, port.parse::<u16>().is_ok_and(|port| port > 0))
        }
        _ => (server, true),
    };
    let is_host = match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(bare) => bare.parse::<Ipv6Addr>().is_ok(),
        None => {
            name.parse::<HostName>().is_ok() || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv4())
        }
    };
    let is_valid = is_host && is_port_valid;
    let has_placeholder = server.contains("{{");
    require(is_valid || has_placeholder, "must name a server as HOST, HOST:PORT or [IPV6]:PORT")
}

pub(super) fn request_url(text: &str) -> Verdict {
    url(text)?;
    require(
        !authority_of(text).contains('@'),
        "must not contain a user or a password: use a header or a token",
    )
}

fn authority_of(url: &str) -> &str {
    let (_, rest) = url.split_once("://").unwrap_or_default();
    rest.split(['/', '?', '#']).next().unwrap_or_default()
}

/// Returns whether `text` has only ASCII letters, digits and the characters in `extra`.
pub(super) fn consists_of(text: &str, extra: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || extra.contains(c))
}

#[cfg(test)]
mod tests {
    #[test]
    fn city_leads_to_its_time_zone() {
        assert!(super::time_zone("Berlin").unwrap_err().to_string().contains("Europe/Berlin"));
    }
}
