//! Refuses a bridge or bond whose port the host uses itself, before the change is reviewed.
//!
//! The helper refuses such a port too, but only once the change is applied.

use std::time::Duration;

use futures_util::future::join_all;
use peerage_api::cluster::members::MemberState;
use peerage_api::network::{Interface, ListInterfaces};
use peerage_api::settings::Fields;
use peerage_server::api::NodeOutline;
use serde_json::Value;
use tokio::time::timeout;

use super::draft::{Changes, Draft};
use super::errors::FormErrors;
use crate::view::View;

/// The fields that list the ports of a bridge and of a bond.
const PORT_FIELDS: [&str; 2] = ["bridge_ports", "slaves"];

/// Maximum number of nodes that are asked, and how long the form waits for them.
const ASKED_MAX: usize = 16;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The start of an IPv6 link-local address, which does not count as a use of the interface.
const LINK_LOCAL_PREFIX: &str = "fe80:";

/// How a host uses an interface.
#[derive(Debug, PartialEq, Eq)]
enum HostUse<'i> {
    Address(&'i str),
    PortOf(&'i str),
}

impl FormErrors {
    /// Adds an error for the first port that a host uses, among the ports that are new to that host.
    pub(crate) async fn check_ports(
        &mut self,
        view: &View,
        draft: &Draft,
        changes: &Changes,
        current: &Fields,
    ) {
        let is_disabled = changes.value_after(current, "disable") == Some(&Value::Bool(true));
        if draft.section.name != "network" || is_disabled {
            return;
        }
        let field =
            PORT_FIELDS.into_iter().find(|field| changes.value_after(current, field).is_some());
        let Some(field) = field else { return };

        // Find the ports that are new to each node, and ask those nodes for their interfaces.
        let mut checks = Vec::new();
        for node in view.permitted_nodes().iter().filter(|node| node.state == MemberState::Alive) {
            let mut ports = Vec::from_iter(texts(changes.value_after(current, field)));
            // If the document already applies on the node, only the added ports are new to it.
            if applies_on(node, current.get("nodes")) {
                ports.retain(|port| texts(current.get(field)).all(|old| old != *port));
            }
            if applies_on(node, changes.value_after(current, "nodes"))
                && !ports.is_empty()
                && checks.len() < ASKED_MAX
            {
                checks.push((node, ports));
            }
        }
        let mut requests = Vec::new();
        for (node, _) in &checks {
            let request = ListInterfaces { node: node.id.clone() };
            requests.push(timeout(ANSWER_TIMEOUT, view.call(request)));
        }
        let answers = join_all(requests).await;

        let labels = &view.messages().setup;
        for ((node, ports), answer) in checks.into_iter().zip(answers) {
            // The helper of a node that does not answer still protects it.
            let Ok(Ok(interfaces)) = answer else { continue };
            for port in ports {
                let text = match host_use(&interfaces, port) {
                    Some(HostUse::Address(address)) => {
                        (labels.port_has_address)(port, address, &node.name)
                    }
                    Some(HostUse::PortOf(master)) => {
                        (labels.port_is_taken)(port, master, &node.name)
                    }
                    None => continue,
                };
                self.add(field, text);
                return;
            }
        }
    }
}

/// Returns whether a document whose field `nodes` has this value applies on `node`.
fn applies_on(node: &NodeOutline, nodes: Option<&Value>) -> bool {
    nodes.is_none() || texts(nodes).any(|name| name == node.name || name == node.id)
}

fn texts(list: Option<&Value>) -> impl Iterator<Item = &str> {
    list.and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
}

/// Returns how the host's own configuration uses an interface. What peerage has made is left out,
/// because the validation of the documents covers it.
fn host_use<'i>(interfaces: &'i [Interface], name: &str) -> Option<HostUse<'i>> {
    let unmanaged = interfaces.iter().filter(|interface| !interface.managed);
    let interface = unmanaged.clone().find(|interface| interface.name == name)?;
    if let Some(address) =
        interface.addresses.iter().find(|cidr| !cidr.starts_with(LINK_LOCAL_PREFIX))
    {
        return Some(HostUse::Address(address));
    }
    let master = interface.master.as_deref()?;
    unmanaged.map(|interface| &*interface.name).find(|name| *name == master).map(HostUse::PortOf)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_interfaces_of_the_hosts_own_configuration_are_in_use() {
        let interfaces = [
            interface("eth0", &["fe80::1/64", "192.0.2.7/24"], None, false),
            interface("eth1", &["fe80::2/64"], None, false),
            interface("eth2", &[], Some("vmbr0"), false),
            interface("eth3", &[], Some("ours"), false),
            interface("vmbr0", &[], None, false),
            interface("ours", &["10.0.0.1/24"], None, true),
        ];
        assert_eq!(host_use(&interfaces, "eth0"), Some(HostUse::Address("192.0.2.7/24")));
        assert_eq!(host_use(&interfaces, "eth2"), Some(HostUse::PortOf("vmbr0")));
        for free in ["eth1", "eth3", "ours", "eth9"] {
            assert_eq!(host_use(&interfaces, free), None, "{free}");
        }
    }

    fn interface(name: &str, addresses: &[&str], master: Option<&str>, managed: bool) -> Interface {
        let fields = json!({"name": name, "state": "up", "mtu": 1500, "addresses": addresses,
            "master": master, "guest_ports": 0, "managed": managed});
        serde_json::from_value::<Interface>(fields).unwrap()
    }
}
