//! The Permissions pages: an overview of all grants, users, groups, roles and tokens, and one page
//! per user, group and role.
//!
//! Forms post to `/permissions/WHAT` and redirect back to their page. Irreversible actions are
//! confirmed first, at the same path with the ID appended.

mod actions;
mod can_i;
mod choices;
mod confirm;
mod draft;
mod grants;
mod groups;
mod return_to;
mod roles;
mod tokens;
mod user;
mod users;

use axum::extract::{Form, Path, Query};
use axum::http::header::SET_COOKIE;
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use peerage_api::access::{ListGrants, ListGroups, ListRoles, ListTokens, ListUsers};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{Area, Resource, Verb};
use serde::Deserialize;

use self::can_i::PermissionCheckQuery;
use self::confirm::AccessConfirmation;
use self::draft::{RejectedForm, SubmittedFields};
use self::return_to::PermissionsPage;
pub(super) use self::tokens::{own_panel as own_tokens, revoke_checkbox};
use super::datacenter::Tab;
use super::impersonate;
use super::page::with_error_status;
use super::view::View;

pub(super) async fn show(view: View, Query(question): Query<PermissionCheckQuery>) -> Response {
    page(&view, &question, None).await
}

pub(super) async fn user(view: View, Path(id): Path<String>) -> Response {
    show_one(&view, &PermissionsPage::User(id)).await
}

pub(super) async fn group(view: View, Path(id): Path<String>) -> Response {
    show_one(&view, &PermissionsPage::Group(id)).await
}

pub(super) async fn role(view: View, Path(id): Path<String>) -> Response {
    show_one(&view, &PermissionsPage::Role(id)).await
}

async fn show_one(view: &View, place: &PermissionsPage) -> Response {
    page_at(view, place, None).await
}

/// Handles a form submitted from one of the Permissions pages. The last segment of the URL path
/// names the action.
pub(super) async fn change(
    view: View,
    Path(what): Path<String>,
    Form(filled): Form<SubmittedFields>,
) -> Response {
    let place = filled.return_page();
    let done = match what.as_str() {
        "token" => match tokens::create(&view, &filled).await {
            Ok(token) => return tokens::created_page(&view, &place, &token),
            Err(error) => Err(error),
        },
        what => actions::run_action(&view, what, &place, &filled).await,
    };
    match done {
        // Return to the overview after a removal, because the page of the removed item no longer
        // exists.
        Ok(()) if what.starts_with("remove-") => {
            Redirect::to(Tab::Permissions.path()).into_response()
        }
        Ok(()) => Redirect::to(&place.path()).into_response(),
        Err(error) if actions::NEEDS_CONFIRMATION.contains(&what.as_str()) => {
            confirmation_page(&view, &what, filled.text("id"), &place, Some(&error)).await
        }
        Err(error) => page_at(&view, &place, Some(&RejectedForm::new(what, filled, error))).await,
    }
}

/// The query parameter that names the page to return to.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ReturnToQuery {
    from: String,
}

/// Shows the confirmation page for an irreversible action.
pub(super) async fn show_confirmation(
    view: View,
    Path((what, id)): Path<(String, String)>,
    Query(back): Query<ReturnToQuery>,
) -> Response {
    confirmation_page(&view, &what, &id, &PermissionsPage::parse(&back.from), None).await
}

async fn confirmation_page(
    view: &View,
    what: &str,
    id: &str,
    place: &PermissionsPage,
    error: Option<&ApiError>,
) -> Response {
    match build_confirmation(view, what, id).await {
        Some(confirmation) => confirm::page(view, (what, id), place, &confirmation, error),
        // The item was not found, for example because another user has already removed it.
        None => {
            let gone = ApiError::new(ErrorCode::NotFound, "there is no such thing any more");
            view.error_page(error.unwrap_or(&gone))
        }
    }
}

