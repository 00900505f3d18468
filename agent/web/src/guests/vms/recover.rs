//! The page that lists the VMs of dead hosts, and the form that recovers one.
//!
//! The URL's parameter `node` is the target, and `vm` selects the VM for the form.

use axum::extract::Form;
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::cluster::members::MemberState;
use peerage_api::guests::Guest;
use peerage_api::guests::recovery::{
    ListRecoverableVms, OwnerState, RecoverVm, RecoverableVm, RecoverableVms, TakeoverOptions,
};
use peerage_api::guests::replication::{GetReplication, GuestReplication, ReplicaStatus};
use peerage_api::text::url_encoded;
use peerage_server::api::NodeOutline;

use super::job::follow_vm_task;
use super::widgets::choices::Choices;
use super::widgets::entries::{Entries, EntryError};
use super::widgets::{Widgets, render_warning, render_warnings};
use crate::page::with_error_status;
use crate::view::View;
use crate::widgets::table::render_action_table;

pub(super) const PATH: &str = "/guests/recover";

/// Renders the button that opens the list, or the form for a VM whose node is down.
pub(crate) fn render_recover_button(view: &View, guest: Option<&Guest>) -> Markup {
    let labels = &view.messages().vm_recovery;
    if targets(view).next().is_none() {
        return Markup::default();
    }
    match guest {
        None => html! { a.btn #recover-vms href=(PATH) { (labels.title) } },
        Some(guest) if guest.is_manageable() && is_down(view, &guest.node_id) => {
            let vm = url_encoded(&guest.key, false);
            html! { a.btn.primary #recover-vm href={ (PATH) "?vm=" (vm) } { (labels.recover) } }
        }
        Some(_) => Markup::default(),
    }
}

fn is_down(view: &View, id: &str) -> bool {
    view.permitted_nodes().iter().any(|node| node.id == id && node.state == MemberState::Down)
}

/// Returns the online nodes on which the user may recover VMs.
pub(super) fn targets(view: &View) -> impl Iterator<Item = &NodeOutline> {
    view.permitted_nodes().iter().filter(|node| {
        node.state == MemberState::Alive
            && view.is_allowed(Privilege::GuestRecover.on(Resource::Node(&node.id)))
    })
}

/// Returns the URL of the form that recovers a VM on `node`.
pub(super) fn form_url(node: &str, uuid: &str) -> String {
    format!("{PATH}?node={}&vm={uuid}", url_encoded(node, false))
}

/// Returns whether the replica is complete, its guest's node is not online, and the user may
/// recover VMs on its node.
pub(super) fn can_recover_from(
    view: &View,
    guest: &GuestReplication,
    replica: &ReplicaStatus,
) -> bool {
    let mut nodes = view.permitted_nodes().iter();
    replica.age_ms.is_some()
        && !nodes.any(|node| node.id == guest.node_id && node.state == MemberState::Alive)
        && targets(view).any(|node| node.id == replica.node_id)
}

/// Returns the replicated guests, or only the `selected` one, each with the replicas from which it
/// can be recovered, the newest first.
async fn load_replicas(view: &View, selected: &str) -> Vec<GuestReplication> {
    // They only lead to other nodes. The page works without them.
    let Ok(status) = view.call(GetReplication { uuid: selected.parse().ok() }).await else {
        return Vec::new();
    };
    let mut guests = status.guests;
    for guest in &mut guests {
        let mut replicas = std::mem::take(&mut guest.replicas);
        replicas.retain(|replica| can_recover_from(view, guest, replica));
        replicas.sort_by_key(|replica| replica.age_ms);
        guest.replicas = replicas;
    }
    guests
}

pub(super) async fn show_page(view: View) -> Response {
    let mut entries = Entries::default();
    entries.set("start", true);
    if let Some(node) = targets(&view).next() {
        entries.set("node", &node.name);
    }
    if view.query_value("node").is_none()
        && let Some(vm) = view.query_value("vm")
        && let Some(guest) = load_replicas(&view, &vm).await.first()
        && let Some(newest) = guest.replicas.first()
    {
        entries.set("node", &newest.node);
    }
    for name in ["node", "vm"] {
        if let Some(value) = view.query_value(name) {
            entries.set(name, value);
        }
    }
    render_page(&view.without_live_updates(), &entries, None).await
}

pub(super) async fn recover_vm(view: View, Form(entries): Form<Entries>) -> Response {
    match submit(&view, &entries).await {
        Ok(next) => next,
        Err(mut rejection) => {
            // The hints name flags of the CLI. Here, the error appears at the matching checkbox.
            if matches!(rejection.field.as_deref(), Some("owner_is_off" | "force")) {
                rejection.error.hint = None;
            }
            render_page(&view, &entries, Some(&rejection)).await
        }
    }
}

async fn submit(view: &View, entries: &Entries) -> Result<Response, EntryError> {
    let request = RecoverVm {
        node: entries.raw("node").to_owned(),
        uuid: entries.require("vm", view.messages().vms.enter_value)?,
        owner: entries.raw("owner").to_owned(),
        owner_is_off: entries.is_on("owner_is_off"),
        force: entries.is_on("force"),
        options: TakeoverOptions {
            name: entries.parse("name")?,
            skip_missing: entries.is_on("skip_missing"),
            start: entries.is_on("start"),
        },
        dry_run: false,
    };
    follow_vm_task(view, view.call(request).await?).await
}

async fn render_page(view: &View, entries: &Entries, error: Option<&EntryError>) -> Response {
    let labels = &view.messages().vm_recovery;
    let request = ListRecoverableVms { node: entries.raw("node").to_owned() };
    let (list, guests) = tokio::join!(view.call(request), load_replicas(view, entries.raw("vm")));
    let panels = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            (render_target_choice(widgets))
            @for guest in &guests { (render_other_replicas(view, guest, entries.raw("node"))) }
            @match &list {
                Ok(list) => (render_vms(widgets, list, entries.raw("vm"))),
                Err(list_error) => (view.render_error(list_error)),
            }
        }
    });
    let content = html! {
        header.head { div { h1 { (labels.title) } } }
        div.stack { (panels) }
    };
    let failure = error.map(|rejection| &rejection.error).or(list.as_ref().err());
    with_error_status(failure, view.page_with_sidebar(labels.title, "recovery", None, &content))
}

