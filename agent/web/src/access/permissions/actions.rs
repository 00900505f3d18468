//! The actions of the Permissions forms. Each calls one API operation.

use peerage_api::access::realms::RemoveRealm;
use peerage_api::access::{
    AddGrant, AddGroup, AddRole, AddUser, EndSession, RemoveGrant, RemoveGroup, RemoveRole,
    RemoveUser, RevokeToken, SetGroup, SetPassword, SetRole, SetTotp, SetUser, SignOut,
};
use peerage_api::{ApiError, ApiResult, AtField as _, ErrorCode, Span};

use super::can_i::normalize_path;
use super::concurrent_edits::merge_rights;
use super::forms::SubmittedFields;
use super::return_to::PermissionsPage;
use crate::settings::trial::TRY_SECONDS;
use crate::view::View;
use crate::widgets::input::check_repeated;

/// The irreversible actions, which need confirmation.
pub(super) const NEEDS_CONFIRMATION: [&str; 7] =
    ["remove-realm", "end", "revoke", "remove-user", "remove-group", "remove-role", "reset-totp"];

/// Runs the action of a submitted form.
pub(super) async fn run_form_action(
    view: &View,
    action: &str,
    current_page: &PermissionsPage,
    submitted: &SubmittedFields,
) -> ApiResult<()> {
    let repeated = submitted.all_values("repeated").next();
    check_repeated(view, submitted.field_value("password"), repeated).at_field("repeated")?;
    let id = submitted.field_value("id").to_owned();
    match current_page {
        _ if NEEDS_CONFIRMATION.contains(&action) => {
            let try_for = submitted.non_empty_value("try").map(|_| Span::seconds(TRY_SECONDS));
            run_remove_action(view, action, id, try_for).await
        }
        PermissionsPage::User(user) => run_user_action(view, action, user, id, submitted).await,
        PermissionsPage::Group(group) => run_group_action(view, action, group, id, submitted).await,
        PermissionsPage::Role(role) if action == "set-role" => {
            let name = submitted.changed_value("name");
            let comment = submitted.changed_value("comment");
            let role = role.clone();
            let rights = merge_rights(view, &role, submitted).await;
            view.call(SetRole { role, name, comment, rights }).await.map(drop)
        }
        _ => run_add_action(view, action, submitted).await,
    }
}

async fn run_remove_action(
    view: &View,
    action: &str,
    id: String,
    try_for: Option<Span>,
) -> ApiResult<()> {
    match action {
        "end" => view.call(RemoveGrant { id, try_for }).await.map(drop),
        "revoke" => view.call(RevokeToken { token: id }).await.map(drop),
        "remove-user" => view.call(RemoveUser { user: id }).await.map(drop),
        "remove-group" => view.call(RemoveGroup { group: id }).await.map(drop),
        "remove-role" => view.call(RemoveRole { role: id }).await.map(drop),
        "reset-totp" => {
            view.call(SetTotp { user: id, off: true, ..SetTotp::default() }).await.map(drop)
        }
        "remove-realm" => view.call(RemoveRealm { realm: id }).await.map(drop),
        _ => Err(unknown_form_error(action)),
    }
}

async fn run_add_action(view: &View, action: &str, submitted: &SubmittedFields) -> ApiResult<()> {
    let name = submitted.non_empty_value("name").unwrap_or_default();
    let comment = submitted.non_empty_value("comment");
    match action {
        "grant" => {
            let to = submitted.non_empty_value("to").unwrap_or_default();
            let request = AddGrant {
                // A grantee without a prefix such as `group:` is taken to be a user name.
                to: if to.contains(':') { to } else { format!("user:{to}") },
                role: submitted.field_value("role").to_owned(),
                path: normalize_path(submitted.field_value("path")),
                propagate: true,
                until: submitted.parse_duration_field("until")?,
                reason: submitted.non_empty_value("reason"),
                forbid: submitted.non_empty_value("forbid").is_some(),
            };
            view.call(request).await.map(drop)
        }
        "user" => {
            let password = submitted.password("password");
            let groups = submitted.all_values_owned("groups");
            let request = AddUser { name, password, groups, ..AddUser::default() };
            view.call(request).await.map(drop)
        }
        "group" => view.call(AddGroup { name, comment, ..AddGroup::default() }).await.map(drop),
        "role" => {
            let rights = submitted.all_values_owned("rights");
            view.call(AddRole { name, comment, rights }).await.map(drop)
        }
        _ => Err(unknown_form_error(action)),
    }
}

/// Runs an action submitted from a user's page. `id` names a group or a session.
async fn run_user_action(
    view: &View,
    action: &str,
    user: &str,
    id: String,
    submitted: &SubmittedFields,
) -> ApiResult<()> {
    let user = user.to_owned();
    let update = match action {
        "disable" => SetUser { enabled: Some(false), ..SetUser::default() },
        "enable" => SetUser { enabled: Some(true), ..SetUser::default() },
        "join" => SetUser { join: vec![id], ..SetUser::default() },
        "quit" => SetUser { quit: vec![id], ..SetUser::default() },
        "set-user" => SetUser {
            name: submitted.changed_value("name"),
            comment: submitted.changed_value("comment"),
            mail: submitted.changed_value("mail"),
            expires: submitted.parse_duration_field("expires")?,
            ..SetUser::default()
        },
        "password" => {
            let current = submitted.password("current");
            let password = submitted.field_value("password").to_owned();
            let revoke_tokens = submitted.non_empty_value("revoke_tokens").is_some();
            let request = SetPassword { user, password, current, revoke_tokens };
            return view.call(request).await.map(drop);
        }
        "sign-out" => return view.call(SignOut { user }).await.map(drop),
        "end-session" => {
            return view.call(EndSession { id, user: Some(user) }).await.map(drop);
        }
        _ => return run_add_action(view, action, submitted).await,
    };
    view.call(SetUser { user, ..update }).await.map(drop)
}

/// Runs an action submitted from a group's page. `id` names a user or a group.
async fn run_group_action(
    view: &View,
    action: &str,
    group: &str,
    id: String,
    submitted: &SubmittedFields,
) -> ApiResult<()> {
    // The groups that `id` joins and quits. Only the changes of membership use them.
    let (join, quit) = match action {
        "join" | "nest" => (vec![group.to_owned()], Vec::new()),
        _ => (Vec::new(), vec![group.to_owned()]),
    };
    match action {
        "join" | "quit" => {
            view.call(SetUser { user: id, join, quit, ..SetUser::default() }).await.map(drop)
        }
        "nest" | "unnest" => {
            view.call(SetGroup { group: id, join, quit, ..SetGroup::default() }).await.map(drop)
        }
        "set-group" => {
            let name = submitted.changed_value("name");
            let comment = submitted.changed_value("comment");
            let group = group.to_owned();
            view.call(SetGroup { group, name, comment, ..SetGroup::default() }).await.map(drop)
        }
        _ => run_add_action(view, action, submitted).await,
    }
}

fn unknown_form_error(action: &str) -> ApiError {
    ApiError::new(
        ErrorCode::NotFound,
        format!("this page does not support the action {action:?}: reload the page and try again"),
    )
}
