//! The server-rendered web UI. It calls the same operations as the API, with the same privileges.
//!
//! A standalone node offers to create or join a cluster. A member shows and manages its cluster.
//! Every page but the console works without JavaScript, using plain form posts. With the script, an
//! open page updates live: it fetches itself again and patches the differences.

mod access;
mod assets;
mod certs;
mod cluster;
mod cluster_backups;
mod command_links;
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

use self::settings::all_settings::{checks, import, rollback};
use self::summary::checklist;

/// Redirects to the start page. Handles a GET of a POST-only path, which happens when the sign-in
/// page returns the user to such a path.
async fn redirect_home() -> Redirect {
    Redirect::to("/")
}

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
    let here = request.uri().path_and_query().filter(|_| request.method() == Method::GET);
    let back = url_encoded(here.map_or("/", |here| here.as_str()), true);
    let kept = access::unsent_form::offer_to_resend(&agent, request).await;
    kept.unwrap_or_else(|| Redirect::to(&format!("/sign-in?to={back}")).into_response())
}

/// Middleware that redirects cluster pages to the start page if the node is not in a cluster.
async fn require_cluster(State(agent): State<Agent>, request: Request, next: Next) -> Response {
    match agent.names().1 {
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
    let name =
        name.filter(|name| request.method() == Method::GET && name.parse::<NodeId>().is_err());
    if let (Some(name), Ok(caller)) = (name, &context.who)
        && let Some(id) = agent.find_renamed_node(caller, name).await
    {
        return Redirect::temporary(&url.replacen(&format!("s/{name}"), &format!("s/{id}"), 1))
            .into_response();
    }
    next.run(request).await
}

/// Returns the routes that require cluster membership.
fn cluster_routes(agent: &Agent) -> Router<Agent> {
    Router::new()
        .route(menu::Page::Cluster.path(), get(cluster::show_cluster))
        .route("/nodes", get(cluster::show_cluster))
        .route(checklist::PATH, post(checklist::dismiss_or_restore).get(redirect_home))
        .route(
            access::administrator::PATH,
            get(access::administrator::show_form).post(access::administrator::add_administrator),
        )
        .route("/add/{*section}", get(settings::editor::show_new_form))
        .route(
            "/edit/{*section}",
            get(settings::editor::show_new_form).post(settings::editor::review_or_save),
        )
        .route("/nodes/{node}", get(cluster::node::show_node))
        .route(
            "/nodes/{node}/rename",
            get(cluster::membership::show_rename_member_form)
                .post(cluster::membership::rename_member),
        )
        .merge(tasks::routes())
        .merge(monitor::logs::routes())
        .merge(guests::console::routes())
        .merge(rollout::routes())
        .merge(cluster_backups::routes())
        .route("/nodes/{node}/alerts", post(monitor::resources::acknowledge_alert))
        .route("/nodes/{node}/disks", get(monitor::resources::show_disks))
        .route("/nodes/{node}/accept", post(cluster::membership::accept_member).get(redirect_home))
        .route(
            "/nodes/{node}/audit",
            get(cluster::audit::show_audit_log).post(cluster::audit::revert_node_changes),
        )
        .route(
            "/nodes/{node}/confirm",
            post(cluster::membership::confirm_member_removal).get(redirect_home),
        )
        .route(
            cluster::own_links::PATH,
            get(cluster::own_links::show_links_form).post(cluster::own_links::handle_links_form),
        )
        .route(
            "/rename",
            get(cluster::membership::show_rename_cluster_form)
                .post(cluster::membership::rename_cluster),
        )
        .route(
            "/remove",
            get(cluster::membership::show_removal_form).post(cluster::membership::remove_members),
        )
        .route(
            "/leave",
            get(cluster::membership::show_leave_form).post(cluster::membership::leave_cluster),
        )
        .route("/settings", get(settings::show_settings_list))
        .route(
            "/settings/{*path}",
            get(settings::editor::show_document).post(settings::document::preview_or_save_document),
        )
        .route(
            "/remove-document/{*path}",
            get(settings::change::confirm_or_remove_document)
                .post(settings::change::confirm_or_remove_document),
        )
        .route("/revert/{*path}", post(settings::change::handle_revert_form).get(redirect_home))
        .route("/undo/{*path}", post(settings::change::undo_change).get(redirect_home))
        .route("/confirm/{*path}", post(settings::change::confirm_trial).get(redirect_home))
        .route("/approve/{*path}", post(settings::approval::approve_destination).get(redirect_home))
        .route("/history/{*path}", get(settings::history::show_history))
        .route(
            "/apply-status/{*path}",
            get(settings::apply_status::show_apply_status)
                .post(settings::apply_status::send_test_message),
        )
        .route("/reveal/{*path}", post(settings::reveal::reveal_secrets).get(redirect_home))
        .route(import::PATH, get(import::show_import_form).post(import::preview_or_import))
        .route(
            rollback::PATH,
            get(rollback::show_rollback_form).post(rollback::preview_or_roll_back),
        )
        .route(checks::PATH, get(checks::show_checks).post(checks::verify_signatures))
        .route(
            "/conflicts",
            get(settings::conflicts::show_conflicts).post(settings::conflicts::resolve_conflict),
        )
        .route("/reachability", get(cluster::reachability::show_reachability))
        .route("/permissions", get(access::permissions::show_permissions_overview))
        .route(
            "/permissions/{what}",
            post(access::permissions::handle_permissions_form).get(redirect_home),
        )
        .route("/permissions/{what}/{id}", get(access::permissions::show_confirmation))
        .route(
            "/guests/{node}/{engine}/{key}/permissions",
            get(access::permissions::show_guest_permissions),
        )
        .route("/users/{id}", get(access::permissions::show_user))
        .route("/groups/{id}", get(access::permissions::show_group))
        .route("/roles/{id}", get(access::permissions::show_role))
        .route("/events", get(monitor::events::show_events))
        .route("/find", get(find::show_search_results))
        .route(
            menu::JOIN_INFORMATION,
            get(cluster::invitations::show_invitations)
                .post(cluster::invitations::create_invitation),
        )
        .route(
            "/join-information/revoke",
            post(cluster::invitations::revoke_invitation).get(redirect_home),
        )
        .merge(access::permissions::realm_routes())
        .merge(access::permissions::pool_routes())
        .merge(certs::routes())
        .merge(guests::routes())
        .merge(images::routes())
        .merge(settings::lists::routes())
        .route_layer(from_fn_with_state(agent.clone(), follow_renames))
        .route_layer(from_fn_with_state(agent.clone(), require_cluster))
}

/// Returns the routes of the web UI.
pub fn pages(agent: Agent) -> Router {
    let of_the_signed_in = cluster_routes(&agent)
        .route("/", get(summary::show_front_page))
        .route("/create", post(cluster::start::create_cluster).get(redirect_home))
        .route("/join", post(cluster::join::handle_join_form).get(redirect_home))
        .route(
            access::identity::PATH,
            get(access::identity::show_reset_form).post(access::identity::reset_identity),
        )
        .route(
            "/account",
            get(access::account::show_account).post(access::account::handle_account_form),
        )
        .route(
            access::totp::PATH,
            get(access::totp::show_totp_enrollment).post(access::totp::enable_or_disable_totp),
        )
        .route("/impersonate", post(access::permissions::set_impersonated_user).get(redirect_home))
        .route("/api", get(operations::show_api_reference))
        .route_layer(from_fn_with_state(agent.clone(), require_sign_in));
    Router::new()
        .route("/joining", get(cluster::join::show_join_progress))
        .route("/guide", get(guide::show_table_of_contents))
        .route("/guide/{topic}", get(guide::show_topic))
        .route("/preferences", post(access::preferences::save_preferences))
        .route("/sign-in", get(access::sign_in::show_sign_in_form).post(access::sign_in::sign_in))
        .route("/sign-in/{realm}", get(access::oidc::begin_flow))
        .route("/sign-in/{realm}/callback", get(access::oidc::finish_flow))
        .route("/sign-out", post(access::sign_in::sign_out))
        .merge(of_the_signed_in)
        .with_state(agent)
        .merge(assets::routes())
}
