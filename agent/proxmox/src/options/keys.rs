//! The kinds of keys, and the types of their values.

use std::collections::BTreeMap;

use peerage_api::guests::Kind;
use peerage_guest::vm::import::pve_config::DRIVE_BUSES;
use serde_json::{Value, json};

use crate::error::{Error, Result};
use crate::params::flag;

pub(super) type Config = BTreeMap<String, String>;

/// peerage's name of the device that each key stands for, such as `disk0` for `scsi0`.
pub(super) type DeviceNames = BTreeMap<String, String>;

/// The name of the cloud-init drive among the devices.
pub(super) const CLOUD_INIT: &str = "cloudinit";

const FLAGS: &str = "acpi allow-ksm autostart ciupgrade console debug freeze keephugepages kvm localtime numa \
    onboot protection reboot tablet tdf template unprivileged";
const NUMBERS: &str = "balloon cores cpulimit cpuunits migrate_downtime migrate_speed shares smp sockets swap tty vcpus";

pub(super) fn is_among(key: &str, names: &str) -> bool {
    names.split_whitespace().any(|name| name == key)
}

/// Returns the number in a key such as `net1`.
pub(super) fn number_of(key: &str, prefix: &str) -> Option<u8> {
    let digits = key.strip_prefix(prefix)?;
    digits.parse().ok().filter(|number: &u8| number.to_string() == digits)
}

/// Returns the bus and the number of a drive's key.
pub(super) fn drive_of(key: &str) -> Option<(&'static str, u8)> {
    DRIVE_BUSES.into_iter().find_map(|bus| Some((bus, number_of(key, bus)?)))
}

/// Returns the key by which `net2` comes before `net10`.
pub(super) fn natural_order(key: &str) -> (usize, &str) {
    (key.len(), key)
}

/// Checks a value's type, and writes a flag as 0 or 1.
pub(super) fn normalize(key: &str, value: String) -> Result<String> {
    if is_among(key, FLAGS) {
        return Ok(u8::from(flag(key, &value)?).to_string());
    }
    if is_among(key, NUMBERS)
        && !value.parse::<f64>().is_ok_and(|number| (0.0..1e12).contains(&number))
    {
        return Err(Error::at(key, "it must be a number"));
    }
    Ok(value)
}

/// Returns a value with the type that the schema has for its key.
pub(crate) fn to_json(kind: Kind, key: &str, value: &str) -> Value {
    let is_number = is_among(key, FLAGS)
        || is_among(key, NUMBERS)
        || (kind == Kind::Container && key == "memory");
    value
        .parse::<serde_json::Number>()
        .ok()
        .filter(|_| is_number)
        .map_or_else(|| json!(value), Value::Number)
}
