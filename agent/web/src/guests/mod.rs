//! Pages for guests: the list, one guest, bulk power actions, and node maintenance.

mod components;
mod guest;
mod list;
mod maintenance;
mod node;
mod power;
mod tags;

use axum::Router;
use axum::routing::{get, post};

pub(super) use self::components::search_results;
pub(super) use self::node::{maintenance_buttons, node_panels};
use peerage_server::api::Agent;

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route("/guests", get(list::show))
        .route(power::PATH, post(power::act).get(list::show))
        .route("/guests/{node}/{engine}/{key}", get(guest::show).post(guest::act))
        .route("/guests/{node}/{engine}/{key}/tags", post(tags::save_guest_tags).get(guest::show))
        .route("/nodes/{node}/tags", post(tags::save_node_tags).get(list::show))
        .route("/nodes/{node}/drain", get(maintenance::show_drain_plan).post(maintenance::drain))
        .route("/nodes/{node}/resume", get(maintenance::show_resume_plan).post(maintenance::resume))
}
