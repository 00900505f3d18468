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
mod pool_actions;
mod pools;
mod realms;
mod return_to;
mod roles;
mod tabs;
mod tokens;
mod user;
mod users;

use axum::extract::{Form, Path, Query};
use axum::http::header::SET_COOKIE;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::{ListGroups, ListRoles, ListTokens, ListUsers};
use peerage_api::{ApiError, ErrorCode};
use serde::Deserialize;

use self::can_i::PermissionCheckQuery;
use self::confirm::AccessConfirmation;
use self::draft::{RejectedForm, SubmittedFields};
pub(crate) use self::pools::routes as pool_routes;
pub(crate) use self::realms::routes as realm_routes;
use self::return_to::PermissionsPage;
use self::tabs::Tab;
pub(crate) use self::tokens::{
    render_own_tokens_panel as own_tokens, render_revoke_tokens_checkbox,
};
use crate::impersonate;
use crate::menu::Page;
use crate::page::with_error_status;
use crate::view::View;

pub(crate) async fn show_permissions_overview(
    view: View,
    Query(check_query): Query<PermissionCheckQuery>,
) -> Response {
    render_overview(&view, &check_query, None).await
}

pub(crate) async fn show_user(view: View, Path(id): Path<String>) -> Response {
    show_permissions_page(&view, &PermissionsPage::User(id)).await
}

pub(crate) async fn show_group(view: View, Path(id): Path<String>) -> Response {
    show_permissions_page(&view, &PermissionsPage::Group(id)).await
}

pub(crate) async fn show_role(view: View, Path(id): Path<String>) -> Response {
    show_permissions_page(&view, &PermissionsPage::Role(id)).await
}

async fn show_permissions_page(view: &View, return_page: &PermissionsPage) -> Response {
    render_permissions_page(view, return_page, None).await
}

/// Handles a form submitted from one of the Permissions pages. The last segment of the URL path
/// names the action.
pub(crate) async fn handle_permissions_form(
    view: View,
    Path(action): Path<String>,
    Form(submitted): Form<SubmittedFields>,
) -> Response {
    let return_page = submitted.return_page();
    if let Some(outcome) = pool_actions::run_form_action(&view, &action, &submitted).await {
        return match outcome {
            Ok(next) => next,
            Err(error) => {
                let rejected = RejectedForm::new(action, submitted, error);
                render_permissions_page(&view, &return_page, Some(&rejected)).await
            }
        };
    }
    let done = match action.as_str() {
        "token" => match tokens::create_token(&view, &submitted).await {
            Ok(token) => return tokens::render_new_token_page(&view, &return_page, &token),
            Err(error) => Err(error),
        },
        action => actions::run_form_action(&view, action, &return_page, &submitted).await,
    };
    match done {
        // Return to the overview after a removal, because the page of the removed item no longer
        // exists.
        Ok(()) if action.starts_with("remove-") || return_page == PermissionsPage::All => {
            Redirect::to(&Tab::of_action(&action).url()).into_response()
        }
        Ok(()) => Redirect::to(&return_page.path()).into_response(),
        Err(error) if actions::NEEDS_CONFIRMATION.contains(&action.as_str()) => {
            render_confirmation_page(
                &view,
                &action,
                submitted.field_value("id"),
                &return_page,
                Some(&error),
            )
            .await
        }
        Err(error) => {
            render_permissions_page(
                &view,
                &return_page,
                Some(&RejectedForm::new(action, submitted, error)),
            )
            .await
        }
    }
}

/// The query parameter that names the page to return to.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReturnToQuery {
    from: String,
}

/// Shows the confirmation page for an irreversible action.
pub(crate) async fn show_confirmation(
    view: View,
    Path((action, id)): Path<(String, String)>,
    Query(back): Query<ReturnToQuery>,
) -> Response {
    render_confirmation_page(&view, &action, &id, &PermissionsPage::parse(&back.from), None).await
}

async fn render_confirmation_page(
    view: &View,
    action: &str,
    id: &str,
    return_page: &PermissionsPage,
    error: Option<&ApiError>,
) -> Response {
    match build_confirmation(view, action, id).await {
        Some(confirmation) => {
            confirm::render_confirmation(view, (action, id), return_page, &confirmation, error)
        }
        // The item was not found, for example because another user has already removed it.
        None => {
            let gone = ApiError::new(ErrorCode::NotFound, "this object no longer exists");
            view.render_error_page(error.unwrap_or(&gone))
        }
    }
}

/// Builds the confirmation for an action. Returns `None` if the item does not exist or the user may
/// not see it.
async fn build_confirmation(view: &View, action: &str, id: &str) -> Option<AccessConfirmation> {
    Some(match action {
        "end" => {
            let grants = view.visible_grants().await;
            grants::build_removal_confirmation(view, grants.iter().find(|grant| grant.id == id)?)
        }
        "revoke" => {
            let tokens = view.visible_items(ListTokens {}).await;
            tokens::build_revocation_confirmation(view, tokens.iter().find(|token| token.id == id)?)
        }
        "remove-user" => {
            let users = view.visible_users().await;
            users::build_removal_confirmation(view, users.iter().find(|user| user.id == id)?)
        }
        "remove-group" => {
            let groups = view.visible_items(ListGroups {}).await;
            groups::build_removal_confirmation(view, groups.iter().find(|group| group.id == id)?)
        }
        "remove-realm" => realms::build_removal_confirmation(view, id).await?,
        "remove-role" => {
            let roles = view.visible_items(ListRoles {}).await;
            roles::build_removal_confirmation(
                view,
                roles.iter().find(|role| role.id == id && !role.built_in)?,
            )
        }
        _ => return None,
    })
}

