//! Users: the table, and the form that adds one.

use maud::{Markup, html};
use peerage_api::access::{Group, User};
use peerage_model::access::{Area, Resource, Verb};

use super::confirm::AccessConfirmation;
use super::draft::{FormRenderer, RejectedForm, TextInput};
use super::return_to::PermissionsPage;
use crate::view::View;

/// Renders the panel of all users that the caller may see.
pub(super) fn panel(
    view: &View,
    users: &[User],
    groups: &[Group],
    refused: Option<&RejectedForm>,
) -> Markup {
    let words = &view.messages().permissions;
    let may_add = view.denial_reason(Verb::modify(Area::Access).on(Resource::Access)).is_none();
    html! {
        section.panel {
            header { h2 { (words.users_panel) } }
            @if users.is_empty() { div.body { p.soft { (words.no_users) } } }
            @else {
                table.cards {
                    thead { tr { th { (words.name) } th { (words.groups) } th { (words.standing) } } }
                    tbody {
                        @for user in users {
                            tr data-key=(user.id) {
                                td.lead-c data-th=(words.name) {
                                    a href=(PermissionsPage::User(user.id.clone()).path()) { b { (user.name) } }
                                }
                                td data-th=(words.groups) { (user.groups.join(", ")) }
                                td data-th=(words.standing) { (account_status(view, user)) }
                            }
                        }
                    }
                }
            }
            @if may_add { (add_form(view, groups, refused)) }
        }
    }
}

/// Renders whether a user can sign in.
pub(super) fn account_status(view: &View, user: &User) -> Markup {
    let words = &view.messages().permissions;
    html! {
        @if !user.enabled { span.s.refuses { (words.disabled) } }
        @else if !user.password { span.soft { (words.no_password) } }
        @else { (words.enabled) }
    }
}

fn add_form(view: &View, groups: &[Group], refused: Option<&RejectedForm>) -> Markup {
    let (words, draft) =
        (&view.messages().permissions, FormRenderer::new("user", &PermissionsPage::All, refused));
    let name = TextInput { example: "ada", is_required: true, ..TextInput::default() };
    let groups = groups.iter().map(|group| (group.id.as_str(), group.name.as_str()));
    let fields = html! {
        (draft.text_input("name", words.name, &name))
        (draft.password("password", words.password, words.password_help, "new-password"))
        @if groups.len() > 0 { (draft.checkboxes("groups", words.groups, groups, |_| false)) }
    };
    draft.collapsible(words.add_user, &fields, words.add_it)
}

/// Builds the confirmation for removing a user.
pub(super) fn confirm_removal(view: &View, user: &User) -> AccessConfirmation {
    let words = &view.messages().permissions;
    let title = (words.remove_title)(&user.name);
    AccessConfirmation {
        explanation: html! { p { (words.remove_means) } },
        button: title.clone(),
        title,
        trial: None,
    }
}