fn render_target_choice(widgets: &Widgets<'_>) -> Markup {
    let labels = &widgets.view.messages().vm_recovery;
    let names: Vec<String> = targets(widgets.view).map(|node| node.name.clone()).collect();
    let field = widgets.field("node", labels.target).help(labels.intro);
    html! {
        form.panel.form #target method="get" action=(PATH) {
            input type="hidden" name="vm" value=(widgets.entries.raw("vm"));
            div.body.fields { (field.select(&Choices::from_names(&names))) }
            div.foot { button.btn { (labels.show) } }
        }
    }
}

/// Renders a link to each node but `target` that has a replica of the guest.
fn render_other_replicas(view: &View, guest: &GuestReplication, target: &str) -> Markup {
    let labels = &view.messages().replication;
    html! {
        @for replica in guest.replicas.iter().filter(|replica| replica.node != target) {
            @let age = view.format_duration(replica.age_ms.unwrap_or_default() / 1000);
            p.break {
                ((labels.replica_on)(&replica.node, &guest.name, &age)) " "
                a.in-text href=(form_url(&replica.node, guest.uuid.as_str())) { ((labels.recover_on)(&replica.node)) }
            }
        }
    }
}

fn replica_age(view: &View, vm: &RecoverableVm) -> Option<String> {
    Some(view.format_duration(vm.replica.as_ref()?.age_ms / 1000))
}

/// Renders the form for the `selected` UUID, or else the list.
fn render_vms(widgets: &Widgets<'_>, list: &RecoverableVms, selected: &str) -> Markup {
    let view = widgets.view;
    html! {
        (render_warnings(view, &list.problems))
        @if let Some(vm) = list.vms.iter().find(|vm| vm.uuid.as_str() == selected) {
            @if let Some(age) = replica_age(view, vm) {
                (render_warning(&html! { ((view.messages().replication.loses)(&vm.name, &age)) }))
            }
            (render_warnings(view, &vm.warnings))
            (render_form(widgets, &list.node, vm))
        } @else {
            @if !selected.is_empty() {
                (render_warning(&html! { (view.messages().vm_recovery.not_found) }))
            }
            (render_list(view, list))
        }
    }
}

fn render_list(view: &View, list: &RecoverableVms) -> Markup {
    let labels = &view.messages().vm_recovery;
    let backups = &view.messages().vm_backups;
    let headings = [backups.vm, labels.owner, backups.storage];
    let rows = html! { @for vm in &list.vms { (render_row(view, &list.node, vm)) } };
    html! {
        section.panel #recoverable aria-label=(labels.title) {
            (render_action_table(view, &headings, &rows, labels.none))
        }
    }
}

fn render_row(view: &View, node: &str, vm: &RecoverableVm) -> Markup {
    let labels = &view.messages().vm_recovery;
    let state = match vm.owner_state {
        OwnerState::Online => labels.online,
        OwnerState::Suspect => labels.suspect,
        OwnerState::Down => labels.down,
        OwnerState::Removed => labels.removed,
        OwnerState::Unknown => labels.unknown,
    };
    let url = form_url(node, vm.uuid.as_str());
    html! {
        tr {
            td.lead-c.break { b { (vm.name) } span.sub2 { (vm.uuid) } }
            td data-th=(labels.owner) { (vm.owner) span.sub2 { (state) } }
            td data-th=(view.messages().vm_backups.storage) {
                (vm.storage)
                @if let Some(age) = replica_age(view, vm) {
                    span.sub2 { ((view.messages().replication.replica_age)(&age)) }
                }
            }
            td { a.btn.s-btn href=(url) { (labels.recover) } }
        }
    }
}

fn render_form(widgets: &Widgets<'_>, node: &str, vm: &RecoverableVm) -> Markup {
    let messages = widgets.view.messages();
    let labels = &messages.vm_recovery;
    if vm.needs_root {
        return render_warning(&html! { (labels.needs_root) " " code { "peerage guest recover" } });
    }

    let confirmation = (labels.owner_is_off)(&vm.owner);
    html! {
        form.panel.form #recover method="post" action=(PATH) {
            header { h2.break { (vm.owner) "/" (vm.name) " → " (node) } }
            input type="hidden" name="node" value=(node);
            input type="hidden" name="vm" value=(vm.uuid);
            input type="hidden" name="owner" value=(vm.owner);
            div.body.fields {
                @if vm.owner_state != OwnerState::Online {
                    (widgets.field("owner_is_off", &confirmation)
                        .help(labels.owner_is_off_help)
                        .checkbox())
                }
                (widgets.field("start", labels.start).checkbox())
                // Each of these fields appears only after a refusal that it can resolve.
                @if widgets.has_entry_or_error(&["name"]) {
                    (widgets.field("name", messages.vms.name).input())
                }
                @for (name, label) in [("skip_missing", labels.skip_missing), ("force", labels.force)] {
                    @if widgets.has_entry_or_error(&[name]) { (widgets.field(name, label).checkbox()) }
                }
            }
            div.foot {
                button.btn.primary { (labels.recover) }
                a.btn href="/guests" { (messages.shell.cancel) }
            }
        }
    }
}
