//! The Permissions pages: an overview of all grants, users, groups, roles and tokens, and one page
//! per user, group and role.
//!
//! Forms post to `/permissions/WHAT` and redirect back to their page. Irreversible actions are
//! confirmed first, at the same path with the ID appended.

mod actions;
mod can_i;
mod choices;
mod concurrent_edits;
mod forms;
mod grants;
mod groups;
mod layout;
mod pool_actions;
mod pool_quota;
mod pools;
mod realms;
mod return_to;
mod roles;
mod tabs;
mod tokens;
mod user;
mod users;

use axum::Router;
use axum::extract::{Form, Path, Query};
use axum::http::header::SET_COOKIE;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::{ListGroups, ListRoles, ListTokens, ListUsers};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_server::api::Agent;
use serde::Deserialize;

use self::can_i::PermissionCheckQuery;
use self::forms::{PageForms, RejectedForm, SubmittedFields};
use self::layout::AccessConfirmation;
use self::return_to::PermissionsPage;
use self::tabs::Tab;
pub(crate) use self::tokens::{render_own_tokens_panel, render_revoke_tokens_checkbox};
use crate::impersonate;
use crate::menu::Page;
use crate::page::{redirect_home, try_page, with_error_status};
use crate::view::View;

pub(crate) fn routes() -> Router<Agent> {
    Router::new()
        .route("/permissions", get(show_overview))
        .route("/permissions/{what}", post(handle_form).get(redirect_home))
        .route("/permissions/{what}/{id}", get(show_confirmation))
        .route("/guests/{node}/{engine}/{key}/permissions", get(show_guest_permissions))
        .route("/users/{id}", get(show_user))
        .route("/groups/{id}", get(show_group))
        .route("/roles/{id}", get(show_role))
        .merge(realms::routes())
        .merge(pools::routes())
}

async fn show_overview(view: View, Query(check_query): Query<PermissionCheckQuery>) -> Response {
    render_overview(&view, &check_query, None).await
}

async fn show_user(view: View, Path(id): Path<String>) -> Response {
    user::render_user_page(&view, &id, None).await
}

async fn show_group(view: View, Path(id): Path<String>) -> Response {
    groups::render_group_page(&view, &id, None).await
}

async fn show_role(view: View, Path(id): Path<String>) -> Response {
    roles::render_role_page(&view, &id, None).await
}

/// Handles a form submitted from one of the Permissions pages. The last segment of the URL path
/// names the action.
async fn handle_form(
    view: View,
    Path(action): Path<String>,
    Form(mut submitted): Form<SubmittedFields>,
) -> Response {
    let return_page = submitted.return_page();
    match run_action(&view, &action, &mut submitted).await {
        Ok(response) => response,
        Err(error) if actions::NEEDS_CONFIRMATION.contains(&action.as_str()) => {
            let id = submitted.field_value("id");
            render_confirmation_page(&view, &action, id, &return_page, Some(&error)).await
        }
        Err(error) => {
            let rejected = RejectedForm::new(action, submitted, error);
            render_rejected_form(&view, &return_page, &rejected).await
        }
    }
}

/// Runs the action of a form, and returns the next page.
async fn run_action(
    view: &View,
    action: &str,
    submitted: &mut SubmittedFields,
) -> ApiResult<Response> {
    concurrent_edits::merge_form(view, action, submitted).await?;
    if let Some(outcome) = pool_actions::run_form_action(view, action, submitted).await {
        return outcome;
    }
    let return_page = submitted.return_page();
    if action == "token" {
        let token = tokens::create_token(view, submitted).await?;
        return Ok(tokens::render_new_token_page(view, &return_page, &token));
    }

    actions::run_form_action(view, action, &return_page, submitted).await?;
    // Return to the overview after a removal, because the page of the removed item no longer exists.
    let to_overview = action.starts_with("remove-") || return_page == PermissionsPage::All;
    let next = if to_overview { Tab::of_action(action).url() } else { return_page.path() };
    Ok(Redirect::to(&next).into_response())
}

/// The query parameter that names the page to return to.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ReturnToQuery {
    from: String,
}

