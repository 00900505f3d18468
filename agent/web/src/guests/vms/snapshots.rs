//! The Snapshots page of a guest.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::guests::snapshots::{
    AddSnapshot, ListSnapshots, RemoveSnapshot, RollBackSnapshot, Snapshot, SnapshotList,
    format_time_ms,
};
use peerage_api::guests::{Engine, GetGuest, Guest};

use super::job::follow_job;
use super::target::render_unavailable;
use super::widgets::entries::{Entries, EntryError, error_to_show, with_rejection_status};
use super::widgets::row_action::RowAction;
use super::widgets::{Widgets, render_warning};
use crate::view::View;
use crate::widgets::table::render_action_table;

/// Deeper snapshots are not indented further, so that the table keeps its width.
const INDENT_MAX: usize = 8;

const EM_SPACE: &str = "\u{2003}";

/// The buttons in a snapshot's row post their action in the field `do`. The form that takes a
/// snapshot has no such field.
const ACTIONS: &[(&str, Action)] =
    &[("rollback", Action::RollBack), ("remove", Action::Remove), ("", Action::Take)];

#[derive(Clone, Copy)]
enum Action {
    RollBack,
    Remove,
    Take,
}

pub(super) async fn show_snapshots(view: View, Path(lookup): Path<GetGuest>) -> Response {
    load_page(&view, lookup, &Entries::default(), None).await
}

pub(super) async fn change_snapshots(
    view: View,
    Path(lookup): Path<GetGuest>,
    Form(entries): Form<Entries>,
) -> Response {
    match submit(&view, lookup.clone(), &entries).await {
        Ok(next) => next,
        Err(error) => load_page(&view, lookup, &entries, Some(&error)).await,
    }
}

/// Rolls back to, removes or takes a snapshot, as the field `do` says.
async fn submit(view: &View, lookup: GetGuest, entries: &Entries) -> Result<Response, EntryError> {
    let Guest { node_id: node, engine, key, .. } = view.call(lookup).await?.guest;
    let snapshot = entries.raw("snapshot").to_owned();
    let accepted = match entries.action(ACTIONS)? {
        Action::RollBack => {
            let discard = entries.raw("discard").split_terminator(',').map(str::to_owned).collect();
            view.call(RollBackSnapshot { node, engine, key, snapshot, discard }).await
        }
        Action::Remove => view.call(RemoveSnapshot { node, engine, key, snapshot }).await,
        Action::Take => {
            let snapshot = entries.require("name", view.messages().vms.enter_value)?;
            let description = entries.text("description").unwrap_or_default();
            let memory = entries.is_on("memory");
            view.call(AddSnapshot { node, engine, key, snapshot, description, memory }).await
        }
    };
    Ok(follow_job(view, &accepted?.task).await?)
}

async fn load_page(
    view: &View,
    lookup: GetGuest,
    entries: &Entries,
    error: Option<&EntryError>,
) -> Response {
    let guest = match view.load_guest(lookup).await {
        Ok(detail) => detail.guest,
        Err(error) => return view.render_error_page(&error),
    };
    let request =
        ListSnapshots { node: guest.node_id.clone(), engine: guest.engine, key: guest.key.clone() };
    let list = match view.call(request).await {
        Ok(list) => list,
        Err(load_error) => {
            let shown = error_to_show(error, &load_error);
            return render_unavailable(view, &guest, shown, load_error.cause);
        }
    };

    let denied = view.render_denied_notice(Privilege::GuestSnapshot.on(guest.resource()));
    let may_change = denied.is_none();
    let panels = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            (render_tree(view, &guest, &list, may_change))
            @if let Some(why) = &denied {
                (why)
            } @else if let Some(why) = &list.unavailable {
                (render_warning(&view.render_message(why)))
            } @else {
                (render_snapshot_form(widgets, &guest, &list))
            }
        }
    });
    let content = html! { div.stack { (panels) } };
    with_rejection_status(error, view.render_guest_layout(&guest, &content))
}

