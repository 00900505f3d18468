//! The server-rendered web UI. It calls the same operations as the API, with the same privileges.
//!
//! A standalone node offers to create or join a cluster. A member shows and manages its cluster.
//! Every page works without JavaScript, using plain form posts. With the script, an open page
//! updates live: it fetches itself again and patches the differences.

mod account;
mod age;
mod all_settings;
mod apply_status;
mod approval;
mod assets;
mod audit;
mod backup;
mod certs;
mod change;
mod conflicts;
mod datacenter;
mod document;
mod events;
mod filter;
mod find;
mod guests;
mod guide;
mod history;
mod i18n;
mod identicon;
mod identity;
mod impersonate;
mod invitations;
mod join;
mod membership;
mod node;
mod nodes;
mod operations;
mod own_addresses;
mod own_links;
mod page;
mod permissions;
mod preferences;
mod qr;
mod reachability;
mod replication_status;
mod reveal;
mod section;
mod sessions;
mod settings;
mod sign_in;
mod start;
mod state;
mod summary;
mod token_input;
mod totp;
mod tree;
mod value;
mod view;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::Method;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use peerage_api::text::url_encoded;
use peerage_server::api::Agent;
use peerage_services::access::RequestContext;

use self::all_settings::{checks, import, rollback};

/// Redirects to the start page. Handles a GET of a POST-only path, which happens when the sign-in
/// page returns the user to such a path.
async fn redirect_home() -> Redirect {
    Redirect::to("/")
}

/// Middleware that redirects unauthenticated users to the sign-in page, with a return URL.
async fn require_sign_in(
    Extension(asking): Extension<RequestContext>,
    request: Request,
    next: Next,
) -> Response {
    if asking.who.is_ok() {
        return next.run(request).await;
    }
    let here = request.uri().path_and_query().filter(|_| request.method() == Method::GET);
    let back = url_encoded(here.map_or("/", |here| here.as_str()), true);
    Redirect::to(&format!("/sign-in?to={back}")).into_response()
}

/// Middleware that redirects cluster pages to the start page if the node is not in a cluster.
async fn require_cluster(State(agent): State<Agent>, request: Request, next: Next) -> Response {
    match agent.names().1 {
        Some(_) => next.run(request).await,
        None => Redirect::to("/").into_response(),
    }
}

/// Returns the routes that require cluster membership.
fn cluster_routes(agent: &Agent) -> Router<Agent> {
    Router::new()
        .route("/nodes", get(nodes::show))
        .route("/nodes/{node}", get(node::show))
        .route("/nodes/{node}/rename", get(membership::show_rename).post(membership::rename))
        .route("/nodes/{node}/accept", post(membership::accept).get(redirect_home))
        .route("/nodes/{node}/audit", get(audit::show).post(audit::revert))
        .route("/nodes/{node}/deeds", get(audit::show).post(audit::revert)) // Old URL, kept for compatibility.
        .route("/nodes/{node}/confirm", post(membership::confirm).get(redirect_home))
        .route(own_links::PATH, get(own_links::show).post(own_links::change))
        .route("/rename", get(membership::show_rename_cluster).post(membership::rename_cluster))
        .route("/remove", get(membership::show_remove).post(membership::remove))
        .route("/leave", get(membership::show_leave).post(membership::leave))
        .route("/settings", get(settings::show))
        .route("/settings/{*path}", get(document::show).post(document::save))
        .route("/remove-document/{*path}", get(change::remove).post(change::remove))
        .route("/revert/{*path}", post(change::revert).get(redirect_home))
        .route("/undo/{*path}", post(change::undo).get(redirect_home))
        .route("/confirm/{*path}", post(change::confirm).get(redirect_home))
        .route("/approve/{*path}", post(approval::approve).get(redirect_home))
        .route("/history/{*path}", get(history::show))
        .route("/apply-status/{*path}", get(apply_status::show).post(apply_status::test))
        .route("/effects/{*path}", get(apply_status::show).post(apply_status::test)) // Old URL, kept for compatibility.
        .route("/reveal/{*path}", post(reveal::reveal).get(redirect_home))
        .route(import::PATH, get(import::show).post(import::apply))
        .route(rollback::PATH, get(rollback::show).post(rollback::roll_back))
        .route(checks::PATH, get(checks::show).post(checks::verify))
        .route(backup::PATH, post(backup::download).get(redirect_home))
        .route("/conflicts", get(conflicts::show).post(conflicts::resolve))
        .route("/reachability", get(reachability::show))
        .route("/permissions", get(permissions::show))
        .route("/permissions/{what}", post(permissions::change).get(redirect_home))
        .route("/permissions/{what}/{id}", get(permissions::show_confirmation))
        .route("/users/{id}", get(permissions::user))
        .route("/groups/{id}", get(permissions::group))
        .route("/roles/{id}", get(permissions::role))
        .route("/events", get(events::show))
        .route("/find", get(find::show))
        .route(datacenter::JOIN_INFORMATION, get(invitations::show).post(invitations::create))
        .route("/join-information/revoke", post(invitations::revoke).get(redirect_home))
        .merge(certs::routes())
        .merge(guests::routes())
        .route_layer(from_fn_with_state(agent.clone(), require_cluster))
}

/// Returns the routes of the web UI.
pub fn pages(agent: Agent) -> Router {
    let of_the_signed_in = cluster_routes(&agent)
        .route("/", get(summary::show))
        .route("/create", post(start::create).get(redirect_home))
        .route("/join", post(join::join).get(redirect_home))
        .route(identity::PATH, get(identity::show).post(identity::reset))
        .route("/account", get(account::show).post(account::change))
        .route(totp::PATH, get(totp::show).post(totp::change))
        .route("/impersonate", post(permissions::impersonate).get(redirect_home))
        .route("/eyes", post(permissions::impersonate).get(redirect_home)) // Old URL, kept for compatibility.
        .route("/api", get(operations::show))
        .route_layer(from_fn(require_sign_in));
    Router::new()
        .route("/joining", get(join::steps))
        .route("/guide", get(guide::contents))
        .route("/guide/{topic}", get(guide::topic))
        .route("/preferences", post(preferences::save))
        .route("/look", post(preferences::save)) // Old URL, kept for compatibility.
        .route("/sign-in", get(sign_in::show).post(sign_in::sign_in))
        .route("/sign-out", post(sign_in::sign_out))
        .merge(of_the_signed_in)
        .with_state(agent)
        .merge(assets::routes())
}
