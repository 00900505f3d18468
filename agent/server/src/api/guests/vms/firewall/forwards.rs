//! Handlers for port forwards.

use std::net::{IpAddr, Ipv4Addr};

use peerage_access_proto::{Caller, Privilege};
use peerage_api::firewall::FirewallChange;
use peerage_api::forwards::{
    AddPortForward, ForwardState, ListPortForwards, ListedForward, RemovePortForward, Transport,
};
use peerage_api::guests::vms::{GetVm, VmDetails, VmId, vm_resource};
use peerage_api::{ApiError, ApiResult, AtField as _, ErrorCode};
use peerage_apply::NetworkState;
use peerage_firewall::{Action, Direction, Origin, Ports};
use peerage_host::links::listening_addresses;
use peerage_network::PortForward;
use peerage_vms::FirewallFacts;

use super::names::Names;
use crate::api::failure::{bad_request, failed_error, refused_error};
use crate::api::{Agent, List, Serve, Target};

impl Serve<ListPortForwards> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: ListPortForwards,
    ) -> ApiResult<List<ListedForward>> {
        let facts = self.vms.firewall_facts().await?;
        let has_forwards = |node: &str| facts.forwards.iter().any(|forward| forward.node == node);
        let reports =
            self.list_from_members(caller, &request, |member| has_forwards(&member.id)).await;
        let names = Names { facts: &facts, visibility: &self.visibility_filter(caller) };

        let mut list = Vec::new();
        for forward in &facts.forwards {
            // A removed node's forwards stay for the node that may replace it.
            let Ok(node) = self.resolve_node_id(&forward.node) else { continue };
            let reported = reports.iter().find(|(sender, listed)| {
                [sender, &listed.node_id] == [&forward.node; 2]
                    && (listed.protocol, listed.port) == (forward.protocol, forward.port)
            });
            let (state, problem) = match reported {
                _ if node == self.node.id() => self.observe_forward(&facts, forward),
                Some((_, listed)) => (listed.state, listed.problem.clone()),
                None => (ForwardState::Unknown, None),
            };
            let guest = names.find_guest(&forward.guest);
            list.push(ListedForward {
                node: self.node_name(&node),
                node_id: forward.node.clone(),
                protocol: forward.protocol,
                port: forward.port,

                guest_port: forward.guest_port,
                address: guest.as_ref().and(forward.target.as_ref()).map(|target| target.address),
                guest: guest.unwrap_or_default(),
                state,
                problem,
            });
        }
        list.sort_by(|a, b| (&a.node, a.port).cmp(&(&b.node, b.port)));
        Ok(List::from_vec(list))
    }
}

impl Serve<AddPortForward> for Agent {
    async fn serve(&self, caller: &Caller, request: AddPortForward) -> ApiResult<FirewallChange> {
        let target = self.resolve_target(&request.node)?;
        let guest = self.find_managed_guest(caller, &request.guest).await.at_field("guest")?;
        let uuid: VmId = guest.key.parse().map_err(bad_request)?;
        self.visibility_filter(caller)
            .authorize(Privilege::GuestModify.on(vm_resource(&guest.node_id, &uuid)))?;
        let owner = self.resolve_node_id(&guest.node_id)?;
        self.check_has_firewall(owner)?;
        let facts = self.vms.firewall_facts().await?;
        // A forwarded request cannot go on to the guest's node, so the first node asks it.
        if owner == self.node.id() || !matches!(caller, Caller::Forwarded(_)) {
            check_is_routed(
                &facts,
                &self.serve(caller, GetVm { node: guest.node_id, uuid }).await?,
            )?;
        }
        if let Target::There(other) = target {
            self.check_has_firewall(other.id)?;
            let request = AddPortForward { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        let AddPortForward { protocol, port, guest_port, .. } = request;
        self.check_port_is_free(&facts, protocol, port.get()).at_field("port")?;

        let node = self.node.name();
        let forward = PortForward {
            node: self.id(),
            protocol,
            port: port.get(),
            guest: guest.key,
            guest_port: guest_port.get(),
            target: None,
        };
        let name = &guest.name;
        let message = format!("{protocol}/{port} of {node} leads to {name}:{guest_port}");
        let mut warnings = Vec::new();
        if facts.switches_of(&forward.guest).enabled && !may_let_in(&facts, &forward) {
            warnings.push(format!(
                "the firewall of {name} drops that port: `peerage firewall allow {name} \
                 {protocol}/{guest_port}` opens it"
            ));
        }
        self.commit_locally(caller, move |replica, _, _| {
            if find_forward(&PortForward::all(replica), &forward.node, protocol, forward.port)
                .is_some_and(|old| {
                    (&old.guest, old.guest_port) != (&forward.guest, forward.guest_port)
                })
            {
                return Err(refused_error(format!(
                    "{protocol}/{port} of {node} is forwarded already"
                ))
                .hint(format!(
                    "first run `peerage network forward remove {node} {protocol}/{port}`"
                ))
                .at("port"));
            }
            Ok(vec![forward.edit()])
        })
        .await?;
        Ok(FirewallChange { message, warnings })
    }
}

impl Serve<RemovePortForward> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: RemovePortForward,
    ) -> ApiResult<FirewallChange> {
        let RemovePortForward { node, protocol, port } = request;
        let id = self.resolve_node_id(&node)?;
        let what = format!("{protocol}/{port} of {}", self.node_name(&id));
        let message = format!("{what} is no longer forwarded");
        self.commit_locally(caller, move |replica, _, _| {
            match find_forward(&PortForward::all(replica), &id.to_string(), protocol, port) {
                Some(forward) => Ok(vec![forward.removal()]),
                None => Err(ApiError::new(ErrorCode::NotFound, format!("{what} is not forwarded"))
                    .hint("`peerage network forward list` lists the forwards")),
            }
        })
        .await?;
        Ok(FirewallChange { message, warnings: Vec::new() })
    }
}

