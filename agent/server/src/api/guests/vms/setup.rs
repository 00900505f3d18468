//! The handler that observes how far this host is set up for VMs.

use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::guests::setup::{GetVmSetup, VmSetup};
use peerage_api::guests::vms::VmHost;
use peerage_api::{ApiResult, ErrorCode};
use peerage_host::links::Device;
use peerage_vms::VmSettings;
use tokio::time::timeout;

use super::networks::{AddressSource, HostDevices};
use super::planner::{Planner, network_path};
use crate::api::failure::failed_error;
use crate::api::host_description::HostInputs;
use crate::api::network::read_devices;
use crate::api::{Agent, Serve, Target};

const HELPER_TIMEOUT: Duration = Duration::from_secs(3);

/// The capabilities that are reported. The others are no business of a VM's owner.
const CAPABILITIES: [&str; 8] =
    ["backups", "consoles", "containers", "logs", "migration", "network", "storage", "vms"];

/// Name prefixes of the bridges that belong to a container engine, to libvirt's own NAT, or to the
/// firewall of one guest of Proxmox VE. A VM on them is not on the LAN, and cannot migrate.
const PRIVATE_BRIDGES: [&str; 9] =
    ["cni", "docker", "fwbr", "incusbr", "lxcbr", "lxdbr", "nerdctl", "podman", "virbr"];

/// The number of hex digits after `br-` in the name of a Docker network's bridge.
const DOCKER_ID_DIGITS: usize = 12;

impl Serve<GetVmSetup> for Agent {
    async fn serve(&self, caller: &Caller, request: GetVmSetup) -> ApiResult<VmSetup> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = GetVmSetup { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }
        self.authorize_vm_host(caller)?;

        let capabilities = self.allowed_capabilities().await?;
        let mut setup = VmSetup { capabilities, ..VmSetup::default() };
        if !request.full || !setup.capabilities.iter().any(|name| name == "vms") {
            return Ok(setup);
        }

        let settings = self.vms.settings().await?;
        let mut bridges = read_devices().await?;
        bridges.retain(|device| device.kind.as_deref() == Some("bridge"));
        let host = match self.describe_host_cached(&settings, &bridges).await {
            Ok(host) => Planner::new(self, caller, &[]).await?.restrict(host).await,
            // That all workers are taken says nothing about the host.
            Err(error) if error.code == ErrorCode::Busy => return Err(error),
            Err(error) => {
                setup.problem = Some(error.message);
                return Ok(setup);
            }
        };

        let devices = HostDevices::read().await;
        let source_of = |name: &String| devices.address_source(&settings, name);
        setup.bridges_to_allow = self.bridges_other_than(caller, bridges, &host.networks);
        setup.bridges_to_allow.sort_by_cached_key(|name| (source_of(name), name.clone()));
        let names = host.networks.iter().chain(&setup.bridges_to_allow);
        setup.without_dhcp =
            names.filter(|name| source_of(name) == AddressSource::Nowhere).cloned().collect();
        setup.storages = host.storages;
        setup.networks = host.networks;
        Ok(setup)
    }
}

impl Agent {
    /// Returns whether this agent is a node of `peerage demo`, which never has a helper.
    pub fn is_demo(&self) -> bool {
        self.guests.helper().is_demo()
    }

    async fn allowed_capabilities(&self) -> ApiResult<Vec<String>> {
        let answer = timeout(HELPER_TIMEOUT, self.guests.helper().list_capabilities()).await;
        let mut capabilities = answer
            .map_err(|_| failed_error("the helper does not answer"))?
            .map_err(failed_error)?
            .unwrap_or_default();
        capabilities
            .retain(|name, is_allowed| *is_allowed && CAPABILITIES.contains(&name.as_str()));
        Ok(capabilities.into_keys().collect())
    }

    async fn describe_host_cached(
        &self,
        settings: &VmSettings,
        bridges: &[Device],
    ) -> ApiResult<VmHost> {
        let [allowlist, _socket] = self.guests.helper().files();
        let metadata = tokio::fs::metadata(allowlist).await;
        let inputs = HostInputs {
            allowlist_modified: metadata.and_then(|metadata| metadata.modified()).ok(),
            storages: settings.active_storages().map(|storage| format!("{storage:?}")).collect(),
            bridges: bridges.iter().map(|bridge| bridge.name.clone()).collect(),
        };
        self.host_description.get(self.vms.clone(), settings.context(), inputs).await
    }

    /// Returns the host's own bridges that the caller may use, and that are not in `offered`.
    fn bridges_other_than(
        &self,
        caller: &Caller,
        bridges: Vec<Device>,
        offered: &[String],
    ) -> Vec<String> {
        let visibility = self.visibility_filter(caller);
        let mut names = Vec::new();
        for bridge in bridges {
            if !bridge.is_managed()
                && !is_private_bridge(&bridge.name)
                && !offered.contains(&bridge.name)
                && visibility.authorize_use(&network_path(&bridge.name)).is_ok()
            {
                names.push(bridge.name);
            }
        }
        names
    }
}

fn is_private_bridge(name: &str) -> bool {
    let is_of_docker = name.strip_prefix("br-").is_some_and(|id| {
        id.len() == DOCKER_ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit())
    });
    is_of_docker || PRIVATE_BRIDGES.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bridges_of_engines_are_not_proposed() {
        for name in ["docker0", "br-0123456789ab", "podman1", "fwbr100i0", "virbr0"] {
            assert!(is_private_bridge(name), "{name}");
        }
        for name in ["vmbr0", "br0", "br-lan"] {
            assert!(!is_private_bridge(name), "{name}");
        }
    }
}
