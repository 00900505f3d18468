//! Pages for guests: the list, one guest, bulk power actions, and node maintenance.

mod guest;
mod list;
mod maintenance;
mod node;
mod parts;
mod power;
mod tags;

use axum::Router;
use axum::routing::{get, post};

pub(super) use self::node::{of_node, to_maintenance};
pub(super) use self::parts::found;
use peerage_server::api::Agent;

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route("/guests", get(list::show))
        .route(power::PATH, post(power::act).get(list::show))
        .route("/guests/{node}/{engine}/{key}", get(guest::show).post(guest::act))
        .route("/guests/{node}/{engine}/{key}/tags", post(tags::of_guest).get(guest::show))
        .route("/nodes/{node}/tags", post(tags::of_node).get(list::show))
        .route("/nodes/{node}/drain", get(maintenance::ask_drain).post(maintenance::drain))
        .route("/nodes/{node}/resume", get(maintenance::ask_resume).post(maintenance::resume))
}
