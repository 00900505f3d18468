//! The form that restores a backup.
//!
//! A backup becomes a new VM, or is restored *in place*, where it replaces the disks and hardware
//! of the original. The URL names the backup and is parsed straight into a [`RestoreVm`] request.
//! The form supplies the `options` of that request.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::vm_backups::{ListVmBackups, RestoreOptions, RestoreVm};
use peerage_api::vms::{GetVmHost, VmHost};

use super::backup_layout::render_page;
use super::backup_list_url;
use super::choices::Choices;
use super::entries::{Entries, EntryError, error_to_show};
use super::job::follow_job;
use super::widgets::Widgets;
use crate::view::View;

pub(super) const PATH: &str = "/backup/vms/{node}/{storage}/{uuid}/{backup}";

pub(super) async fn show_form(view: View, Path(request): Path<RestoreVm>) -> Response {
    load_form(&view.without_live_updates(), &request, &Entries::default(), None).await
}

pub(super) async fn restore_vm(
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
    request.options = parse_options(view, entries)?;
    if request.options.in_place {
        check_typed_name(view, &request, entries).await?;
    }

    let task = view.submit(request).await?.task;
    // Only a dry run has no task ID, so the empty default is never used.
    Ok(follow_job(view, &task.unwrap_or_default()).await?)
}

fn parse_options(view: &View, entries: &Entries) -> Result<RestoreOptions, EntryError> {
    let in_place = entries.is_on("in_place");
    let labels = &view.messages().vms;
    let name = if in_place { None } else { Some(entries.require("name", labels.enter_value)?) };
    Ok(RestoreOptions {
        in_place,
        name,
        storage: entries.text("storage"),
        network: entries.text("network"),
        start: entries.is_on("start"),
    })
}

/// Checks that the user has confirmed a restore in place by typing the VM's name. The request has
/// only the VM's UUID, so a dry run is made to learn the name.
async fn check_typed_name(
    view: &View,
    request: &RestoreVm,
    entries: &Entries,
) -> Result<(), EntryError> {
    let preview = view.submit(RestoreVm { dry_run: true, ..request.clone() }).await?;
    if preview.plan.name.trim() != entries.raw("name").trim() {
        return Err(EntryError::at("name", view.messages().vms.wrong_name));
    }
    Ok(())
}

async fn load_form(
    view: &View,
    request: &RestoreVm,
    entries: &Entries,
    error: Option<&EntryError>,
) -> Response {
    let RestoreVm { node, storage, uuid, backup, .. } = request.clone();
    let labels = &view.messages().vm_backups;
    let list_request = ListVmBackups {
        node: Some(node.clone()),
        storage: Some(storage),
        vm: Some(uuid.to_string()),
    };
    let answers = tokio::try_join!(view.call(list_request), view.call(GetVmHost { node }));
    let (list, host) = match answers {
        Ok(answers) => answers,
        Err(load_error) => return view.render_error_page(error_to_show(error, &load_error)),
    };

    let label = match list.backups.iter().find(|listed| listed.id.backup == backup) {
        Some(listed) => listed.label(),
        None => backup.to_string(),
    };
    let form = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            form.panel.form #restore method="post" action=(view.current_path()) {
                header { h2.break { (label) (view.messages().guests.on_node) (list.node) } }
                (render_fields(widgets, &host))
                div.foot {
                    button.btn.primary { (labels.restore) }
                    a.btn href=(backup_list_url::url(&list.node, uuid.as_str())) {
                        (view.messages().shell.cancel)
                    }
                }
            }
        }
    });
    render_page(view, labels.restore, &form, error)
}

fn render_fields(widgets: &Widgets<'_>, host: &VmHost) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().vm_backups;
    let modes = Choices::blank(labels.as_new).option("true", labels.in_place);
    let storages = Choices::blank(labels.as_in_backup).names(&host.storages);
    let networks =
        Choices::blank(labels.as_in_backup).option("none", labels.no_network).names(&host.networks);
    html! {
        div.body.fields.two {
            (widgets.field("in_place", labels.mode).help(labels.mode_help).select(&modes))
            (widgets.field("name", view.messages().vms.name)
                .help(labels.restored_name_help)
                .input())
            (widgets.field("storage", labels.storage).select(&storages))
            (widgets.field("network", labels.network).select(&networks))
            div.wide { (widgets.field("start", view.messages().vms.start).checkbox()) }
        }
    }
}
