//! The host's bridges, and the VLANs of their ports.
//!
//! The worker checks a VM's networks against the bridges, and the hook sets the VLANs at each
//! start.

use peerage_network::{HOST_GROUP, VNET_GROUP};
use peerage_vm::Result;
use peerage_vm::container::is_port_name;
use serde_json::Value;

use crate::error::{AtPath as _, run};

pub(crate) struct HostBridge {
    pub(crate) name: String,
    pub(crate) mtu: u32,
    pub(crate) is_vlan_aware: bool,
    /// Whether peerage has created it.
    pub(crate) is_ours: bool,
    pub(crate) is_vnet: bool,
    /// The VLAN of a new port, or 0.
    pub(crate) default_vlan: u64,
}

pub(crate) fn list_bridges() -> Result<Vec<HostBridge>> {
    let output = run(&["ip", "-json", "-details", "link", "show", "type", "bridge"])?;
    let devices: Vec<Value> = serde_json::from_str(&output).at("ip")?;
    Ok(devices.iter().filter_map(parse_bridge).collect())
}

/// Parses one device in the output of `ip -json -details link show`.
fn parse_bridge(device: &Value) -> Option<HostBridge> {
    let parameters = &device["linkinfo"]["info_data"];
    Some(HostBridge {
        name: device["ifname"].as_str()?.to_owned(),
        mtu: device["mtu"].as_u64()? as u32,
        is_vlan_aware: parameters["vlan_filtering"] == 1,
        is_ours: matches!(device["group"].as_str()?.parse(), Ok(HOST_GROUP | VNET_GROUP)),
        is_vnet: device["group"].as_str()?.parse() == Ok(VNET_GROUP),
        default_vlan: parameters["vlan_default_pvid"].as_u64().unwrap_or(1),
    })
}

/// Returns whether a bridge has a port that is not a guest's.
pub(crate) fn has_uplink(bridge: &str) -> Result<bool> {
    let output = run(&["ip", "-json", "-details", "link", "show", "master", bridge])?;
    let ports: Vec<Value> = serde_json::from_str(&output).at("ip")?;
    Ok(!ports.iter().all(is_of_guest))
}

impl HostBridge {
    /// Takes a port out of the VLANs that it was in, and makes it an access port of `tag`.
    pub(crate) fn reset_port(&self, port: &str, tag: Option<u16>) -> Result<()> {
        if self.is_vlan_aware {
            // A port that joins a bridge is only in the default VLAN.
            run(&["ip", "link", "set", "dev", port, "nomaster"])?;
            run(&["ip", "link", "set", "dev", port, "master", &self.name])?;
        }
        match tag {
            Some(tag) => self.set_vlan(port, tag),
            None => Ok(()),
        }
    }

    /// Makes a port an access port of one VLAN.
    pub(crate) fn set_vlan(&self, port: &str, tag: u16) -> Result<()> {
        if self.default_vlan != 0 {
            run(&["bridge", "vlan", "del", "dev", port, "vid", &self.default_vlan.to_string()])?;
        }
        run(&["bridge", "vlan", "add", "dev", port, "vid", &tag.to_string(), "pvid", "untagged"])?;
        Ok(())
    }
}

fn is_of_guest(port: &Value) -> bool {
    port["linkinfo"]["info_kind"] == "tun" || port["ifname"].as_str().is_some_and(is_port_name)
}
