//! Forms that change the membership: rename, accept, remove and leave. Each explains its
//! consequences first.

use std::slice::from_ref;

use axum::extract::{Form, Path, Query};
use axum::http::header::SET_COOKIE;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::members::{AcceptMember, Member, MemberState, RemoveMember, RenameMember};
use peerage_api::node::{Departure, Leave, RenameDataCenter};
use peerage_api::{ApiError, ErrorCode};
use peerage_server::http::session_cookie;
use serde::Deserialize;

use super::datacenter::Tab;
use super::identicon::node_label;
use super::node::member_header;
use super::page::{
    Width, checkbox, error_notice, field, notice_items, validation_notice, with_error_status,
};
use super::view::View;

#[derive(Default, Deserialize)]
pub(super) struct RenameForm {
    name: String,
}

/// Shows the form that renames a member.
pub(super) async fn show_rename(view: View, Path(node): Path<String>) -> Response {
    rename_page(&view, &node, None, None)
}

pub(super) async fn rename(
    view: View,
    Path(node): Path<String>,
    Form(renaming): Form<RenameForm>,
) -> Response {
    let name = renaming.name.trim().to_owned();
    match view.call(RenameMember { node: node.clone(), name }).await {
        Ok(renamed) => Redirect::to(&format!("/nodes/{}", renamed.name)).into_response(),
        Err(error) => rename_page(&view, &node, Some(&renaming.name), Some(&error)),
    }
}

