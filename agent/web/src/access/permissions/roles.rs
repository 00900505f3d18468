//! Roles (sets of privileges): the table, and the page of one role.

use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::{ListRoles, Role};
use peerage_api::{ApiError, ErrorCode};

use super::confirm::{AccessConfirmation, render_breadcrumbs};
use super::draft::{
    FormRenderer, RejectedForm, TextInput, original_field_name, render_unshown_error,
};
use super::return_to::PermissionsPage;
use crate::page::with_error_status;
use crate::view::View;
use crate::widgets::table::{Column, SortKey};

fn can_modify_roles(view: &View) -> bool {
    view.is_allowed(Privilege::AccessModify.on(Resource::Root))
}

/// Returns the comment of a role. That of a built-in role is translated.
pub(super) fn describe_role(view: &View, role: &Role) -> String {
    let comment = role.comment.as_deref().unwrap_or_default();
    if role.built_in { view.translate(comment) } else { comment.to_owned() }
}

/// Renders the panel that lists all roles.
pub(super) fn render_roles_panel(
    view: &View,
    roles: &[Role],
    rejected: Option<&RejectedForm>,
) -> Markup {
    let labels = &view.messages().permissions;
    let draft = FormRenderer::new(view, "role", &PermissionsPage::All, rejected);
    let mut roles = Vec::from_iter(roles);
    view.sort_rows(&mut roles, |role, column| {
        (column == "role-name").then(|| SortKey::text(&role.name))
    });
    html! {
        section.panel #roles {
            header { h2 { (labels.roles) } }
            table.cards {
                thead { tr { (view.render_headings(&[Column::new("role-name", labels.name), Column::new("", labels.comment), Column::actions(view)])) } }
                tbody {
                    @for role in roles {
                        tr data-key=(role.id) {
                            td.lead-c data-th=(labels.name) {
                                a href=(PermissionsPage::Role(role.id.clone()).path()) { b { (role.name) } }
                                @if !role.built_in { " " span.tag { (labels.own) } }
                            }
                            td data-th=(labels.comment) { (describe_role(view, role)) }
                                td.do { @if can_modify_roles(view) && !role.built_in { (PermissionsPage::Role(role.id.clone()).render_row_buttons(view)) } }
                        }
                    }
                }
            }
            @if can_modify_roles(view) {
                (draft.render_collapsible_form(labels.add_role, &render_role_fields(view, &draft, None), labels.add_it))
            }
        }
    }
}

fn render_role_fields<'a>(view: &View, draft: &FormRenderer<'a>, role: Option<&'a Role>) -> Markup {
    let labels = &view.messages().permissions;
    let privileges = Vec::from_iter(Privilege::all().map(|privilege| privilege.to_string()));
    let privileges = privileges.iter().map(|privilege| (privilege.as_str(), privilege.as_str()));
    let has =
        |privilege: &str| role.is_some_and(|role| role.rights.iter().any(|name| name == privilege));
    let name = role.map(|role| role.name.as_str()).unwrap_or_default();
    let comment = role.and_then(|role| role.comment.as_deref()).unwrap_or_default();
    html! {
        (draft.render_text_input("name", labels.name, &TextInput::with_value(name).required()))
        (draft.render_text_input("comment", labels.comment, &TextInput::with_value(comment)))
        @if let Some(role) = role {
            @let now = role.rights.join(" ");
            input type="hidden" name=(original_field_name("rights")) value=(draft.value_to_show(&original_field_name("rights"), &now));
        }
        (draft.render_checkboxes("rights", labels.rights, privileges, has))
    }
}

/// Renders the page of the role with this id or name.
pub(super) async fn render_role_page(
    view: &View,
    id: &str,
    rejected: Option<&RejectedForm>,
) -> Response {
    let roles = view.visible_items(ListRoles {}).await;
    let Some(role) = roles.iter().find(|role| role.id == id || role.name == id) else {
        return view
            .render_error_page(&ApiError::new(ErrorCode::NotFound, "there is no such role"));
    };
    let labels = &view.messages().permissions;
    let current_page = PermissionsPage::Role(role.id.clone());
    let draft = FormRenderer::new(view, "set-role", &current_page, rejected);
    let may_modify = can_modify_roles(view) && !role.built_in;
    let panels = html! {
        section.panel {
            header { h2 { (labels.rights) } }
            div.body { ul.count { @for name in &role.rights { li { code { (name) } } } } }
            @if may_modify {
                (draft.render_collapsible_form(labels.set_details, &render_role_fields(view, &draft, Some(role)), labels.save))
            }
        }
    };
    let content = html! {
        (render_breadcrumbs(view))
        header.head {
            div {
                h1 { (role.name) }
                ul.facts {
                    li { (if role.built_in { labels.built_in } else { labels.own }) }
                    li { (describe_role(view, role)) }
                }
            }
            @if may_modify { div.acts { (current_page.render_confirmation_link("remove-role", &role.id, labels.remove)) } }
        }
        div.stack { (render_unshown_error(view, rejected)) (panels) }
    };
    let error = rejected.map(|rejected| &rejected.error);
    with_error_status(error, view.page_with_sidebar(&role.name, "permissions", None, &content))
}

/// Builds the confirmation for removing a role.
pub(super) fn build_removal_confirmation(view: &View, role: &Role) -> AccessConfirmation {
    let labels = &view.messages().permissions;
    let title = (labels.remove_title)(&role.name);
    AccessConfirmation {
        explanation: html! { p { (labels.remove_role_means) } },
        button: title.clone(),
        title,
        trial: None,
    }
}
