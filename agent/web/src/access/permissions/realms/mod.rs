//! Permissions > Realms: the list, the form, and the page that tests a realm and links its users.

mod form;
mod list;
mod page;

use axum::Router;
use axum::routing::get;
use peerage_server::api::Agent;

pub(super) use list::{build_removal_confirmation, render_realms_panel};

pub(crate) fn routes() -> Router<Agent> {
    Router::new()
        .route(list::FORM_PATH, get(form::show_form).post(form::save_realm))
        .route("/realms/{realm}", get(page::show_realm).post(page::run_action))
}