/// The form that selects the user to impersonate.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ImpersonateForm {
    user: String,
}

/// Starts or ends impersonating another user.
pub(crate) async fn set_impersonated_user(
    view: View,
    Form(impersonate_form): Form<ImpersonateForm>,
) -> Response {
    let policy = view.agent.sign_in().rights().policy();
    let caller = view.impersonator.as_ref().or(view.request_context.who.as_ref().ok());
    let id = caller
        .and_then(|caller| impersonate::resolve_user_id(&policy, caller, &impersonate_form.user));
    let mut response = Redirect::to("/").into_response();
    if let Some(cookie) = impersonate::impersonation_cookie(&id.unwrap_or_default()) {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    response
}

/// Renders the page that contains a form, with the submitted values if the form was rejected.
async fn render_permissions_page(
    view: &View,
    return_page: &PermissionsPage,
    rejected: Option<&RejectedForm>,
) -> Response {
    match (return_page, rejected) {
        (PermissionsPage::User(id), _) => user::render_user_page(view, id, rejected).await,
        (PermissionsPage::Group(id), _) => groups::render_group_page(view, id, rejected).await,
        (PermissionsPage::Role(id), _) => roles::render_role_page(view, id, rejected).await,
        (PermissionsPage::Guest(guest), _) => render_guest_permissions(view, guest, rejected).await,
        (PermissionsPage::Pools, _) => pools::render_pool_list(view, rejected).await,
        (PermissionsPage::Pool(id), _) => pools::render_pool_page(view, id, rejected).await,
        (PermissionsPage::Own, Some(rejected)) => {
            tokens::render_rejected_token_form(view, rejected)
        }
        (PermissionsPage::All | PermissionsPage::Own, _) => {
            render_overview(view, &PermissionCheckQuery::default(), rejected).await
        }
    }
}

async fn render_overview(
    view: &View,
    check_query: &PermissionCheckQuery,
    rejected: Option<&RejectedForm>,
) -> Response {
    let users = view.visible_items(ListUsers {}).await;
    let grants = view.visible_grants().await;
    let tab = rejected
        .map_or_else(|| Tab::selected(view), |rejected| Tab::of_action(&rejected.form_name));
    let labels = &view.messages().permissions;
    let facts =
        html! { li { ((labels.users)(users.len())) } li { ((labels.grants)(grants.len())) } };
    let may_look = view.is_allowed(Privilege::AccessAudit.on(Resource::Access));
    let panel = match tab {
        Tab::Users => users::render_users_panel(
            view,
            &users,
            &view.visible_items(ListGroups {}).await,
            rejected,
        ),
        Tab::Groups if may_look => {
            groups::render_groups_panel(view, &view.visible_items(ListGroups {}).await, rejected)
        }
        Tab::Roles if may_look => {
            roles::render_roles_panel(view, &view.visible_items(ListRoles {}).await, rejected)
        }
        Tab::Tokens => {
            let tokens = view.visible_items(ListTokens {}).await;
            tokens::render_tokens_panel(view, &PermissionsPage::All, &tokens, None, rejected)
        }
        Tab::Realms if may_look => realms::render_realms_panel(view).await,
        Tab::Check => can_i::render_permission_check_panel(view, check_query).await,
        _ => grants::render_grants_panel(view, &PermissionsPage::All, &grants, rejected).await,
    };
    let content = html! {
        (tab.render_bar(view, may_look))
        div.stack {
            (draft::render_unshown_error(view, rejected))
            (panel)
            (choices::render_user_suggestions(view).await)
            (choices::render_privilege_suggestions())
            (choices::render_path_suggestions(view).await)
        }
    };
    let error = rejected.map(|rejected| &rejected.error);
    with_error_status(
        error,
        view.render_section_page(Page::Permissions, &facts, &Markup::default(), &content),
    )
}

pub(crate) async fn show_guest_permissions(
    view: View,
    Path((node, engine, key)): Path<(String, String, String)>,
) -> Response {
    render_guest_permissions(&view, &format!("{node}/{engine}/{key}"), None).await
}

/// Renders the permissions that apply to a guest, given as `NODE/ENGINE/KEY`.
async fn render_guest_permissions(
    view: &View,
    guest: &str,
    rejected: Option<&RejectedForm>,
) -> Response {
    let Some(request) = pool_actions::parse_guest(guest) else {
        return view.render_error_page(&ApiError::new(
            ErrorCode::NotFound,
            "this object no longer exists",
        ));
    };
    let detail = match view.load_guest(request).await {
        Ok(detail) => detail,
        Err(error) => return view.render_error_page(&error),
    };
    let mut grants = view.visible_grants().await;
    let pool_paths = pools::paths_reaching(view, &detail.guest);
    grants.retain(|grant| {
        grant.path == detail.path
            || pool_paths.contains(&grant.path)
            || (grant.propagate
                && detail.path.starts_with(&format!("{}/", grant.path.trim_end_matches('/'))))
    });
    let page = PermissionsPage::Guest(guest.to_owned());
    let content = html! {
        header.head { div { h2 { (Page::Permissions.label(view.language)) } ul.facts { li { code.break { (detail.path) } } } } }
        div.stack { (grants::render_grants_on(view, &page, &grants, rejected, &detail.path).await) (draft::render_unshown_error(view, rejected)) }
    };
    with_error_status(
        rejected.map(|rejected| &rejected.error),
        view.render_guest_layout(&detail.guest, &content),
    )
}
