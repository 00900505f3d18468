//! The observed parts of the network pages: a host's interfaces, and the guests on a network.

use maud::{Markup, html};
use peerage_api::ErrorCode;
use peerage_api::network::{LinkState, ListAttachedGuests, ListInterfaces};

use crate::page::render_warning;
use crate::view::View;

/// Maximum number of interfaces, or of nodes with guests, that are listed.
const ROWS_MAX: usize = 200;

/// Renders the interfaces that a node's host has now, unless the user may not see them.
pub(super) async fn render_interfaces(view: &View, node: &str) -> Markup {
    let labels = &view.messages().lists;
    let interfaces = match view.call(ListInterfaces { node: node.to_owned() }).await {
        Ok(interfaces) => interfaces,
        Err(error) if error.code == ErrorCode::Forbidden => return Markup::default(),
        Err(error) => return view.render_error(&error),
    };
    let headings = [
        labels.interface_name,
        labels.kind,
        labels.link_state,
        labels.addresses,
        labels.ports,
        "MTU",
        labels.managed_by,
    ];
    html! {
        section.panel id="interfaces" aria-label=(labels.host_interfaces) {
            header.ruled { h2 { (labels.host_interfaces) } }
            table.list.cards {
                thead { tr { @for heading in headings { th { (heading) } } } }
                tbody {
                    @for interface in interfaces.iter().take(ROWS_MAX) {
                        @let ports = interfaces.iter().filter(|port| port.master.as_ref() == Some(&interface.name));
                        tr data-key=(interface.name) {
                            td.lead-c { b { (interface.name) } @if let Some(mac) = &interface.mac { span.sub2 { (mac) } } }
                            td.nowrap data-th=(labels.kind) { (interface.kind.as_deref().unwrap_or(labels.network_card)) }
                            td data-th=(labels.link_state) {
                                @match interface.state {
                                    LinkState::Up => span.s.pass { (labels.link_up) },
                                    LinkState::NoCarrier => span.s.warn { (labels.no_carrier) },
                                    LinkState::Down => span.s.skipped { (labels.link_down) },
                                }
                            }
                            td data-th=(labels.addresses) { @for address in &interface.addresses { div { code { (address) } } } }
                            td data-th=(labels.ports) {
                                (Vec::from_iter(ports.map(|port| port.name.as_str())).join(", "))
                                @if interface.guest_ports > 0 { span.sub2 { ((labels.guest_ports)(interface.guest_ports)) } }
                            }
                            td data-th="MTU" { (interface.mtu) }
                            td data-th=(labels.managed_by) { @if interface.managed { b { "peerage" } } @else { span.soft { (labels.the_host) } } }
                        }
                    }
                }
            }
            @if interfaces.len() > ROWS_MAX { div.foot { ((view.messages().guests.more)(interfaces.len() - ROWS_MAX)) } }
        }
    }
}

/// Renders the guests that the removal of a document would detach.
pub(super) async fn render_attached_guests(view: &View, path: &str) -> Markup {
    let labels = &view.messages().lists;
    let nodes = view.visible_items(ListAttachedGuests { path: path.to_owned() }).await;
    html! {
        @if !nodes.is_empty() {
            (render_warning(html! {
                @if nodes.iter().any(|node| node.ports.is_some()) { p { b { (labels.guests_lose_network) } } }
                @for node in nodes.iter().take(ROWS_MAX) {
                    p {
                        b { (node.node) } ": "
                        @match node.ports {
                            Some(ports) => { (node.guests.join(", ")) " (" ((labels.guest_ports)(ports)) ")" },
                            None => (labels.guests_unknown),
                        }
                    }
                }
                @if nodes.len() > ROWS_MAX { p { ((view.messages().guests.more)(nodes.len() - ROWS_MAX)) } }
            }))
        }
    }
}
