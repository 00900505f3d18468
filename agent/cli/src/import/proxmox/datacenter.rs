//! Maps datacenter.cfg to `options`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use peerage_api::guests::import::pve_config::decode_percent;
use peerage_api::settings::Fields;
use peerage_api::settings::schema::SectionInfo;
use serde_json::{Map, Value};

use super::ConfigDir;
use super::syntax::{decode_base64, is_key, split_list, split_properties};
use crate::import::documents::{Draft, OPTIONS};
use crate::import::report::Report;

const FILE: &str = "datacenter.cfg";

pub(super) fn map_options(dir: &ConfigDir, report: &mut Report) -> Draft {
    let mut draft = Draft::new(OPTIONS.to_owned(), Fields::new());
    let schema = SectionInfo::at(OPTIONS).map(|section| section.json_schema).unwrap_or_default();
    let mut description = String::new();
    for (number, line) in (1..).zip(dir.read_or_report(FILE, report).lines()) {
        if let Some(comment) = line.strip_prefix('#') {
            description += &(decode_percent(comment) + "\n");
            continue;
        }
        let Some((key, value)) = line.split_once(':').filter(|(key, _)| is_key(key)) else {
            if !line.trim().is_empty() {
                report.skip(&format!("{FILE}:{number}"), "expected KEY: VALUE");
            }
            continue;
        };
        let item = draft.item(key);
        let value = value.trim();
        match (key, schema["properties"][key]["properties"].as_object()) {
            (_, Some(known)) => {
                let group = map_group(&item, value, known, report);
                if !group.is_empty() {
                    draft.set(key, group);
                }
            }
            ("language", _) if value == "kr" => draft.set(key, "ko"),
            ("registered-tags", _) => draft.set(key, Value::from_iter(split_list(value))),
            ("consent-text", _) => match decode_base64(value) {
                Some(text) => draft.set(key, text),
                None => report.skip(&item, "it is not text in base64"),
            },
            _ => draft.set(key, value),
        }
    }
    if !description.trim().is_empty() {
        draft.set("description", description.trim_end());
    }
    draft
}

/// Maps a property string to a group of the `known` fields.
fn map_group(
    item: &str,
    text: &str,
    known: &Map<String, Value>,
    report: &mut Report,
) -> Map<String, Value> {
    let mut group = Map::new();
    for (key, value) in split_properties(text, "type") {
        let value = match key {
            _ if !known.contains_key(key) => {
                report.skip(&format!("{item}.{key}"), "peerage has no such field");
                continue;
            }
            "network" => without_host_bits(value).as_deref().unwrap_or(value).into(),
            "user-allow-list" => Value::from_iter(split_list(value)),
            "color-map" => Value::from_iter(
                split_list(value).map(|entry| entry.split_once(':').unwrap_or((entry, ""))),
            ),
            _ => value.into(),
        };
        group.insert(key.to_owned(), value);
    }
    group
}

/// Proxmox VE's web UI stores a node's address with its prefix in the place of a network.
pub(super) fn without_host_bits(cidr: &str) -> Option<String> {
    let (address, prefix) = cidr.split_once('/')?;
    let prefix: u32 = prefix.parse().ok()?;
    let network: IpAddr = match address.parse().ok()? {
        IpAddr::V4(ip) => {
            Ipv4Addr::from_bits(ip.to_bits() & !u32::MAX.unbounded_shr(prefix)).into()
        }
        IpAddr::V6(ip) => {
            Ipv6Addr::from_bits(ip.to_bits() & !u128::MAX.unbounded_shr(prefix)).into()
        }
    };
    Some(format!("{network}/{prefix}"))
}
