//! The page of one user: groups, grants, tokens, sessions and the forms that edit the account.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::access::{
    Group, ListGrants, ListGroups, ListSessions, ListTokens, ListUsers, Token, User,
};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{Area, Resource, Verb};

use super::choices;
use super::confirm::breadcrumbs;
use super::draft::{FormRenderer, RejectedForm, TextInput, unshown_error};
use super::return_to::PermissionsPage;
use super::{grants, tokens, users};
use crate::page::with_error_status;
use crate::sessions;
use crate::view::View;

/// Renders the page of the user with this id or name.
pub(super) async fn page(view: &View, id: &str, refused: Option<&RejectedForm>) -> Response {
    let users = view.visible_items(ListUsers {}).await;
    let Some(user) = users.iter().find(|user| user.id == id || user.name == id) else {
        return view.error_page(&ApiError::new(ErrorCode::NotFound, "there is no such user"));
    };
    let (words, place) = (&view.messages().permissions, PermissionsPage::User(user.id.clone()));
    let groups = view.visible_items(ListGroups {}).await;
    // Include the grants of the user's groups, direct and nested.
    let of_groups = groups.iter().filter(|group| group.users.contains(&user.name));
    let mut whom: Vec<String> = of_groups.map(|group| format!("group:{}", group.name)).collect();
    whom.push(format!("user:{}", user.name));
    let mut granted = view.visible_items(ListGrants {}).await;
    granted.retain(|grant| whom.contains(&grant.to));
    let mut tokens = view.visible_items(ListTokens {}).await;
    tokens.retain(|token| token.user == user.name);
    let may_modify = view.denial_reason(Verb::modify(Area::Access).on(Resource::Account(&user.id)));
    let may_keys = view.denial_reason(Verb::KEYS.on(Resource::Account(&user.id)));
    let panels = html! {
        (memberships(view, &place, user, &groups, refused))
        (grants::panel(view, &place, &granted, refused).await)
        (tokens::panel(view, &place, &tokens, Some(&user.id), refused))
        (sessions_panel(view, &place, user, may_keys.is_none()).await)
        @if may_keys.is_none() || may_modify.is_none() {
            section.panel {
                header { h2 { (words.account) } }
                div.body { p.soft { (words.account_help) } }
                @if may_keys.is_none() { (password_form(view, &place, user, &tokens, refused)) }
                @if may_modify.is_none() { (details_form(view, &place, user, refused)) }
            }
        }
        (choices::paths(view).await)
    };
    let content = html! {
        (breadcrumbs(view))
        header.head {
            div {
                h1 { (user.name) }
                ul.facts {
                    li { (users::account_status(view, user)) }
                    @if let Some(ends) = &user.expires { li { (words.expires) " " (view.time(ends)) } }
                    @if let Some(mail) = &user.mail { li { (mail) } }
                    @if let Some(comment) = &user.comment { li { (comment) } }
                }
            }
            @if may_modify.is_none() {
                div.acts {
                    @if user.enabled { (place.action_button("disable", &user.id, words.disable)) }
                    @else { (place.action_button("enable", &user.id, words.enable)) }
                    (place.confirm_link("remove-user", &user.id, words.remove))
                }
            }
        }
        div.stack { (unshown_error(refused)) (panels) }
    };
    let error = refused.map(|refused| &refused.error);
    with_error_status(error, view.page_with_sidebar(&user.name, "rights", None, &content))
}

fn memberships(
    view: &View,
    place: &PermissionsPage,
    user: &User,
    groups: &[Group],
    refused: Option<&RejectedForm>,
) -> Markup {
    let words = &view.messages().permissions;
    let may = view.denial_reason(Verb::modify(Area::Access).on(Resource::Root)).is_none();
    let others = groups.iter().filter(|group| !user.groups.contains(&group.name));
    let mut others = others.map(|group| (group.id.as_str(), group.name.as_str())).peekable();
    let draft = FormRenderer::new("join", place, refused);
    html! {
        section.panel {
            header { h2 { (words.groups) } }
            @if user.groups.is_empty() { div.body { p.soft { (words.in_no_group) } } }
            @else {
                table.cards {
                    tbody {
                        @for name in &user.groups {
                            // The user can still be in a group that was removed on another node.
                            // Such a group has no page, so it gets no link.
                            @let group = groups.iter().find(|group| group.name == *name);
                            @let id = group.map_or(name, |group| &group.id);
                            tr data-key=(id) {
                                td.lead-c {
                                    @if group.is_some() { a href=(PermissionsPage::Group(id.clone()).path()) { b { (name) } } }
                                    @else { b { (name) } }
                                }
                                td { (group.and_then(|group| group.comment.as_deref()).unwrap_or_default()) }
                                td.num { @if may { (place.action_button("quit", id, words.take_out)) } }
                            }
                        }
                    }
                }
            }
            @if may && others.peek().is_some() {
                (draft.collapsible(words.put_into, &draft.select("id", words.group, words.choose, others), words.add_it))
            }
        }
    }
}

async fn sessions_panel(
    view: &View,
    place: &PermissionsPage,
    user: &User,
    may_end: bool,
) -> Markup {
    let words = &view.messages().permissions;
    let asked = ListSessions { user: Some(user.id.clone()) };
    let sessions = view.visible_items(asked).await;
    html! {
        section.panel {
            header {
                h2 { (words.sessions) }
                @if may_end && !sessions.is_empty() { (place.action_button("sign-out", &user.id, words.sign_out)) }
            }
            @if sessions.is_empty() { div.body { p.soft { (words.no_sessions) } } }
            @else {
                (sessions::table(view, &sessions, |session| html! {
                    @if may_end { (place.action_button("end-session", &session.id, words.end_it)) }
                }))
            }
        }
    }
}

fn password_form(
    view: &View,
    place: &PermissionsPage,
    user: &User,
    tokens: &[Token],
    refused: Option<&RejectedForm>,
) -> Markup {
    let (words, draft) =
        (&view.messages().permissions, FormRenderer::new("password", place, refused));
    let own = view.asking.who.as_ref().ok().and_then(|caller| caller.user());
    let is_own = own.is_some_and(|own| own.id.to_string() == user.id);
    let fields = html! {
        @if is_own && user.password {
            (draft.password("current", words.current, "", "current-password"))
        }
        (draft.password("password", words.new_password, words.password_help, "new-password"))
        (tokens::revoke_checkbox(view, tokens, draft.is_selected("revoke_tokens", "true", false)))
    };
    draft.collapsible(words.set_password, &fields, words.set_it)
}

fn details_form(
    view: &View,
    place: &PermissionsPage,
    user: &User,
    refused: Option<&RejectedForm>,
) -> Markup {
    let (words, draft) =
        (&view.messages().permissions, FormRenderer::new("set-user", place, refused));
    let line = |now| TextInput { now, ..TextInput::default() };
    let (comment, mail) = (user.comment.as_deref(), user.mail.as_deref());
    let fields = html! {
        (draft.text_input("name", words.name, &TextInput { is_required: true, ..line(&user.name) }))
        (draft.text_input("comment", words.comment, &line(comment.unwrap_or_default())))
        (draft.text_input("mail", words.mail, &line(mail.unwrap_or_default())))
        (draft.text_input("expires", words.expires_after, &TextInput { help: words.expires_help, ..line("") }))
    };
    draft.collapsible(words.set_details, &fields, words.save)
}
