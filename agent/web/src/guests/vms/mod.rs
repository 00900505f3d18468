//! Pages for the VMs and containers that peerage manages: Create, Hardware, Clone, Remove,
//! Snapshots, Backups, Replication and Firewall.

mod affinity;
mod backups;
mod cloud_init;
mod cloud_init_edit;
mod container;
mod create;
mod create_fields;
mod details;
mod devices;
mod edit;
mod failover;
mod failover_checklist;
mod fields;
mod firewall;
mod job;
mod node_choice;
mod offers;
mod passthrough;
mod password;
mod recover;
mod remove;
mod replication;
mod review;
mod snapshots;
mod startup;
mod storage;
mod summary;
mod target;
mod widgets;

use axum::Router;
use axum::routing::get;
use peerage_server::api::Agent;

pub(crate) use self::backups::coverage::render_backup_summary;
pub(crate) use self::backups::overview::render_backup_panels;
pub(crate) use self::backups::render_pause_warning;
pub(super) use self::create::import::render_import_button;
pub(crate) use self::create::{render_container_button, render_create_button};
pub(super) use self::edit::hardware::render_vm_menu;
pub(super) use self::job::follow_job;
pub(super) use self::recover::render_recover_button;
pub(super) use self::summary::VmSummary;
use crate::menu::Page;
use crate::widgets::guest_kind::{NEW_CONTAINER_PATH, NEW_VM_PATH};

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route(NEW_VM_PATH, get(create::show_form).post(create::review_or_create))
        .route(NEW_CONTAINER_PATH, get(create::show_form).post(create::review_or_create))
        .route(
            create::import::PATH,
            get(create::import::show_form).post(create::import::review_or_import),
        )
        .route(recover::PATH, get(recover::show_page).post(recover::recover_vm))
        .route(
            storage::relocation::PATH,
            get(storage::relocation::show_form).post(storage::relocation::move_storage),
        )
        .route(job::PATH, get(job::show_job))
        .route(&vm_route("hardware"), get(edit::hardware::show_hardware))
        .route(&vm_route("hardware/{edit}"), get(edit::show_form).post(edit::change_vm))
        .route(
            &vm_route("clone"),
            get(create::clone::show_form).post(create::clone::review_or_clone),
        )
        .route(&vm_route("password"), get(password::show_form).post(password::set_password))
        .route(&vm_route("remove"), get(remove::show_form).post(remove::remove_vm))
        .route(
            &vm_route("snapshots"),
            get(snapshots::show_snapshots).post(snapshots::change_snapshots),
        )
        .route(&vm_route("backups"), get(backups::show_vm_backups).post(backups::back_up))
        .route(
            backups::list_url::PATH,
            get(backups::list::show_all_backups).post(backups::list::verify_or_remove),
        )
        .route(
            backups::restore::PATH,
            get(backups::restore::show_form).post(backups::restore::restore_vm),
        )
        .route(
            backups::restore_all::PATH,
            get(backups::restore_all::show_plan).post(backups::restore_all::restore_all),
        )
        .route(
            backups::restore_disk::PATH,
            get(backups::restore_disk::show_form).post(backups::restore_disk::restore_disk),
        )
        .route(backups::files::PATH, get(backups::files::show_files))
        .route(backups::files::DOWNLOAD_PATH, get(backups::files::download))
        .route(backups::job::PATH, get(backups::job::show_form).post(backups::job::change_job))
        .route(
            &vm_route("replication"),
            get(replication::show_page).post(replication::change_policy),
        )
        .route(&vm_route("firewall"), get(firewall::show_page).post(firewall::change))
        .route(
            Page::Firewall.path(),
            get(firewall::data_center::show_page).post(firewall::data_center::change),
        )
        .route(Page::Affinity.path(), get(affinity::show_rules))
        .route(affinity::PATH, get(affinity::show_form).post(affinity::change_rule))
        .route(Page::Replication.path(), get(replication::jobs::show_overview))
        .route(
            replication::jobs::PATH,
            get(replication::jobs::show_form).post(replication::jobs::change_job),
        )
}

fn vm_route(page: &str) -> String {
    format!("/guests/{{node}}/{{engine}}/{{key}}/{page}")
}
