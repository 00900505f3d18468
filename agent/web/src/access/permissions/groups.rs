//! Groups: the table, and the page of one group with its members.

use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::{Group, ListGroups, User};
use peerage_api::{ApiError, ErrorCode};

use super::confirm::{AccessConfirmation, render_breadcrumbs};
use super::draft::{FormRenderer, RejectedForm, TextInput, render_unshown_error};
use super::return_to::PermissionsPage;
use super::{choices, grants};
use crate::page::with_error_status;
use crate::view::View;
use crate::widgets::table::{Column, SortKey};

/// Returns whether the user may change groups. This needs the privilege on `/`, because group
/// membership affects grants on every path.
fn can_modify_groups(view: &View) -> bool {
    view.is_allowed(Privilege::AccessModify.on(Resource::Root))
}

/// Renders the panel that lists all groups.
pub(super) fn render_groups_panel(
    view: &View,
    groups: &[Group],
    rejected: Option<&RejectedForm>,
) -> Markup {
    let labels = &view.messages().permissions;
    let draft = FormRenderer::new(view, "group", &PermissionsPage::All, rejected);
    let name = TextInput::with_example("operators").required();
    let fields = html! {
        (draft.render_text_input("name", labels.name, &name))
        (draft.render_text_input("comment", labels.comment, &TextInput::default()))
    };
    let mut groups = Vec::from_iter(groups);
    view.sort_rows(&mut groups, |group, column| {
        (column == "group").then(|| SortKey::text(&group.name))
    });
    html! {
        section.panel #groups {
            header { h2 { (labels.groups) } }
            @if groups.is_empty() { div.body { p.soft { (labels.no_groups) } } }
            @else {
                table.cards {
                    thead { tr { (view.render_headings(&[Column::new("group", labels.name), Column::new("", labels.users_panel), Column::new("", labels.comment), Column::actions(view)])) } }
                    tbody {
                        @for group in groups {
                            tr data-key=(group.id) {
                                td.lead-c data-th=(labels.name) {
                                    a href=(PermissionsPage::Group(group.id.clone()).path()) { b { (group.name) } }
                                }
                                td data-th=(labels.users_panel) { (group.users.join(", ")) }
                                td data-th=(labels.comment) { (group.comment.as_deref().unwrap_or_default()) }
                                td.do { @if can_modify_groups(view) { (PermissionsPage::Group(group.id.clone()).render_row_buttons(view)) } }
                            }
                        }
                    }
                }
            }
            @if can_modify_groups(view) { (draft.render_collapsible_form(labels.add_group, &fields, labels.add_it)) }
        }
    }
}

/// Renders the page of the group with this id or name.
pub(super) async fn render_group_page(
    view: &View,
    id: &str,
    rejected: Option<&RejectedForm>,
) -> Response {
    let groups = view.visible_items(ListGroups {}).await;
    let Some(group) = groups.iter().find(|group| group.id == id || group.name == id) else {
        return view
            .render_error_page(&ApiError::new(ErrorCode::NotFound, "there is no such group"));
    };
    let labels = &view.messages().permissions;
    let current_page = PermissionsPage::Group(group.id.clone());
    let users = view.visible_users().await;
    let mut granted = view.visible_grants().await;
    granted.retain(|grant| grant.to.strip_prefix("group:") == Some(&group.name));
    let draft = FormRenderer::new(view, "set-group", &current_page, rejected);
    let fields = html! {
        (draft.render_text_input("name", labels.name, &TextInput::with_value(&group.name).required()))
        (draft.render_text_input("comment", labels.comment, &TextInput::with_value(group.comment.as_deref().unwrap_or_default())))
    };
    let panels = html! {
        (render_members_panel(view, &current_page, group, &users, rejected))
        (render_nested_groups_panel(view, &current_page, group, &groups, rejected))
        (grants::render_grants_panel(view, &current_page, &granted, rejected).await)
        @if can_modify_groups(view) {
            section.panel { (draft.render_collapsible_form(labels.set_details, &fields, labels.save)) }
        }
        (choices::render_path_suggestions(view).await)
    };
    let content = html! {
        (render_breadcrumbs(view))
        header.head {
            div {
                h1 { (group.name) }
                ul.facts {
                    li { ((labels.users)(group.users.len())) }
                    @if let Some(comment) = &group.comment { li { (comment) } }
                }
            }
            @if can_modify_groups(view) {
                div.acts { (current_page.render_confirmation_link("remove-group", &group.id, labels.remove)) }
            }
        }
        div.stack { (render_unshown_error(view, rejected)) (panels) }
    };
    let error = rejected.map(|rejected| &rejected.error);
    with_error_status(error, view.page_with_sidebar(&group.name, "permissions", None, &content))
}

