//! The isolation of an Incus or LXD instance, from its configuration with the profiles applied.

use serde_json::Value;

use super::{HostAccess, text};

/// The prefixes of options that weaken the confinement, unless they are false.
const UNCONFINED_OPTIONS: [&str; 3] =
    ["raw.", "security.syscalls.intercept.mount.allowed", "security.syscalls.intercept.bpf"];

/// Checks an instance.
pub fn check_instance(instance: &Value) -> Result<(), HostAccess> {
    let config = instance["expanded_config"].as_object().ok_or(HostAccess::Unknown)?;
    for (key, value) in config {
        let value = value.as_str().ok_or(HostAccess::Unknown)?.to_lowercase();
        let is_set = !["", "false", "0", "no", "off"].contains(&value.as_str());
        // A change of `security.privileged` takes effect only at the next start.
        if (key == "security.privileged" && is_set)
            || (key == "volatile.idmap.current" && value == "[]")
        {
            return Err(HostAccess::Privileged);
        }
        if is_set && UNCONFINED_OPTIONS.iter().any(|prefix| key.starts_with(prefix)) {
            return Err(HostAccess::Setting(key.clone()));
        }
    }

    let devices = instance["expanded_devices"].as_object().ok_or(HostAccess::Unknown)?;
    devices.values().try_for_each(check_device)
}

fn check_device(device: &Value) -> Result<(), HostAccess> {
    match text(&device["type"]) {
        "disk" if text(&device["source"]).starts_with('/') => {
            Err(HostAccess::Mount(text(&device["path"]).to_owned()))
        }
        "proxy" if !["", "host"].contains(&text(&device["bind"])) => {
            Err(HostAccess::Setting(format!("connect={}", text(&device["connect"]))))
        }
        "nic" if ["physical", "sriov"].contains(&text(&device["nictype"])) => {
            Err(HostAccess::Device)
        }
        "disk" | "proxy" | "nic" | "tpm" | "none" => Ok(()),
        _ => Err(HostAccess::Device),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn options_and_devices_that_reach_the_host_are_found() {
        let check = |config, device| {
            check_instance(&json!({"expanded_config": config, "expanded_devices": {"d": device}}))
        };
        let root = || json!({"type": "disk", "path": "/", "pool": "default"});
        assert_eq!(check(json!({"security.privileged": "false"}), root()), Ok(()));
        for config in [
            json!({"security.privileged": "Yes"}),
            json!({"volatile.idmap.current": "[]"}),
            json!({"raw.idmap": "both 0 0"}),
            json!(null),
        ] {
            assert!(check(config.clone(), root()).is_err(), "{config}");
        }
        for device in [
            json!({"type": "disk", "source": "/etc", "path": "/mnt"}),
            json!({"type": "proxy", "bind": "instance", "connect": "unix:/run/docker.sock"}),
            json!({"type": "unix-block"}),
        ] {
            assert!(check(json!({}), device.clone()).is_err(), "{device}");
        }
    }
}
