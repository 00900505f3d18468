//! Users: the table, and the form that adds one.

use maud::{Markup, html};
use peerage_api::access::{Group, User};
use peerage_model::access::{Area, Resource, Verb};

use super::asking::Doubt;
use super::draft::{Draft, Line, Refused};
use super::place::Place;
use crate::view::View;

/// Renders the panel of all users that the caller may see.
pub(super) fn panel(
    view: &View,
    users: &[User],
    groups: &[Group],
    refused: Option<&Refused>,
) -> Markup {
    let words = &view.words().permissions;
    let may_add = view.why_not(Verb::modify(Area::Access).on(Resource::Access)).is_none();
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
                                    a href=(Place::User(user.id.clone()).path()) { b { (user.name) } }
                                }
                                td data-th=(words.groups) { (user.groups.join(", ")) }
                                td data-th=(words.standing) { (standing(view, user)) }
                            }
                        }
                    }
                }
            }
            @if may_add { (adding(view, groups, refused)) }
        }
    }
}

/// Renders whether a user can sign in.
pub(super) fn standing(view: &View, user: &User) -> Markup {
    let words = &view.words().permissions;
    html! {
        @if !user.enabled { span.s.refuses { (words.disabled) } }
        @else if !user.password { span.soft { (words.no_password) } }
        @else { (words.enabled) }
    }
}

fn adding(view: &View, groups: &[Group], refused: Option<&Refused>) -> Markup {
    let (words, draft) = (&view.words().permissions, Draft::new("user", &Place::All, refused));
    let name = Line { example: "ada", is_required: true, ..Line::default() };
    let groups = groups.iter().map(|group| (group.id.as_str(), group.name.as_str()));
    let fields = html! {
        (draft.line("name", words.name, &name))
        (draft.password("password", words.password, words.password_help, "new-password"))
        @if groups.len() > 0 { (draft.boxes("groups", words.groups, groups, |_| false)) }
    };
    draft.folded(words.add_user, &fields, words.add_it)
}

/// Builds the confirmation for removing a user.
pub(super) fn removing(view: &View, user: &User) -> Doubt {
    let words = &view.words().permissions;
    let title = (words.remove_title)(&user.name);
    Doubt { means: html! { p { (words.remove_means) } }, button: title.clone(), title, trial: None }
}
