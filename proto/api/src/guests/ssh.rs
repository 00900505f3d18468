//! The API operation that says how to reach a VM with SSH.

use std::net::IpAddr;

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::vms::{VmId, vm_resource};
use crate::{JsonResponse, Method, Operation, deserialize_flag};

/// What a command has in place of a user who is not known.
pub const UNKNOWN_USER: &str = "USER";

/// Shows how to reach a VM with SSH.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetVmSsh {
    /// The name or ID of its node.
    pub node: String,
    /// Its UUID.
    pub uuid: VmId,
    /// Whether its node tests port 22 of each address, which takes up to five seconds.
    #[serde(default, deserialize_with = "deserialize_flag")]
    pub check: bool,
}

impl Operation for GetVmSsh {
    type Answer = JsonResponse<VmSsh>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "vms/{node}/{uuid}/ssh";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }
}

/// How to reach a VM with SSH.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VmSsh {
    /// Whether it is running or paused.
    pub running: bool,
    /// Whether it has a network card.
    pub has_network: bool,
    /// Whether it runs with cloud-init settings from peerage.
    pub has_cloud_init: bool,
    /// The user that those settings name. If null, the user is the image's default one.
    pub user: Option<String>,
    /// Its addresses, in order of preference.
    pub addresses: Vec<SshAddress>,
    /// The address or name of its node, for `ssh -J`.
    pub jump_host: String,
    /// Whether the request was made on another node than the VM's.
    pub forwarded: bool,
    /// Why its node does not observe addresses.
    pub problem: Option<String>,
}

/// An address of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SshAddress {
    /// The address.
    pub address: IpAddr,
    /// Whether it is in a network behind the VM's node, such as a NAT network. On another host, the
    /// same address can lead to another VM.
    pub behind_node: bool,
    /// Whether an SSH server has answered the VM's node. Null without `check`.
    pub answers: Option<bool>,
}

/// The way to a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SshRoute {
    /// Straight to its address.
    Direct,
    /// With its node as the jump host.
    ThroughNode,
}

impl VmSsh {
    /// Returns the command line that signs in at `address`.
    pub fn command(&self, address: IpAddr, route: SshRoute) -> String {
        let user = self.user.as_deref().filter(|user| is_shell_safe(user)).unwrap_or(UNKNOWN_USER);
        let node = if is_shell_safe(&self.jump_host) { &self.jump_host } else { "NODE" };
        match route {
            SshRoute::Direct => format!("ssh {user}@{address}"),
            SshRoute::ThroughNode if node.contains(':') => {
                format!("ssh -J '[{node}]' {user}@{address}")
            }
            SshRoute::ThroughNode => format!("ssh -J {node} {user}@{address}"),
        }
    }
}

/// Users paste the command into a shell, so a name must not be able to mean anything there.
fn is_shell_safe(name: &str) -> bool {
    !name.starts_with('-') && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-:".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_safe_to_paste() {
        let command = |user: &str, node: &str| {
            let ssh = VmSsh { user: Some(user.into()), jump_host: node.into(), ..VmSsh::default() };
            ssh.command("10.0.0.5".parse().unwrap(), SshRoute::ThroughNode)
        };
        assert_eq!(command("debian", "192.0.2.1"), "ssh -J 192.0.2.1 debian@10.0.0.5");
        assert_eq!(command("ada", "2001:db8::1"), "ssh -J '[2001:db8::1]' ada@10.0.0.5");
        assert_eq!(command("a;b", "-v"), "ssh -J NODE USER@10.0.0.5");
    }
}