fn render_snapshot_form(widgets: &Widgets<'_>, guest: &Guest, list: &SnapshotList) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().vm_backups;
    let has_description = guest.engine != Engine::Incus || guest.is_manageable();
    html! {
        form.panel.form #take-snapshot method="post" action=(view.current_path()) {
            header { h2 { (labels.take_snapshot) } }
            div.body.fields.two {
                (widgets.field("name", view.messages().vms.name)
                    .help(labels.snapshot_name_help)
                    .input())
                @if has_description {
                    (widgets.field("description", labels.description).input())
                }
                div.wide {
                    @if let Some(why) = &list.memory_unavailable {
                        p.soft { (view.render_message(why)) }
                    } @else {
                        (widgets.field("memory", labels.with_memory)
                            .help(labels.with_memory_help)
                            .checkbox())
                    }
                }
            }
            div.foot {
                button.btn.primary { (labels.take_snapshot) }
                span.why { (labels.snapshot_means) }
            }
        }
    }
}

fn render_tree(view: &View, guest: &Guest, list: &SnapshotList, may_change: bool) -> Markup {
    let labels = &view.messages().vm_backups;
    let may_roll_back = may_change && view.is_allowed(Privilege::GuestPower.on(guest.resource()));
    let headings = [view.messages().vms.name, labels.time, labels.contents, labels.description];
    let rows = html! {
        @for (depth, snapshot) in list.tree() {
            @let name = &snapshot.name;
            @let row = RowAction { view, url: view.current_path(), fields: &[("snapshot", name)] };
            tr data-key=(name) {
                (render_snapshot_cells(view, list, snapshot, depth))
                td.do {
                    @if may_roll_back && snapshot.problem.is_none() {
                        (render_rollback(&row, guest, list, name))
                    }
                    @if may_change {
                        @let consequence = (labels.remove_means)(name);
                        (row.confirmed("remove", view.messages().lists.remove, &consequence))
                    }
                }
            }
        }
    };
    html! {
        section.panel #snapshots aria-label=(labels.snapshots) {
            (render_action_table(view, &headings, &rows, labels.no_snapshots))
        }
    }
}

/// Renders the cells that describe a snapshot. The name is indented by the depth in the tree.
fn render_snapshot_cells(
    view: &View,
    list: &SnapshotList,
    snapshot: &Snapshot,
    depth: usize,
) -> Markup {
    let labels = &view.messages().vm_backups;
    html! {
        td.lead-c.break title=[snapshot.parent.as_deref().map(labels.child_of)] {
            @if depth > 0 {
                span.soft aria-hidden="true" { (EM_SPACE.repeat(depth.min(INDENT_MAX) - 1)) "└ " }
            }
            b { (snapshot.name) }
            @if list.current.as_ref() == Some(&snapshot.name) { " " span.s.ok { (labels.current) } }
            @if let Some(why) = &snapshot.problem { span.sub2 { (view.render_message(why)) } }
        }
        td.nowrap data-th=(labels.time) { (view.render_time(&format_time_ms(snapshot.time_ms))) }
        td data-th=(labels.contents) {
            (if snapshot.memory { labels.disks_and_memory } else { labels.disks })
        }
        td.break { (snapshot.description) }
    }
}

/// Renders the button for a rollback. If the rollback destroys later snapshots, the field `discard`
/// names them, so that the user agrees to lose only those.
fn render_rollback(row: &RowAction<'_>, guest: &Guest, list: &SnapshotList, name: &str) -> Markup {
    let labels = &row.view.messages().vm_backups;
    let consequence = (labels.roll_back_means)(&guest.name, name);
    let Some(later) = list.destroyed_by_rollback.get(name) else {
        return row.confirmed("rollback", labels.roll_back, &consequence);
    };
    let destroyed = (labels.roll_back_destroys)(&later.join(", "));
    let discard = later.join(",");
    let row = RowAction { fields: &[("snapshot", name), ("discard", &discard)], ..*row };
    row.confirmed("rollback", labels.roll_back, &format!("{consequence} {destroyed}"))
}
