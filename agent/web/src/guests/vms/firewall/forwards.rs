//! The table of port forwards, and the form that adds one.

use maud::{Markup, html};
use peerage_access_proto::Resource;
use peerage_api::Operation as _;
use peerage_api::firewall::FirewallChange;
use peerage_api::forwards::{
    AddPortForward, ForwardState, ListedForward, RemovePortForward, parse_node_port,
};

use crate::guests::vms::widgets::Widgets;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{Entries, EntryError};
use crate::guests::vms::widgets::row_action::RowAction;
use crate::state::render_node_link;
use crate::view::View;
use crate::widgets::table::render_action_table;

pub(super) async fn submit(view: &View, entries: &Entries) -> Result<FirewallChange, EntryError> {
    let node = entries.raw("node").to_owned();
    let (protocol, port) =
        parse_node_port(entries.raw("port")).map_err(|why| EntryError::at("port", why))?;
    if entries.raw("do") == "unforward" {
        return Ok(view.call(RemovePortForward { node, protocol, port: port.get() }).await?);
    }
    let guest = entries.require("guest", view.messages().vms.enter_value)?;
    let guest_port = entries.parse("guest_port")?.unwrap_or(port);
    Ok(view.call(AddPortForward { node, protocol, port, guest, guest_port }).await?)
}

fn may_write(view: &View, node: &str) -> bool {
    view.is_allowed(AddPortForward::PRIVILEGE.on(Resource::Node(node)))
}

pub(super) fn render(widgets: &Widgets<'_>, forwards: &[ListedForward]) -> Markup {
    let view = widgets.view;
    let messages = view.messages();
    let labels = &messages.firewall;
    let headings = [messages.vm_backups.node, labels.port, labels.guest, messages.lists.status];
    let rows = html! { @for forward in forwards { (render_row(view, forward)) } };
    let mut nodes = Choices::default();
    for member in view.members().iter().filter(|member| may_write(view, &member.id)) {
        nodes = nodes.option(&member.id, &member.name);
    }
    html! {
        section.panel #forwards {
            header { h2 { (labels.forwards) } }
            (render_action_table(view, &headings, &rows, labels.no_forwards))
            @if !nodes.options.is_empty() {
                form.form method="post" action=(view.current_path()) {
                    input type="hidden" name="do" value="forward";
                    div.body.fields.two {
                        (widgets.field("node", messages.vm_backups.node).select(&nodes))
                        (widgets.field("port", labels.port).placeholder("tcp/8080").input())
                        (widgets.field("guest", labels.guest).help(labels.forward_help).input())
                        (widgets.field("guest_port", labels.guest_port).placeholder("80").input())
                    }
                    div.foot { button.btn { (labels.add_forward) } }
                }
            }
        }
    }
}

fn render_row(view: &View, forward: &ListedForward) -> Markup {
    let labels = &view.messages().firewall;
    let lists = &view.messages().lists;
    let port = format!("{}/{}", forward.protocol, forward.port);
    let (glyph, state) = match forward.state {
        ForwardState::Active => ("pass", lists.active),
        ForwardState::Pending => ("stale", lists.pending),
        ForwardState::Failed => ("fail", lists.failed),
        ForwardState::Unknown => ("stale", lists.unknown),
    };
    let row = RowAction {
        view,
        url: view.current_path(),
        fields: &[("node", &forward.node_id), ("port", &port)],
    };
    html! {
        tr data-key={ (forward.node_id) "/" (port) } {
            td.lead-c { (render_node_link(&forward.node_id, &forward.node)) }
            td data-th=(labels.port) { code { (port) } }
            td.break data-th=(labels.guest) {
                (forward.guest) ":" (forward.guest_port)
                @if let Some(address) = forward.address { span.sub2 { (address) } }
            }
            td.break data-th=(lists.status) {
                span.s.(glyph) { (state) }
                @if let Some(problem) = &forward.problem { span.sub2 { (view.render_message(problem)) } }
            }
            td.do { @if may_write(view, &forward.node_id) {
                (row.confirmed("unforward", lists.remove, &format!("{} {port}", forward.node)))
            } }
        }
    }
}
