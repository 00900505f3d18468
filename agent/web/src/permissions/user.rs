//! The page of one user: groups, grants, tokens, sessions and the forms that edit the account.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::access::{
    Group, ListGrants, ListGroups, ListSessions, ListTokens, ListUsers, Token, User,
};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{Area, Resource, Verb};

use super::asking::crumbs;
use super::choices;
use super::draft::{Draft, Line, Refused, aside};
use super::place::Place;
use super::{grants, tokens, users};
use crate::page::answering;
use crate::sessions;
use crate::view::View;

/// Renders the page of the user with this id or name.
pub(super) async fn page(view: &View, id: &str, refused: Option<&Refused>) -> Response {
    let users = view.listed(ListUsers {}).await;
    let Some(user) = users.iter().find(|user| user.id == id || user.name == id) else {
        return view.failed(&ApiError::new(ErrorCode::NotFound, "there is no such user"));
    };
    let (words, place) = (&view.words().permissions, Place::User(user.id.clone()));
    let groups = view.listed(ListGroups {}).await;
    // Include the grants of the user's groups, direct and nested.
    let of_groups = groups.iter().filter(|group| group.users.contains(&user.name));
    let mut whom: Vec<String> = of_groups.map(|group| format!("group:{}", group.name)).collect();
    whom.push(format!("user:{}", user.name));
    let mut granted = view.listed(ListGrants {}).await;
    granted.retain(|grant| whom.contains(&grant.to));
    let mut tokens = view.listed(ListTokens {}).await;
    tokens.retain(|token| token.user == user.name);
    let may_modify = view.why_not(Verb::modify(Area::Access).on(Resource::Account(&user.id)));
    let may_keys = view.why_not(Verb::KEYS.on(Resource::Account(&user.id)));
    let panels = html! {
        (memberships(view, &place, user, &groups, refused))
        (grants::panel(view, &place, &granted, refused).await)
        (tokens::panel(view, &place, &tokens, Some(&user.id), refused))
        (signed_in(view, &place, user, may_keys.is_none()).await)
        @if may_keys.is_none() || may_modify.is_none() {
            section.panel {
                header { h2 { (words.account) } }
                div.body { p.soft { (words.account_help) } }
                @if may_keys.is_none() { (password(view, &place, user, &tokens, refused)) }
                @if may_modify.is_none() { (details(view, &place, user, refused)) }
            }
        }
        (choices::paths(view).await)
    };
    let content = html! {
        (crumbs(view))
        header.head {
            div {
                h1 { (user.name) }
                ul.facts {
                    li { (users::standing(view, user)) }
                    @if let Some(ends) = &user.expires { li { (words.expires) " " (view.time(ends)) } }
                    @if let Some(mail) = &user.mail { li { (mail) } }
                    @if let Some(comment) = &user.comment { li { (comment) } }
                }
            }
            @if may_modify.is_none() {
                div.acts {
                    @if user.enabled { (place.act("disable", &user.id, words.disable)) }
                    @else { (place.act("enable", &user.id, words.enable)) }
                    (place.ask("remove-user", &user.id, words.remove))
                }
            }
        }
        div.stack { (aside(refused)) (panels) }
    };
    let error = refused.map(|refused| &refused.error);
    answering(error, view.framed(&user.name, "rights", None, &content))
}

fn memberships(
    view: &View,
    place: &Place,
    user: &User,
    groups: &[Group],
    refused: Option<&Refused>,
) -> Markup {
    let words = &view.words().permissions;
    let may = view.why_not(Verb::modify(Area::Access).on(Resource::Root)).is_none();
    let others = groups.iter().filter(|group| !user.groups.contains(&group.name));
    let mut others = others.map(|group| (group.id.as_str(), group.name.as_str())).peekable();
    let draft = Draft::new("join", place, refused);
    html! {
        section.panel {
            header { h2 { (words.groups) } }
            @if user.groups.is_empty() { div.body { p.soft { (words.in_no_group) } } }
            @else {
                table.cards {
                    tbody {
                        @for name in &user.groups {
                            // A group that was removed on another node may still be in effect, but
                            // has no page.
                            @let group = groups.iter().find(|group| group.name == *name);
                            @let id = group.map_or(name, |group| &group.id);
                            tr data-key=(id) {
                                td.lead-c {
                                    @if group.is_some() { a href=(Place::Group(id.clone()).path()) { b { (name) } } }
                                    @else { b { (name) } }
                                }
                                td { (group.and_then(|group| group.comment.as_deref()).unwrap_or_default()) }
                                td.num { @if may { (place.act("quit", id, words.take_out)) } }
                            }
                        }
                    }
                }
            }
            @if may && others.peek().is_some() {
                (draft.folded(words.put_into, &draft.select("id", words.group, words.choose, others), words.add_it))
            }
        }
    }
}

async fn signed_in(view: &View, place: &Place, user: &User, may_end: bool) -> Markup {
    let words = &view.words().permissions;
    let asked = ListSessions { user: Some(user.id.clone()) };
    let sessions = view.listed(asked).await;
    html! {
        section.panel {
            header {
                h2 { (words.sessions) }
                @if may_end && !sessions.is_empty() { (place.act("sign-out", &user.id, words.sign_out)) }
            }
            @if sessions.is_empty() { div.body { p.soft { (words.no_sessions) } } }
            @else {
                (sessions::table(view, &sessions, |session| html! {
                    @if may_end { (place.act("end-session", &session.id, words.end_it)) }
                }))
            }
        }
    }
}

fn password(
    view: &View,
    place: &Place,
    user: &User,
    tokens: &[Token],
    refused: Option<&Refused>,
) -> Markup {
    let (words, draft) = (&view.words().permissions, Draft::new("password", place, refused));
    let own = view.asking.who.as_ref().ok().and_then(|caller| caller.user());
    let is_own = own.is_some_and(|own| own.id.to_string() == user.id);
    let fields = html! {
        @if is_own && user.password {
            (draft.password("current", words.current, "", "current-password"))
        }
        (draft.password("password", words.new_password, words.password_help, "new-password"))
        (tokens::revoke_checkbox(view, tokens, draft.has("revoke_tokens", "true", false)))
    };
    draft.folded(words.set_password, &fields, words.set_it)
}

fn details(view: &View, place: &Place, user: &User, refused: Option<&Refused>) -> Markup {
    let (words, draft) = (&view.words().permissions, Draft::new("set-user", place, refused));
    let line = |now| Line { now, ..Line::default() };
    let (comment, mail) = (user.comment.as_deref(), user.mail.as_deref());
    let fields = html! {
        (draft.line("name", words.name, &Line { is_required: true, ..line(&user.name) }))
        (draft.line("comment", words.comment, &line(comment.unwrap_or_default())))
        (draft.line("mail", words.mail, &line(mail.unwrap_or_default())))
        (draft.line("expires", words.expires_after, &Line { help: words.expires_help, ..line("") }))
    };
    draft.folded(words.set_details, &fields, words.save)
}
