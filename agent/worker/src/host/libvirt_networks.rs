//! libvirt's own networks, such as `default`, on which adopted VMs can have their cards.

use std::fs;
use std::path::Path;

use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::plan::Bridge;
use peerage_vm::{Result, fail};

use crate::worker::{Worker, is_listed};

/// Looks up an active network. A VM may join it if root has allowed its bridge, or if another VM of
/// this host is on it, which goes back to an adoption by root.
pub(crate) fn find(worker: &Worker, name: &str) -> Result<Bridge> {
    let Some(bridge) = read_bridge_name(worker, name) else {
        fail!(
            Refused,
            "{node} has no active libvirt network {name:?}: start it there with `virsh net-start`, \
             or move the card to a vnet or a bridge with `peerage guest set --set-net`",
            node = worker.context.node
        );
    };
    if !is_listed(&worker.policy.vms.bridges, &bridge) && !has_managed_vm(worker, name)? {
        fail!(
            NotAllowed,
            "{node} does not allow VMs on the libvirt network {name}: as root there, add {bridge} \
             to `bridges` of [vms] in helper.toml",
            node = worker.context.node
        );
    }
    Ok(Bridge {
        mtu: worker.system.find_bridge(&bridge)?.mtu,
        is_vlan_aware: false,
        is_vnet: false,
    })
}

/// Reads the status file that libvirt keeps for an active network. A network of host devices has no
/// bridge.
fn read_bridge_name(worker: &Worker, network: &str) -> Option<String> {
    if network.contains('/') {
        return None;
    }
    let path = Path::new(worker.system.runtime_dir()).join(format!("network/{network}.xml"));
    let xml = fs::read_to_string(path).ok()?;
    let (_, rest) = xml.rsplit_once("<bridge name='")?;
    rest.split('\'').next().map(str::to_owned)
}

fn has_managed_vm(worker: &Worker, network: &str) -> Result<bool> {
    for id in worker.state.list(RECORD_EXTENSION)? {
        if let Some(spec) = worker.state.read_spec(&id)?
            && spec.nics.iter().any(|nic| nic.is_libvirt_network && nic.network == network)
        {
            return Ok(true);
        }
    }
    Ok(false)
}