/// Builds the confirmation for an action. Returns `None` if the item does not exist or the user may
/// not see it.
async fn build_confirmation(view: &View, what: &str, id: &str) -> Option<AccessConfirmation> {
    Some(match what {
        "end" => {
            let grants = view.visible_items(ListGrants {}).await;
            grants::confirm_removal(view, grants.iter().find(|grant| grant.id == id)?)
        }
        "revoke" => {
            let tokens = view.visible_items(ListTokens {}).await;
            tokens::confirm_revocation(view, tokens.iter().find(|token| token.id == id)?)
        }
        "remove-user" => {
            let users = view.visible_items(ListUsers {}).await;
            users::confirm_removal(view, users.iter().find(|user| user.id == id)?)
        }
        "remove-group" => {
            let groups = view.visible_items(ListGroups {}).await;
            groups::confirm_removal(view, groups.iter().find(|group| group.id == id)?)
        }
        "remove-role" => {
            let roles = view.visible_items(ListRoles {}).await;
            roles::confirm_removal(view, roles.iter().find(|role| role.id == id && !role.built_in)?)
        }
        _ => return None,
    })
}

/// The form that selects the user to impersonate.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ImpersonateForm {
    user: String,
}

/// Starts or ends impersonating another user.
pub(super) async fn impersonate(view: View, Form(eyes): Form<ImpersonateForm>) -> Response {
    let policy = view.agent.sign_in().rights().policy();
    let caller = view.impersonator.as_ref().or(view.asking.who.as_ref().ok());
    let id = caller.and_then(|caller| impersonate::resolve_user_id(&policy, caller, &eyes.user));
    let mut response = Redirect::to("/").into_response();
    if let Some(cookie) = impersonate::cookie(&id.unwrap_or_default()) {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    response
}

/// Renders the page that contains a form, with the submitted values if the form was rejected.
async fn page_at(view: &View, place: &PermissionsPage, refused: Option<&RejectedForm>) -> Response {
    match (place, refused) {
        (PermissionsPage::User(id), _) => user::page(view, id, refused).await,
        (PermissionsPage::Group(id), _) => groups::page(view, id, refused).await,
        (PermissionsPage::Role(id), _) => roles::page(view, id, refused).await,
        (PermissionsPage::Own, Some(refused)) => tokens::retry_page(view, refused),
        (PermissionsPage::All | PermissionsPage::Own, _) => {
            page(view, &PermissionCheckQuery::default(), refused).await
        }
    }
}

async fn page(
    view: &View,
    question: &PermissionCheckQuery,
    refused: Option<&RejectedForm>,
) -> Response {
    let (users, grants) =
        (view.visible_items(ListUsers {}).await, view.visible_items(ListGrants {}).await);
    let (groups, roles) =
        (view.visible_items(ListGroups {}).await, view.visible_items(ListRoles {}).await);
    let tokens = view.visible_items(ListTokens {}).await;
    let words = &view.messages().permissions;
    let facts = html! { li { ((words.users)(users.len())) } li { ((words.grants)(grants.len())) } };
    let may_look = view.denial_reason(Verb::audit(Area::Access).on(Resource::Access)).is_none();
    let panels = html! {
        (can_i::panel(view, question).await)
        (grants::panel(view, &PermissionsPage::All, &grants, refused).await)
        div.grid {
            div.w6.stack {
                (users::panel(view, &users, &groups, refused))
                @if may_look { (groups::panel(view, &groups, refused)) }
            }
            div.w6.stack {
                (tokens::panel(view, &PermissionsPage::All, &tokens, None, refused))
                @if may_look { (roles::panel(view, &roles, refused)) }
            }
        }
        (choices::users(view).await) (choices::grantees(view).await)
        (choices::rights()) (choices::paths(view).await)
    };
    let content = html! {
        div.stack { (draft::unshown_error(refused)) (panels) }
    };
    let error = refused.map(|refused| &refused.error);
    with_error_status(error, view.tab_page(Tab::Permissions, &facts, &content).await)
}
