//! The two ends of a sign-in with OpenID Connect: the redirect to the provider, and its callback.

use std::time::Duration;

use axum::extract::{Path, Query};
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::{IntoResponse as _, Redirect, Response};
use peerage_access::SignInError;
use peerage_access::realms::{Callback, FLOW_LIFETIME, Flow, redirect_url, web_origin};
use peerage_server::http::cookie_value;

use super::origin::Origin;
use super::sign_in::{SignInRedirect, finish_sign_in};
use crate::view::View;

/// How many sign-ins one browser can have in progress. Each takes a cookie, and a fixed number of
/// them cannot grow beyond the limit for a request's headers.
const FLOWS_MAX: usize = 4;

/// The user name with which the sign-in form is refilled after an error. None was typed here.
const NO_USER_NAME: &str = "";

/// Redirects the browser to the provider, and stores the new flow in a cookie.
pub(crate) async fn begin_flow(
    view: View,
    Path(realm): Path<String>,
    Origin(origin): Origin,
    headers: HeaderMap,
    Query(redirect): Query<SignInRedirect>,
) -> Response {
    let access = view.agent.sign_in().rights().policy().access;
    let realm = realm.to_ascii_lowercase();
    let public_url =
        access.realms().named(&realm).and_then(|realm| realm.options.public_url.as_deref());
    let public_origin = public_url.and_then(web_origin);
    let callback_url = redirect_url(&public_origin.or(origin).unwrap_or_default(), &realm);
    let flow = Flow::new(&realm, callback_url, redirect.safe_target_path(), view.agent.now_ms());

    match Box::pin(view.agent.sign_in().authorization_url(&flow)).await {
        Ok(url) => {
            let slot = free_or_oldest_slot(&headers);
            let cookie = flow_cookie(slot, &flow.to_cookie(), FLOW_LIFETIME);
            ([(SET_COOKIE, cookie)], Redirect::to(&url)).into_response()
        }
        Err(why) => finish_sign_in(&as_sign_in_page(view), &redirect, NO_USER_NAME, Err(why)),
    }
}

/// Handles the provider's callback: signs the user in, and deletes the flow's cookie.
pub(crate) async fn finish_flow(
    view: View,
    Path(realm): Path<String>,
    headers: HeaderMap,
    Query(callback): Query<Callback>,
) -> Response {
    let view = as_sign_in_page(view);
    let flow = find_flow(&view, &headers, &realm, &callback);
    let (Some((slot, flow)), Some(client)) = (flow, &view.request_context.from) else {
        return refuse_unknown_flow(&view);
    };

    let result = Box::pin(view.agent.sign_in().by_callback(&flow, &callback, client)).await;
    let mut response =
        finish_sign_in(&view, &SignInRedirect::from_target(Some(flow.to)), NO_USER_NAME, result);
    response.headers_mut().append(SET_COOKIE, flow_cookie(slot, "", Duration::ZERO));
    response
}

/// Returns the browser's flow that expects this callback, with the slot of its cookie.
fn find_flow(
    view: &View,
    headers: &HeaderMap,
    realm: &str,
    callback: &Callback,
) -> Option<(usize, Flow)> {
    for slot in 0..FLOWS_MAX {
        if let Some(flow) = read_flow(headers, slot)
            && flow.expects(realm, callback, view.agent.now_ms())
        {
            return Some((slot, flow));
        }
    }
    None
}

fn refuse_unknown_flow(view: &View) -> Response {
    let why = "this sign-in has expired, or was begun in another browser or under another \
               address: sign in again";
    finish_sign_in(
        view,
        &SignInRedirect::default(),
        NO_USER_NAME,
        Err(SignInError::Barred(why.to_owned())),
    )
}

fn free_or_oldest_slot(headers: &HeaderMap) -> usize {
    // A free slot has the key `None`, which sorts first.
    (0..FLOWS_MAX)
        .min_by_key(|slot| read_flow(headers, *slot).map(|flow| flow.begun_ms))
        .unwrap_or_default()
}

/// Keeps a page with an error from loading its own address again, which would repeat the step.
fn as_sign_in_page(mut view: View) -> View {
    view.current_url = "/sign-in".to_owned();
    view.without_live_updates()
}

fn cookie_name(slot: usize) -> String {
    format!("__Host-sign-in-{slot}")
}

fn read_flow(headers: &HeaderMap, slot: usize) -> Option<Flow> {
    Flow::from_cookie(cookie_value(headers, &cookie_name(slot))?)
}

/// Returns the `Set-Cookie` value for a slot. The cookie is `SameSite=Lax`, because `Strict` would
/// withhold it when the provider sends the browser back.
fn flow_cookie(slot: usize, value: &str, lifetime: Duration) -> HeaderValue {
    let text = format!(
        "{}={value}; Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age={}",
        cookie_name(slot),
        lifetime.as_secs()
    );
    HeaderValue::try_from(text).expect("a flow is base64")
}
