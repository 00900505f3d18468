//! The row and the form for a VM's failover.

use maud::{Markup, html};
use peerage_api::guests::vms::{VmChanges, VmDetails};

use super::widgets::choices::Choices;
use super::widgets::entries::Entries;
use super::widgets::{Widgets, render_warnings};
use crate::menu::Page;
use crate::view::View;

/// The checkbox that confirms the node's warnings.
pub(super) const ACCEPT: &str = "accept_failover";

/// How many preferred nodes the form offers, unless the VM has more.
const PLACES: usize = 3;

fn place_field(place: usize) -> String {
    format!("preferred-{place}")
}

fn preferred_nodes(vm: &VmDetails) -> &[String] {
    vm.failover.as_ref().map_or(&[], |policy| &policy.preferred_nodes)
}

/// Returns how many drop-down lists the form has, one for each place in the order of preference.
fn place_count(view: &View, vm: &VmDetails) -> usize {
    view.current_members().count().min(PLACES).max(preferred_nodes(vm).len())
}

pub(super) fn render_value(view: &View, vm: &VmDetails) -> Markup {
    let labels = &view.messages().failover;
    let preferred = preferred_nodes(vm);
    html! {
        @if vm.failover.is_some() {
            a href=(Page::Failover.path()) { (labels.on) }
            @if !preferred.is_empty() { span.sub2 { ((labels.prefers)(&preferred.join(", "))) } }
        } @else {
            (labels.off)
        }
    }
}

pub(super) fn prefill(vm: &VmDetails, entries: &mut Entries) {
    entries.set("failover", vm.failover.is_some());
    for (index, node) in preferred_nodes(vm).iter().enumerate() {
        entries.set(&place_field(index + 1), node);
    }
}

pub(super) fn render_fields(widgets: &Widgets<'_>, vm: &VmDetails) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().failover;
    let mut nodes: Vec<String> = view.current_members().map(|member| member.name.clone()).collect();
    nodes.extend_from_slice(preferred_nodes(vm));
    nodes.sort();
    nodes.dedup();
    let choices = Choices::blank(view.messages().forms.not_set).names(&nodes);
    html! {
        (widgets.field("failover", labels.turn_on).help(labels.turn_on_help).checkbox())
        @for place in 1..=place_count(view, vm) {
            (widgets.field(&place_field(place), &(labels.preferred_node)(place)).select(&choices))
        }
    }
}

/// Renders the node's warnings about turning failover on, and the checkbox that accepts them.
pub(super) fn render_consequences(widgets: &Widgets<'_>, warnings: &[String]) -> Markup {
    let view = widgets.view;
    html! {
        (render_warnings(view, warnings))
        (widgets.field(ACCEPT, view.messages().failover.accept).checkbox())
    }
}

/// Adds only what differs from the VM's settings.
pub(super) fn parse_changes(
    view: &View,
    vm: &VmDetails,
    entries: &Entries,
    changes: &mut VmChanges,
) {
    let is_on = entries.is_on("failover");
    if is_on != vm.failover.is_some() {
        changes.failover = Some(is_on);
    }
    let chosen: Vec<String> =
        (1..=place_count(view, vm)).filter_map(|place| entries.text(&place_field(place))).collect();
    if is_on && chosen != preferred_nodes(vm) {
        changes.preferred_nodes = Some(chosen);
    }
}
