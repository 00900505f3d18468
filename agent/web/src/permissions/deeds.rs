//! The actions of the Permissions forms. Each calls one API operation.

use peerage_api::access::{
    AddGrant, AddGroup, AddRole, AddUser, ChangePassword, EndSession, RemoveGrant, RemoveGroup,
    RemoveRole, RemoveUser, RevokeToken, SetGroup, SetRole, SetUser, SignOut,
};
use peerage_api::{ApiError, ErrorCode, Span};
use peerage_server::api::Answer;

use super::draft::{Filled, was};
use super::place::Place;
use super::question::path;
use crate::change::TRY_SECONDS;
use crate::view::View;

/// The irreversible actions, which need confirmation.
pub(super) const ASKED: [&str; 5] = ["end", "revoke", "remove-user", "remove-group", "remove-role"];

/// Runs the action of a submitted form.
///
/// # Errors
/// The operation fails, or the page has no such form.
pub(super) async fn carry_out(
    view: &View,
    what: &str,
    place: &Place,
    filled: &Filled,
) -> Answer<()> {
    let id = filled.text("id").to_owned();
    match place {
        _ if ASKED.contains(&what) => {
            let try_for = filled.given("try").map(|_| Span::seconds(TRY_SECONDS));
            end(view, what, id, try_for).await
        }
        Place::User(user) => match change_user(view, what, user, id.clone(), filled).await {
            Some(done) => done,
            None => add(view, what, filled).await,
        },
        Place::Group(group) => match change_group(view, what, group, id.clone(), filled).await {
            Some(done) => done,
            None => add(view, what, filled).await,
        },
        Place::Role(role) if what == "set-role" => {
            let (name, comment) = (filled.changed("name"), filled.changed("comment"));
            let (role, rights) = (role.clone(), filled.chosen("rights"));
            let rights = (rights.join(" ") != filled.text(&was("rights"))).then_some(rights);
            view.ask(SetRole { role, name, comment, rights }).await.map(drop)
        }
        _ => add(view, what, filled).await,
    }
}

async fn end(view: &View, what: &str, id: String, try_for: Option<Span>) -> Answer<()> {
    match what {
        "end" => view.ask(RemoveGrant { id, try_for }).await.map(drop),
        "revoke" => view.ask(RevokeToken { token: id }).await.map(drop),
        "remove-user" => view.ask(RemoveUser { user: id }).await.map(drop),
        "remove-group" => view.ask(RemoveGroup { group: id }).await.map(drop),
        "remove-role" => view.ask(RemoveRole { role: id }).await.map(drop),
        _ => Err(no_form(what)),
    }
}

async fn add(view: &View, what: &str, filled: &Filled) -> Answer<()> {
    let (name, comment) = (filled.given("name").unwrap_or_default(), filled.given("comment"));
    match what {
        "grant" => {
            let to = filled.given("to").unwrap_or_default();
            let request = AddGrant {
                // A name without a prefix is a user.
                to: if to.contains(':') { to } else { format!("user:{to}") },
                role: filled.text("role").to_owned(),
                path: path(filled.text("path")),
                propagate: true,
                until: filled.span("until")?,
                reason: filled.given("reason"),
                forbid: filled.given("forbid").is_some(),
            };
            view.ask(request).await.map(drop)
        }
        "user" => {
            let password = Some(filled.text("password").to_owned()).filter(|text| !text.is_empty());
            let groups = filled.chosen("groups");
            let request = AddUser { name, password, groups, ..AddUser::default() };
            view.ask(request).await.map(drop)
        }
        "group" => view.ask(AddGroup { name, comment, ..AddGroup::default() }).await.map(drop),
        "role" => {
            let rights = filled.chosen("rights");
            view.ask(AddRole { name, comment, rights }).await.map(drop)
        }
        _ => Err(no_form(what)),
    }
}

/// Runs an action of a user's page. `id` names a group or a session. Returns `None` for other
/// forms.
async fn change_user(
    view: &View,
    what: &str,
    user: &str,
    id: String,
    filled: &Filled,
) -> Option<Answer<()>> {
    let user = user.to_owned();
    let wish = match what {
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
            let revoke_tokens = filled.given("revoke_tokens").is_some();
            let request = ChangePassword { user, password, current, revoke_tokens };
            return Some(view.ask(request).await.map(drop));
        }
        "sign-out" => return Some(view.ask(SignOut { user }).await.map(drop)),
        "end-session" => {
            return Some(view.ask(EndSession { id, user: Some(user) }).await.map(drop));
        }
        _ => return None,
    };
    Some(view.ask(SetUser { user, ..wish }).await.map(drop))
}

/// Runs an action of a group's page. `id` names a user or a group. Returns `None` for other forms.
async fn change_group(
    view: &View,
    what: &str,
    group: &str,
    id: String,
    filled: &Filled,
) -> Option<Answer<()>> {
    let (join, quit) = match what {
        "join" | "nest" => (vec![group.to_owned()], Vec::new()),
        _ => (Vec::new(), vec![group.to_owned()]),
    };
    Some(match what {
        "join" | "quit" => {
            view.ask(SetUser { user: id, join, quit, ..SetUser::default() }).await.map(drop)
        }
        "nest" | "unnest" => {
            view.ask(SetGroup { group: id, join, quit, ..SetGroup::default() }).await.map(drop)
        }
        "set-group" => {
            let (name, comment) = (filled.changed("name"), filled.changed("comment"));
            let group = group.to_owned();
            view.ask(SetGroup { group, name, comment, ..SetGroup::default() }).await.map(drop)
        }
        _ => return None,
    })
}

fn no_form(what: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("there is no form {what:?} here"))
}
