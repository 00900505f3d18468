//! The Permissions pages: an overview of all grants, users, groups, roles and tokens, and one page
//! per user, group and role.
//!
//! Forms post to `/permissions/WHAT` and redirect back to their page. Irreversible actions are
//! confirmed first, at the same path with the ID appended.

mod asking;
mod choices;
mod deeds;
mod draft;
mod grants;
mod groups;
mod place;
mod question;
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

use self::asking::Doubt;
use self::draft::{Filled, Refused};
use self::place::Place;
use self::question::Question;
pub(super) use self::tokens::{own as own_tokens, revoke_checkbox};
use super::datacenter::Tab;
use super::other_eyes;
use super::page::answering;
use super::view::View;

pub(super) async fn show(view: View, Query(question): Query<Question>) -> Response {
    page(&view, &question, None).await
}

pub(super) async fn user(view: View, Path(id): Path<String>) -> Response {
    show_one(&view, &Place::User(id)).await
}

pub(super) async fn group(view: View, Path(id): Path<String>) -> Response {
    show_one(&view, &Place::Group(id)).await
}

pub(super) async fn role(view: View, Path(id): Path<String>) -> Response {
    show_one(&view, &Place::Role(id)).await
}

async fn show_one(view: &View, place: &Place) -> Response {
    page_at(view, place, None).await
}

/// Handles the form named by `what`.
pub(super) async fn change(
    view: View,
    Path(what): Path<String>,
    Form(filled): Form<Filled>,
) -> Response {
    let place = filled.place();
    let done = match what.as_str() {
        "token" => match tokens::make(&view, &filled).await {
            Ok(token) => return tokens::made(&view, &place, &token),
            Err(error) => Err(error),
        },
        what => deeds::carry_out(&view, what, &place, &filled).await,
    };
    match done {
        // The removed item's page no longer exists.
        Ok(()) if what.starts_with("remove-") => {
            Redirect::to(Tab::Permissions.path()).into_response()
        }
        Ok(()) => Redirect::to(&place.path()).into_response(),
        Err(error) if deeds::ASKED.contains(&what.as_str()) => {
            asked(&view, &what, filled.text("id"), &place, Some(&error)).await
        }
        Err(error) => page_at(&view, &place, Some(&Refused::new(what, filled, error))).await,
    }
}

/// The query parameter that names the page to return to.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Back {
    from: String,
}

/// Shows the confirmation page for an irreversible action.
pub(super) async fn ask(
    view: View,
    Path((what, id)): Path<(String, String)>,
    Query(back): Query<Back>,
) -> Response {
    asked(&view, &what, &id, &Place::read(&back.from), None).await
}

async fn asked(
    view: &View,
    what: &str,
    id: &str,
    place: &Place,
    error: Option<&ApiError>,
) -> Response {
    match doubt(view, what, id).await {
        Some(doubt) => asking::page(view, (what, id), place, &doubt, error),
        // Another user has already removed it.
        None => {
            let gone = ApiError::new(ErrorCode::NotFound, "there is no such thing any more");
            view.failed(error.unwrap_or(&gone))
        }
    }
}

/// Builds the confirmation for an action. Returns `None` if the item does not exist or the user may
/// not see it.
async fn doubt(view: &View, what: &str, id: &str) -> Option<Doubt> {
    Some(match what {
        "end" => {
            let grants = view.listed(ListGrants {}).await;
            grants::ending(view, grants.iter().find(|grant| grant.id == id)?)
        }
        "revoke" => {
            let tokens = view.listed(ListTokens {}).await;
            tokens::revoking(view, tokens.iter().find(|token| token.id == id)?)
        }
        "remove-user" => {
            let users = view.listed(ListUsers {}).await;
            users::removing(view, users.iter().find(|user| user.id == id)?)
        }
        "remove-group" => {
            let groups = view.listed(ListGroups {}).await;
            groups::removing(view, groups.iter().find(|group| group.id == id)?)
        }
        "remove-role" => {
            let roles = view.listed(ListRoles {}).await;
            roles::removing(view, roles.iter().find(|role| role.id == id && !role.built_in)?)
        }
        _ => return None,
    })
}

/// The form that selects the user to impersonate.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Eyes {
    user: String,
}

/// Starts or ends impersonating another user.
pub(super) async fn see_as(view: View, Form(eyes): Form<Eyes>) -> Response {
    let policy = view.agent.sign_in().rights().policy();
    let caller = view.really.as_ref().or(view.asking.who.as_ref().ok());
    let id = caller.and_then(|caller| other_eyes::whose(&policy, caller, &eyes.user));
    let mut response = Redirect::to("/").into_response();
    if let Some(cookie) = other_eyes::cookie(&id.unwrap_or_default()) {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    response
}

/// Renders the page that contains a form, with the submitted values if the form was rejected.
async fn page_at(view: &View, place: &Place, refused: Option<&Refused>) -> Response {
    match (place, refused) {
        (Place::User(id), _) => user::page(view, id, refused).await,
        (Place::Group(id), _) => groups::page(view, id, refused).await,
        (Place::Role(id), _) => roles::page(view, id, refused).await,
        (Place::Own, Some(refused)) => tokens::again(view, refused),
        (Place::All | Place::Own, _) => page(view, &Question::default(), refused).await,
    }
}

async fn page(view: &View, question: &Question, refused: Option<&Refused>) -> Response {
    let (users, grants) = (view.listed(ListUsers {}).await, view.listed(ListGrants {}).await);
    let (groups, roles) = (view.listed(ListGroups {}).await, view.listed(ListRoles {}).await);
    let tokens = view.listed(ListTokens {}).await;
    let words = &view.words().permissions;
    let facts = html! { li { ((words.users)(users.len())) } li { ((words.grants)(grants.len())) } };
    let may_look = view.why_not(Verb::audit(Area::Access).on(Resource::Access)).is_none();
    let panels = html! {
        (question::panel(view, question).await)
        (grants::panel(view, &Place::All, &grants, refused).await)
        div.grid {
            div.w6.stack {
                (users::panel(view, &users, &groups, refused))
                @if may_look { (groups::panel(view, &groups, refused)) }
            }
            div.w6.stack {
                (tokens::panel(view, &Place::All, &tokens, None, refused))
                @if may_look { (roles::panel(view, &roles, refused)) }
            }
        }
        (choices::users(view).await) (choices::grantees(view).await)
        (choices::rights()) (choices::paths(view).await)
    };
    let content = html! {
        div.stack { (draft::aside(refused)) (panels) }
    };
    let error = refused.map(|refused| &refused.error);
    answering(error, view.tab(Tab::Permissions, &facts, &content).await)
}
