//! The isolation of a container, from its OCI runtime configuration (`config-linux.md`).
//!
//! Podman's `inspect` leaves out device rules, unmasked paths and a shared IPC namespace.

use serde_json::Value;

use super::{HostAccess, items, text};

/// Checks a container's `config.json`.
pub fn check_config(config: &Value) -> Result<(), HostAccess> {
    let linux = config.get("linux").ok_or(HostAccess::Unknown)?;
    for name in ["pid", "network", "ipc", "uts", "mount"] {
        if !items(&linux["namespaces"]).iter().any(|namespace| namespace["type"] == name) {
            return Err(HostAccess::Namespace(name.to_owned()));
        }
    }

    // The access `m` only allows creating a device file, and not using it.
    let mut devices = items(&linux["resources"]["devices"])
        .iter()
        .filter(|rule| rule["allow"] != false && rule["access"] != "m")
        .chain(items(&linux["devices"]));
    // Rootless Podman binds devices, since it cannot create them.
    let mut sources = items(&config["mounts"]).iter().map(|mount| text(&mount["source"]));
    if !devices.all(is_standard_device)
        || sources.any(|source| source.starts_with("/dev/") && source != "/dev/null")
    {
        return Err(HostAccess::Device);
    }

    let read_only = items(&linux["readonlyPaths"]);
    let required = ["/proc/sys", "/proc/sysrq-trigger"];
    if !required.iter().all(|path| read_only.iter().any(|listed| listed == path)) {
        return Err(HostAccess::Setting("--security-opt=unmask".to_owned()));
    }
    Ok(())
}

/// Returns whether this is null, zero, full, random, urandom, tty, ptmx or a pseudo-terminal.
fn is_standard_device(device: &Value) -> bool {
    let number = (device["major"].as_u64(), device["minor"].as_u64());
    device["type"] == "c"
        && matches!(
            number,
            (Some(1), Some(3 | 5 | 7 | 8 | 9)) | (Some(5), Some(0 | 2)) | (Some(136), _)
        )
}
