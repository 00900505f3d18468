//! Pages for guests: the list, one guest, bulk actions, migration, and node maintenance.

mod batch;
mod bulk_job;
mod components;
pub(crate) mod console;
mod failover;
mod guest;
mod guest_view;
mod header;
mod health;
mod host_devices;
mod list;
mod load;
mod maintenance;
mod migrate;
mod migrations;
mod node;
mod power;
mod power_menu;
mod power_runner;
mod selection;
mod ssh;
mod tags;
mod vms;

use axum::Router;
use axum::routing::{get, post};
use peerage_server::api::Agent;

pub(super) use self::components::render_guest_search_results;
pub(super) use self::node::{render_guest_and_tag_panels, render_maintenance_buttons};
pub(super) use self::vms::{
    render_backup_panels, render_backup_summary, render_container_button, render_create_button,
};
use crate::menu::Page;
use crate::page::{MIGRATIONS_PATH, VM_HEALTH_PATH};

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .merge(vms::routes())
        .route("/nodes/{node}/devices", get(host_devices::show_devices))
        .route(Page::Failover.path(), get(failover::show_failover))
        .route(failover::DISARM_PATH, post(failover::disarm).get(failover::show_failover))
        .route(failover::ARM_PATH, post(failover::arm).get(failover::show_failover))
        .route("/guests", get(list::show_guest_list))
        .route(VM_HEALTH_PATH, get(health::show_health).post(health::acknowledge))
        .route(power::PATH, post(power::preview_or_run_bulk_action).get(list::show_guest_list))
        .route(bulk_job::BulkJob::PATH, post(bulk_job::preview_or_start).get(list::show_guest_list))
        .route(batch::PATH, get(batch::show_results).post(batch::skip_waiting))
        .route("/guests/{node}/{engine}/{key}/header", get(header::show_header))
        .route("/guests/{node}/{engine}/{key}/menu", get(header::show_context_menu))
        .route(
            "/guests/{node}/{engine}/{key}",
            get(guest::show_guest).post(guest::run_guest_action),
        )
        .route(
            "/guests/{node}/{engine}/{key}/tags",
            post(tags::save_guest_tags).get(guest::show_guest),
        )
        .route(
            "/guests/{node}/{engine}/{key}/migrate",
            get(migrate::show_checks).post(migrate::migrate_guest),
        )
        .route(
            MIGRATIONS_PATH,
            get(migrations::show_migrations).post(migrations::resolve_migration),
        )
        .route("/nodes/{node}/guests", get(list::show_node_guests))
        .route("/nodes/{node}/tags", post(tags::save_node_tags).get(list::show_guest_list))
        .route(
            "/nodes/{node}/drain",
            get(maintenance::show_drain_plan).post(maintenance::drain_node),
        )
        .route(
            "/nodes/{node}/resume",
            get(maintenance::show_resume_plan).post(maintenance::resume_node),
        )
}
