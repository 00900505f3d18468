//! Roles (sets of privileges): the table, and the page of one role.

use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::{ListRoles, Role};

use super::forms::{FormRenderer, PageForms, RejectedForm};
use super::layout::{AccessConfirmation, render_item_page};
use super::return_to::PermissionsPage;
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

pub(super) fn render_roles_panel(view: &View, forms: PageForms<'_>, roles: &[Role]) -> Markup {
    let labels = &view.messages().permissions;
    let form = forms.form(view, "role");
    let mut roles = Vec::from_iter(roles);
    view.sort_rows(&mut roles, |role, column| {
        (column == "role-name").then(|| SortKey::text(&role.name))
    });
    let columns = [
        Column::new("role-name", labels.name),
        Column::new("", labels.comment),
        Column::actions(view),
    ];
    html! {
        section.panel #roles {
            header { h2 { (labels.roles) } }
            table.cards {
                thead { tr { (view.render_headings(&columns)) } }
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
                (form.render_collapsible_form(labels.add_role, &render_role_fields(view, &form, None), labels.add_it))
            }
        }
    }
}

fn render_role_fields(view: &View, form: &FormRenderer<'_>, role: Option<&Role>) -> Markup {
    let labels = &view.messages().permissions;
    let privileges = Vec::from_iter(Privilege::all().map(|privilege| privilege.to_string()));
    let privileges = privileges.iter().map(|privilege| (privilege.as_str(), privilege.as_str()));
    let rights = role.map_or(&[][..], |role| &role.rights);
    let name = role.map_or("", |role| &role.name);
    html! {
        (form.render_name_and_comment(name, role.and_then(|role| role.comment.as_deref())))
        @if role.is_some() { (form.render_original("rights", &rights.join(" "))) }
        (form.render_checkboxes("rights", labels.rights, privileges, |privilege| rights.iter().any(|name| name == privilege)))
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
        return view.render_not_found("there is no such role");
    };
    let labels = &view.messages().permissions;
    let current_page = PermissionsPage::Role(role.id.clone());
    let forms = PageForms { page: &current_page, rejected };
    let form = forms.form(view, "set-role");
    let may_modify = can_modify_roles(view) && !role.built_in;
    let panels = html! {
        section.panel {
            header { h2 { (labels.rights) } }
            div.body { ul.count { @for name in &role.rights { li { code { (name) } } } } }
            @if may_modify {
                (form.render_collapsible_form(labels.set_details, &render_role_fields(view, &form, Some(role)), labels.save))
            }
        }
    };
    let facts = html! {
        li { (if role.built_in { labels.built_in } else { labels.own }) }
        li { (describe_role(view, role)) }
    };
    let remove = current_page.render_confirmation_link("remove-role", &role.id, labels.remove);
    render_item_page(view, &role.name, &facts, may_modify.then_some(remove), &panels, rejected)
}

pub(super) fn build_removal_confirmation(view: &View, role: &Role) -> AccessConfirmation {
    let labels = &view.messages().permissions;
    let title = (labels.remove_title)(&role.name);
    AccessConfirmation::new(title, html! { p { (labels.remove_role_means) } })
}
