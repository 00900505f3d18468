//! The page of one user: groups, grants, tokens, sessions and the forms that edit the account.

use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::{
    Group, ListGroups, ListSessions, ListTokens, ListUsers, Token, User, UserDetails,
};

use super::forms::{PageForms, RejectedForm};
use super::layout::render_item_page;
use super::return_to::PermissionsPage;
use super::{choices, grants, tokens, users};
use crate::access::sessions;
use crate::view::View;
use crate::widgets::input::Input;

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
        return view.render_not_found("there is no such user");
    };
    let labels = &view.messages().permissions;
    let current_page = PermissionsPage::User(user.id.clone());
    let forms = PageForms { page: &current_page, rejected };
    let groups = view.visible_items(ListGroups {}).await;
    // Include the grants of the user's groups, direct and nested.
    let of_groups = groups.iter().filter(|group| group.users.contains(&user.name));
    let mut grantees: Vec<String> =
        of_groups.map(|group| format!("group:{}", group.name)).collect();
    grantees.push(format!("user:{}", user.name));
    let mut grants = view.visible_grants().await;
    grants.retain(|grant| grantees.contains(&grant.to));
    let mut tokens = view.visible_items(ListTokens {}).await;
    tokens.retain(|token| token.user == user.name);

    let may_modify = view.is_allowed(Privilege::AccessModify.on(Resource::Account(&user.id)));
    let may_manage_keys = view.is_allowed(Privilege::AccessKeys.on(Resource::Account(&user.id)));
    let panels = html! {
        (render_group_memberships(view, forms, details, &groups))
        (grants::render_grants_panel(view, forms, &grants, "").await)
        (tokens::render_tokens_panel(view, forms, &tokens, Some(&user.id)))
        (render_second_factor(view, &current_page, user, may_manage_keys))
        (render_sessions_panel(view, &current_page, user, may_manage_keys).await)
        @if may_manage_keys || may_modify {
            section.panel {
                header { h2 { (labels.account) } }
                div.body { p.soft { (labels.account_help) } }
                @if may_manage_keys && realm.is_none() { (render_password_form(view, forms, user, &tokens)) }
                @if may_modify { (render_details_form(view, forms, user)) }
            }
        }
        (choices::render_path_suggestions(view).await)
    };
    let facts = html! {
        li { (users::render_account_status(view, details)) }
        @if let Some(realm) = realm { li { (view.messages().realms.realm) " " (realm.name) } }
        @if let Some(ends) = &user.expires { li { (labels.expires) " " (view.render_relative_time(ends)) } }
        @if let Some(mail) = &user.mail { li { (mail) } }
        @if let Some(comment) = &user.comment { li { (comment) } }
    };
    let buttons = html! {
        @if user.enabled { (current_page.render_action_button("disable", &user.id, labels.disable)) }
        @else { (current_page.render_action_button("enable", &user.id, labels.enable)) }
        (current_page.render_confirmation_link("remove-user", &user.id, labels.remove))
    };
    render_item_page(view, &user.name, &facts, may_modify.then_some(buttons), &panels, rejected)
}

fn render_group_memberships(
    view: &View,
    forms: PageForms<'_>,
    details: &UserDetails,
    groups: &[Group],
) -> Markup {
    let labels = &view.messages().permissions;
    let may_modify = view.is_allowed(Privilege::AccessModify.on(Resource::Root));
    let user = &details.user;
    let group_names = details.all_groups();
    let joinable = groups.iter().filter(|group| !group_names.contains(&group.name.as_str()));
    let mut joinable = joinable.map(|group| (group.id.as_str(), group.name.as_str())).peekable();
    let form = forms.form(view, "join");
    html! {
        section.panel {
            header { h2 { (labels.groups) } }
            @if group_names.is_empty() { div.body { p.soft { (labels.in_no_group) } } }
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
                                td.num { @if may_modify { (forms.page.render_action_button("quit", id, labels.take_out)) } }
                            }
                        }
                        @for name in details.realm.iter().flat_map(|realm| &realm.groups) {
                            tr { td.lead-c { b { (name) } } td.soft colspan="2" { (view.messages().realms.mapped) } }
                        }
                    }
                }
            }
            @if may_modify && joinable.peek().is_some() {
                (form.render_collapsible_form(labels.put_into, &form.render_select("id", labels.group, labels.choose, joinable), labels.add_it))
            }
        }
    }
}

fn render_second_factor(
    view: &View,
    page: &PermissionsPage,
    user: &User,
    may_reset: bool,
) -> Markup {
    let labels = &view.messages().permissions;
    html! {
        section.panel #second-factor {
            header {
                h2 { (labels.second_factor) }
                // Users need their password and a code to change their own.
                @if is_own_account(view, user) { a href=(PermissionsPage::Own.path()) { (view.messages().shell.account) } }
                @else if may_reset && user.codes.is_some() { (page.render_confirmation_link("reset-totp", &user.id, labels.reset_factor)) }
            }
            div.body {
                @match user.codes {
                    Some(left) => p { ((labels.has_totp)(left)) },
                    None => p.soft { (labels.no_totp) },
                }
            }
        }
    }
}

fn is_own_account(view: &View, user: &User) -> bool {
    let own = view.caller().and_then(|caller| caller.user());
    own.is_some_and(|own| own.id.to_string() == user.id)
}

async fn render_sessions_panel(
    view: &View,
    current_page: &PermissionsPage,
    user: &User,
    may_end: bool,
) -> Markup {
    let labels = &view.messages().permissions;
    let request = ListSessions { user: Some(user.id.clone()) };
    let sessions = view.visible_items(request).await;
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
    forms: PageForms<'_>,
    user: &User,
    tokens: &[Token],
) -> Markup {
    let labels = &view.messages().permissions;
    let form = forms.form(view, "password");
    let revokes_by_default = true;
    let fields = html! {
        @if is_own_account(view, user) && user.password {
            (form.render_password_input("current", labels.current, "", "current-password"))
        }
        (form.render_password_input("password", labels.new_password, labels.password_help, "new-password"))
        (form.render_password_input("repeated", view.messages().cluster.repeat_password, "", "new-password"))
        (tokens::render_revoke_tokens_checkbox(view, tokens, form.is_selected("revoke_tokens", "true", revokes_by_default)))
    };
    form.render_collapsible_form(labels.set_password, &fields, labels.set_it)
}

fn render_details_form(view: &View, forms: PageForms<'_>, user: &User) -> Markup {
    let labels = &view.messages().permissions;
    let form = forms.form(view, "set-user");
    let mail = user.mail.as_deref();
    let fields = html! {
        (form.render_name_and_comment(&user.name, user.comment.as_deref()))
        (form.render_input(Input::new("mail", labels.mail, mail.unwrap_or_default())))
        (form.render_input(Input::new("expires", labels.expires_after, "").help(labels.expires_help)))
    };
    form.render_collapsible_form(labels.set_details, &fields, labels.save)
}
