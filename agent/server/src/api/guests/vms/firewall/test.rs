//! The handler that explains what the firewall does with a connection.

use std::net::IpAddr;

use peerage_access_proto::Caller;
use peerage_api::firewall::{
    DefinitionKind, Direction, FirewallDecision, FirewallError, FirewallTest, Origin, Service,
    TestFirewall,
};
use peerage_api::{ApiResult, AtField as _};
use peerage_firewall::{Decision, Endpoint, Reason};
use peerage_vms::FirewallFacts;

use super::firewall_error;
use super::names::Names;
use crate::api::failure::bad_request;
use crate::api::{Agent, Serve};

/// One end, with the name of its guest and all addresses that it could use.
struct End {
    name: String,
    endpoint: Endpoint,
    addresses: Vec<IpAddr>,
}

impl Serve<TestFirewall> for Agent {
    async fn serve(&self, caller: &Caller, request: TestFirewall) -> ApiResult<FirewallTest> {
        let facts = self.vms.firewall_facts().await?;
        let mut from = self.find_end(caller, &facts, &request.from).await.at_field("from")?;
        let mut to = self.find_end(caller, &facts, &request.to).await.at_field("to")?;
        if from.endpoint.guest.is_none() && to.endpoint.guest.is_none() {
            return Err(bad_request("the firewall filters only guests: name one at either end"));
        }
        let Some(service) = facts.policy.settings.ports_of(&request.service) else {
            let missing =
                FirewallError::Missing(DefinitionKind::Service, request.service.to_string());
            return Err(firewall_error(missing).at("service"));
        };

        if matches!(request.service, Service::Ports(ports) if ports.has_several()) {
            return Err(
                bad_request("a connection has one port: name it, as in tcp/22").at("service")
            );
        }

        let is_possible = |is_ipv4: &bool| {
            let has_family = |end: &End| {
                end.addresses.is_empty() || end.addresses.iter().any(|ip| ip.is_ipv4() == *is_ipv4)
            };
            has_family(&from)
                && has_family(&to)
                && service.iter().any(|ports| ports.sample(*is_ipv4).is_some())
        };
        let Some(is_ipv4) = [true, false].into_iter().find(is_possible) else {
            return Err(bad_request(
                "the two ends and the service have no version of IP in common",
            ));
        };
        for end in [&mut from, &mut to] {
            end.endpoint.address = end.addresses.iter().copied().find(|ip| ip.is_ipv4() == is_ipv4);
        }

        let names = Names { facts: &facts, visibility: &self.visibility_filter(caller) };
        let mut steps = Vec::new();
        for ports in service.iter().filter_map(|ports| ports.sample(is_ipv4)) {
            for decision in facts.policy.test(&from.endpoint, &to.endpoint, ports) {
                let end = if decision.direction == Direction::Out { &from } else { &to };
                steps.push(describe(&names, end, &decision, ports.to_string()));
            }
        }
        Ok(FirewallTest {
            is_allowed: steps.iter().all(|step| step.is_allowed),
            source: from.endpoint.address,
            destination: to.endpoint.address,
            steps,
        })
    }
}

impl Agent {
    /// Looks an end up. An address stands for the guest that has it, if the caller may see that one.
    async fn find_end(&self, caller: &Caller, facts: &FirewallFacts, text: &str) -> ApiResult<End> {
        let address = text.parse::<IpAddr>().ok();
        let guest = match address {
            None => Some(self.find_managed_guest(caller, text).await?),
            Some(address) => {
                let mut holders = facts
                    .policy
                    .guests
                    .iter()
                    .filter(|(_, guest)| guest.addresses.contains(&address));
                match (holders.next(), holders.next()) {
                    (Some((uuid, _)), None) => self.find_managed_guest(caller, uuid).await.ok(),
                    _ => None,
                }
            }
        };
        let mut end = End {
            name: text.to_owned(),
            endpoint: Endpoint::default(),
            addresses: Vec::from_iter(address),
        };
        if let Some(guest) = guest {
            if address.is_none() {
                end.addresses = facts.routable_addresses(&guest.key);
            }
            end.name = guest.name;
            end.endpoint.switches = facts.switches_of(&guest.key);
            end.endpoint.guest = Some(guest.key);
        }
        Ok(end)
    }
}

fn describe(
    names: &Names<'_>,
    end: &End,
    decision: &Decision,
    service: String,
) -> FirewallDecision {
    let name = &end.name;
    let rule = match &decision.reason {
        Reason::Rule(effective) => Some(names.of_effective(effective)),
        Reason::NoRule | Reason::Essential => None,
    };
    let why = match &rule {
        None if decision.reason == Reason::Essential => "IPv6 needs it".to_owned(),
        None if end.endpoint.switches.enabled => "no rule drops it".to_owned(),
        None => "its firewall is off".to_owned(),
        Some(listed) if listed.origin == Origin::Default => "no rule allows it".to_owned(),
        Some(listed) => {
            let owner = if listed.origin == Origin::Guest { name } else { "the Data Center" };
            let group = listed.from_group.as_ref().map(|group| format!(", in the group {group}"));
            format!(
                "rule {} of {owner}{}: {}",
                listed.number,
                group.unwrap_or_default(),
                listed.rule
            )
        }
    };
    let message = match (decision.direction, decision.allows()) {
        (Direction::In, true) => format!("{service} into {name} passes: {why}"),
        (Direction::In, false) => format!("{service} into {name} is dropped: {why}"),
        (Direction::Out, true) => format!("{service} out of {name} passes: {why}"),
        (Direction::Out, false) => format!("{service} out of {name} is dropped: {why}"),
    };
    FirewallDecision {
        guest: name.clone(),
        direction: decision.direction,
        message,
        service,
        is_allowed: decision.allows(),
        rule,
    }
}
