//! The actions of the Permissions forms. Each calls one API operation.

use peerage_api::access::{
    AddGrant, AddGroup, AddRole, AddUser, ChangePassword, EndSession, RemoveGrant, RemoveGroup,
    RemoveRole, RemoveUser, RevokeToken, SetGroup, SetRole, SetUser, SignOut,
};
use peerage_api::{ApiError, ErrorCode, Span};
use peerage_server::api::ApiResult;

use super::can_i::normalize_path;
use super::draft::{SubmittedFields, original_field_name};
use super::return_to::PermissionsPage;
use crate::change::TRY_SECONDS;
use crate::view::View;

/// The irreversible actions, which need confirmation.
pub(super) const NEEDS_CONFIRMATION: [&str; 5] =
    ["end", "revoke", "remove-user", "remove-group", "remove-role"];

/// Runs the action of a submitted form.
///
/// # Errors
/// The operation fails, or the page has no such form.
pub(super) async fn run_action(
    view: &View,
    what: &str,
    place: &PermissionsPage,
    filled: &SubmittedFields,
) -> ApiResult<()> {
    let id = filled.text("id").to_owned();
    match place {
        _ if NEEDS_CONFIRMATION.contains(&what) => {
            let try_for = filled.non_empty("try").map(|_| Span::seconds(TRY_SECONDS));
            remove(view, what, id, try_for).await
        }
        PermissionsPage::User(user) => {
            match change_user(view, what, user, id.clone(), filled).await {
                Some(done) => done,
                None => add(view, what, filled).await,
            }
        }
        PermissionsPage::Group(group) => {
            match change_group(view, what, group, id.clone(), filled).await {
                Some(done) => done,
                None => add(view, what, filled).await,
            }
        }
        PermissionsPage::Role(role) if what == "set-role" => {
            let (name, comment) = (filled.changed("name"), filled.changed("comment"));
            let (role, rights) = (role.clone(), filled.all_owned("rights"));
            let rights =
                (rights.join(" ") != filled.text(&original_field_name("rights"))).then_some(rights);
            view.call(SetRole { role, name, comment, rights }).await.map(drop)
        }
        _ => add(view, what, filled).await,
    }
}

async fn remove(view: &View, what: &str, id: String, try_for: Option<Span>) -> ApiResult<()> {
    match what {
        "end" => view.call(RemoveGrant { id, try_for }).await.map(drop),
        "revoke" => view.call(RevokeToken { token: id }).await.map(drop),
        "remove-user" => view.call(RemoveUser { user: id }).await.map(drop),
        "remove-group" => view.call(RemoveGroup { group: id }).await.map(drop),
        "remove-role" => view.call(RemoveRole { role: id }).await.map(drop),
        _ => Err(unknown_form_error(what)),
    }
}

async fn add(view: &View, what: &str, filled: &SubmittedFields) -> ApiResult<()> {
    let (name, comment) =
        (filled.non_empty("name").unwrap_or_default(), filled.non_empty("comment"));
    match what {
        "grant" => {
            let to = filled.non_empty("to").unwrap_or_default();
            let request = AddGrant {
                // A grantee without a prefix such as `group:` is taken to be a user name.
                to: if to.contains(':') { to } else { format!("user:{to}") },
                role: filled.text("role").to_owned(),
                path: normalize_path(filled.text("path")),
                propagate: true,
                until: filled.span("until")?,
                reason: filled.non_empty("reason"),
                forbid: filled.non_empty("forbid").is_some(),
            };
            view.call(request).await.map(drop)
        }
        "user" => {
            let password = Some(filled.text("password").to_owned()).filter(|text| !text.is_empty());
            let groups = filled.all_owned("groups");
            let request = AddUser { name, password, groups, ..AddUser::default() };
            view.call(request).await.map(drop)
        }
        "group" => view.call(AddGroup { name, comment, ..AddGroup::default() }).await.map(drop),
        "role" => {
            let rights = filled.all_owned("rights");
            view.call(AddRole { name, comment, rights }).await.map(drop)
        }
        _ => Err(unknown_form_error(what)),
    }
}

/// Runs an action submitted from a user's page. `id` names a group or a session. Returns `None` if
/// the action is not specific to that page.
async fn change_user(
    view: &View,
    what: &str,
    user: &str,
    id: String,
    filled: &SubmittedFields,
) -> Option<ApiResult<()>> {
    let user = user.to_owned();
    let update = match what {
        "disable" => SetUser { enabled: Some(false), ..SetUser::default() },
        "enable" => SetUser { enabled: Some(true), ..SetUser::default() },
        "join" => SetUser { join: vec![id], ..SetUser::default() },
        "quit" => SetUser { quit: vec![id], ..SetUser::default() },
        "set-user" => SetUser {
            name: filled.changed("name"),
            comment: filled.changed("comment"),
            mail: filled.changed("mail"),
            expires: match filled.span("expires") {
                Ok(span) => span,
                Err(error) => return Some(Err(error)),
            },
            ..SetUser::default()
        },
        "password" => {
            let current = Some(filled.text("current").to_owned()).filter(|text| !text.is_empty());
            let password = filled.text("password").to_owned();
            let revoke_tokens = filled.non_empty("revoke_tokens").is_some();
            let request = ChangePassword { user, password, current, revoke_tokens };
            return Some(view.call(request).await.map(drop));
        }
        "sign-out" => return Some(view.call(SignOut { user }).await.map(drop)),
        "end-session" => {
            return Some(view.call(EndSession { id, user: Some(user) }).await.map(drop));
        }
        _ => return None,
    };
    Some(view.call(SetUser { user, ..update }).await.map(drop))
}

/// Runs an action submitted from a group's page. `id` names a user or a group. Returns `None` if
/// the action is not specific to that page.
async fn change_group(
    view: &View,
    what: &str,
    group: &str,
    id: String,
    filled: &SubmittedFields,
) -> Option<ApiResult<()>> {
    let (join, quit) = match what {
        "join" | "nest" => (vec![group.to_owned()], Vec::new()),
        _ => (Vec::new(), vec![group.to_owned()]),
    };
    Some(match what {
        "join" | "quit" => {
            view.call(SetUser { user: id, join, quit, ..SetUser::default() }).await.map(drop)
        }
        "nest" | "unnest" => {
            view.call(SetGroup { group: id, join, quit, ..SetGroup::default() }).await.map(drop)
        }
        "set-group" => {
            let (name, comment) = (filled.changed("name"), filled.changed("comment"));
            let group = group.to_owned();
            view.call(SetGroup { group, name, comment, ..SetGroup::default() }).await.map(drop)
        }
        _ => return None,
    })
}

fn unknown_form_error(what: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("there is no form {what:?} here"))
}
