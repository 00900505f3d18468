//! The Replication page of a VM: its replicas, and the form that sets or stops its replication.

pub(super) mod jobs;
mod options;
mod table;

use axum::extract::Form;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_api::Operation as _;
use peerage_api::guests::Guest;
use peerage_api::guests::replication::{
    GetReplication, GuestReplication, SetReplication, StopReplication,
};
use peerage_api::guests::vms::VmId;

use super::widgets::Widgets;
use super::widgets::entries::{Entries, EntryError, with_rejection_status};
use super::widgets::row_action::RowAction;
use crate::guests::guest_view::GuestView;
use crate::state::guest_url;
use crate::view::View;
use crate::widgets::merge::{merge_current, record_originals, render_originals};

const ACTIONS: &[(&str, Action)] = &[("", Action::Save), ("remove", Action::Remove)];

/// What a form does to the policy of a VM, or to a job.
#[derive(Clone, Copy)]
enum Action {
    Save,
    Remove,
}

// These pages use no `VmView`, because the replicas matter most while the VM's node is down.
pub(super) async fn show_page(GuestView { view, guest }: GuestView) -> Response {
    render_page(&view, &guest, Entries::default(), None).await
}

pub(super) async fn change_policy(
    GuestView { view, guest }: GuestView,
    Form(mut entries): Form<Entries>,
) -> Response {
    match submit(&view, &guest, &mut entries).await {
        Ok(()) => Redirect::to(&format!("{}/replication", guest_url(&guest))).into_response(),
        Err(error) => render_page(&view, &guest, entries, Some(&error)).await,
    }
}

async fn submit(view: &View, guest: &Guest, entries: &mut Entries) -> Result<(), EntryError> {
    let node = guest.node_id.clone();
    let uuid = guest.key.parse::<VmId>().map_err(|why| EntryError::at("uuid", why))?;
    match entries.action(ACTIONS)? {
        Action::Save => {
            let status = view.call(GetReplication { uuid: Some(uuid.clone()) }).await?;
            let current = to_entries(status.guests.first());
            merge_current(view.messages(), &mut entries.0, &current.0, &[])?;
            let options = options::parse(view, entries)?;
            view.call(SetReplication { node, uuid, options }).await?;
        }
        Action::Remove => {
            view.call(StopReplication { node, uuid }).await?;
        }
    }
    Ok(())
}

async fn render_page(
    view: &View,
    guest: &Guest,
    mut entries: Entries,
    error: Option<&EntryError>,
) -> Response {
    let uuid = match guest.key.parse::<VmId>() {
        Ok(uuid) if guest.is_manageable() => uuid,
        _ => return Redirect::to(&guest_url(guest)).into_response(),
    };
    let status = match view.call(GetReplication { uuid: Some(uuid) }).await {
        Ok(status) => status,
        Err(error) => return view.render_error_page(&error),
    };
    let current = status.guests.first();
    // A rejected form keeps what the user has entered.
    if error.is_none() || entries.has("do") {
        entries = to_entries(current);
        record_originals(&mut entries.0);
    }

    // The form replaces the list of nodes, so the user must be able to see each of them.
    let sees_all_nodes = current
        .is_none_or(|current| current.replicas.iter().all(|replica| !replica.node_id.is_empty()));
    let may_write =
        sees_all_nodes && view.is_allowed(SetReplication::PRIVILEGE.on(guest.resource()));
    let panels = Widgets::render_form(view, &entries, error, |widgets| {
        html! {
            (table::render(view, &status, view.messages().replication.not_replicated))
            @if may_write { (render_form(widgets, guest, current)) }
        }
    });
    let content = html! { div.stack { (panels) } };
    with_rejection_status(error, view.render_guest_layout(guest, &content))
}

fn to_entries(current: Option<&GuestReplication>) -> Entries {
    let Some(current) = current else { return Entries::default() };
    let nodes = Vec::from_iter(current.replicas.iter().map(|replica| replica.node.clone()));
    options::to_entries(&nodes, current.every_s, current.storage.as_deref(), current.bwlimit)
}

fn render_form(widgets: &Widgets<'_>, guest: &Guest, current: Option<&GuestReplication>) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().replication;
    let job = current.and_then(|current| current.job.as_deref());
    let stop =
        RowAction { view, url: view.current_path(), fields: &[("uuid", guest.key.as_str())] };
    html! {
        section.panel #replicate {
            header {
                h2 { (labels.title) }
                @if current.is_some() && job.is_none() {
                    (stop.confirmed("remove", labels.stop, &(labels.stop_means)(&guest.name)))
                }
            }
            form.form data-whole method="post" action=(view.current_path()) {
                (render_originals(&widgets.entries.0))
                div.body.fields.two {
                    @if let Some(job) = job { p.wide.break { ((labels.by_job)(job)) } }
                    (options::render(widgets, Some(&guest.node_id)))
                }
                div.foot { button.btn.primary { (view.messages().vm_backups.save) } }
            }
        }
    }
}