fn rename_page(view: &View, node: &str, typed: Option<&str>, error: Option<&ApiError>) -> Response {
    let member = match view.member(node) {
        Ok(member) => member,
        Err(error) => return view.error_page(&error),
    };
    let words = &view.messages().nodes;
    let title = (words.rename_title)(&member.name);
    let typed = typed.unwrap_or(&member.name);
    let name = html! {
        input #name name="name" value=(typed) required maxlength="63" autocomplete="off" spellcheck="false";
    };
    let content = html! {
        (member_header(view, member, &Markup::default()))
        div.stack.page-narrow {
            @if let Some(error) = error { (error_notice(error)) }
            form.panel method="post" action={ "/nodes/" (member.id) "/rename" } {
                header { h2 { (title) } }
                div.body { (field("name", words.new_name, "", &name)) p.soft { (words.rename_means) } }
                div.foot {
                    button.btn.primary { (words.rename_it) }
                    a.btn href={ "/nodes/" (member.id) } { (view.messages().shell.cancel) }
                }
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(&title, "nodes", Some(&member.id), &content))
}

pub(super) async fn accept(view: View, Path(node): Path<String>) -> Response {
    match view.call(AcceptMember { node: node.clone() }).await {
        Ok(accepted) => Redirect::to(&format!("/nodes/{}", accepted.name)).into_response(),
        Err(error) => view.error_page(&error),
    }
}

pub(super) async fn confirm(view: View, Path(node): Path<String>) -> Response {
    match view.call(RemoveMember { node, confirm: true, ..RemoveMember::default() }).await {
        Ok(_) => Redirect::to(Tab::Nodes.path()).into_response(),
        Err(error) => view.error_page(&error),
    }
}

/// Shows the form that renames the cluster.
pub(super) async fn show_rename_cluster(view: View) -> Response {
    rename_cluster_page(&view, None, None)
}

pub(super) async fn rename_cluster(view: View, Form(renaming): Form<RenameForm>) -> Response {
    match view.call(RenameDataCenter { name: renaming.name.clone() }).await {
        Ok(_) => Redirect::to(Tab::Summary.path()).into_response(),
        Err(error) => rename_cluster_page(&view, Some(&renaming.name), Some(&error)),
    }
}

fn rename_cluster_page(view: &View, typed: Option<&str>, error: Option<&ApiError>) -> Response {
    let (words, datacenter) = (&view.messages().nodes, view.datacenter());
    let title = (words.rename_title)(&datacenter);
    let name = html! {
        input #name name="name" value=(typed.unwrap_or(&datacenter)) required maxlength="64" autocomplete="off";
    };
    let content = html! {
        header.head { h1 { (title) } }
        div.stack.page-narrow {
            @if let Some(error) = error { (error_notice(error)) }
            form.panel method="post" action="/rename" {
                div.body { (field("name", words.new_name, "", &name)) p.soft { (words.rename_whole_means) } }
                div.foot {
                    button.btn.primary { (words.rename_it) }
                    a.btn href="/" { (view.messages().shell.cancel) }
                }
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(&title, "nodes", None, &content))
}

/// The fields of the removal form, with one `node` field per member.
type RemovalFields = Vec<(String, String)>;

/// Shows the form that confirms the removal of members.
pub(super) async fn show_remove(view: View, Query(fields): Query<RemovalFields>) -> Response {
    remove_page(&view, &selected_nodes(&fields), None)
}

pub(super) async fn remove(view: View, Form(fields): Form<RemovalFields>) -> Response {
    let nodes = selected_nodes(&fields);
    let first = nodes.first().and_then(|node| view.member(node).ok());
    let value = |name: &str| fields.iter().find(|field| field.0 == name).map(|field| &*field.1);
    let expected = match &nodes[..] {
        [_] => first.map(|member| member.name.clone()).unwrap_or_default(),
        nodes => nodes.len().to_string(),
    };
    if !value("typed").is_some_and(|typed| typed.trim().eq_ignore_ascii_case(&expected)) {
        let error = ApiError::new(ErrorCode::BadRequest, view.messages().nodes.mistyped);
        return remove_page(&view, &nodes, Some(&error));
    }
    let force = value("force").is_some();
    for (done, node) in nodes.iter().enumerate() {
        if let Err(error) =
            view.call(RemoveMember { node: node.clone(), force, confirm: false }).await
        {
            // The nodes before this one were removed successfully, so show the form again for the
            // remaining nodes only.
            return remove_page(&view, &nodes[done..], Some(&error));
        }
    }
    Redirect::to(Tab::Nodes.path()).into_response()
}

/// Renders an error. Form validation errors are localized, API errors are in English.
fn render_error(view: &View, error: &ApiError) -> Markup {
    let words = &view.messages().nodes;
    match error.code {
        ErrorCode::BadRequest if error.message == words.mistyped => {
            validation_notice(words.mistyped)
        }
        // Replace the API's hint, which names the CLI's `--force` flag, with a pointer to this
        // page's checkbox.
        ErrorCode::NeedsForce => html! {
            (error_notice(&ApiError { hint: None, ..error.clone() }))
            p { (words.tick_below) }
        },
        _ => error_notice(error),
    }
}

fn selected_nodes(fields: &RemovalFields) -> Vec<String> {
    let named = fields.iter().filter(|(name, _)| name == "node");
    named.map(|(_, node)| node.clone()).collect()
}

fn remove_page(view: &View, nodes: &[String], error: Option<&ApiError>) -> Response {
    let words = &view.messages().nodes;
    let members: Result<Vec<&Member>, ApiError> =
        nodes.iter().map(|node| view.member(node)).collect();
    let members = match members {
        Ok(members) if members.is_empty() => {
            let content = html! {
                div.stack.page-narrow {
                    (validation_notice(words.nothing_selected))
                    a.btn href=(Tab::Nodes.path()) { (view.messages().shell.nodes) }
                }
            };
            return view.page_with_sidebar(words.nothing_selected, "nodes", None, &content);
        }
        Ok(members) => members,
        Err(error) => return view.error_page(&error),
    };
    let title = match &members[..] {
        [member] => (words.remove_title_one)(&member.name),
        many => (words.remove_title)(many.len()),
    };
    let there = members.iter().filter(|member| member.state == MemberState::Alive);
    let there: Vec<&str> = there.map(|member| member.name.as_str()).collect();
    let needs_force = error.is_some_and(|error| error.code == ErrorCode::NeedsForce);
    let ask = if members.len() == 1 { words.type_name } else { words.type_count };
    let typed = html! { input #typed name="typed" required autocomplete="off" spellcheck="false"; };
    let content = html! {
        @if let [member] = &members[..] { (member_header(view, member, &Markup::default())) }
        div.stack.page-narrow {
            @if let Some(error) = error { (render_error(view, error)) }
            form.panel method="post" action="/remove" {
                header { h2 { (title) } }
                div.body {
                    ul.count {
                        @for member in &members {
                            li {
                                (node_label(&member.id, &member.name)) "\u{a0}" (view.state(&member.state))
                                input type="hidden" name="node" value=(member.id);
                            }
                        }
                    }
                    p { (words.stays_out) }
                    @if there.is_empty() { p.soft { (words.may_come_back) } }
                    @else {
                        div.notice.warned {
                            i.g.warn aria-hidden="true" {}
                            div { p { ((words.still_there)(&there.join(", "))) } }
                        }
                    }
                    (field("typed", ask, "", &typed))
                    @if needs_force { (checkbox("force", words.force, words.force_help, false)) }
                }
                div.foot {
                    button.btn.danger.primary {
                        @match &members[..] { [member] => ((words.remove)(&member.name)), _ => (title) }
                    }
                    a.btn href=(Tab::Nodes.path()) { (view.messages().shell.cancel) }
                }
            }
        }
    };
    let current = members.first().filter(|_| members.len() == 1).map(|member| member.id.as_str());
    with_error_status(error, view.page_with_sidebar(&title, "nodes", current, &content))
}

#[derive(Default, Deserialize)]
pub(super) struct LeaveForm {
    typed: String,
    force: Option<String>,
}

/// Shows the form that confirms leaving the cluster.
pub(super) async fn show_leave(view: View) -> Response {
    leave_page(&view, None)
}

pub(super) async fn leave(view: View, Form(asked): Form<LeaveForm>) -> Response {
    if !asked.typed.trim().eq_ignore_ascii_case(&view.agent.names().0) {
        let error = ApiError::new(ErrorCode::BadRequest, view.messages().nodes.mistyped);
        return leave_page(&view, Some(&error));
    }
    match view.call(Leave { force: asked.force.is_some() }).await {
        Ok(departure) => left_page(&view, &departure),
        Err(error) => leave_page(&view, Some(&error)),
    }
}

/// Renders the result of leaving. A user who signed in as a Unix user of this host stays signed in.
fn left_page(view: &View, departure: &Departure) -> Response {
    let words = &view.messages().nodes;
    let title = (words.departed)(&view.agent.names().0, &departure.datacenter.name);
    let ticket = view.asking.ticket.as_ref();
    let stays = ticket.and_then(|ticket| view.agent.sign_in().reissue_after_leaving(ticket));
    let is_known = stays.is_some() || view.asking.from.is_none();
    let content = html! {
        div.stack {
            header.head { h1 { (title) } }
            section.panel {
                div.body {
                    p { (words.departed_means) }
                    dl.kv { dt { (words.former_data) } dd { code { (departure.backup) } } }
                    @if !is_known { p { (words.signs_out) } }
                }
                div.foot { a.btn.primary href="/" { (words.go_on) } }
            }
            @if let Some(notice) = &departure.notice { ul.todo.panel { (notice_items(from_ref(notice))) } }
        }
    };
    let mut response = view.page(&title, Width::Narrow, &content);
    if let Some(stays) = stays {
        response.headers_mut().append(SET_COOKIE, session_cookie(&stays));
    }
    response
}

fn leave_page(view: &View, error: Option<&ApiError>) -> Response {
    let words = &view.messages().nodes;
    let member = match view.member(&view.agent.id()) {
        Ok(member) => member,
        Err(error) => return view.error_page(&error),
    };
    let title = (words.leave_title)(&view.datacenter());
    let needs_force = error.is_some_and(|error| error.code == ErrorCode::NeedsForce);
    let typed = html! { input #typed name="typed" required autocomplete="off" spellcheck="false"; };
    let content = html! {
        (member_header(view, member, &Markup::default()))
        div.stack.page-narrow {
            @if let Some(error) = error { (render_error(view, error)) }
            form.panel method="post" action="/leave" {
                header { h2 { (title) } }
                div.body {
                    p { (words.leave_means) }
                    (field("typed", words.type_name, "", &typed))
                    @if needs_force { (checkbox("force", words.leave_force, words.leave_force_help, false)) }
                }
                div.foot {
                    button.btn.danger.primary { ((words.leave_it)(&member.name)) }
                    a.btn href={ "/nodes/" (member.id) } { (view.messages().shell.cancel) }
                }
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(&title, "nodes", Some(&member.id), &content))
}
