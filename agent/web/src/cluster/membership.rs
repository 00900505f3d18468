//! Forms that change the membership: rename, accept, remove and leave. Each explains its
//! consequences first.

use std::slice::from_ref;

use axum::Router;
use axum::extract::{Form, Path, Query};
use axum::http::header::SET_COOKIE;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use maud::{Markup, html};
use peerage_api::cluster::members::{
    AcceptMember, Member, MemberState, RemoveMember, RenameMember,
};
use peerage_api::cluster::node::{Departure, Leave, RenameDataCenter};
use peerage_api::{ApiError, ErrorCode};
use peerage_server::api::Agent;
use peerage_server::http::session_cookie;
use serde::Deserialize;

use super::node::render_member_header;
use crate::menu::Page;
use crate::page::{
    Width, redirect_home, render_checkbox, render_field, render_validation_error, render_warning,
    try_page, with_error_status,
};
use crate::view::View;
use crate::widgets::input::bad_request;

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route("/nodes/{node}/rename", get(show_rename_member_form).post(rename_member))
        .route("/nodes/{node}/accept", post(accept_member).get(redirect_home))
        .route("/nodes/{node}/confirm", post(confirm_member_removal).get(redirect_home))
        .route("/rename", get(show_rename_cluster_form).post(rename_cluster))
        .route("/remove", get(show_removal_form).post(remove_members))
        .route("/leave", get(show_leave_form).post(leave_cluster))
}

#[derive(Default, Deserialize)]
struct RenameForm {
    name: String,
}

async fn show_rename_member_form(view: View, Path(node): Path<String>) -> Response {
    render_rename_member_page(&view, &node, None, None)
}

async fn rename_member(
    view: View,
    Path(node): Path<String>,
    Form(renaming): Form<RenameForm>,
) -> Response {
    let name = renaming.name.trim().to_owned();
    match view.call(RenameMember { node: node.clone(), name }).await {
        Ok(renamed) => {
            let next = format!("/nodes/{}", renamed.result.name);
            view.continue_after_warnings(&renamed.vm_warnings, &next)
        }
        Err(error) => render_rename_member_page(&view, &node, Some(&renaming.name), Some(&error)),
    }
}

