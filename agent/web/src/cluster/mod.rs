//! The Cluster page: its identity, Join Information, the nodes and their connectivity.

mod audit;
mod invitations;
pub(crate) mod join;
mod membership;
pub(crate) mod node;
pub(crate) mod nodes;
mod own_addresses;
mod own_links;
mod reachability;
pub(crate) mod start;
mod token_input;

use axum::Router;
use axum::extract::Query;
use axum::response::Response;
use axum::routing::{get, post};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::Operation;
use peerage_api::cluster::invites::ListInvites;
use peerage_api::cluster::members::{ListMembers, MemberState};
use peerage_api::cluster::node::RenameDataCenter;
use peerage_server::api::Agent;

use self::nodes::{NodeListQuery, render_node_list};
use super::menu::{JOIN_INFORMATION, Page};
use super::page::{redirect_home, short_id};
use super::state::member_state_class;
use super::view::View;

/// Maximum number of nodes for which the page asks all nodes for their connectivity.
const MATRIX_NODES_MAX: usize = 8;

/// Returns the routes of the pages that need a cluster.
pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route(Page::Cluster.path(), get(show_cluster))
        .route("/nodes", get(show_cluster))
        .route("/nodes/{node}", get(node::show_node))
        .route("/nodes/{node}/audit", get(audit::show_audit_log).post(audit::revert_node_changes))
        .route("/reachability", get(reachability::show_reachability))
        .route(own_links::PATH, get(own_links::show_links_form).post(own_links::handle_links_form))
        .route(
            JOIN_INFORMATION,
            get(invitations::show_invitations).post(invitations::create_invitation),
        )
        .route("/join-information/revoke", post(invitations::revoke_invitation).get(redirect_home))
        .merge(membership::routes())
}

async fn show_cluster(view: View, Query(query): Query<NodeListQuery>) -> Response {
    if view.members().is_empty()
        && let Err(error) = view.call(ListMembers {}).await
    {
        return view.render_error_page(&error);
    }
    let has_matrix = view.can_open(Page::Reachability)
        && (2..=MATRIX_NODES_MAX).contains(&view.current_members().count());
    let content = html! {
        div.stack {
            (render_information_panel(&view).await)
            (render_node_list(&view, &query))
            @if has_matrix { (reachability::render_first_page(&view).await) }
        }
    };
    let buttons = html! {
        @if view.can_open(Page::Reachability) && !has_matrix { a.btn href=(Page::Reachability.path()) { (Page::Reachability.label(view.language)) } }
    };
    view.render_section_page(Page::Cluster, &Markup::default(), &buttons, &content)
}

async fn render_information_panel(view: &View) -> Markup {
    let labels = &view.messages().cluster;
    let may_invite = view.is_allowed(Privilege::MemberInvite.on(Resource::Root));
    let invites = view.call(ListInvites {}).await.ok();
    let active =
        invites.map(|invites| invites.all().iter().filter(|invite| invite.state == "open").count());
    let (in_sync, total) = view.sync_counts();
    html! {
        section.panel {
            header.ruled { h2 { (labels.information) } }
            div.body.halves {
                dl.kv {
                    dt { (labels.name) }
                    dd {
                        b { (view.cluster_name()) }
                        @if view.is_allowed(RenameDataCenter::PRIVILEGE.on(Resource::Root)) { " " a.aside href="/rename" { (view.messages().nodes.rename) } }
                    }
                    @if let Some(datacenter) = view.status().and_then(|status| status.datacenter.as_ref()) {
                        dt { (labels.id) } dd { code { (short_id(&datacenter.id)) } }
                    }
                    @if let Some(active) = active {
                        dt { (view.messages().shell.invite) } dd { a.aside href=(JOIN_INFORMATION) { ((labels.active)(active)) } }
                    }
                }
                dl.kv {
                    dt { (view.messages().shell.nodes) } dd { (render_state_counts(view)) }
                    @if total > 0 { dt { (labels.settings) } dd { ((labels.in_sync_on)(in_sync, total)) } }
                }
            }
            @if may_invite {
                div.foot {
                    button.btn.primary popovertarget=(invitations::DIALOG) { (view.messages().shell.invite) }
                    @for label in [view.messages().start.create, view.messages().start.join] {
                        button.btn disabled aria-disabled="true" aria-describedby="is-member" { (label) }
                    }
                    span.why #is-member { (labels.is_member) }
                }
                (invitations::render_dialog(view))
            }
        }
    }
}

/// Renders how many nodes are in each state, as links to their list.
pub(super) fn render_state_counts(view: &View) -> Markup {
    html! {
        ul.count {
            @for state in [MemberState::Alive, MemberState::Suspect, MemberState::Down] {
                @let count = view.current_members().filter(|member| member.state == state).count();
                @if count > 0 {
                    li {
                        a href={ (Page::Cluster.path()) "?q=state:" (state.as_str()) } {
                            span.s.(member_state_class(&state)) { (count) " " (view.state_label(&state).to_lowercase()) }
                        }
                    }
                }
            }
        }
    }
}
