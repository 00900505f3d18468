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
use peerage_server::http::cookie;
use serde::Deserialize;

use super::crest::named;
use super::datacenter::Tab;
use super::node::plate;
use super::page::{Width, amiss, answering, check, field, notices, wrong};
use super::view::View;

#[derive(Default, Deserialize)]
pub(super) struct Renaming {
    name: String,
}

/// Shows the form that renames a member.
pub(super) async fn ask_name(view: View, Path(node): Path<String>) -> Response {
    naming(&view, &node, None, None)
}

pub(super) async fn rename(
    view: View,
    Path(node): Path<String>,
    Form(renaming): Form<Renaming>,
) -> Response {
    let name = renaming.name.trim().to_owned();
    match view.ask(RenameMember { node: node.clone(), name }).await {
        Ok(renamed) => Redirect::to(&format!("/nodes/{}", renamed.name)).into_response(),
        Err(error) => naming(&view, &node, Some(&renaming.name), Some(&error)),
    }
}

fn naming(view: &View, node: &str, typed: Option<&str>, error: Option<&ApiError>) -> Response {
    let member = match view.member(node) {
        Ok(member) => member,
        Err(error) => return view.failed(&error),
    };
    let words = &view.words().nodes;
    let title = (words.rename_title)(&member.name);
    let typed = typed.unwrap_or(&member.name);
    let name = html! {
        input #name name="name" value=(typed) required maxlength="63" autocomplete="off" spellcheck="false";
    };
    let content = html! {
        (plate(view, member, &Markup::default()))
        div.stack.page-narrow {
            @if let Some(error) = error { (wrong(error)) }
            form.panel method="post" action={ "/nodes/" (member.id) "/rename" } {
                header { h2 { (title) } }
                div.body { (field("name", words.new_name, "", &name)) p.soft { (words.rename_means) } }
                div.foot {
                    button.btn.primary { (words.rename_it) }
                    a.btn href={ "/nodes/" (member.id) } { (view.words().shell.cancel) }
                }
            }
        }
    };
    answering(error, view.framed(&title, "nodes", Some(&member.id), &content))
}

pub(super) async fn accept(view: View, Path(node): Path<String>) -> Response {
    match view.ask(AcceptMember { node: node.clone() }).await {
        Ok(accepted) => Redirect::to(&format!("/nodes/{}", accepted.name)).into_response(),
        Err(error) => view.failed(&error),
    }
}

pub(super) async fn confirm(view: View, Path(node): Path<String>) -> Response {
    match view.ask(RemoveMember { node, confirm: true, ..RemoveMember::default() }).await {
        Ok(_) => Redirect::to(Tab::Nodes.path()).into_response(),
        Err(error) => view.failed(&error),
    }
}

/// Shows the form that renames the cluster.
pub(super) async fn ask_whole_name(view: View) -> Response {
    naming_whole(&view, None, None)
}

pub(super) async fn rename_whole(view: View, Form(renaming): Form<Renaming>) -> Response {
    match view.ask(RenameDataCenter { name: renaming.name.clone() }).await {
        Ok(_) => Redirect::to(Tab::Summary.path()).into_response(),
        Err(error) => naming_whole(&view, Some(&renaming.name), Some(&error)),
    }
}

fn naming_whole(view: &View, typed: Option<&str>, error: Option<&ApiError>) -> Response {
    let (words, datacenter) = (&view.words().nodes, view.datacenter());
    let title = (words.rename_title)(&datacenter);
    let name = html! {
        input #name name="name" value=(typed.unwrap_or(&datacenter)) required maxlength="64" autocomplete="off";
    };
    let content = html! {
        header.head { h1 { (title) } }
        div.stack.page-narrow {
            @if let Some(error) = error { (wrong(error)) }
            form.panel method="post" action="/rename" {
                div.body { (field("name", words.new_name, "", &name)) p.soft { (words.rename_whole_means) } }
                div.foot {
                    button.btn.primary { (words.rename_it) }
                    a.btn href="/" { (view.words().shell.cancel) }
                }
            }
        }
    };
    answering(error, view.framed(&title, "nodes", None, &content))
}

/// The fields of the removal form, with one `node` field per member.
type Fields = Vec<(String, String)>;

/// Shows the form that confirms the removal of members.
pub(super) async fn ask_removal(view: View, Query(fields): Query<Fields>) -> Response {
    removing(&view, &meant(&fields), None)
}

pub(super) async fn remove(view: View, Form(fields): Form<Fields>) -> Response {
    let nodes = meant(&fields);
    let first = nodes.first().and_then(|node| view.member(node).ok());
    let value = |name: &str| fields.iter().find(|field| field.0 == name).map(|field| &*field.1);
    let expected = match &nodes[..] {
        [_] => first.map(|member| member.name.clone()).unwrap_or_default(),
        nodes => nodes.len().to_string(),
    };
    if !value("typed").is_some_and(|typed| typed.trim().eq_ignore_ascii_case(&expected)) {
        let error = ApiError::new(ErrorCode::BadRequest, view.words().nodes.mistyped);
        return removing(&view, &nodes, Some(&error));
    }
    let force = value("force").is_some();
    for (done, node) in nodes.iter().enumerate() {
        if let Err(error) =
            view.ask(RemoveMember { node: node.clone(), force, confirm: false }).await
        {
            // The earlier nodes are already removed, so show the form for the rest.
            return removing(&view, &nodes[done..], Some(&error));
        }
    }
    Redirect::to(Tab::Nodes.path()).into_response()
}

