//! Handlers that list a host's interfaces, and the guests that are attached to a network.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::network::{
    AttachedGuests, Interface, LinkState, ListAttachedGuests, ListInterfaces,
};
use peerage_api::target::Target as Selector;
use peerage_base::task::spawn_blocking;
use peerage_host::links::{Device, learned_macs, list_devices};
use peerage_network::{Host, SECTION, guest_bridges, read_documents};

use super::failure::{failed_error, parse_path, read_replica, require_membership};
use super::rights::authorize;
use super::{Agent, List, Serve, Target};

impl Serve<ListInterfaces> for Agent {
    async fn serve(&self, caller: &Caller, request: ListInterfaces) -> ApiResult<Vec<Interface>> {
        if let Target::There(node) = self.resolve_target(&request.node)? {
            let request = ListInterfaces { node: node.id.to_string() };
            return self.ask(caller, node, &request).await;
        }
        let devices = read_devices().await?;
        let planned = self.programs.network_devices();
        let by_index = BTreeMap::from_iter(devices.iter().map(|device| (device.index, device)));
        let (guest_ports, host_devices): (Vec<_>, Vec<_>) = devices.iter().partition(|device| {
            master_of(device, &by_index).is_some_and(|master| device.is_guest_port_of(master))
                && !planned.contains(&device.name)
        });
        let interfaces =
            host_devices.into_iter().filter(|device| !device.is_loopback).map(|device| Interface {
                name: device.name.clone(),
                kind: device.kind.clone(),
                state: match (device.is_up, device.has_carrier) {
                    (true, true) => LinkState::Up,
                    (true, false) => LinkState::NoCarrier,
                    (false, _) => LinkState::Down,
                },
                mtu: device.mtu,
                mac: device.mac.clone(),
                addresses: device.addresses.clone(),
                master: master_of(device, &by_index).map(|master| master.name.clone()),
                guest_ports: guest_ports
                    .iter()
                    .filter(|port| port.master == Some(device.index))
                    .count() as u32,
                managed: device.is_managed(),
            });
        Ok(interfaces.collect())
    }
}

fn master_of<'d>(device: &Device, by_index: &BTreeMap<u32, &'d Device>) -> Option<&'d Device> {
    by_index.get(&device.master?).copied()
}

impl Serve<ListAttachedGuests> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: ListAttachedGuests,
    ) -> ApiResult<List<AttachedGuests>> {
        let path = parse_path(&request.path)?;
        let membership = require_membership(&self.node)?;
        let id = path.as_str().strip_prefix(SECTION).unwrap_or_default().to_owned();
        let roster = membership.roster();
        let nodes_by_bridge = read_replica(&membership, move |replica| {
            guest_bridges(&read_documents(replica, &roster), &id)
        })
        .await?;
        let roster = membership.roster();
        let is_forwarded = matches!(caller, Caller::Forwarded(_));
        let others = roster.current().filter(|member| member.id != membership.me && !is_forwarded);
        let with_bridge = others
            .map(Host::from_member)
            .filter(|host| nodes_by_bridge.values().any(|nodes| host.is_among(nodes.as_deref())));
        let hosts = BTreeMap::from_iter(with_bridge.map(|host| (host.id, host.name)));
        let mut results =
            vec![self.own_attached_guests(caller, nodes_by_bridge.into_keys().collect()).await?];
        if !hosts.is_empty() {
            let reports =
                self.list_from_members(caller, &request, |member| hosts.contains_key(&member.id));
            let mut reports: BTreeMap<String, AttachedGuests> = reports.await.into_iter().collect();
            // A node is believed only about itself.
            results.extend(hosts.into_iter().map(|(id, node)| match reports.remove(&id) {
                Some(report) => AttachedGuests { node, ..report },
                None => AttachedGuests { node, ports: None, guests: Vec::new() },
            }));
        }
        // The node that forwarded the request would take a missing report for no answer.
        results.retain(|report| is_forwarded || report.ports != Some(0));
        results.sort_by(|one, other| one.node.cmp(&other.node));
        Ok(List::from_vec(results))
    }
}

impl Agent {
    async fn own_attached_guests(
        &self,
        caller: &Caller,
        bridge_names: BTreeSet<String>,
    ) -> ApiResult<AttachedGuests> {
        let devices = read_devices().await?;
        let planned = self.programs.network_devices();
        let bridges = devices
            .iter()
            .filter(|device| device.is_managed() && bridge_names.contains(&device.name));
        let bridge_indexes = BTreeSet::from_iter(bridges.map(|bridge| bridge.index));
        let ports = Vec::from_iter(devices.iter().filter(|device| {
            device.master.is_some_and(|master| bridge_indexes.contains(&master))
                && !device.is_managed()
                && !planned.contains(&device.name)
        }));
        let mut report = AttachedGuests {
            node: self.node.name(),
            ports: Some(ports.len() as u32),
            guests: Vec::new(),
        };
        if ports.is_empty() {
            return Ok(report);
        }
        let learned =
            spawn_blocking(learned_macs).await.ok().and_then(Result::ok).unwrap_or_default();
        let own_id = self.id();
        let inventory = self.guests.inventory();
        let mut visible = self.visible_guests(caller, &Selector::default()).await;
        visible.retain(|guest| guest.node_id == own_id);
        let requirement = Privilege::NodeAudit.on(Resource::Node(&own_id));
        let sees_ports = authorize(&self.sign_in.rights().policy(), caller, requirement).is_ok();
        let names = ports.iter().filter_map(|port| {
            // libvirt gives a tap device the guest's MAC address with another first byte.
            let is_on_port = |mac: &String| {
                learned.contains(&(port.index, mac.clone()))
                    || port.mac.as_ref().is_some_and(|port_mac| port_mac.get(2..) == mac.get(2..))
            };
            // A port's name can contain that of a guest which the caller may not see.
            match inventory.guests.iter().any(|guest| guest.macs.iter().any(is_on_port)) {
                true => visible
                    .iter()
                    .find(|guest| guest.macs.iter().any(is_on_port))
                    .map(|guest| guest.name.clone()),
                false => sees_ports.then(|| port.name.clone()),
            }
        });
        report.guests = BTreeSet::from_iter(names).into_iter().collect();
        Ok(report)
    }
}

pub(super) async fn read_devices() -> ApiResult<Vec<Device>> {
    let listed = spawn_blocking(list_devices).await.unwrap_or_else(|error| Err(error.into()));
    listed.map_err(|error| failed_error(format!("the host's interfaces cannot be listed: {error}")))
}