fn render_members_panel(
    view: &View,
    current_page: &PermissionsPage,
    group: &Group,
    users: &[User],
    rejected: Option<&RejectedForm>,
) -> Markup {
    let labels = &view.messages().permissions;
    let may = can_modify_groups(view);
    let draft = FormRenderer::new(view, "join", current_page, rejected);
    let inside = users.iter().filter(|user| group.users.contains(&user.name));
    let outside = users.iter().filter(|user| !user.groups.contains(&group.name));
    let mut outside = outside.map(|user| (user.id.as_str(), user.name.as_str())).peekable();
    html! {
        section.panel {
            header { h2 { (labels.users_panel) } }
            @if group.users.is_empty() { div.body { p.soft { (labels.nobody_in) } } }
            @else {
                table.cards {
                    tbody {
                        @for user in inside {
                            @let is_direct = user.groups.contains(&group.name);
                            tr data-key=(user.id) {
                                td.lead-c { a href=(PermissionsPage::User(user.id.clone()).path()) { b { (user.name) } } }
                                td { @if !is_direct { span.soft { (labels.through_group) } } }
                                td.num {
                                    @if may && is_direct { (current_page.render_action_button("quit", &user.id, labels.take_out)) }
                                }
                            }
                        }
                    }
                }
            }
            @if may && outside.peek().is_some() {
                (draft.render_collapsible_form(labels.put_user, &draft.render_select("id", labels.user, labels.choose, outside), labels.add_it))
            }
        }
    }
}

/// Renders the nested groups, whose users also belong to this group.
fn render_nested_groups_panel(
    view: &View,
    current_page: &PermissionsPage,
    group: &Group,
    groups: &[Group],
    rejected: Option<&RejectedForm>,
) -> Markup {
    let labels = &view.messages().permissions;
    let may = can_modify_groups(view);
    let draft = FormRenderer::new(view, "nest", current_page, rejected);
    let others = groups.iter().filter(|other| other.id != group.id);
    let (inside, outside): (Vec<&Group>, Vec<&Group>) =
        others.partition(|other| other.groups.contains(&group.name));
    let outside = outside.iter().map(|other| (other.id.as_str(), other.name.as_str()));
    let may_add = may && outside.len() > 0;
    html! {
        @if may_add || !inside.is_empty() {
            section.panel {
                header { h2 { (labels.groups_inside) } }
                @if inside.is_empty() { div.body { p.soft { (labels.no_groups_inside) } } }
                @else {
                    table.cards {
                        tbody {
                            @for other in inside {
                                tr data-key=(other.id) {
                                    td.lead-c { a href=(PermissionsPage::Group(other.id.clone()).path()) { b { (other.name) } } }
                                    td.num { @if may { (current_page.render_action_button("unnest", &other.id, labels.take_out)) } }
                                }
                            }
                        }
                    }
                }
                @if may_add {
                    (draft.render_collapsible_form(labels.put_group, &draft.render_select("id", labels.group, labels.choose, outside), labels.add_it))
                }
            }
        }
    }
}

/// Builds the confirmation for removing a group.
pub(super) fn build_removal_confirmation(view: &View, group: &Group) -> AccessConfirmation {
    let labels = &view.messages().permissions;
    let title = (labels.remove_title)(&group.name);
    let means = html! {
        p { (labels.remove_group_means) }
        @if !group.users.is_empty() { dl.kv { dt { (labels.users_panel) } dd { (group.users.join(", ")) } } }
    };
    AccessConfirmation { explanation: means, button: title.clone(), title, trial: None }
}