/// Renders an error. Form validation errors are localized, API errors are in English.
fn refused(view: &View, error: &ApiError) -> Markup {
    let words = &view.words().nodes;
    match error.code {
        ErrorCode::BadRequest if error.message == words.mistyped => amiss(words.mistyped),
        // The API's hint names a CLI flag, but this page has a checkbox.
        ErrorCode::NeedsForce => html! {
            (wrong(&ApiError { hint: None, ..error.clone() }))
            p { (words.tick_below) }
        },
        _ => wrong(error),
    }
}

fn meant(fields: &Fields) -> Vec<String> {
    let named = fields.iter().filter(|(name, _)| name == "node");
    named.map(|(_, node)| node.clone()).collect()
}

fn removing(view: &View, nodes: &[String], error: Option<&ApiError>) -> Response {
    let words = &view.words().nodes;
    let members: Result<Vec<&Member>, ApiError> =
        nodes.iter().map(|node| view.member(node)).collect();
    let members = match members {
        Ok(members) if members.is_empty() => {
            let content = html! {
                div.stack.page-narrow {
                    (amiss(words.nothing_selected))
                    a.btn href=(Tab::Nodes.path()) { (view.words().shell.nodes) }
                }
            };
            return view.framed(words.nothing_selected, "nodes", None, &content);
        }
        Ok(members) => members,
        Err(error) => return view.failed(&error),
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
        @if let [member] = &members[..] { (plate(view, member, &Markup::default())) }
        div.stack.page-narrow {
            @if let Some(error) = error { (refused(view, error)) }
            form.panel method="post" action="/remove" {
                header { h2 { (title) } }
                div.body {
                    ul.count {
                        @for member in &members {
                            li {
                                (named(&member.id, &member.name)) "\u{a0}" (view.state(&member.state))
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
                    @if needs_force { (check("force", words.force, words.force_help, false)) }
                }
                div.foot {
                    button.btn.danger.primary {
                        @match &members[..] { [member] => ((words.remove)(&member.name)), _ => (title) }
                    }
                    a.btn href=(Tab::Nodes.path()) { (view.words().shell.cancel) }
                }
            }
        }
    };
    let current = members.first().filter(|_| members.len() == 1).map(|member| member.id.as_str());
    answering(error, view.framed(&title, "nodes", current, &content))
}

#[derive(Default, Deserialize)]
pub(super) struct Leaving {
    typed: String,
    force: Option<String>,
}

/// Shows the form that confirms leaving the cluster.
pub(super) async fn ask_leave(view: View) -> Response {
    leaving(&view, None)
}

pub(super) async fn leave(view: View, Form(asked): Form<Leaving>) -> Response {
    if !asked.typed.trim().eq_ignore_ascii_case(&view.agent.names().0) {
        let error = ApiError::new(ErrorCode::BadRequest, view.words().nodes.mistyped);
        return leaving(&view, Some(&error));
    }
    match view.ask(Leave { force: asked.force.is_some() }).await {
        Ok(departure) => departed(&view, &departure),
        Err(error) => leaving(&view, Some(&error)),
    }
}

/// Renders the result of leaving. A user who signed in as a Unix user of this host stays signed in.
fn departed(view: &View, departure: &Departure) -> Response {
    let words = &view.words().nodes;
    let title = (words.departed)(&view.agent.names().0, &departure.datacenter.name);
    let ticket = view.asking.ticket.as_ref();
    let stays = ticket.and_then(|ticket| view.agent.sign_in().after_leaving(ticket));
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
            @if let Some(notice) = &departure.notice { ul.todo.panel { (notices(from_ref(notice))) } }
        }
    };
    let mut response = view.page(&title, Width::Narrow, &content);
    if let Some(stays) = stays {
        response.headers_mut().append(SET_COOKIE, cookie(&stays));
    }
    response
}

fn leaving(view: &View, error: Option<&ApiError>) -> Response {
    let words = &view.words().nodes;
    let member = match view.member(&view.agent.id()) {
        Ok(member) => member,
        Err(error) => return view.failed(&error),
    };
    let title = (words.leave_title)(&view.datacenter());
    let needs_force = error.is_some_and(|error| error.code == ErrorCode::NeedsForce);
    let typed = html! { input #typed name="typed" required autocomplete="off" spellcheck="false"; };
    let content = html! {
        (plate(view, member, &Markup::default()))
        div.stack.page-narrow {
            @if let Some(error) = error { (refused(view, error)) }
            form.panel method="post" action="/leave" {
                header { h2 { (title) } }
                div.body {
                    p { (words.leave_means) }
                    (field("typed", words.type_name, "", &typed))
                    @if needs_force { (check("force", words.leave_force, words.leave_force_help, false)) }
                }
                div.foot {
                    button.btn.danger.primary { ((words.leave_it)(&member.name)) }
                    a.btn href={ "/nodes/" (member.id) } { (view.words().shell.cancel) }
                }
            }
        }
    };
    answering(error, view.framed(&title, "nodes", Some(&member.id), &content))
}
