//! Observes the bridge ports of running guests. The kernel detaches them when their bridge is deleted,
//! and neither engine attaches them to a new one.

use std::cell::OnceCell;
use std::fs;

use peerage_guest::vm::health::VmWarning;
use peerage_vm::Result;
use peerage_vm::addresses::parse_tap_ports;
use peerage_vm::container::{ContainerSpec, port_name};
use peerage_vm::spec::VmSpec;
use serde::Deserialize;
use tracing::warn;

use super::HostSystem;
use crate::error::{AtPath as _, run};

const RESTART: &str = "stop the guest, and start it again";

/// The host's network devices, which are listed when a guest first needs them.
#[derive(Default)]
pub(crate) struct GuestPorts(OnceCell<Vec<Device>>);

#[derive(Deserialize)]
struct Device {
    ifname: String,
    mtu: u32,
    master: Option<String>,
}

impl GuestPorts {
    /// Returns a warning for each card of a running VM that is on no bridge.
    pub(crate) fn check_vm(&self, system: &dyn HostSystem, spec: &VmSpec) -> Vec<VmWarning> {
        // libvirt has this file only while the VM runs.
        let status = fs::read_to_string(format!("{}/qemu/{}.xml", system.runtime_dir(), spec.name));
        let Some((_, ports)) = status.ok().and_then(|xml| parse_tap_ports(&xml)) else {
            return Vec::new();
        };
        let bridged = ports.iter().filter_map(|port| Some((&port.device, port.bridge.as_ref()?)));
        bridged.filter_map(|(port, bridge)| self.find_detachment(port, bridge)).collect()
    }

    /// Returns a warning for each card of a running container that is on no bridge, or has another MTU
    /// than its bridge.
    pub(crate) fn check_container(&self, spec: &ContainerSpec) -> Vec<VmWarning> {
        let mut warnings = Vec::new();
        for card in &spec.cards {
            let port = port_name(spec, card);
            let network = &card.network;
            warnings.extend(self.find_detachment(&port, network));
            if let (Some(port), Some(bridge)) = (self.device(&port), self.device(network))
                && port.mtu != bridge.mtu
            {
                warnings.push(VmWarning {
                    message: format!("the MTU of {network} has changed to {mtu}", mtu = bridge.mtu),
                    remedy: RESTART.to_owned(),
                });
            }
        }
        warnings
    }

    fn find_detachment(&self, port: &str, bridge: &str) -> Option<VmWarning> {
        if self.device(port)?.master.is_some() {
            return None;
        }
        let message =
            format!("its port {port} is not attached to {bridge}, so it has no connection");
        Some(VmWarning { message, remedy: RESTART.to_owned() })
    }

    fn device(&self, name: &str) -> Option<&Device> {
        let devices = self.0.get_or_init(|| {
            let listed = list_devices();
            listed.inspect_err(|error| warn!(%error, "cannot list the devices")).unwrap_or_default()
        });
        devices.iter().find(|device| device.ifname == name)
    }
}

fn list_devices() -> Result<Vec<Device>> {
    serde_json::from_str(&run(&["ip", "-json", "link", "show"])?).at("ip")
}