fn render_rename_member_page(
    view: &View,
    node: &str,
    typed: Option<&str>,
    error: Option<&ApiError>,
) -> Response {
    let member = try_page!(view, view.find_member(node));
    let labels = &view.messages().nodes;
    let title = (labels.rename_title)(&member.name);
    let typed = typed.unwrap_or(&member.name);
    let name = html! {
        input #name name="name" value=(typed) required maxlength="63" autocomplete="off" spellcheck="false";
    };
    let content = html! {
        (render_member_header(view, member, &Markup::default()))
        div.stack.page-narrow {
            @if let Some(error) = error { (view.render_error(error)) }
            form.panel method="post" action={ "/nodes/" (member.id) "/rename" } {
                header { h2 { (title) } }
                div.body { (render_field("name", labels.new_name, "", &name)) p.soft { (labels.rename_means) } }
                div.foot {
                    button.btn.primary { (labels.rename_it) }
                    a.btn href={ "/nodes/" (member.id) } { (view.messages().shell.cancel) }
                }
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(&title, "nodes", Some(&member.id), &content))
}

async fn accept_member(view: View, Path(node): Path<String>) -> Response {
    let accepted = try_page!(view, view.call(AcceptMember { node: node.clone() }).await);
    Redirect::to(&format!("/nodes/{}", accepted.name)).into_response()
}

async fn confirm_member_removal(view: View, Path(node): Path<String>) -> Response {
    let request = RemoveMember { node, confirm: true, ..RemoveMember::default() };
    let removed = try_page!(view, view.call(request).await);
    view.continue_after_warnings(&removed.vm_warnings, Page::Cluster.path())
}

async fn show_rename_cluster_form(view: View) -> Response {
    render_rename_cluster_page(&view, None, None)
}

async fn rename_cluster(view: View, Form(renaming): Form<RenameForm>) -> Response {
    match view.call(RenameDataCenter { name: renaming.name.clone() }).await {
        Ok(_) => Redirect::to(Page::Summary.path()).into_response(),
        Err(error) => render_rename_cluster_page(&view, Some(&renaming.name), Some(&error)),
    }
}

fn render_rename_cluster_page(
    view: &View,
    typed: Option<&str>,
    error: Option<&ApiError>,
) -> Response {
    let labels = &view.messages().nodes;
    let datacenter = view.cluster_name();
    let title = (labels.rename_title)(&datacenter);
    let name = html! {
        input #name name="name" value=(typed.unwrap_or(&datacenter)) required maxlength="64" autocomplete="off";
    };
    let content = html! {
        header.head { h1 { (title) } }
        div.stack.page-narrow {
            @if let Some(error) = error { (view.render_error(error)) }
            form.panel method="post" action="/rename" {
                div.body { (render_field("name", labels.new_name, "", &name)) p.soft { (labels.rename_whole_means) } }
                div.foot {
                    button.btn.primary { (labels.rename_it) }
                    a.btn href="/" { (view.messages().shell.cancel) }
                }
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(&title, "nodes", None, &content))
}

/// The fields of the removal form, with one `node` field per member.
type RemovalFields = Vec<(String, String)>;

async fn show_removal_form(view: View, Query(fields): Query<RemovalFields>) -> Response {
    render_removal_page(&view, &selected_nodes(&fields), None).await
}

async fn remove_members(view: View, Form(fields): Form<RemovalFields>) -> Response {
    let nodes = selected_nodes(&fields);
    // The user confirms by typing the name of a single node, or the number of several.
    let typed = fields.iter().find(|(name, _)| name == "typed");
    let expected = match &nodes[..] {
        [node] => view.find_member(node).map(|member| member.name.clone()).unwrap_or_default(),
        nodes => nodes.len().to_string(),
    };
    let is_confirmed = typed.is_some_and(|(_, text)| text.trim().eq_ignore_ascii_case(&expected));
    if !is_confirmed {
        let error = bad_request(view.messages().nodes.mistyped).at("typed");
        return render_removal_page(&view, &nodes, Some(&error)).await;
    }

    let force = fields.iter().any(|(name, _)| name == "force");
    for (index, node) in nodes.iter().enumerate() {
        let request = RemoveMember { node: node.clone(), force, confirm: false };
        if let Err(error) = view.call(request).await {
            // The nodes before this one were removed successfully, so show the form again for the
            // remaining nodes only.
            return render_removal_page(&view, &nodes[index..], Some(&error)).await;
        }
    }
    Redirect::to(Page::Cluster.path()).into_response()
}

/// Renders an error. Form validation errors are localized, API errors are in English.
fn render_error(view: &View, error: &ApiError) -> Markup {
    let labels = &view.messages().nodes;
    match error.code {
        ErrorCode::BadRequest if error.field.as_deref() == Some("typed") => {
            render_validation_error(labels.mistyped)
        }
        // Replace the API's hint, which names the CLI's `--force` flag, with a pointer to this
        // page's checkbox.
        ErrorCode::NeedsForce => html! {
            (view.render_error(&ApiError { hint: None, ..error.clone() }))
            p { (labels.tick_below) }
        },
        _ => view.render_error(error),
    }
}

fn selected_nodes(fields: &RemovalFields) -> Vec<String> {
    let named = fields.iter().filter(|(name, _)| name == "node");
    named.map(|(_, node)| node.clone()).collect()
}

async fn render_removal_page(view: &View, nodes: &[String], error: Option<&ApiError>) -> Response {
    let labels = &view.messages().nodes;
    let members: Result<Vec<&Member>, ApiError> =
        nodes.iter().map(|node| view.find_member(node)).collect();
    let members = try_page!(view, members);
    if members.is_empty() {
        let content = html! {
            div.stack.page-narrow {
                (render_validation_error(labels.nothing_selected))
                a.btn href=(Page::Cluster.path()) { (view.messages().shell.nodes) }
            }
        };
        return view.page_with_sidebar(labels.nothing_selected, "nodes", None, &content);
    }
    let vm_warnings = view.render_departure_warnings(nodes).await;
    let title = match &members[..] {
        [member] => (labels.remove_title_one)(&member.name),
        many => (labels.remove_title)(many.len()),
    };
    let online = members.iter().filter(|member| member.state == MemberState::Alive);
    let online: Vec<&str> = online.map(|member| member.name.as_str()).collect();
    let needs_force = error.is_some_and(|error| error.code == ErrorCode::NeedsForce);
    let prompt = if members.len() == 1 { labels.type_name } else { labels.type_count };
    let typed = html! { input #typed name="typed" required autocomplete="off" spellcheck="false"; };
    let content = html! {
        @if let [member] = &members[..] { (render_member_header(view, member, &Markup::default())) }
        div.stack.page-narrow {
            @if let Some(error) = error { (render_error(view, error)) }
            form.panel method="post" action="/remove" {
                header { h2 { (title) } }
                div.body {
                    ul.count {
                        @for member in &members {
                            li {
                                b { (member.name) } "\u{a0}" (view.render_member_state(&member.state))
                                input type="hidden" name="node" value=(member.id);
                            }
                        }
                    }
                    p { (labels.stays_out) }
                    (vm_warnings)
                    @if online.is_empty() { p.soft { (labels.may_come_back) } }
                    @else {
                        (render_warning(html! { p { ((labels.still_there)(&online.join(", "))) } }))
                    }
                    (render_field("typed", prompt, "", &typed))
                    @if needs_force { (render_checkbox("force", labels.force, labels.force_help, false)) }
                }
                div.foot {
                    button.btn.danger.primary {
                        @match &members[..] { [member] => ((labels.remove)(&member.name)), _ => (title) }
                    }
                    a.btn href=(Page::Cluster.path()) { (view.messages().shell.cancel) }
                }
            }
        }
    };
    let single_node = if let [member] = &members[..] { Some(member.id.as_str()) } else { None };
    with_error_status(error, view.page_with_sidebar(&title, "nodes", single_node, &content))
}

#[derive(Default, Deserialize)]
struct LeaveForm {
    typed: String,
    force: Option<String>,
}

async fn show_leave_form(view: View) -> Response {
    render_leave_page(&view, None).await
}

async fn leave_cluster(view: View, Form(submitted): Form<LeaveForm>) -> Response {
    let (node_name, _) = view.agent.names();
    if !submitted.typed.trim().eq_ignore_ascii_case(&node_name) {
        let error = bad_request(view.messages().nodes.mistyped).at("typed");
        return render_leave_page(&view, Some(&error)).await;
    }
    match view.call(Leave { force: submitted.force.is_some() }).await {
        Ok(departure) => render_leave_result(&view, &departure.result),
        Err(error) => render_leave_page(&view, Some(&error)).await,
    }
}

/// Renders the result of leaving. A user who signed in as a Unix user of this host stays signed in.
fn render_leave_result(view: &View, departure: &Departure) -> Response {
    let labels = &view.messages().nodes;
    let title = (labels.departed)(&view.agent.names().0, &departure.datacenter.name);
    let ticket = view.request_context.ticket.as_ref();
    let new_ticket = ticket.and_then(|ticket| view.agent.sign_in().reissue_after_leaving(ticket));
    // A request over the Unix socket has no client address, and needs no ticket.
    let stays_signed_in = new_ticket.is_some() || view.request_context.from.is_none();
    let content = html! {
        div.stack {
            header.head { h1 { (title) } }
            section.panel {
                div.body {
                    p { (labels.departed_means) }
                    dl.kv { dt { (labels.former_data) } dd { code { (departure.backup) } } }
                    @if !stays_signed_in { p { (labels.signs_out) } }
                }
                div.foot { a.btn.primary href="/" { (labels.go_on) } }
            }
            @if let Some(notice) = &departure.notice { ul.todo.panel { (view.render_notice_items(from_ref(notice))) } }
        }
    };
    let mut response = view.render_page(&title, Width::Narrow, &content);
    if let Some(new_ticket) = new_ticket {
        response.headers_mut().append(SET_COOKIE, session_cookie(&new_ticket));
    }
    response
}

async fn render_leave_page(view: &View, error: Option<&ApiError>) -> Response {
    let labels = &view.messages().nodes;
    let member = try_page!(view, view.find_member(&view.agent.id()));
    let vm_warnings = view.render_departure_warnings(from_ref(&member.id)).await;
    let title = (labels.leave_title)(&view.cluster_name());
    let needs_force = error.is_some_and(|error| error.code == ErrorCode::NeedsForce);
    let typed = html! { input #typed name="typed" required autocomplete="off" spellcheck="false"; };
    let content = html! {
        (render_member_header(view, member, &Markup::default()))
        div.stack.page-narrow {
            @if let Some(error) = error { (render_error(view, error)) }
            form.panel method="post" action="/leave" {
                header { h2 { (title) } }
                div.body {
                    p { (labels.leave_means) }
                    (vm_warnings)
                    (render_field("typed", labels.type_name, "", &typed))
                    @if needs_force { (render_checkbox("force", labels.leave_force, labels.leave_force_help, false)) }
                }
                div.foot {
                    button.btn.danger.primary { ((labels.leave_it)(&member.name)) }
                    a.btn href={ "/nodes/" (member.id) } { (view.messages().shell.cancel) }
                }
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(&title, "nodes", Some(&member.id), &content))
}
