//! The row and the form for a VM's failover.

use maud::{Markup, html};
use peerage_api::Span;
use peerage_api::guests::failover::ReplicaFailover;
use peerage_api::guests::vms::{VmChanges, VmDetails, VmStorage};

use super::widgets::choices::Choices;
use super::widgets::entries::{Entries, EntryError};
use super::widgets::{Widgets, render_warnings};
use crate::menu::Page;
use crate::view::View;
use crate::widgets::merge::FieldSet;

/// The checkbox that confirms the node's warnings.
pub(super) const ACCEPT: &str = "accept_failover";

const MAX_AGE: &str = "max_replica_age_s";
const LEASE_STORAGE: &str = "lease_storage";

/// The other fields count only while failover is on.
pub(super) const FIELDS: FieldSet = &["failover", MAX_AGE, "preferred-*"];

/// How many preferred nodes the form offers, unless the VM has more.
const PLACES: usize = 3;

fn place_field(place: usize) -> String {
    format!("preferred-{place}")
}

fn preferred_nodes(vm: &VmDetails) -> &[String] {
    vm.failover.as_ref().map_or(&[], |policy| &policy.preferred_nodes)
}

fn from_replica(vm: &VmDetails) -> Option<&ReplicaFailover> {
    vm.failover.as_ref()?.replica.as_ref()
}

fn max_age(replica: &ReplicaFailover) -> Span {
    Span::seconds(replica.max_age_s.into())
}

/// Returns the IDs of the storages that could have leases.
pub(super) fn lease_storages(view: &View) -> Vec<String> {
    let mut ids = view.storages_for("images");
    ids.retain(|id| {
        view.storages().filter(|(other, _)| other == id).any(|(_, fields)| {
            VmStorage::from_fields(id, &serde_json::Value::from_iter(fields.clone()))
                .may_hold_leases()
        })
    });
    ids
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
            @if let Some(replica) = from_replica(vm) {
                span.sub2 { ((labels.from_replica)(&max_age(replica).to_string(), &replica.lease_storage)) }
            }
            @if !preferred.is_empty() { span.sub2 { ((labels.prefers)(&preferred.join(", "))) } }
        } @else {
            (labels.off)
        }
    }
}

pub(super) fn prefill(vm: &VmDetails, entries: &mut Entries) {
    entries.set("failover", vm.failover.is_some());
    if let Some(replica) = from_replica(vm) {
        entries.set(MAX_AGE, max_age(replica));
    }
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
    let not_set = view.messages().forms.not_set;
    let choices = Choices::blank(not_set).names(&nodes);
    let storages = lease_storages(view);
    html! {
        (widgets.field("failover", labels.turn_on).help(labels.turn_on_help).checkbox())
        @if vm.failover.is_none() || from_replica(vm).is_some() {
            (widgets.field(MAX_AGE, labels.max_replica_age).help(labels.max_replica_age_help).input())
        }
        @if vm.failover.is_none() && storages.len() > 1 {
            (widgets.field(LEASE_STORAGE, labels.lease_storage).select(&Choices::blank(not_set).names(&storages)))
        }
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
) -> Result<(), EntryError> {
    let is_on = entries.is_on("failover");
    if is_on != vm.failover.is_some() {
        changes.failover = Some(is_on);
    }
    let chosen: Vec<String> =
        (1..=place_count(view, vm)).filter_map(|place| entries.text(&place_field(place))).collect();
    if is_on && chosen != preferred_nodes(vm) {
        changes.preferred_nodes = Some(chosen);
    }
    let max_age_s = entries.parse(MAX_AGE)?.map(Span::saturating_seconds);
    if is_on && max_age_s != from_replica(vm).map(|replica| replica.max_age_s) {
        changes.max_replica_age_s = Some(max_age_s.unwrap_or_default());
        changes.lease_storage = entries.text(LEASE_STORAGE);
    }
    Ok(())
}
