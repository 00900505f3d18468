//! The page of one user: groups, grants, tokens, sessions and the forms that edit the account.

use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::{
    Group, ListGroups, ListSessions, ListTokens, ListUsers, Token, User, UserDetails,
};
use peerage_api::{ApiError, ErrorCode};

use super::confirm::render_breadcrumbs;
use super::draft::{FormRenderer, RejectedForm, TextInput, render_unshown_error};
use super::return_to::PermissionsPage;
use super::{choices, grants, tokens, users};
use crate::access::sessions;
use crate::page::with_error_status;
use crate::view::View;

/// Renders the page of the user with this id or name.
pub(super) async fn render_user_page(
    view: &View,
    id: &str,
    rejected: Option<&RejectedForm>,
) -> Response {
    let users = view.visible_items(ListUsers {}).await;
    let Some(details @ UserDetails { user, realm }) =
        users.iter().find(|details| details.user.id == id || details.user.name == id)
    else {
        return view
            .render_error_page(&ApiError::new(ErrorCode::NotFound, "there is no such user"));
    };
    let labels = &view.messages().permissions;
    let current_page = PermissionsPage::User(user.id.clone());
    let groups = view.visible_items(ListGroups {}).await;
    // Include the grants of the user's groups, direct and nested.
    let of_groups = groups.iter().filter(|group| group.users.contains(&user.name));
    let mut whom: Vec<String> = of_groups.map(|group| format!("group:{}", group.name)).collect();
    whom.push(format!("user:{}", user.name));
    let mut granted = view.visible_grants().await;
    granted.retain(|grant| whom.contains(&grant.to));
    let mut tokens = view.visible_items(ListTokens {}).await;
    tokens.retain(|token| token.user == user.name);
    let may_modify = view.denial_reason(Privilege::AccessModify.on(Resource::Account(&user.id)));
    let may_keys = view.denial_reason(Privilege::AccessKeys.on(Resource::Account(&user.id)));
    let panels = html! {
        (render_group_memberships(view, &current_page, details, &groups, rejected))
        (grants::render_grants_panel(view, &current_page, &granted, rejected).await)
        (tokens::render_tokens_panel(view, &current_page, &tokens, Some(&user.id), rejected))
        (render_sessions_panel(view, &current_page, user, may_keys.is_none()).await)
        @if may_keys.is_none() || may_modify.is_none() {
            section.panel {
                header { h2 { (labels.account) } }
                div.body { p.soft { (labels.account_help) } }
                @if may_keys.is_none() && realm.is_none() { (render_password_form(view, &current_page, user, &tokens, rejected)) }
                @if may_modify.is_none() { (render_details_form(view, &current_page, user, rejected)) }
            }
        }
        (choices::render_path_suggestions(view).await)
    };
    let content = html! {
        (render_breadcrumbs(view))
        header.head {
            div {
                h1 { (user.name) }
                ul.facts {
                    li { (users::render_account_status(view, details)) }
                    @if let Some(realm) = realm { li { (view.messages().realms.realm) " " (realm.name) } }
                    @if let Some(ends) = &user.expires { li { (labels.expires) " " (view.render_relative_time(ends)) } }
                    @if let Some(mail) = &user.mail { li { (mail) } }
                    @if let Some(comment) = &user.comment { li { (comment) } }
                }
            }
            @if may_modify.is_none() {
                div.acts {
                    @if user.enabled { (current_page.render_action_button("disable", &user.id, labels.disable)) }
                    @else { (current_page.render_action_button("enable", &user.id, labels.enable)) }
                    (current_page.render_confirmation_link("remove-user", &user.id, labels.remove))
                }
            }
        }
        div.stack { (render_unshown_error(view, rejected)) (panels) }
    };
    let error = rejected.map(|rejected| &rejected.error);
    with_error_status(error, view.page_with_sidebar(&user.name, "permissions", None, &content))
}

