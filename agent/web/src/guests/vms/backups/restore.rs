//! The form that restores a backup.
//!
//! A backup becomes a new VM, or is restored *in place*, where it replaces the disks and hardware
//! of the original. The URL names the backup and is parsed straight into a [`RestoreVm`] request.
//! The form supplies the `options` of that request.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiResult;
use peerage_api::guests::ListGuests;
use peerage_api::guests::backups::{ListVmBackups, RestoreOptions, RestoreVm, VmBackup};
use peerage_api::guests::vms::{GetVmHost, VmHost, VmId};

use super::layout::{RestorePage, find_vm};
use super::list_url;
use crate::guests::vms::job::follow_vm_task;
use crate::guests::vms::node_choice::eligible_nodes;
use crate::guests::vms::widgets::Widgets;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{Entries, EntryError, error_to_show};
use crate::view::View;

pub(crate) const PATH: &str = "/backup/vms/{node}/{storage}/{uuid}/{backup}";

pub(crate) async fn show_form(view: View, Path(request): Path<RestoreVm>) -> Response {
    load_form(&view.without_live_updates(), &request, &Entries::default(), None).await
}

pub(crate) async fn restore_vm(
    view: View,
    Path(request): Path<RestoreVm>,
    Form(entries): Form<Entries>,
) -> Response {
    match submit(&view, request.clone(), &entries).await {
        Ok(next) => next,
        Err(error) => load_form(&view, &request, &entries, Some(&error)).await,
    }
}

async fn submit(
    view: &View,
    mut request: RestoreVm,
    entries: &Entries,
) -> Result<Response, EntryError> {
    request.options = parse_options(entries)?;
    request.pool = if request.options.in_place { None } else { entries.text("pool") };
    request.copy = !request.options.in_place && entries.is_on("copy");
    request.owner_is_off = !request.options.in_place && entries.is_on("owner_is_off");
    if request.options.in_place {
        // Restore on the node that has the VM now, which need not be the one in the URL.
        if let Some(vm) = find_vm(view, &request.uuid).await? {
            request.node = vm.node_id;
        }
    } else if let Some(node) = entries.text("node") {
        request.node = node;
    }
    let (_, found) = find_backup(view, &request).await?;
    request.stored_on = found.and_then(|backup| backup.stored_on);
    if request.options.in_place {
        check_typed_name(view, &request, entries).await?;
    }

    follow_vm_task(view, view.call(request).await?).await
}

/// Returns the name of the restoring node, and the backup, preferably an intact copy on that node.
pub(crate) async fn find_backup(
    view: &View,
    request: &RestoreVm,
) -> ApiResult<(String, Option<VmBackup>)> {
    let list_request = ListVmBackups {
        node: Some(request.node.clone()),
        storage: Some(request.storage.clone()),
        vm: Some(request.uuid.to_string()),
        all_nodes: true,
    };
    let list = view.call(list_request).await?;
    let copies = list.backups.into_iter().filter(|listed| listed.id.backup == request.backup);
    Ok((list.node, copies.min_by_key(|copy| copy.problem.is_some())))
}

fn parse_options(entries: &Entries) -> Result<RestoreOptions, EntryError> {
    let in_place = entries.is_on("in_place");
    let name = if in_place { None } else { entries.parse("name")? };
    Ok(RestoreOptions {
        in_place,
        name,
        storage: entries.text("storage"),
        network: entries.text("network"),
        start: entries.is_on("start"),
        disk: None,
    })
}

/// Checks that the user has confirmed a restore in place by typing the VM's name. The request has
/// only the VM's UUID, so a dry run is made to learn the name.
async fn check_typed_name(
    view: &View,
    request: &RestoreVm,
    entries: &Entries,
) -> Result<(), EntryError> {
    let preview = view.call(RestoreVm { dry_run: true, ..request.clone() }).await?;
    if preview.plan.name.trim() != entries.raw("name").trim() {
        let message = (view.messages().vm_changes.type_name)(&preview.plan.name);
        return Err(EntryError::at("name", message));
    }
    Ok(())
}

