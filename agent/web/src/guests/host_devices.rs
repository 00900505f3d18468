//! A node's Devices page: the devices that VMs can have, all PCI and USB devices, and what the host
//! lacks for passthrough.

use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::ErrorCode;
use peerage_api::guests::devices::{
    DeviceName, HostDevices, ListHostDevices, NamedDevice, PciFunction, UsbDevice,
};

use crate::view::View;

pub(super) async fn show_devices(view: View, Path(node): Path<String>) -> Response {
    let node = match view.find_node(&node) {
        Ok(node) => node,
        Err(error) => return view.render_error_page(&error),
    };
    let body = match view.call(ListHostDevices { node: node.id.clone() }).await {
        Ok(devices) => render_devices(&view, &node.id, &node.name, &devices),
        // It is normal that a host does not allow VMs.
        Err(error) if error.code == ErrorCode::Refused => view.render_error(&error),
        Err(error) => return view.render_error_page(&error),
    };

    let labels = &view.messages().passthrough;
    let content = html! {
        header.head {
            div { h1 { (labels.devices) } ul.facts { li { (node.name) } } }
            div.acts { a.btn href="/guide/passthrough" { (labels.guide) } }
        }
        div.stack { (body) }
    };
    view.page_with_sidebar(labels.devices, "passthrough", Some(&node.id), &content)
}

fn render_devices(view: &View, node_id: &str, node_name: &str, devices: &HostDevices) -> Markup {
    let labels = &view.messages().passthrough;
    let named_headings = [labels.name, labels.device, labels.vms, labels.status];
    let pci_headings = [labels.address, labels.group, labels.device, labels.driver, labels.name];
    let usb_headings = [labels.port, labels.device, labels.name];
    html! {
        @for problem in &devices.missing {
            div.notice.warned { i.g.warn aria-hidden="true" {} p { (view.render_message(problem)) } }
        }
        section.panel #named-devices {
            header.ruled { h2 { (labels.named) } }
            @if devices.named.is_empty() {
                div.body { p.soft { (labels.none_named) } }
            } @else {
                (render_table(&named_headings, &html! {
                    @for device in &devices.named { (render_named(view, node_id, device)) }
                }))
            }
            div.foot {
                p.soft { ((labels.how_to_name)(node_name)) " " code { "peerage device add NAME ADDRESS" } }
            }
        }
        @if !devices.pci.is_empty() {
            section.panel #pci-devices {
                header.ruled { h2 { (labels.pci) } }
                (render_table(&pci_headings, &html! {
                    @for function in &devices.pci { (render_function(view, function)) }
                }))
            }
        }
        @if !devices.usb.is_empty() {
            section.panel #usb-devices {
                header.ruled { h2 { (labels.usb) } }
                (render_table(&usb_headings, &html! {
                    @for device in &devices.usb { (render_peripheral(view, device)) }
                }))
            }
        }
    }
}

fn render_table(headings: &[&str], rows: &Markup) -> Markup {
    html! {
        table.list.cards {
            thead { tr { @for heading in headings { th { (heading) } } } }
            tbody { (rows) }
        }
    }
}

fn render_named(view: &View, node_id: &str, device: &NamedDevice) -> Markup {
    let labels = &view.messages().passthrough;
    html! {
        tr data-key=(device.name) {
            td.lead-c { code { (device.name) } }
            td.break {
                (device.kind.label()) " " code { (device.selector) }
                span.sub2 { (device.description) }
            }
            td.break data-th=(labels.vms) {
                @for vm in &device.vms {
                    div {
                        a href={ "/guests/" (node_id) "/" (vm.id.engine()) "/" (vm.id) } { (vm.name) }
                        @if vm.attached { " " span.tag { (labels.attached) } }
                    }
                }
            }
            td {
                @if let Some(problem) = &device.problem {
                    span.s.warn { (labels.unavailable) }
                    span.sub2 { (view.render_message(problem)) }
                } @else {
                    span.s.pass { (if device.in_use { labels.in_use } else { labels.available }) }
                }
            }
        }
    }
}

fn render_function(view: &View, function: &PciFunction) -> Markup {
    let labels = &view.messages().passthrough;
    html! {
        tr data-key=(function.address) {
            td.lead-c.nowrap { code { (function.address) } }
            td data-th=(labels.group) { @if let Some(group) = function.iommu_group { (group) } }
            td.break { (function.description) span.sub2 { code { (function.id) } } }
            td data-th=(labels.driver) { (function.driver.as_deref().unwrap_or_default()) }
            td { (render_use(view, &function.names, function.host_use.as_deref())) }
        }
    }
}

fn render_peripheral(view: &View, device: &UsbDevice) -> Markup {
    html! {
        tr data-key=(device.port) {
            td.lead-c.nowrap { code { (device.port) } }
            td.break { (device.description) span.sub2 { code { (device.id) } } }
            td { (render_use(view, &device.names, device.host_use.as_deref())) }
        }
    }
}

fn render_use(view: &View, names: &[DeviceName], host_use: Option<&str>) -> Markup {
    html! {
        @for name in names { code { (name) } " " }
        @if let Some(why) = host_use {
            span.s.stale { (view.messages().passthrough.used_by_host) }
            span.sub2 { (view.render_message(why)) }
        }
    }
}
