//! The checklist above the form that turns on a VM's failover.
//!
//! The VM's node refuses with the first condition that is not met. This list shows all of them at once.

use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ErrorCode;
use peerage_api::guests::failover::{FailoverStatus, GetFailover};
use peerage_api::guests::replication::GetReplication;
use peerage_api::guests::vms::hardware::CacheMode;
use peerage_api::guests::vms::{ChangeVm, VmChanges, VmStorage};

use super::failover::lease_storages;
use super::target::VmView;
use crate::state::guest_url;
use crate::view::View;
use crate::widgets::setup::render_command;

/// The maximum age of the replica in the dry run, whose verdict does not depend on it.
const EXAMPLE_AGE_S: u32 = 300;

/// The errors of a dry run that say nothing about the VM.
const NO_VERDICT: [ErrorCode; 3] =
    [ErrorCode::NodeUnreachable, ErrorCode::Busy, ErrorCode::Unknown];

/// Whether a condition is met.
enum Verdict {
    Met,
    /// It is not, with what to do.
    Missing(Markup),
    /// The user may not see what decides it, or a node has not answered.
    Unknown,
}

pub(super) async fn render_checklist(page: &VmView) -> Markup {
    let VmView { view, guest, vm } = page;
    let labels = &view.messages().failover;
    let is_shared = has_shared_disks(page);
    let (status, disks) =
        tokio::join!(view.call(GetFailover { skip_checks: true }), check_disks(page, is_shared));
    let status = status.ok();

    let mut items = vec![
        (
            labels.own_node_ready,
            check_nodes(view, status.as_ref(), "allow-own", |id| id == guest.node_id),
        ),
        (labels.disks_ready, disks),
        (labels.no_devices, check_devices(page)),
    ];
    if is_shared == Some(true) {
        items.push((labels.no_cache, check_caches(page)));
    }
    // Otherwise the node would only repeat the first of those.
    if !items.iter().any(|(_, verdict)| matches!(verdict, Verdict::Missing(_))) {
        items.push((labels.node_agrees, ask_node(page, is_shared).await));
    }
    items.push((
        labels.other_node_ready,
        check_nodes(view, status.as_ref(), "allow-other", |id| id != guest.node_id),
    ));

    html! {
        section.panel #failover-checklist {
            header { h2 { ((labels.checklist)(&vm.name)) } }
            ul.checks {
                @for (condition, verdict) in &items {
                    @let (class, state) = match verdict {
                        Verdict::Met => ("pass", labels.ready),
                        Verdict::Missing(_) => ("fail", labels.missing),
                        Verdict::Unknown => ("stale", labels.unknown),
                    };
                    li {
                        i.g.(class) aria-hidden="true" {}
                        div.break { (condition) @if let Verdict::Missing(remedy) = verdict { (remedy) } }
                        small { (state) }
                    }
                }
            }
        }
    }
}

/// Checks that one of the nodes whose ID matches can hold leases.
fn check_nodes(
    view: &View,
    status: Option<&FailoverStatus>,
    element_id: &str,
    matches: impl Fn(&str) -> bool,
) -> Verdict {
    let Some(status) = status else { return Verdict::Unknown };
    let nodes = Vec::from_iter(status.nodes.iter().filter(|node| matches(&node.id)));
    if nodes.iter().any(|node| node.problem.is_none()) {
        return Verdict::Met;
    }
    if nodes.is_empty() && !view.is_allowed(Privilege::GuestAudit.on(Resource::Root)) {
        return Verdict::Unknown;
    }
    Verdict::Missing(html! {
        @for node in &nodes {
            p { (node.name) ": " (view.render_message(node.problem.as_deref().unwrap_or_default())) }
        }
        p { (view.messages().failover.allow_how) }
        (render_command(view, element_id, "peerage helper allow failover"))
    })
}

/// Returns whether one lease would cover all disks, unless the user may not see their storages.
fn has_shared_disks(VmView { view, vm, .. }: &VmView) -> Option<bool> {
    let mut leases = Vec::new();
    for disk in &vm.disks {
        let Some(id) = disk.storage.as_deref() else { return Some(false) };
        let (_, fields) = view.storages().find(|(other, _)| *other == id)?;
        let storage = VmStorage::from_fields(id, &serde_json::Value::from_iter(fields.clone()));
        let lease = if storage.may_hold_leases() { Some(id) } else { storage.lease_storage() };
        leases.push(lease.map(str::to_owned));
    }
    leases.dedup();
    Some(matches!(leases[..], [Some(_)]))
}

async fn check_disks(page: &VmView, is_shared: Option<bool>) -> Verdict {
    let VmView { view, guest, vm } = page;
    match is_shared {
        Some(true) => return Verdict::Met,
        Some(false) => {}
        None => return Verdict::Unknown,
    }
    let Ok(replication) = view.call(GetReplication { uuid: Some(vm.id.clone()) }).await else {
        return Verdict::Unknown;
    };
    let is_replicated = !replication.guests.is_empty();
    let has_share = !lease_storages(view).is_empty();
    if is_replicated && has_share {
        return Verdict::Met;
    }
    let messages = view.messages();
    Verdict::Missing(html! {
        @if !has_share { p { a.in-text href="/storage" { (messages.failover.add_share) } } }
        @if !is_replicated {
            p { a.in-text href=(page.hardware_url()) { (messages.failover.move_disks) } }
            p { a.in-text href={ (guest_url(guest)) "/replication" } { (messages.failover.or_replicate) } }
        }
    })
}

fn check_devices(page: &VmView) -> Verdict {
    let devices = page.vm.devices.iter().map(|device| device.name.item());
    link_to_forms(page, "remove-device", page.view.messages().lists.remove, devices.collect())
}

fn check_caches(page: &VmView) -> Verdict {
    let cached =
        page.vm.disks.iter().filter(|disk| {
            !matches!(disk.cache, None | Some(CacheMode::None | CacheMode::Directsync))
        });
    let names = cached.map(|disk| disk.name.clone());
    link_to_forms(page, "set-disk", page.view.messages().lists.edit, names.collect())
}

/// Returns a verdict with a link to the `form` of each device that is in the way.
fn link_to_forms(page: &VmView, form: &str, action: &str, devices: Vec<String>) -> Verdict {
    if devices.is_empty() {
        return Verdict::Met;
    }
    Verdict::Missing(html! {
        @for device in devices {
            p { a.in-text href={ (page.hardware_url()) "/" (form) "?device=" (device) } { (action) " " (device) } }
        }
    })
}

/// Has the VM's node check the rest, such as the mount options, in a dry run.
async fn ask_node(VmView { view, guest, vm }: &VmView, is_shared: Option<bool>) -> Verdict {
    let mut changes = VmChanges { failover: Some(true), ..VmChanges::default() };
    if is_shared == Some(false) {
        changes.max_replica_age_s = Some(EXAMPLE_AGE_S);
        changes.lease_storage = lease_storages(view).into_iter().next();
    }
    let request =
        ChangeVm { node: guest.node_id.clone(), uuid: vm.id.clone(), changes, dry_run: true };
    match view.call(request).await {
        Ok(_) => Verdict::Met,
        Err(error) if NO_VERDICT.contains(&error.code) => Verdict::Unknown,
        Err(error) => Verdict::Missing(html! {
            p { (view.render_message(&error.message)) }
            @if let Some(hint) = &error.hint { p { (view.render_message(hint)) } }
        }),
    }
}
