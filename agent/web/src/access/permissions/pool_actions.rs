//! The actions of the forms on the Pools pages. Each calls one API operation.

use axum::response::{IntoResponse as _, Redirect, Response};
use peerage_api::ApiResult;
use peerage_api::access::pools::{
    AddPool, AddPoolGuest, Quota, RemovePool, RemovePoolGuest, SetPool,
};
use peerage_api::guests::GetGuest;

use super::forms::SubmittedFields;
use super::pool_quota;
use super::return_to::PermissionsPage;
use crate::menu::Page;
use crate::view::View;
use crate::widgets::input::bad_request;
use crate::widgets::pool_tree::pool_url;

/// The names of the forms.
pub(super) const ADD: &str = "pool";
pub(super) const SET: &str = "set-pool";
pub(super) const REMOVE: &str = "remove-pool";
pub(super) const ADD_GUEST: &str = "pool-guest";
pub(super) const REMOVE_GUEST: &str = "unpool-guest";

/// Runs the action of a form, and returns the next page. Returns `None` for another page's form.
pub(super) async fn run_form_action(
    view: &View,
    action: &str,
    submitted: &SubmittedFields,
) -> Option<ApiResult<Response>> {
    Some(match (action, submitted.return_page()) {
        (ADD, _) => add_pool(view, submitted).await,
        (SET, PermissionsPage::Pool(pool)) => set_pool(view, pool, submitted).await,
        (pool_quota::FORM, PermissionsPage::Pool(pool)) => {
            pool_quota::save(view, pool, submitted).await
        }
        (REMOVE, PermissionsPage::Pool(pool)) => {
            let removed = view.call(RemovePool { pool }).await;
            removed.map(|_| Redirect::to(Page::Pools.path()).into_response())
        }
        (ADD_GUEST | REMOVE_GUEST, PermissionsPage::Pool(pool)) => {
            move_guest(view, action, pool, submitted.field_value("id")).await
        }
        _ => return None,
    })
}

/// Parses `NODE/ENGINE/KEY` into the request for that guest.
pub(super) fn parse_guest(guest: &str) -> Option<GetGuest> {
    let (node, rest) = guest.split_once('/')?;
    let (engine, key) = rest.split_once('/')?;
    let engine = serde_json::from_value(engine.into()).ok()?;
    Some(GetGuest { node: node.to_owned(), engine, key: key.to_owned() })
}

async fn add_pool(view: &View, submitted: &SubmittedFields) -> ApiResult<Response> {
    let name = submitted.non_empty_value("name").unwrap_or_default();
    let comment = submitted.non_empty_value("comment");
    let pool = view.call(AddPool { name, comment, quota: Quota::default() }).await?;
    Ok(Redirect::to(&pool_url(&pool.id)).into_response())
}

async fn set_pool(view: &View, pool: String, submitted: &SubmittedFields) -> ApiResult<Response> {
    let name = submitted.changed_value("name");
    let comment = submitted.changed_value("comment");
    let pool = view.call(SetPool { pool, name, comment, quota: Quota::default() }).await?;
    Ok(Redirect::to(&pool_url(&pool.id)).into_response())
}

async fn move_guest(view: &View, action: &str, pool: String, guest: &str) -> ApiResult<Response> {
    let Some(GetGuest { node, engine, key }) = parse_guest(guest) else {
        let message = view.messages().forms.choose_one;
        return Err(bad_request(message).at("id"));
    };
    let next = pool_url(&pool);
    let moved = if action == ADD_GUEST {
        // The list of choices says which guests are in another pool.
        view.call(AddPoolGuest { pool, node, engine, key, allow_move: true }).await?
    } else {
        view.call(RemovePoolGuest { pool, node, engine, key }).await?
    };
    Ok(view.continue_after_warnings(&moved.warnings, &next))
}
