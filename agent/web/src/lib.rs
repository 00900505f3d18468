//! The server-rendered web UI. It calls the same operations as the API, with the same privileges.
//!
//! A standalone node offers to create or join a cluster. A member shows and manages its cluster.
//! Every page works without JavaScript, using plain form posts. With the script, an open page
//! updates live: it fetches itself again and patches the differences.

mod account;
mod age;
mod all_settings;
mod approval;
mod assets;
mod backup;
mod certs;
mod change;
mod codes;
mod conflicts;
mod crest;
mod datacenter;
mod deeds;
mod document;
mod effects;
mod events;
mod filter;
mod find;
mod guests;
mod guide;
mod history;
mod identity;
mod invitations;
mod join;
mod look;
mod membership;
mod node;
mod nodes;
mod operations;
mod other_eyes;
mod own_addresses;
mod own_links;
mod page;
mod pasted;
mod permissions;
mod qr;
mod reachability;
mod receipt;
mod reveal;
mod section;
mod sessions;
mod settings;
mod sign_in;
mod start;
mod state;
mod summary;
mod tree;
mod value;
mod view;
mod words;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::Method;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use peerage_api::text::url_encoded;
use peerage_server::api::Agent;
use peerage_services::access::Asking;

use self::all_settings::{checks, earlier, import};

/// Redirects a GET of a POST-only path, as happens after signing in, to the start page.
async fn first() -> Redirect {
    Redirect::to("/")
}

/// Middleware that redirects unauthenticated users to the sign-in page, with a return URL.
async fn sign_in_first(
    Extension(asking): Extension<Asking>,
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
async fn join_first(State(agent): State<Agent>, request: Request, next: Next) -> Response {
    match agent.names().1 {
        Some(_) => next.run(request).await,
        None => Redirect::to("/").into_response(),
    }
}

/// Returns the routes that require cluster membership.
fn of_data_center(agent: &Agent) -> Router<Agent> {
    Router::new()
        .route("/nodes", get(nodes::show))
        .route("/nodes/{node}", get(node::show))
        .route("/nodes/{node}/rename", get(membership::ask_name).post(membership::rename))
        .route("/nodes/{node}/accept", post(membership::accept).get(first))
        .route("/nodes/{node}/deeds", get(deeds::show).post(deeds::take_back))
        .route("/nodes/{node}/confirm", post(membership::confirm).get(first))
        .route(own_links::PATH, get(own_links::show).post(own_links::change))
        .route("/rename", get(membership::ask_whole_name).post(membership::rename_whole))
        .route("/remove", get(membership::ask_removal).post(membership::remove))
        .route("/leave", get(membership::ask_leave).post(membership::leave))
        .route("/settings", get(settings::show))
        .route("/settings/{*path}", get(document::show).post(document::save))
        .route("/remove-document/{*path}", get(change::remove).post(change::remove))
        .route("/revert/{*path}", post(change::revert).get(first))
        .route("/undo/{*path}", post(change::undo).get(first))
        .route("/confirm/{*path}", post(change::confirm).get(first))
        .route("/approve/{*path}", post(approval::approve).get(first))
        .route("/history/{*path}", get(history::show))
        .route("/effects/{*path}", get(effects::show).post(effects::test))
        .route("/reveal/{*path}", post(reveal::reveal).get(first))
        .route(import::PATH, get(import::show).post(import::apply))
        .route(earlier::PATH, get(earlier::show).post(earlier::go_back))
        .route(checks::PATH, get(checks::show).post(checks::verify))
        .route(backup::PATH, post(backup::save).get(first))
        .route("/conflicts", get(conflicts::show).post(conflicts::settle))
        .route("/reachability", get(reachability::show))
        .route("/permissions", get(permissions::show))
        .route("/permissions/{what}", post(permissions::change).get(first))
        .route("/permissions/{what}/{id}", get(permissions::ask))
        .route("/users/{id}", get(permissions::user))
        .route("/groups/{id}", get(permissions::group))
        .route("/roles/{id}", get(permissions::role))
        .route("/events", get(events::show))
        .route("/find", get(find::show))
        .route(datacenter::JOIN_INFORMATION, get(invitations::show).post(invitations::make))
        .route("/join-information/revoke", post(invitations::revoke).get(first))
        .merge(certs::routes())
        .merge(guests::routes())
        .route_layer(from_fn_with_state(agent.clone(), join_first))
}

/// Returns the routes of the web UI.
pub fn pages(agent: Agent) -> Router {
    let of_the_signed_in = of_data_center(&agent)
        .route("/", get(summary::show))
        .route("/create", post(start::create).get(first))
        .route("/join", post(join::join).get(first))
        .route(identity::PATH, get(identity::ask).post(identity::take))
        .route("/account", get(account::show).post(account::change))
        .route(codes::PATH, get(codes::ask).post(codes::change))
        .route("/eyes", post(permissions::see_as).get(first))
        .route("/api", get(operations::show))
        .route_layer(from_fn(sign_in_first));
    Router::new()
        .route("/joining", get(join::steps))
        .route("/guide", get(guide::contents))
        .route("/guide/{topic}", get(guide::topic))
        .route("/look", post(look::choose))
        .route("/sign-in", get(sign_in::show).post(sign_in::sign_in))
        .route("/sign-out", post(sign_in::sign_out))
        .merge(of_the_signed_in)
        .with_state(agent)
        .merge(assets::routes())
}
