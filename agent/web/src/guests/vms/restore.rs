//! The form that restores a backup.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::html;
use peerage_api::vm_backups::{ListVmBackups, RestoreOptions, RestoreVm};
use peerage_api::vms::GetVmHost;

use super::backup_list_url;
use super::backups::render_page;
use super::entries::{Entries, EntryError};
use super::job::follow_job;
use super::widgets::{Widgets, choices};
use crate::view::View;

pub(super) const PATH: &str = "/backup/vms/{node}/{storage}/{uuid}/{backup}";

pub(super) async fn show_form(view: View, Path(request): Path<RestoreVm>) -> Response {
    render_form(&view.without_live_updates(), &request, &Entries::default(), None).await
}

pub(super) async fn restore_vm(
    view: View,
    Path(request): Path<RestoreVm>,
    Form(entries): Form<Entries>,
) -> Response {
    match submit(&view, request.clone(), &entries).await {
        Ok(next) => next,
        Err(error) => render_form(&view, &request, &entries, Some(&error)).await,
    }
}

async fn submit(
    view: &View,
    mut request: RestoreVm,
    entries: &Entries,
) -> Result<Response, EntryError> {
    let in_place = entries.is_on("in_place");
    let labels = &view.messages().vms;
    request.options = RestoreOptions {
        in_place,
        name: (!in_place).then(|| entries.require("name", labels.enter_value)).transpose()?,
        storage: entries.text("storage"),
        network: entries.text("network"),
        start: entries.is_on("start"),
    };
    if in_place
        && view.call(RestoreVm { dry_run: true, ..request.clone() }).await?.plan.name.trim()
            != entries.raw("name").trim()
    {
        return Err(EntryError::at("name", labels.wrong_name));
    }
    Ok(follow_job(view, &view.call(request).await?.task.unwrap_or_default()).await?)
}

async fn render_form(
    view: &View,
    request: &RestoreVm,
    entries: &Entries,
    error: Option<&EntryError>,
) -> Response {
    let RestoreVm { node, storage, uuid, backup, .. } = request.clone();
    let labels = &view.messages().vm_backups;
    let list = ListVmBackups {
        node: Some(node.clone()),
        storage: Some(storage),
        vm: Some(uuid.to_string()),
    };
    let (list, host) = match tokio::try_join!(view.call(list), view.call(GetVmHost { node })) {
        Ok(found) => found,
        Err(problem) => return view.render_error_page(error.map_or(&problem, |it| &it.error)),
    };
    let label = list
        .backups
        .iter()
        .find(|it| it.id.backup == backup)
        .map_or(backup.to_string(), |it| it.label());
    let same = ("", labels.as_in_backup);
    let form = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            form.panel.form #restore method="post" action=(view.current_path()) {
                header { h2.break { (label) (view.messages().guests.on_node) (list.node) } }
                div.body.fields.two {
                    (widgets.select("in_place", labels.mode, &choices(&[("", labels.as_new), ("true", labels.in_place)], &[]), labels.mode_help))
                    (widgets.input("name", view.messages().vms.name, "", labels.restored_name_help))
                    (widgets.select("storage", labels.storage, &choices(&[same], &host.storages), ""))
                    (widgets.select("network", labels.network, &choices(&[same, ("none", labels.no_network)], &host.networks), ""))
                    div.wide { (widgets.checkbox("start", view.messages().vms.start, "")) }
                }
                div.foot {
                    button.btn.primary { (labels.restore) }
                    a.btn href=(backup_list_url::url(&list.node, uuid.as_str())) { (view.messages().shell.cancel) }
                }
            }
        }
    });
    render_page(view, labels.restore, &form, error)
}