impl Agent {
    fn observe_forward(
        &self,
        facts: &FirewallFacts,
        forward: &PortForward,
    ) -> (ForwardState, Option<String>) {
        let Some(target) = &forward.target else {
            return (
                ForwardState::Pending,
                Some("the guest has no IPv4 address on a vnet now".to_owned()),
            );
        };
        if facts.latest(&forward.guest).is_some_and(|(_, claims)| !claims.is_running) {
            return (ForwardState::Pending, Some("the guest is stopped".to_owned()));
        }
        match self.programs.forward_state(forward) {
            NetworkState::Active if !target.node.parse().is_ok_and(|node| self.is_online(node)) => {
                (ForwardState::Failed, Some("the guest's node is offline".to_owned()))
            }
            NetworkState::Active => (ForwardState::Active, None),
            NetworkState::Pending => (ForwardState::Pending, None),
            NetworkState::Failed(why) => (ForwardState::Failed, Some(why)),
        }
    }

    /// Refuses a port that the host serves itself. A forward would cut off SSH, or the cluster.
    fn check_port_is_free(
        &self,
        facts: &FirewallFacts,
        protocol: Transport,
        port: u16,
    ) -> ApiResult<()> {
        let gateways = Vec::from_iter(facts.policy.ownership.networks.gateways.values().flatten());
        let addresses = listening_addresses(&protocol.to_string(), port).map_err(failed_error)?;
        let is_hidden = |address: &IpAddr| match address {
            IpAddr::V4(address) => {
                !Ipv4Addr::is_loopback(address) && !gateways.contains(&&IpAddr::V4(*address))
            }
            IpAddr::V6(address) => address.is_unspecified(),
        };
        if addresses.iter().map(IpAddr::to_canonical).any(|address| is_hidden(&address)) {
            let node = self.node.name();
            return Err(refused_error(format!(
                "{node} itself listens on {protocol}/{port}: choose another port"
            )));
        }
        Ok(())
    }
}

fn check_is_routed(facts: &FirewallFacts, vm: &VmDetails) -> ApiResult<()> {
    let gateways = &facts.policy.ownership.networks.gateways;
    if vm.nets.iter().filter_map(|nic| gateways.get(&nic.network)).flatten().any(IpAddr::is_ipv4) {
        return Ok(());
    }
    let message =
        format!("{} is on no vnet that has an IPv4 gateway, so no node routes to it", vm.name);
    Err(refused_error(message).hint("see `peerage guide network`").at("guest"))
}

fn find_forward<'f>(
    all: &'f [PortForward],
    node: &str,
    protocol: Transport,
    port: u16,
) -> Option<&'f PortForward> {
    all.iter().find(|forward| {
        (forward.node.as_str(), forward.protocol, forward.port) == (node, protocol, port)
    })
}

/// Returns whether any rule lets anyone into the guest's port.
fn may_let_in(facts: &FirewallFacts, forward: &PortForward) -> bool {
    let Ok(wanted) = format!("{}/{}", forward.protocol, forward.guest_port).parse::<Ports>() else {
        return true;
    };
    let policy = &facts.policy;
    let rules = policy.effective_rules(&forward.guest, facts.switches_of(&forward.guest));
    rules.iter().filter(|effective| effective.origin != Origin::Default).any(|effective| {
        let rule = &effective.rule;
        let mut ports =
            rule.services.iter().filter_map(|service| policy.settings.ports_of(service)).flatten();
        (rule.action, rule.direction) == (Action::Allow, Direction::In)
            && (rule.services.is_empty() || ports.any(|ports| ports.contains(wanted)))
    })
}
