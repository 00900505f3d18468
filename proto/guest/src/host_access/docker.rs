//! The isolation of a Docker or Podman container, from the JSON of `inspect`.

use serde_json::Value;

use super::{HostAccess, items, text};

/// Docker's default capabilities, and those whose effect ends at the container's namespaces.
const CONFINED_CAPABILITIES: [&str; 17] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "IPC_LOCK",
    "KILL",
    "MKNOD",
    "NET_ADMIN",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// The cgroup namespace is left out, because sharing it is the default with cgroup v1.
const NAMESPACES: [(&str, &str); 5] = [
    ("PidMode", "pid"),
    ("NetworkMode", "net"),
    ("IpcMode", "ipc"),
    ("UTSMode", "uts"),
    ("UsernsMode", "user"),
];

/// The objects that must be confined too, for a container to be.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Dependencies {
    /// The containers whose namespaces it has joined, as in a pod.
    pub containers: Vec<String>,
    /// The name and mount point of each volume.
    pub volumes: Vec<(String, String)>,
}

/// Checks a container's own configuration.
pub fn check_container(container: &Value) -> Result<Dependencies, HostAccess> {
    let config = &container["HostConfig"];
    let mut dependencies = Dependencies::default();
    if config["Privileged"].as_bool().ok_or(HostAccess::Unknown)? {
        return Err(HostAccess::Privileged);
    }
    for (key, name) in NAMESPACES {
        let mode = text(&config[key]);
        if mode == "host" || mode.starts_with("ns:") {
            return Err(HostAccess::Namespace(name.to_owned()));
        }
        dependencies.containers.extend(mode.strip_prefix("container:").map(str::to_owned));
    }
    // The mode can also be the ID of the host's network.
    if container["NetworkSettings"]["Networks"].get("host").is_some() {
        return Err(HostAccess::Namespace("net".to_owned()));
    }
    if ["Devices", "DeviceCgroupRules", "DeviceRequests"]
        .iter()
        .any(|key| !items(&config[key]).is_empty())
    {
        return Err(HostAccess::Device);
    }
    check_confinement(config)?;
    // Podman's `--rootfs` runs a directory of the host in place of an image.
    if container["Image"] == "" || container["Image"] == "sha256:" {
        return Err(HostAccess::Mount("/".to_owned()));
    }
    for mount in items(&container["Mounts"]) {
        let path = text(&mount["Destination"]).to_owned();
        match text(&mount["Type"]) {
            "tmpfs" | "image" => {}
            "volume" => dependencies.volumes.push((text(&mount["Name"]).to_owned(), path)),
            _ => return Err(HostAccess::Mount(path)),
        }
    }
    Ok(dependencies)
}

fn check_confinement(config: &Value) -> Result<(), HostAccess> {
    let mut capabilities = items(&config["CapAdd"]).iter().map(text);
    if let Some(name) = capabilities.find(|name| !is_confined_capability(name)) {
        return Err(HostAccess::Setting(format!("--cap-add={name}")));
    }
    let mut options = items(&config["SecurityOpt"]).iter().map(text);
    if let Some(option) = options.find(|option| !is_stricter_option(option)) {
        // The value can be a whole seccomp profile.
        let name = option.split(['=', ':']).next().unwrap_or_default();
        return Err(HostAccess::Setting(format!("--security-opt={name}")));
    }
    if config["ReadonlyPaths"].as_array().is_some_and(Vec::is_empty) {
        return Err(HostAccess::Setting("--security-opt=systempaths".to_owned()));
    }
    Ok(())
}

fn is_stricter_option(option: &str) -> bool {
    option.starts_with("no-new-privileges") || option.starts_with("mask=")
}

fn is_confined_capability(name: &str) -> bool {
    CONFINED_CAPABILITIES.contains(&name.to_uppercase().trim_start_matches("CAP_"))
}

/// Returns whether a volume is storage of its own. Its options can also make it a bind mount or a
/// block device, and a plugin can mount anything.
pub fn is_confined_volume(volume: &Value) -> bool {
    let options = &volume["Options"];
    let is_separate = ["tmpfs", "nfs", "nfs4", "cifs"].contains(&text(&options["type"]))
        && !text(&options["o"]).contains("bind");
    volume["Driver"] == "local" && (options["device"].is_null() || is_separate)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(key: &str, value: Value) -> Result<Dependencies, HostAccess> {
        check_container(&json!({"HostConfig": {"Privileged": false, key: value}}))
    }

    #[test]
    fn each_way_to_the_host_is_found() {
        for (key, value) in [
            ("Privileged", json!(true)),
            ("Privileged", json!(null)),
            ("PidMode", json!("host")),
            ("NetworkMode", json!("ns:/proc/1/ns/net")),
            ("DeviceCgroupRules", json!(["b *:* rwm"])),
            ("CapAdd", json!(["sys_admin"])),
            ("CapAdd", json!(["ALL"])),
            ("SecurityOpt", json!(["seccomp=unconfined"])),
            ("ReadonlyPaths", json!([])),
        ] {
            assert!(check(key, value.clone()).is_err(), "{key} {value}");
        }
    }

    #[test]
    fn common_hardening_and_pods_are_confined() {
        assert!(check("CapAdd", json!(["CAP_NET_ADMIN", "chown"])).is_ok());
        assert!(check("SecurityOpt", json!(["no-new-privileges:true"])).is_ok());
        assert_eq!(check("NetworkMode", json!("container:infra")).unwrap().containers, ["infra"]);
    }

    #[test]
    fn volume_can_hide_a_bind_mount() {
        let volume = |options| is_confined_volume(&json!({"Driver": "local", "Options": options}));
        assert!(volume(json!(null)) && volume(json!({"type": "nfs", "device": ":/data"})));
        assert!(!volume(json!({"type": "nfs", "o": "rbind", "device": "/"})));
        assert!(!volume(json!({"type": "ext4", "device": "/dev/sda1"})));
    }
}
