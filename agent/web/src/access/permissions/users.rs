//! Users: the table, and the form that adds one.

use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::{Group, User, UserDetails};

use super::forms::PageForms;
use super::layout::AccessConfirmation;
use super::return_to::PermissionsPage;
use crate::view::View;
use crate::widgets::input::Input;
use crate::widgets::table::{Column, SortKey};

/// Renders the panel of all users that the caller may see.
pub(super) fn render_users_panel(
    view: &View,
    forms: PageForms<'_>,
    users: &[UserDetails],
    groups: &[Group],
) -> Markup {
    let labels = &view.messages().permissions;
    let may_modify = view.is_allowed(Privilege::AccessModify.on(Resource::Access));
    let mut users = Vec::from_iter(users);
    view.sort_rows(&mut users, |details, column| {
        (column == "user-name").then(|| SortKey::text(&details.user.name))
    });
    let columns = [
        Column::new("user-name", labels.name),
        Column::new("", labels.groups),
        Column::new("", labels.standing),
        Column::new("", labels.second_factor),
        Column::actions(view),
    ];
    html! {
        section.panel #users {
            header { h2 { (labels.users_panel) } }
            @if users.is_empty() { div.body { p.soft { (labels.no_users) } } }
            @else {
                table.cards {
                    thead { tr { (view.render_headings(&columns)) } }
                    tbody {
                        @for details in users {
                            @let user = &details.user;
                            tr data-key=(user.id) {
                                td.lead-c data-th=(labels.name) {
                                    a href=(PermissionsPage::User(user.id.clone()).path()) { b { (user.name) } }
                                }
                                td data-th=(labels.groups) { (details.all_groups().join(", ")) }
                                td data-th=(labels.standing) { (render_account_status(view, details)) }
                                td data-th=(labels.second_factor) { (if user.codes.is_some() { "TOTP" } else { "–" }) }
                                td.do { @if may_modify { (PermissionsPage::User(user.id.clone()).render_row_buttons(view)) } }
                            }
                        }
                    }
                }
            }
            @if may_modify { (render_add_user_form(view, forms, groups)) }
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

fn render_add_user_form(view: &View, forms: PageForms<'_>, groups: &[Group]) -> Markup {
    let labels = &view.messages().permissions;
    let form = forms.form(view, "user");
    let groups = groups.iter().map(|group| (group.id.as_str(), group.name.as_str()));
    let fields = html! {
        (form.render_input(Input::new("name", labels.name, "").placeholder("ada").required()))
        (form.render_password_input("password", labels.password, labels.password_help, "new-password"))
        (form.render_password_input("repeated", view.messages().cluster.repeat_password, "", "new-password"))
        @if groups.len() > 0 { (form.render_checkboxes("groups", labels.groups, groups, |_| false)) }
    };
    form.render_collapsible_form(labels.add_user, &fields, labels.add_it)
}

pub(super) fn build_reset_confirmation(view: &View, user: &User) -> AccessConfirmation {
    let labels = &view.messages().permissions;
    let title = (labels.reset_factor_title)(&user.name);
    AccessConfirmation::new(title, html! { p { (labels.reset_factor_means) } })
}

pub(super) fn build_removal_confirmation(view: &View, user: &User) -> AccessConfirmation {
    let labels = &view.messages().permissions;
    let title = (labels.remove_title)(&user.name);
    AccessConfirmation::new(title, html! { p { (labels.remove_means) } })
}
