//! The handler that says how to reach a VM with SSH. It runs on the VM's node, and needs no worker.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;
use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::guests::ssh::{GetVmSsh, SshAddress, VmSsh};
use peerage_base::ssh_banner::{SSH_PORT, ssh_answers};
use peerage_base::task::spawn_blocking;
use peerage_guest::vm::addresses::is_routable;
use peerage_inventory::GuestKey;

use super::networks::HostDevices;
use crate::api::guests::query::{host_of, unknown_guest_error};
use crate::api::members::list_members;
use crate::api::{Agent, Serve, Target};

/// Maximum number of addresses that are returned and tested.
const ADDRESSES_MAX: usize = 8;

/// The flags of an entry in the ARP table that nobody has answered for.
const ARP_INCOMPLETE: &str = "0x0";

impl Serve<GetVmSsh> for Agent {
    async fn serve(&self, caller: &Caller, request: GetVmSsh) -> ApiResult<VmSsh> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = GetVmSsh { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        let key = GuestKey { engine: request.uuid.engine(), key: request.uuid.to_string() };
        // An agent that has just started must first list its guests.
        if self.guests.inventory().guest(&key).is_none() {
            self.guests.wait_for_inventory().await;
        }
        let inventory = self.guests.inventory();
        let Some(guest) = inventory.guest(&key) else {
            return Err(unknown_guest_error(&key, &self.node.name()));
        };

        // Addresses that were observed now take precedence over those that the guest agent reported.
        let observed = self.guests.observed_addresses.vm(&request.uuid).unwrap_or_default();
        let mut addresses = observed.addresses;
        if addresses.is_empty() {
            addresses.clone_from(&guest.addresses);
        }
        addresses.retain(|address| is_routable(*address) && !guest.state.is_off());
        addresses.sort_by_key(IpAddr::is_ipv6);
        addresses.truncate(ADDRESSES_MAX);

        let devices = HostDevices::read().await;
        // A guest can claim one of the host's own addresses, at which the host would answer.
        addresses.retain(|address| !devices.has_address(*address));
        let addresses = addresses
            .into_iter()
            .map(|address| describe_address(address, &guest.macs, &devices, &request));

        // peerage itself gives the keys to a fixed user.
        let fixed_user = request.uuid.capabilities().fixed_user;
        Ok(VmSsh {
            running: !guest.state.is_off(),
            has_network: !guest.macs.is_empty(),
            has_cloud_init: observed.has_cloud_init || fixed_user.is_some(),
            user: fixed_user.map(str::to_owned).or(observed.user),
            addresses: join_all(addresses).await,
            jump_host: self.jump_host(caller),
            forwarded: matches!(caller, Caller::Forwarded(_)),
            problem: self.guests.observed_addresses.problem().filter(|_| fixed_user.is_none()),
        })
    }
}

async fn describe_address(
    address: IpAddr,
    macs: &[String],
    devices: &HostDevices,
    request: &GetVmSsh,
) -> SshAddress {
    let behind_node = devices.is_behind_host(address);
    // A guest can claim any address, so the node tests only one for which it can see who answers.
    // For IPv6, it is enough that the network has nothing but guests.
    let is_testable = devices.is_on_link(address) && (address.is_ipv4() || behind_node);
    let mut answers = None;
    if request.check && is_testable {
        let has_server = ssh_answers(SocketAddr::new(address, SSH_PORT)).await;
        answers = Some(has_server && (address.is_ipv6() || is_neighbour(address, macs).await));
    }
    SshAddress { address, behind_node, answers }
}

/// Returns whether the host's ARP table has an address, and with no other than these `macs`.
async fn is_neighbour(address: IpAddr, macs: &[String]) -> bool {
    let table = spawn_blocking(|| fs::read_to_string("/proc/net/arp")).await;
    let Ok(Ok(table)) = table else { return false };
    let address = address.to_string();
    let mut owners = Vec::new();
    for line in table.lines() {
        if let [entry, _, flags, mac, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
            && entry == address
            && flags != ARP_INCOMPLETE
        {
            owners.push(mac);
        }
    }
    !owners.is_empty() && owners.iter().all(|mac| macs.iter().any(|expected| expected == mac))
}

impl Agent {
    /// Returns this node's first address, since its name need not resolve. A caller who may not see
    /// that address gets the name.
    fn jump_host(&self, caller: &Caller) -> String {
        let name = self.node.name();
        let requirement = Privilege::MemberAudit.on(Resource::Node(&name));
        if self.visibility_filter(caller).authorize(requirement).is_err() {
            return name;
        }
        let this_node = list_members(&self.node).into_iter().find(|member| member.is_self);
        let endpoint =
            this_node.and_then(|member| member.addresses.into_iter().next()).unwrap_or_default();
        host_of(&endpoint).unwrap_or(&name).to_owned()
    }
}
