//! The page that lists the backups on all nodes' storages, and the actions on a listed backup.

use axum::extract::{Form, Query};
use axum::response::Response;
use maud::html;
use peerage_access_proto::{Privilege, Resource};
use peerage_api::guests::backups::{ListVmBackups, RemoveVmBackup, VerifyVmBackup, VmBackup};
use peerage_api::text::url_encoded;

use super::layout::render_page;
use super::list_url::PATH;
use super::restore_all;
use super::table::render_list;
use crate::access::sign_in::SignInRedirect;
use crate::guests::vms::job::follow_job_on;
use crate::guests::vms::widgets::Widgets;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{Entries, EntryError};
use crate::view::View;

/// The buttons in a backup's row post one of these actions in the field `do`.
const ACTIONS: &[(&str, Action)] = &[("remove", Action::Remove), ("verify", Action::Verify)];

#[derive(Clone, Copy)]
enum Action {
    Remove,
    Verify,
}

pub(crate) async fn show_all_backups(view: View, Query(entries): Query<Entries>) -> Response {
    load_page(&view.without_live_updates(), entries, None).await
}

pub(crate) async fn verify_or_remove(view: View, Form(entries): Form<Entries>) -> Response {
    match submit_row_action(&view, &entries).await {
        Ok(next) => next,
        Err(error) => load_page(&view, entries, Some(error)).await,
    }
}

/// Starts the removal or the verification of a backup, as the field `do` says.
async fn submit_row_action(view: &View, entries: &Entries) -> Result<Response, EntryError> {
    let node = entries.raw("node").to_owned();
    let storage = entries.raw("storage").to_owned();
    let if_empty = view.messages().vms.enter_value;
    let uuid = entries.require("vm", if_empty)?;
    let backup = entries.require("backup", if_empty)?;
    let accepted = match entries.action(ACTIONS)? {
        Action::Remove => view.call(RemoveVmBackup { node, storage, uuid, backup }).await?,
        Action::Verify => view.call(VerifyVmBackup { node, storage, uuid, backup }).await?,
    };

    // The table is on several pages, and its buttons name theirs in the URL.
    let back = SignInRedirect::from_target(view.query_value("back").or(Some(PATH.to_owned())));
    let back = back.safe_target_path();
    let separator = if back.contains('?') { '&' } else { '?' };
    let url = format!("{back}{separator}task={}", url_encoded(&accepted.task, false));
    Ok(follow_job_on(view, &accepted.task, &url).await?)
}

/// Returns the VMs of the listed backups, and the one that is chosen.
fn vm_choices(view: &View, backups: &[VmBackup], chosen: &str) -> Choices {
    let mut choices = Choices::blank(view.messages().guest_pages.all_vms);
    for backup in backups {
        choices = choices.option_if_missing(backup.id.uuid.as_str(), &backup.name);
    }
    choices.option_if_missing(chosen, chosen)
}

/// Fetches and renders the backups of all nodes, for a restore on the chosen node. If the user has
/// chosen none, the node that serves this page is used, or else one that the user may see.
async fn load_page(view: &View, mut entries: Entries, error: Option<EntryError>) -> Response {
    let labels = &view.messages().vm_backups;
    let nodes: Vec<_> = view.permitted_nodes().iter().map(|node| node.name.clone()).collect();
    let (this_node, _) = view.agent.names();
    if let Some(default) = nodes.iter().find(|name| **name == this_node).or(nodes.first())
        && entries.raw("node").is_empty()
    {
        entries.set("node", default);
    }
    let request = ListVmBackups {
        node: entries.text("node"),
        storage: None,
        vm: entries.text("vm"),
        all_nodes: true,
    };
    let task = view.followed_task().await;
    let list = view.call(request).await;
    let backups = list.as_ref().map(|list| list.backups.as_slice()).unwrap_or_default();
    let vms = vm_choices(view, backups, entries.raw("vm"));

    let panels = Widgets::render_form(view, &entries, error.as_ref(), |widgets| {
        html! {
            @if let Some(task) = &task { (view.render_task_notice(task)) }
            form.panel.form #find-backups method="get" action=(PATH) {
                div.body.fields.two {
                    (widgets.field("node", labels.node)
                        .help(labels.node_help)
                        .select(&Choices::from_names(&nodes)))
                    (widgets.field("vm", labels.vm).select(&vms))
                }
                div.foot {
                    button.btn { (labels.show) }
                    @if view.is_allowed(Privilege::GuestBackup.on(Resource::Root)) {
                        a.btn #restore-all href=(restore_all::PATH) { (view.messages().rebuild.restore_all) }
                    }
                }
            }
            (render_list(view, &list))
        }
    });
    render_page(view, labels.vm_backups, &panels, error.as_ref())
}