/// Shows the confirmation page for an irreversible action.
async fn show_confirmation(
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
            layout::render_confirmation(view, action, id, return_page, &confirmation, error)
        }
        // The item was not found, for example because another user has already removed it.
        None => {
            let not_found = ApiError::new(ErrorCode::NotFound, "this object no longer exists");
            view.render_error_page(error.unwrap_or(&not_found))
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
        "reset-totp" => {
            let users = view.visible_users().await;
            users::build_reset_confirmation(view, users.iter().find(|user| user.id == id)?)
        }
        "remove-group" => {
            let groups = view.visible_items(ListGroups {}).await;
            groups::build_removal_confirmation(view, groups.iter().find(|group| group.id == id)?)
        }
        "remove-realm" => realms::build_removal_confirmation(view, id).await?,
        "remove-role" => {
            let roles = view.visible_items(ListRoles {}).await;
            let role = roles.iter().find(|role| role.id == id && !role.built_in)?;
            roles::build_removal_confirmation(view, role)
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

/// Starts impersonating another user, or ends it if the form names nobody who can be impersonated.
pub(crate) async fn set_impersonated_user(
    view: View,
    Form(impersonate_form): Form<ImpersonateForm>,
) -> Response {
    let policy = view.agent.sign_in().rights().policy();
    let caller = view.impersonator.as_ref().or(view.caller());
    let id = caller
        .and_then(|caller| impersonate::resolve_user_id(&policy, caller, &impersonate_form.user));
    let mut response = Redirect::to("/").into_response();
    if let Some(cookie) = impersonate::impersonation_cookie(&id.unwrap_or_default()) {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    response
}

/// Renders the page that contains a rejected form, with the submitted values.
async fn render_rejected_form(
    view: &View,
    page: &PermissionsPage,
    form: &RejectedForm,
) -> Response {
    let rejected = Some(form);
    match page {
        PermissionsPage::User(id) => user::render_user_page(view, id, rejected).await,
        PermissionsPage::Group(id) => groups::render_group_page(view, id, rejected).await,
        PermissionsPage::Role(id) => roles::render_role_page(view, id, rejected).await,
        PermissionsPage::Guest(guest) => render_guest_permissions(view, guest, rejected).await,
        PermissionsPage::Pools => pools::render_pool_list(view, rejected).await,
        PermissionsPage::Pool(id) => pools::render_pool_page(view, id, rejected).await,
        PermissionsPage::Own => tokens::render_rejected_token_form(view, form),
        PermissionsPage::All => render_overview(view, &Default::default(), rejected).await,
    }
}

async fn render_overview(
    view: &View,
    check_query: &PermissionCheckQuery,
    rejected: Option<&RejectedForm>,
) -> Response {
    let users = view.visible_items(ListUsers {}).await;
    let grants = view.visible_grants().await;
    let tab = match rejected {
        Some(rejected) => Tab::of_action(&rejected.form_name),
        None => Tab::selected(view),
    };
    let labels = &view.messages().permissions;
    let facts =
        html! { li { ((labels.users)(users.len())) } li { ((labels.grants)(grants.len())) } };
    let may_list_all = view.is_allowed(Privilege::AccessAudit.on(Resource::Access));
    let forms = PageForms { page: &PermissionsPage::All, rejected };
    let panel = match tab {
        Tab::Users => {
            let groups = view.visible_items(ListGroups {}).await;
            users::render_users_panel(view, forms, &users, &groups)
        }
        Tab::Groups if may_list_all => {
            groups::render_groups_panel(view, forms, &view.visible_items(ListGroups {}).await)
        }
        Tab::Roles if may_list_all => {
            roles::render_roles_panel(view, forms, &view.visible_items(ListRoles {}).await)
        }
        Tab::Tokens => {
            let tokens = view.visible_items(ListTokens {}).await;
            tokens::render_tokens_panel(view, forms, &tokens, None)
        }
        Tab::Realms if may_list_all => realms::render_realms_panel(view).await,
        Tab::Check => can_i::render_permission_check_panel(view, check_query).await,
        _ => grants::render_grants_panel(view, forms, &grants, "").await,
    };
    let content = html! {
        (tab.render_bar(view, may_list_all))
        div.stack {
            (forms::render_unshown_error(view, rejected))
            (panel)
            (choices::render_user_suggestions(view).await)
            (choices::render_privilege_suggestions())
            (choices::render_path_suggestions(view).await)
        }
    };
    let error = rejected.map(|rejected| &rejected.error);
    let response =
        view.render_section_page(Page::Permissions, &facts, &Markup::default(), &content);
    with_error_status(error, response)
}

async fn show_guest_permissions(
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
        return view.render_not_found("this object no longer exists");
    };
    let detail = try_page!(view, view.load_guest(request).await);
    let mut grants = view.visible_grants().await;
    let pool_paths = pools::paths_reaching(view, &detail.guest);
    grants.retain(|grant| {
        let is_on_ancestor =
            detail.path.starts_with(&format!("{}/", grant.path.trim_end_matches('/')));
        let is_inherited = grant.propagate && is_on_ancestor;
        grant.path == detail.path || pool_paths.contains(&grant.path) || is_inherited
    });
    let forms = PageForms { page: &PermissionsPage::Guest(guest.to_owned()), rejected };
    let content = html! {
        header.head { div { h2 { (Page::Permissions.label(view.language)) } ul.facts { li { code.break title=(detail.path) { (view.with_names(&detail.path)) } } } } }
        div.stack { (grants::render_grants_panel(view, forms, &grants, &detail.path).await) (forms::render_unshown_error(view, rejected)) }
    };
    let response = view.render_guest_layout(&detail.guest, &content);
    with_error_status(rejected.map(|rejected| &rejected.error), response)
}
