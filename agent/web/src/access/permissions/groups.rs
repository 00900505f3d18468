//! Groups: the table, and the page of one group with its members.

use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::{Group, ListGroups, User};

use super::forms::{PageForms, RejectedForm};
use super::layout::{AccessConfirmation, render_item_page};
use super::return_to::PermissionsPage;
use super::{choices, grants};
use crate::view::View;
use crate::widgets::input::Input;
use crate::widgets::table::{Column, SortKey};

/// Returns whether the user may change groups. This needs the privilege on `/`, because group
/// membership affects grants on every path.
fn can_modify_groups(view: &View) -> bool {
    view.is_allowed(Privilege::AccessModify.on(Resource::Root))
}

pub(super) fn render_groups_panel(view: &View, forms: PageForms<'_>, groups: &[Group]) -> Markup {
    let labels = &view.messages().permissions;
    let form = forms.form(view, "group");
    let fields = html! {
        (form.render_input(Input::new("name", labels.name, "").placeholder("operators").required()))
        (form.render_input(Input::new("comment", labels.comment, "")))
    };
    let mut groups = Vec::from_iter(groups);
    view.sort_rows(&mut groups, |group, column| {
        (column == "group").then(|| SortKey::text(&group.name))
    });
    let columns = [
        Column::new("group", labels.name),
        Column::new("", labels.users_panel),
        Column::new("", labels.comment),
        Column::actions(view),
    ];
    html! {
        section.panel #groups {
            header { h2 { (labels.groups) } }
            @if groups.is_empty() { div.body { p.soft { (labels.no_groups) } } }
            @else {
                table.cards {
                    thead { tr { (view.render_headings(&columns)) } }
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
            @if can_modify_groups(view) { (form.render_collapsible_form(labels.add_group, &fields, labels.add_it)) }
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
        return view.render_not_found("there is no such group");
    };
    let labels = &view.messages().permissions;
    let current_page = PermissionsPage::Group(group.id.clone());
    let forms = PageForms { page: &current_page, rejected };
    let users = view.visible_users().await;
    let mut grants = view.visible_grants().await;
    grants.retain(|grant| grant.to.strip_prefix("group:") == Some(&group.name));
    let form = forms.form(view, "set-group");
    let fields = form.render_name_and_comment(&group.name, group.comment.as_deref());
    let panels = html! {
        (render_members_panel(view, forms, group, &users))
        (render_nested_groups_panel(view, forms, group, &groups))
        (grants::render_grants_panel(view, forms, &grants, "").await)
        @if can_modify_groups(view) {
            section.panel { (form.render_collapsible_form(labels.set_details, &fields, labels.save)) }
        }
        (choices::render_path_suggestions(view).await)
    };
    let facts = html! {
        li { ((labels.users)(group.users.len())) }
        @if let Some(comment) = &group.comment { li { (comment) } }
    };
    let remove = current_page.render_confirmation_link("remove-group", &group.id, labels.remove);
    let buttons = can_modify_groups(view).then_some(remove);
    render_item_page(view, &group.name, &facts, buttons, &panels, rejected)
}

fn render_members_panel(
    view: &View,
    forms: PageForms<'_>,
    group: &Group,
    users: &[User],
) -> Markup {
    let labels = &view.messages().permissions;
    let may_modify = can_modify_groups(view);
    let form = forms.form(view, "join");
    // `group.users` includes the users of nested groups, and `user.groups` has only direct ones.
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
                                    @if may_modify && is_direct { (forms.page.render_action_button("quit", &user.id, labels.take_out)) }
                                }
                            }
                        }
                    }
                }
            }
            @if may_modify && outside.peek().is_some() {
                (form.render_collapsible_form(labels.put_user, &form.render_select("id", labels.user, labels.choose, outside), labels.add_it))
            }
        }
    }
}

/// Renders the nested groups, whose users also belong to this group.
fn render_nested_groups_panel(
    view: &View,
    forms: PageForms<'_>,
    group: &Group,
    groups: &[Group],
) -> Markup {
    let labels = &view.messages().permissions;
    let may_modify = can_modify_groups(view);
    let form = forms.form(view, "nest");
    let others = groups.iter().filter(|other| other.id != group.id);
    let (inside, outside): (Vec<&Group>, Vec<&Group>) =
        others.partition(|other| other.groups.contains(&group.name));
    let outside = outside.iter().map(|other| (other.id.as_str(), other.name.as_str()));
    let may_add = may_modify && outside.len() > 0;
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
                                    td.num { @if may_modify { (forms.page.render_action_button("unnest", &other.id, labels.take_out)) } }
                                }
                            }
                        }
                    }
                }
                @if may_add {
                    (form.render_collapsible_form(labels.put_group, &form.render_select("id", labels.group, labels.choose, outside), labels.add_it))
                }
            }
        }
    }
}

pub(super) fn build_removal_confirmation(view: &View, group: &Group) -> AccessConfirmation {
    let labels = &view.messages().permissions;
    let title = (labels.remove_title)(&group.name);
    let explanation = html! {
        p { (labels.remove_group_means) }
        @if !group.users.is_empty() { dl.kv { dt { (labels.users_panel) } dd { (group.users.join(", ")) } } }
    };
    AccessConfirmation::new(title, explanation)
}
