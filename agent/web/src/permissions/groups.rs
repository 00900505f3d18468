//! Groups: the table, and the page of one group with its members.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::access::{Group, ListGrants, ListGroups, ListUsers, User};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{Area, Resource, Verb};

use super::confirm::{AccessConfirmation, breadcrumbs};
use super::draft::{FormRenderer, RejectedForm, TextInput, unshown_error};
use super::return_to::PermissionsPage;
use super::{choices, grants};
use crate::page::with_error_status;
use crate::view::View;

/// Returns whether the user may change groups. This needs the privilege on `/`, because group
/// membership affects grants on every path.
fn may_modify(view: &View) -> bool {
    view.denial_reason(Verb::modify(Area::Access).on(Resource::Root)).is_none()
}

/// Renders the panel that lists all groups.
pub(super) fn panel(view: &View, groups: &[Group], refused: Option<&RejectedForm>) -> Markup {
    let (words, draft) =
        (&view.messages().permissions, FormRenderer::new("group", &PermissionsPage::All, refused));
    let name = TextInput { example: "operators", is_required: true, ..TextInput::default() };
    let fields = html! {
        (draft.text_input("name", words.name, &name))
        (draft.text_input("comment", words.comment, &TextInput::default()))
    };
    html! {
        section.panel {
            header { h2 { (words.groups) } }
            @if groups.is_empty() { div.body { p.soft { (words.no_groups) } } }
            @else {
                table.cards {
                    thead { tr { th { (words.name) } th { (words.users_panel) } th { (words.comment) } } }
                    tbody {
                        @for group in groups {
                            tr data-key=(group.id) {
                                td.lead-c data-th=(words.name) {
                                    a href=(PermissionsPage::Group(group.id.clone()).path()) { b { (group.name) } }
                                }
                                td data-th=(words.users_panel) { (group.users.join(", ")) }
                                td data-th=(words.comment) { (group.comment.as_deref().unwrap_or_default()) }
                            }
                        }
                    }
                }
            }
            @if may_modify(view) { (draft.collapsible(words.add_group, &fields, words.add_it)) }
        }
    }
}

/// Renders the page of the group with this id or name.
pub(super) async fn page(view: &View, id: &str, refused: Option<&RejectedForm>) -> Response {
    let groups = view.visible_items(ListGroups {}).await;
    let Some(group) = groups.iter().find(|group| group.id == id || group.name == id) else {
        return view.error_page(&ApiError::new(ErrorCode::NotFound, "there is no such group"));
    };
    let (words, place) = (&view.messages().permissions, PermissionsPage::Group(group.id.clone()));
    let users = view.visible_items(ListUsers {}).await;
    let mut granted = view.visible_items(ListGrants {}).await;
    granted.retain(|grant| grant.to.strip_prefix("group:") == Some(&group.name));
    let draft = FormRenderer::new("set-group", &place, refused);
    let line = |now| TextInput { now, ..TextInput::default() };
    let fields = html! {
        (draft.text_input("name", words.name, &TextInput { is_required: true, ..line(&group.name) }))
        (draft.text_input("comment", words.comment, &line(group.comment.as_deref().unwrap_or_default())))
    };
    let panels = html! {
        (members(view, &place, group, &users, refused))
        (nested_groups(view, &place, group, &groups, refused))
        (grants::panel(view, &place, &granted, refused).await)
        @if may_modify(view) {
            section.panel { (draft.collapsible(words.set_details, &fields, words.save)) }
        }
        (choices::paths(view).await)
    };
    let content = html! {
        (breadcrumbs(view))
        header.head {
            div {
                h1 { (group.name) }
                ul.facts {
                    li { ((words.users)(group.users.len())) }
                    @if let Some(comment) = &group.comment { li { (comment) } }
                }
            }
            @if may_modify(view) {
                div.acts { (place.confirm_link("remove-group", &group.id, words.remove)) }
            }
        }
        div.stack { (unshown_error(refused)) (panels) }
    };
    let error = refused.map(|refused| &refused.error);
    with_error_status(error, view.page_with_sidebar(&group.name, "rights", None, &content))
}

fn members(
    view: &View,
    place: &PermissionsPage,
    group: &Group,
    users: &[User],
    refused: Option<&RejectedForm>,
) -> Markup {
    let words = &view.messages().permissions;
    let (may, draft) = (may_modify(view), FormRenderer::new("join", place, refused));
    let is_direct = |user: &User| user.groups.contains(&group.name);
    let inside = users.iter().filter(|user| group.users.contains(&user.name));
    let outside = users.iter().filter(|user| !is_direct(user));
    let mut outside = outside.map(|user| (user.id.as_str(), user.name.as_str())).peekable();
    html! {
        section.panel {
            header { h2 { (words.users_panel) } }
            @if group.users.is_empty() { div.body { p.soft { (words.nobody_in) } } }
            @else {
                table.cards {
                    tbody {
                        @for user in inside {
                            tr data-key=(user.id) {
                                td.lead-c { a href=(PermissionsPage::User(user.id.clone()).path()) { b { (user.name) } } }
                                td { @if !is_direct(user) { span.soft { (words.through_group) } } }
                                td.num {
                                    @if may && is_direct(user) { (place.action_button("quit", &user.id, words.take_out)) }
                                }
                            }
                        }
                    }
                }
            }
            @if may && outside.peek().is_some() {
                (draft.collapsible(words.put_user, &draft.select("id", words.user, words.choose, outside), words.add_it))
            }
        }
    }
}

/// Renders the nested groups, whose users also belong to this group.
fn nested_groups(
    view: &View,
    place: &PermissionsPage,
    group: &Group,
    groups: &[Group],
    refused: Option<&RejectedForm>,
) -> Markup {
    let words = &view.messages().permissions;
    let (may, draft) = (may_modify(view), FormRenderer::new("nest", place, refused));
    let others = groups.iter().filter(|other| other.id != group.id);
    let (inside, outside): (Vec<&Group>, Vec<&Group>) =
        others.partition(|other| other.groups.contains(&group.name));
    let outside = outside.iter().map(|other| (other.id.as_str(), other.name.as_str()));
    let may_add = may && outside.len() > 0;
    html! {
        @if may_add || !inside.is_empty() {
            section.panel {
                header { h2 { (words.groups_inside) } }
                @if inside.is_empty() { div.body { p.soft { (words.no_groups_inside) } } }
                @else {
                    table.cards {
                        tbody {
                            @for other in inside {
                                tr data-key=(other.id) {
                                    td.lead-c { a href=(PermissionsPage::Group(other.id.clone()).path()) { b { (other.name) } } }
                                    td.num { @if may { (place.action_button("unnest", &other.id, words.take_out)) } }
                                }
                            }
                        }
                    }
                }
                @if may_add {
                    (draft.collapsible(words.put_group, &draft.select("id", words.group, words.choose, outside), words.add_it))
                }
            }
        }
    }
}

/// Builds the confirmation for removing a group.
pub(super) fn confirm_removal(view: &View, group: &Group) -> AccessConfirmation {
    let words = &view.messages().permissions;
    let title = (words.remove_title)(&group.name);
    let means = html! {
        p { (words.remove_group_means) }
        @if !group.users.is_empty() { dl.kv { dt { (words.users_panel) } dd { (group.users.join(", ")) } } }
    };
    AccessConfirmation { explanation: means, button: title.clone(), title, trial: None }
}
