//! The Snapshots page of a guest.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::guests::{Engine, GetGuest, Guest};
use peerage_api::snapshots::{
    AddSnapshot, ListSnapshots, RemoveSnapshot, RollBackSnapshot, SnapshotList, format_time_ms,
};
use peerage_model::access::Verb;

use super::entries::{Entries, EntryError};
use super::job::follow_job;
use super::target::{render_title, render_unavailable};
use super::widgets::{RowAction, Widgets, render_warning};
use crate::page::with_error_status;
use crate::table::Column;
use crate::view::View;

/// Deeper snapshots are not indented further, so that the table keeps its width.
const INDENT_MAX: usize = 8;

type GuestPath = Path<(String, Engine, String)>;

pub(super) async fn show_snapshots(view: View, Path((node, engine, key)): GuestPath) -> Response {
    render_page(&view, GetGuest { node, engine, key }, &Entries::default(), None).await
}

pub(super) async fn change_snapshots(
    view: View,
    Path((node, engine, key)): GuestPath,
    Form(entries): Form<Entries>,
) -> Response {
    let guest = GetGuest { node, engine, key };
    match submit(&view, guest.clone(), &entries).await {
        Ok(next) => next,
        Err(error) => render_page(&view, guest, &entries, Some(&error)).await,
    }
}

async fn submit(view: &View, guest: GetGuest, entries: &Entries) -> Result<Response, EntryError> {
    let Guest { node_id: node, engine, key, .. } = view.call(guest).await?.guest;
    let snapshot = entries.raw("snapshot").to_owned();
    let accepted = match entries.raw("do") {
        "rollback" => view.call(RollBackSnapshot { node, engine, key, snapshot }).await,
        "remove" => view.call(RemoveSnapshot { node, engine, key, snapshot }).await,
        _ => {
            let snapshot = entries.require("name", view.messages().vms.enter_value)?;
            let description = entries.text("description").unwrap_or_default();
            let memory = entries.is_on("memory");
            view.call(AddSnapshot { node, engine, key, snapshot, description, memory }).await
        }
    };
    Ok(follow_job(view, &accepted?.task).await?)
}

async fn render_page(
    view: &View,
    guest: GetGuest,
    entries: &Entries,
    error: Option<&EntryError>,
) -> Response {
    let (guest, labels) = match view.call(guest).await {
        Ok(detail) => (detail.guest, &view.messages().vm_backups),
        Err(error) => return view.render_error_page(&error),
    };
    let list = match view
        .call(ListSnapshots {
            node: guest.node_id.clone(),
            engine: guest.engine,
            key: guest.key.clone(),
        })
        .await
    {
        Ok(list) => list,
        Err(problem) => {
            return render_unavailable(
                view,
                &guest,
                labels.snapshots,
                error.map_or(&problem, |it| &it.error),
            );
        }
    };
    let denied = view.render_denied_notice(Verb::GUEST_SNAPSHOT.on(guest.resource()));
    let panels = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            (render_tree(view, &guest, &list, denied.is_none()))
            @if let Some(why) = &denied { (why) }
            @else if let Some(why) = &list.unavailable { (render_warning(&view.render_message(why))) }
            @else {
                form.panel.form #take-snapshot method="post" action=(view.current_path()) {
                    header { h2 { (labels.take_snapshot) } }
                    div.body.fields.two {
                        (widgets.input("name", view.messages().vms.name, "", labels.snapshot_name_help))
                        @if guest.engine != Engine::Incus { (widgets.input("description", labels.description, "", "")) }
                        div.wide {
                            @match &list.memory_unavailable {
                                Some(why) => p.soft { (view.render_message(why)) },
                                None => (widgets.checkbox("memory", labels.with_memory, labels.with_memory_help)),
                            }
                        }
                    }
                    div.foot { button.btn.primary { (labels.take_snapshot) } span.why { (labels.snapshot_means) } }
                }
            }
        }
    });
    let content = html! { header.head { (render_title(view, &guest, labels.snapshots)) } div.stack { (panels) } };
    with_error_status(error.map(|it| &it.error), view.render_guest_layout(&guest, &content))
}

fn render_tree(view: &View, guest: &Guest, list: &SnapshotList, may_change: bool) -> Markup {
    let labels = &view.messages().vm_backups;
    let may_roll_back =
        may_change && view.denial_reason(Verb::POWER.on(guest.resource())).is_none();
    let columns = [view.messages().vms.name, labels.time, labels.contents, labels.description]
        .map(|it| Column::new("", it));
    html! {
        section.panel #snapshots aria-label=(labels.snapshots) {
            @if list.snapshots.is_empty() { div.body { p.soft { (labels.no_snapshots) } } } @else {
                table.list.cards {
                    thead { tr { (view.render_headings(&columns)) (view.render_headings(&[Column::actions(view)])) } }
                    tbody { @for (depth, snapshot) in list.tree() {
                        @let row = RowAction { view, url: view.current_path(), fields: &[("snapshot", &snapshot.name)] };
                        tr data-key=(snapshot.name) {
                            td.lead-c.break title=[snapshot.parent.as_deref().map(labels.child_of)] {
                                @if depth > 0 { span.soft aria-hidden="true" { ("\u{2003}".repeat(depth.min(INDENT_MAX) - 1)) "└ " } }
                                b { (snapshot.name) }
                                @if list.current.as_ref() == Some(&snapshot.name) { " " span.s.ok { (labels.current) } }
                                @if let Some(why) = &snapshot.problem { span.sub2 { (view.render_message(why)) } }
                            }
                            td.nowrap data-th=(labels.time) { (view.render_time(&format_time_ms(snapshot.time_ms))) }
                            td data-th=(labels.contents) { (if snapshot.memory { labels.disks_and_memory } else { labels.disks }) }
                            td.break { (snapshot.description) }
                            td.do {
                                @if may_roll_back && snapshot.problem.is_none() {
                                    (row.confirmed("rollback", labels.roll_back, &(labels.roll_back_means)(&guest.name, &snapshot.name)))
                                }
                                @if may_change { (row.confirmed("remove", view.messages().lists.remove, &(labels.remove_means)(&snapshot.name))) }
                            }
                        }
                    } }
                }
            }
        }
    }
}
