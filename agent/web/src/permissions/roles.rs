//! Roles (sets of privileges): the table, and the page of one role.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::access::{ListRoles, Role};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{Area, Resource, Verb};

use super::confirm::{AccessConfirmation, breadcrumbs};
use super::draft::{FormRenderer, RejectedForm, TextInput, original_field_name, unshown_error};
use super::return_to::PermissionsPage;
use crate::page::with_error_status;
use crate::view::View;

fn may_modify(view: &View) -> bool {
    view.denial_reason(Verb::modify(Area::Access).on(Resource::Root)).is_none()
}

/// Renders the description of a role. Descriptions of built-in roles are marked as English because
/// they are not translated.
fn comment(role: &Role) -> Markup {
    html! {
        @if let Some(comment) = &role.comment {
            span lang=[role.built_in.then_some("en")] { (comment) }
        }
    }
}

/// Renders the panel that lists all roles.
pub(super) fn panel(view: &View, roles: &[Role], refused: Option<&RejectedForm>) -> Markup {
    let (words, draft) =
        (&view.messages().permissions, FormRenderer::new("role", &PermissionsPage::All, refused));
    html! {
        section.panel {
            header { h2 { (words.roles) } }
            table.cards {
                thead { tr { th { (words.name) } th { (words.comment) } } }
                tbody {
                    @for role in roles {
                        tr data-key=(role.id) {
                            td.lead-c data-th=(words.name) {
                                a href=(PermissionsPage::Role(role.id.clone()).path()) { b { (role.name) } }
                                @if !role.built_in { " " span.tag { (words.own) } }
                            }
                            td data-th=(words.comment) { (comment(role)) }
                        }
                    }
                }
            }
            @if may_modify(view) {
                (draft.collapsible(words.add_role, &fields(view, &draft, None), words.add_it))
            }
        }
    }
}

fn fields<'a>(view: &View, draft: &FormRenderer<'a>, role: Option<&'a Role>) -> Markup {
    let words = &view.messages().permissions;
    let verbs = Verb::ALL.map(|verb| verb.to_string());
    let verbs = verbs.iter().map(|verb| (verb.as_str(), verb.as_str()));
    let has = |verb: &str| role.is_some_and(|role| role.rights.iter().any(|right| right == verb));
    let name = role.map(|role| role.name.as_str()).unwrap_or_default();
    let comment = role.and_then(|role| role.comment.as_deref()).unwrap_or_default();
    let line = |now| TextInput { now, ..TextInput::default() };
    html! {
        (draft.text_input("name", words.name, &TextInput { is_required: true, ..line(name) }))
        (draft.text_input("comment", words.comment, &line(comment)))
        @if let Some(role) = role {
            @let now = role.rights.join(" ");
            input type="hidden" name=(original_field_name("rights")) value=(draft.text(&original_field_name("rights"), &now));
        }
        (draft.checkboxes("rights", words.rights, verbs, has))
    }
}

/// Renders the page of the role with this id or name.
pub(super) async fn page(view: &View, id: &str, refused: Option<&RejectedForm>) -> Response {
    let roles = view.visible_items(ListRoles {}).await;
    let Some(role) = roles.iter().find(|role| role.id == id || role.name == id) else {
        return view.error_page(&ApiError::new(ErrorCode::NotFound, "there is no such role"));
    };
    let (words, place) = (&view.messages().permissions, PermissionsPage::Role(role.id.clone()));
    let draft = FormRenderer::new("set-role", &place, refused);
    let may_modify = may_modify(view) && !role.built_in;
    let panels = html! {
        section.panel {
            header { h2 { (words.rights) } }
            div.body { ul.count { @for right in &role.rights { li { code { (right) } } } } }
            @if may_modify {
                (draft.collapsible(words.set_details, &fields(view, &draft, Some(role)), words.save))
            }
        }
    };
    let content = html! {
        (breadcrumbs(view))
        header.head {
            div {
                h1 { (role.name) }
                ul.facts {
                    li { (if role.built_in { words.built_in } else { words.own }) }
                    li { (comment(role)) }
                }
            }
            @if may_modify { div.acts { (place.confirm_link("remove-role", &role.id, words.remove)) } }
        }
        div.stack { (unshown_error(refused)) (panels) }
    };
    let error = refused.map(|refused| &refused.error);
    with_error_status(error, view.page_with_sidebar(&role.name, "rights", None, &content))
}

/// Builds the confirmation for removing a role.
pub(super) fn confirm_removal(view: &View, role: &Role) -> AccessConfirmation {
    let words = &view.messages().permissions;
    let title = (words.remove_title)(&role.name);
    AccessConfirmation {
        explanation: html! { p { (words.remove_role_means) } },
        button: title.clone(),
        title,
        trial: None,
    }
}
