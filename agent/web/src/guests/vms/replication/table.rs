//! The table of replicas, with the warnings about their guests.

use maud::{Markup, html};
use peerage_api::ByteSize;
use peerage_api::guests::replication::{
    GuestReplication, ReplicaState, ReplicaStatus, Replication,
};

use crate::guests::vms::widgets::render_warning;
use crate::guests::vms::{failover, recover};
use crate::state::render_node_link;
use crate::view::View;
use crate::widgets::table::render_action_table;

pub(super) fn render(view: &View, status: &Replication, if_empty: &str) -> Markup {
    let labels = &view.messages().replication;
    let backups = &view.messages().vm_backups;
    let headings =
        [backups.vm, backups.node, backups.state, labels.age, backups.storage, labels.last_round];
    let rows = html! {
        @for guest in &status.guests {
            @for replica in &guest.replicas { (render_row(view, guest, replica)) }
        }
    };
    // Each refresh asks every node, so only a first copy is followed closely.
    let mut replicas = status.guests.iter().flat_map(|guest| &guest.replicas);
    let is_copying = replicas.any(|replica| replica.state == ReplicaState::Copying);
    html! {
        @if !status.missing.is_empty() {
            (render_warning(&html! { ((labels.missing)(&status.missing.join(", "))) }))
        }
        @for guest in &status.guests { (render_guest_warnings(view, guest)) }
        section.panel #replicas data-live[is_copying] {
            header { h2 { (labels.replicas) } }
            (render_action_table(view, &headings, &rows, if_empty))
            div.body { p.soft {
                @if failover::lease_storages(view).is_empty() { (labels.no_lease_storage) } @else { (labels.recovery_is_manual) }
                " "
                @if recover::targets(view).next().is_some() {
                    a.in-text href=(recover::PATH) { (view.messages().vm_recovery.title) }
                }
            } }
        }
    }
}

fn render_guest_warnings(view: &View, guest: &GuestReplication) -> Markup {
    let labels = &view.messages().replication;
    html! {
        @if let Some(problem) = &guest.problem {
            (render_warning(&html! { b { (guest.name) } ": " (view.render_message(problem)) }))
        }
        @for node in &guest.diverged_on {
            (render_warning(&html! {
                ((labels.diverged)(node, &guest.name)) " "
                a.in-text href={ "/guests/" (node) "/" (guest.uuid.engine()) "/" (guest.uuid) } { (node) "/" (guest.name) }
            }))
        }
    }
}

fn render_row(view: &View, guest: &GuestReplication, replica: &ReplicaStatus) -> Markup {
    let messages = view.messages();
    let labels = &messages.replication;
    let backups = &messages.vm_backups;
    let (glyph, state) = match replica.state {
        ReplicaState::Late => ("warn", labels.late),
        ReplicaState::Failed => ("fail", backups.failed),
        ReplicaState::Unknown => ("stale", messages.guests.unknown),
        ReplicaState::Copying => ("turning", labels.copying),
        ReplicaState::Ok => ("pass", backups.ok),
    };
    html! {
        tr data-key={ (guest.uuid) "/" (replica.node_id) } {
            td.lead-c.break {
                a href={ "/guests/" (guest.node_id) "/" (guest.uuid.engine()) "/" (guest.uuid) "/replication" } {
                    (guest.node) "/" (guest.name)
                }
                @if let Some(job) = &guest.job { span.sub2 { (labels.job) " " (job) } }
            }
            td data-th=(backups.node) {
                @if replica.node_id.is_empty() { (view.render_phrase(&replica.node)) }
                @else { (render_node_link(&replica.node_id, &replica.node)) }
            }
            td.break data-th=(backups.state) {
                span.s.(glyph) { (state) }
                @if let Some(percent) = replica.progress { span.sub2 { (percent) "%" } }
                @if let Some(problem) = &replica.problem { span.sub2 { (view.render_message(problem)) } }
            }
            td data-th=(labels.age) {
                @if let Some(age_ms) = replica.age_ms { (view.render_age(age_ms as f64 / 1000.0)) } @else { "–" }
            }
            td.break data-th=(backups.storage) {
                (replica.storages.join(", "))
                @if let Some(size) = &replica.size { span.sub2 { (ByteSize(size.0).to_binary_units()) } }
            }
            td data-th=(labels.last_round) {
                @if let (Some(sent), Some(elapsed_ms)) = (&replica.sent, replica.elapsed_ms) {
                    ((labels.sent)(&ByteSize(sent.0).to_binary_units(), &view.format_duration(elapsed_ms.div_ceil(1000))))
                } @else { "–" }
            }
            td.do {
                @if recover::can_recover_from(view, guest, replica) {
                    a.btn.s-btn href=(recover::form_url(&replica.node, guest.uuid.as_str())) {
                        (messages.vm_recovery.recover)
                    }
                }
            }
        }
    }
}
