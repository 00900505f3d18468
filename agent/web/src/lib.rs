//! The server-rendered web UI. It calls the same operations as the API, with the same privileges.
//!
//! A standalone node offers to create or join a cluster. A member shows and manages its cluster.
//! Every page but the console works without JavaScript, using plain form posts. With the script, an
//! open page updates live: it fetches itself again and patches the differences.
//!
//! Each handler takes a [`view::View`], through which it calls operations as the signed-in user, and
//! renders their answers with `maud`. A feature's folder has its routes and pages. `page`, `menu`,
//! `tree` and `widgets` are what they share, and `i18n` has the texts.

mod access;
mod assets;
mod certs;
mod cluster;
mod cluster_backups;
mod command_links;
mod doctor;
mod find;
mod guests;
mod guide;
mod i18n;
mod icons;
mod images;
mod impersonate;
mod menu;
mod message;
mod monitor;
mod operations;
mod page;
mod rollout;
mod settings;
mod state;
mod summary;
mod tasks;
mod tree;
mod view;
mod vm_warnings;
mod widgets;
mod wording;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::Method;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use peerage_access::RequestContext;
use peerage_api::text::url_encoded;
use peerage_server::api::Agent;
use peerage_types::id::NodeId;

use self::access::{account, administrator, identity, oidc, permissions, sign_in, totp};
use self::page::redirect_home;
use self::summary::checklist;

/// Middleware that redirects unauthenticated users to the sign-in page, with a return URL.
async fn require_sign_in(
    State(agent): State<Agent>,
    Extension(context): Extension<RequestContext>,
    request: Request,
    next: Next,
) -> Response {
    if context.who.is_ok() {
        return next.run(request).await;
    }
    let requested_page = match request.uri().path_and_query() {
        Some(url) if request.method() == Method::GET => url.as_str(),
        _ => "/",
    };
    let keep_slashes = true;
    let back = url_encoded(requested_page, keep_slashes);
    let resend_page = access::unsent_form::offer_to_resend(&agent, request).await;
    resend_page.unwrap_or_else(|| Redirect::to(&format!("/sign-in?to={back}")).into_response())
}

/// Middleware that redirects cluster pages to the start page if the node is not in a cluster.
async fn require_cluster(State(agent): State<Agent>, request: Request, next: Next) -> Response {
    let (_, cluster_name) = agent.names();
    match cluster_name {
        Some(_) => next.run(request).await,
        None => Redirect::to("/").into_response(),
    }
}

/// Middleware that redirects a URL with a node's former name to the node.
async fn follow_renames(
    State(agent): State<Agent>,
    Extension(context): Extension<RequestContext>,
    request: Request,
    next: Next,
) -> Response {
    let url = request.uri().path_and_query().map_or("/", |url| url.as_str()).to_owned();
    let name = ["/nodes/", "/guests/"]
        .iter()
        .find_map(|start| url.strip_prefix(start)?.split(['/', '?']).next());
    // Pages link to nodes by ID, which needs no lookup.
    if request.method() == Method::GET
        && let Some(name) = name
        && name.parse::<NodeId>().is_err()
        && let Ok(caller) = &context.who
        && let Some(id) = agent.find_renamed_node(caller, name).await
    {
        // Both prefixes end with `s/`. Without that, a name such as `node` would match the prefix.
        return Redirect::temporary(&url.replacen(&format!("s/{name}"), &format!("s/{id}"), 1))
            .into_response();
    }
    next.run(request).await
}

/// Returns the routes that require cluster membership.
fn cluster_routes(agent: &Agent) -> Router<Agent> {
    Router::new()
        .route(checklist::PATH, post(checklist::dismiss_or_restore).get(redirect_home))
        .route(
            administrator::PATH,
            get(administrator::show_form).post(administrator::add_administrator),
        )
        .route("/nodes/{node}/alerts", post(monitor::resources::acknowledge_alert))
        .route("/nodes/{node}/disks", get(monitor::resources::show_disks))
        .route("/events", get(monitor::events::show_events))
        .route(menu::Page::Doctor.path(), get(doctor::show_findings))
        .route("/find", get(find::show_search_results))
        .merge(cluster::routes())
        .merge(settings::routes())
        .merge(permissions::routes())
        .merge(tasks::routes())
        .merge(monitor::logs::routes())
        .merge(guests::console::routes())
        .merge(rollout::routes())
        .merge(cluster_backups::routes())
        .merge(certs::routes())
        .merge(guests::routes())
        .merge(images::routes())
        .route_layer(from_fn_with_state(agent.clone(), follow_renames))
        .route_layer(from_fn_with_state(agent.clone(), require_cluster))
}

/// Returns the routes of the web UI.
pub fn pages(agent: Agent) -> Router {
    let signed_in_routes = cluster_routes(&agent)
        .route("/", get(summary::show_front_page))
        .route("/create", post(cluster::start::create_cluster).get(redirect_home))
        .route("/join", post(cluster::join::handle_join_form).get(redirect_home))
        .route(identity::PATH, get(identity::show_reset_form).post(identity::reset_identity))
        .route("/account", get(account::show_account).post(account::handle_account_form))
        .route(totp::PATH, get(totp::show_totp_enrollment).post(totp::enable_or_disable_totp))
        .route("/impersonate", post(permissions::set_impersonated_user).get(redirect_home))
        .route("/api", get(operations::show_api_reference))
        .route_layer(from_fn_with_state(agent.clone(), require_sign_in));
    Router::new()
        .route("/joining", get(cluster::join::show_join_progress))
        .route("/guide", get(guide::show_table_of_contents))
        .route("/guide/{topic}", get(guide::show_topic))
        .route("/preferences", post(access::preferences::save_preferences))
        .route("/sign-in", get(sign_in::show_sign_in_form).post(sign_in::sign_in))
        .route("/sign-in/{realm}", get(oidc::begin_flow))
        .route("/sign-in/{realm}/callback", get(oidc::finish_flow))
        .route("/sign-out", post(sign_in::sign_out))
        .merge(signed_in_routes)
        .with_state(agent)
        .merge(assets::routes())
}