async fn load_form(
    view: &View,
    request: &RestoreVm,
    entries: &Entries,
    error: Option<&EntryError>,
) -> Response {
    let RestoreVm { node, uuid, backup, .. } = request.clone();
    let labels = &view.messages().vm_backups;
    let answers =
        tokio::join!(find_backup(view, request), view.call(GetVmHost::new(node, uuid.kind())));
    let (node_name, found, host) = match answers {
        (Ok((node_name, found)), Ok(host)) => (node_name, found, host),
        // The chosen node cannot take a VM, but the node that has the backup may.
        (Ok((_, Some(VmBackup { id, stored_on: Some(holder), .. }))), Err(_))
            if error.is_none() =>
        {
            return Redirect::to(&list_url::restore_url(&holder, &id)).into_response();
        }
        (Err(load_error), _) | (_, Err(load_error)) => {
            return view.render_error_page(error_to_show(error, &load_error));
        }
    };

    let label = match found {
        Some(listed) => listed.label(),
        None => backup.to_string(),
    };
    let page = RestorePage::load(view, &node_name, &uuid).await;
    let outcome = describe_outcome(view, &uuid).await;
    let form = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            form.panel.form #restore method="post" action=(view.current_path()) {
                header { h2.break { (label) } }
                (render_fields(widgets, &host, &node_name, outcome))
                div.foot {
                    button.btn.primary { (labels.restore) }
                    @if uuid.capabilities().has_virtual_hardware {
                        a.btn #one-disk href={ (view.current_path()) "/disk" } {
                            (view.messages().vm_changes.restore_disk)
                        }
                    }
                    a.btn href=(page.cancel_url) { (view.messages().shell.cancel) }
                }
            }
        }
    });
    page.render(view, labels.restore, &form, error)
}

/// Returns whether the backup becomes the guest itself or a copy, as far as the list of guests shows.
async fn describe_outcome(view: &View, uuid: &VmId) -> Option<&'static str> {
    let labels = &view.messages().vm_backups;
    let mut originals = view.call(ListGuests::of_manageable_engines()).await.ok()?.all();
    originals.retain(|guest| guest.key == uuid.as_str());
    // Only an outdated entry of the list has an age.
    Some(if originals.iter().any(|guest| guest.age_s.is_none()) {
        labels.becomes_copy
    } else if originals.is_empty() {
        labels.becomes_itself
    } else {
        labels.owner_is_down
    })
}

fn render_fields(
    widgets: &Widgets<'_>,
    host: &VmHost,
    node: &str,
    outcome: Option<&str>,
) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().vm_backups;
    let modes = Choices::blank(labels.as_new).option("true", labels.in_place);
    let mut nodes = Choices::blank(node);
    for other in eligible_nodes(view).filter(|other| other.name != node) {
        nodes = nodes.option(&other.id, &other.name);
    }
    let storages = Choices::blank(labels.as_in_backup).names(&host.storages);
    let networks =
        Choices::blank(labels.as_in_backup).option("none", labels.no_network).names(&host.networks);
    html! {
        div.body.fields.two {
            @if let Some(outcome) = outcome {
                div.wide.if-new #outcome { p { (outcome) } }
            }
            (widgets.field("in_place", labels.mode).help(labels.mode_help).select(&modes))
            (widgets.field("name", view.messages().vms.name)
                .help(labels.restored_name_help)
                .input())
            div.if-new { (widgets.field("node", view.messages().vm_changes.target_node).select(&nodes)) }
            (widgets.field("storage", labels.storage).select(&storages))
            (widgets.field("network", labels.network).select(&networks))
            div.if-new { (widgets.pool_select_with_default(node, view.messages().pools.as_original)) }
            div.wide.if-new { (widgets.field("owner_is_off", labels.owner_is_off).checkbox()) }
            div.wide.if-new { (widgets.field("copy", labels.force_copy).checkbox()) }
            div.wide { (widgets.field("start", view.messages().vm_changes.start_restored).checkbox()) }
        }
    }
}
