//! The form that restores one disk of a backup, as an additional disk of a VM.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::html;
use peerage_access_proto::Privilege;
use peerage_api::guests::backups::{DiskRestore, RestoreOptions, RestoreVm};
use peerage_api::guests::vms::{GetVmHost, TEMPLATE_STATUS};
use peerage_api::guests::{Guest, ListGuests};

use super::layout::RestorePage;
use super::restore::find_backup;
use crate::guests::vms::job::follow_vm_task;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{Entries, EntryError, error_to_show};
use crate::guests::vms::widgets::{Widgets, render_warning};
use crate::view::View;

pub(crate) const PATH: &str = "/backup/vms/{node}/{storage}/{uuid}/{backup}/disk";

pub(crate) async fn show_form(view: View, Path(request): Path<RestoreVm>) -> Response {
    let mut entries = Entries::default();
    entries.set("to", &request.uuid);
    load_form(&view.without_live_updates(), &request, &entries, None).await
}

pub(crate) async fn restore_disk(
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
    let messages = view.messages();
    let disk = DiskRestore {
        name: entries.require("disk", messages.vms.enter_value)?,
        to: entries.require("to", messages.vms.enter_value)?,
        bus: entries.parse("bus")?,
    };
    let vms = changeable_vms(view).await;
    let Some(vm) = vms.iter().find(|vm| vm.key == disk.to.as_str()) else {
        return Err(EntryError::at("to", messages.vms.changed_meanwhile));
    };

    request.node.clone_from(&vm.node_id);
    let (_, found) = find_backup(view, &request).await?;
    request.stored_on = found.and_then(|backup| backup.stored_on);
    request.options = RestoreOptions {
        storage: entries.text("storage"),
        disk: Some(disk),
        ..RestoreOptions::default()
    };
    follow_vm_task(view, view.call(request).await?).await
}

/// Returns the VMs to which the user may add a disk.
async fn changeable_vms(view: &View) -> Vec<Guest> {
    let mut vms = view.visible_items(ListGuests { target: "engine:libvirt".to_owned() }).await;
    vms.retain(|vm| {
        // Only an outdated entry of the list has an age.
        vm.age_s.is_none()
            && vm.engine_state != TEMPLATE_STATUS
            && view.is_allowed(Privilege::GuestModify.on(vm.resource()))
    });
    vms
}

async fn load_form(
    view: &View,
    request: &RestoreVm,
    entries: &Entries,
    error: Option<&EntryError>,
) -> Response {
    let messages = view.messages();
    let labels = &messages.vm_changes;
    let (node, found) = match find_backup(view, request).await {
        Ok(found) => found,
        Err(load_error) => return view.render_error_page(error_to_show(error, &load_error)),
    };

    let mut saved: Vec<_> = found.iter().flat_map(|backup| &backup.disks).collect();
    // `disk2` comes before `disk10`.
    saved.sort_by_key(|(name, _)| name.len());
    let mut disks = Choices::default();
    for (name, size) in saved {
        disks = disks.option(name, &format!("{name} ({size})"));
    }
    let vms = changeable_vms(view).await;
    let mut targets = Choices::default();
    for vm in &vms {
        targets = targets.option(&vm.key, &format!("{}/{}", vm.node, vm.name));
    }
    // If the VM's node does not answer, no storage can be chosen and the default is used.
    let chosen = vms.iter().find(|vm| vm.key == entries.raw("to")).or(vms.first());
    let host = match chosen {
        Some(vm) => view.call(GetVmHost { node: vm.node_id.clone(), container: false }).await.ok(),
        None => None,
    };

    let title = found.as_ref().map_or_else(|| request.backup.to_string(), |backup| backup.label());
    let page = RestorePage::load(view, &node, &request.uuid).await;
    let form = Widgets::render_form(view, entries, error, |widgets| {
        let buses = Choices::blank(&widgets.default_label(labels.bus_of_first_disk))
            .option("virtio", "VirtIO")
            .option("scsi", "SCSI")
            .option("sata", "SATA");
        html! {
            form.panel.form #restore-disk method="post" action=(view.current_path()) {
                header { h2.break { (title) } }
                div.body {
                    p { (labels.restore_disk_means) }
                    @if disks.options.is_empty() { (render_warning(&html! { (labels.unknown_disks) })) }
                    @if vms.is_empty() { (render_warning(&html! { (labels.no_target_vm) })) }
                    (render_warning(&html! { (labels.duplicate_uuids) }))
                }
                div.body.fields.two {
                    (widgets.field("disk", messages.vms.disk).select(&disks))
                    (widgets.field("to", labels.target_vm).select(&targets))
                    @if let Some(host) = &host {
                        (widgets.storage_select(host, messages.vms.storage_of_first_disk))
                    }
                    (widgets.field("bus", labels.bus).help(labels.bus_help).select(&buses))
                }
                div.foot {
                    button.btn.primary { (messages.vm_backups.restore) }
                    a.btn href=(page.cancel_url) { (messages.shell.cancel) }
                }
            }
        }
    });
    page.render(view, labels.restore_disk, &form, error)
}