fn render_group_memberships(
    view: &View,
    current_page: &PermissionsPage,
    details: &UserDetails,
    groups: &[Group],
    rejected: Option<&RejectedForm>,
) -> Markup {
    let labels = &view.messages().permissions;
    let may = view.is_allowed(Privilege::AccessModify.on(Resource::Root));
    let user = &details.user;
    let names = details.all_groups();
    let others = groups.iter().filter(|group| !names.contains(&group.name.as_str()));
    let mut others = others.map(|group| (group.id.as_str(), group.name.as_str())).peekable();
    let draft = FormRenderer::new(view, "join", current_page, rejected);
    html! {
        section.panel {
            header { h2 { (labels.groups) } }
            @if names.is_empty() { div.body { p.soft { (labels.in_no_group) } } }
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
                                td.num { @if may { (current_page.render_action_button("quit", id, labels.take_out)) } }
                            }
                        }
                        @for name in details.realm.iter().flat_map(|realm| &realm.groups) {
                            tr { td.lead-c { b { (name) } } td.soft colspan="2" { (view.messages().realms.mapped) } }
                        }
                    }
                }
            }
            @if may && others.peek().is_some() {
                (draft.render_collapsible_form(labels.put_into, &draft.render_select("id", labels.group, labels.choose, others), labels.add_it))
            }
        }
    }
}

async fn render_sessions_panel(
    view: &View,
    current_page: &PermissionsPage,
    user: &User,
    may_end: bool,
) -> Markup {
    let labels = &view.messages().permissions;
    let asked = ListSessions { user: Some(user.id.clone()) };
    let sessions = view.visible_items(asked).await;
    html! {
        section.panel {
            header {
                h2 { (labels.sessions) }
                @if may_end && !sessions.is_empty() { (current_page.render_action_button("sign-out", &user.id, labels.sign_out)) }
            }
            @if sessions.is_empty() { div.body { p.soft { (labels.no_sessions) } } }
            @else {
                (sessions::render_sessions_table(view, &sessions, |session| html! {
                    @if may_end { (current_page.render_action_button("end-session", &session.id, labels.end_it)) }
                }))
            }
        }
    }
}

fn render_password_form(
    view: &View,
    current_page: &PermissionsPage,
    user: &User,
    tokens: &[Token],
    rejected: Option<&RejectedForm>,
) -> Markup {
    let labels = &view.messages().permissions;
    let draft = FormRenderer::new(view, "password", current_page, rejected);
    let own = view.request_context.who.as_ref().ok().and_then(|caller| caller.user());
    let is_own = own.is_some_and(|own| own.id.to_string() == user.id);
    let fields = html! {
        @if is_own && user.password {
            (draft.render_password_input("current", labels.current, "", "current-password"))
        }
        (draft.render_password_input("password", labels.new_password, labels.password_help, "new-password"))
        (draft.render_password_input("repeated", view.messages().cluster.repeat_password, "", "new-password"))
        (tokens::render_revoke_tokens_checkbox(view, tokens, draft.is_selected("revoke_tokens", "true", true)))
    };
    draft.render_collapsible_form(labels.set_password, &fields, labels.set_it)
}

fn render_details_form(
    view: &View,
    current_page: &PermissionsPage,
    user: &User,
    rejected: Option<&RejectedForm>,
) -> Markup {
    let labels = &view.messages().permissions;
    let draft = FormRenderer::new(view, "set-user", current_page, rejected);
    let comment = user.comment.as_deref();
    let mail = user.mail.as_deref();
    let fields = html! {
        (draft.render_text_input("name", labels.name, &TextInput::with_value(&user.name).required()))
        (draft.render_text_input("comment", labels.comment, &TextInput::with_value(comment.unwrap_or_default())))
        (draft.render_text_input("mail", labels.mail, &TextInput::with_value(mail.unwrap_or_default())))
        (draft.render_text_input("expires", labels.expires_after, &TextInput::default().help(labels.expires_help)))
    };
    draft.render_collapsible_form(labels.set_details, &fields, labels.save)
}
