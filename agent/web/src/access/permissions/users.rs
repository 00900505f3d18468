//! Users: the table, and the form that adds one.

use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::{Group, User, UserDetails};

use super::confirm::AccessConfirmation;
use super::draft::{FormRenderer, RejectedForm, TextInput};
use super::return_to::PermissionsPage;
use crate::view::View;
use crate::widgets::table::{Column, SortKey};

/// Renders the panel of all users that the caller may see.
pub(super) fn render_users_panel(
    view: &View,
    users: &[UserDetails],
    groups: &[Group],
    rejected: Option<&RejectedForm>,
) -> Markup {
    let labels = &view.messages().permissions;
    let may_add = view.is_allowed(Privilege::AccessModify.on(Resource::Access));
    let mut users = Vec::from_iter(users);
    view.sort_rows(&mut users, |details, column| {
        (column == "user-name").then(|| SortKey::text(&details.user.name))
    });
    html! {
        section.panel #users {
            header { h2 { (labels.users_panel) } }
            @if users.is_empty() { div.body { p.soft { (labels.no_users) } } }
            @else {
                table.cards {
                    thead { tr { (view.render_headings(&[Column::new("user-name", labels.name), Column::new("", labels.groups), Column::new("", labels.standing), Column::actions(view)])) } }
                    tbody {
                        @for details in users {
                            @let user = &details.user;
                            tr data-key=(user.id) {
                                td.lead-c data-th=(labels.name) {
                                    a href=(PermissionsPage::User(user.id.clone()).path()) { b { (user.name) } }
                                }
                                td data-th=(labels.groups) { (details.all_groups().join(", ")) }
                                td data-th=(labels.standing) { (render_account_status(view, details)) }
                                td.do { @if may_add { (PermissionsPage::User(user.id.clone()).render_row_buttons(view)) } }
                            }
                        }
                    }
                }
            }
            @if may_add { (render_add_user_form(view, groups, rejected)) }
        }
    }
}

/// Renders whether a user can sign in.
pub(super) fn render_account_status(
    view: &View,
    UserDetails { user, realm }: &UserDetails,
) -> Markup {
    let labels = &view.messages().permissions;
    html! {
        @if !user.enabled { span.s.refuses { (labels.disabled) } }
        @else if let Some(why) = realm.as_ref().and_then(|realm| realm.state.refusal()) { span.s.refuses { (view.render_phrase(why)) } }
        @else if !user.password && realm.is_none() { span.soft { (labels.no_password) } }
        @else { span.s.pass { (labels.enabled) } }
    }
}

fn render_add_user_form(view: &View, groups: &[Group], rejected: Option<&RejectedForm>) -> Markup {
    let labels = &view.messages().permissions;
    let draft = FormRenderer::new(view, "user", &PermissionsPage::All, rejected);
    let name = TextInput::with_example("ada").required();
    let groups = groups.iter().map(|group| (group.id.as_str(), group.name.as_str()));
    let fields = html! {
        (draft.render_text_input("name", labels.name, &name))
        (draft.render_password_input("password", labels.password, labels.password_help, "new-password"))
        (draft.render_password_input("repeated", view.messages().cluster.repeat_password, "", "new-password"))
        @if groups.len() > 0 { (draft.render_checkboxes("groups", labels.groups, groups, |_| false)) }
    };
    draft.render_collapsible_form(labels.add_user, &fields, labels.add_it)
}

/// Builds the confirmation for removing a user.
pub(super) fn build_removal_confirmation(view: &View, user: &User) -> AccessConfirmation {
    let labels = &view.messages().permissions;
    let title = (labels.remove_title)(&user.name);
    AccessConfirmation {
        explanation: html! { p { (labels.remove_means) } },
        button: title.clone(),
        title,
        trial: None,
    }
}
