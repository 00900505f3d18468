//! What clients wrote, so that it reads back as they wrote it.
//!
//! Each key has the client's value, and the native one that resulted. While the native value stays the
//! same, the client's is shown. Once someone changes the guest in another way, the native one is.

use std::collections::{BTreeMap, BTreeSet};

use peerage_api::settings::Fields;
use peerage_guest::vm::import::pve_config::Properties;
use serde::{Deserialize, Serialize};

use super::keys::Config;

/// One key. Its JSON is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    /// `None` if the client has deleted the key, or has created the guest without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) written: Option<String>,
    /// `None` if the key has no effect in peerage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) native: Option<String>,
    /// peerage's name of the device with this key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) device: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Written(pub(super) BTreeMap<String, Entry>);

impl Written {
    pub(crate) fn from_fields(fields: Fields) -> Self {
        let entries = fields
            .into_iter()
            .filter_map(|(key, value)| Some((key, serde_json::from_value(value).ok()?)));
        Self(entries.collect())
    }

    /// Returns the configuration that clients see.
    pub(super) fn overlay(&self, native: &Config) -> Config {
        let mut shown = native.clone();
        for (key, entry) in &self.0 {
            let now = native.get(key);
            let value = match (&entry.written, &entry.native, now) {
                (written, then, _) if then.as_ref() == now => written.clone(),
                (Some(written), Some(then), Some(now)) if entry.device.is_some() => {
                    Some(overlay_properties(written, then, now))
                }
                _ => continue,
            };
            match value {
                Some(value) => shown.insert(key.clone(), value),
                None => shown.remove(key),
            };
        }
        shown
    }
}

/// Does the same for each property of a device. Its first, such as the volume, stays in front.
fn overlay_properties(written: &str, then: &str, now: &str) -> String {
    let [written, then, now] = [written, then, now].map(|text| {
        let (head, rest) = text.split_once(',').unwrap_or((text, ""));
        let mut properties = Properties::parse(rest, "").0;
        properties.insert(String::new(), head.to_owned());
        properties
    });
    let names = BTreeSet::from_iter(written.keys().chain(now.keys()));
    let parts = names.into_iter().filter_map(|name| {
        let value =
            if then.get(name) == now.get(name) { written.get(name) } else { now.get(name) }?;
        Some(if name.is_empty() { value.clone() } else { format!("{name}={value}") })
    });
    Vec::from_iter(parts).join(",")
}

/// Returns a device as Proxmox VE would store what a client wrote: with the volume or the MAC address that
/// it got in front, and with its real size.
pub(super) fn complete_device(written: &str, native: &str) -> String {
    let (head, rest) = native.split_once(',').unwrap_or((native, ""));
    let mut real = Properties::parse(rest, "");
    let mut properties = Properties::parse(written, "");
    let (model, mac) = peerage_vm::import::pve::take_model_and_mac(&mut properties);
    // A client compares the MAC address in its own spelling.
    let spelled = model.zip(mac).map(|(model, mac)| format!("{model}={mac}"));
    let head =
        spelled.filter(|own| own.eq_ignore_ascii_case(head)).unwrap_or_else(|| head.to_owned());

    for name in ["", "file", "volume", "import-from", "name"] {
        properties.take(name);
    }
    for name in ["size", "media", "hwaddr", "type"] {
        let Some(value) = real.take(name) else { continue };
        if properties.0.get(name).is_none_or(|own| !own.eq_ignore_ascii_case(&value)) {
            properties.0.insert(name.to_owned(), value);
        }
    }
    let rest = properties.0.iter().map(|(name, value)| format!("{name}={value}"));
    Vec::from_iter([head].into_iter().chain(rest)).join(",")
}
