//! The two ends of a sign-in with OpenID Connect: the redirect to the provider, and its callback.

use std::time::Duration;

use axum::extract::{Path, Query};
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::{IntoResponse as _, Redirect, Response};
use peerage_server::http::cookie_value;
use peerage_services::access::SignInError;
use peerage_services::realms::{Callback, FLOW_LIFETIME, Flow, redirect_url, web_origin};

use super::origin::Origin;
use super::sign_in::{SignInRedirect, finish_sign_in};
use super::view::View;

/// How many sign-ins one browser can have in progress. Each takes a cookie, and a fixed number of
/// them cannot grow beyond the limit for a request's headers.
const FLOWS_MAX: usize = 4;

pub(super) async fn begin_flow(
    view: View,
    Path(realm): Path<String>,
    Origin(origin): Origin,
    headers: HeaderMap,
    Query(redirect): Query<SignInRedirect>,
) -> Response {
    let access = view.agent.sign_in().rights().policy().access;
    let realm = realm.to_ascii_lowercase();
    let public =
        access.realms().named(&realm).and_then(|it| web_origin(it.options.public_url.as_ref()?));
    let url = redirect_url(&public.or(origin).unwrap_or_default(), &realm);
    let flow = Flow::new(&realm, url, redirect.safe_target_path(), view.agent.now_ms());
    match Box::pin(view.agent.sign_in().authorization_url(&flow)).await {
        Ok(url) => {
            let free_or_oldest =
                (0..FLOWS_MAX).min_by_key(|slot| read_flow(&headers, *slot).map(|it| it.begun_ms));
            let cookie =
                flow_cookie(free_or_oldest.unwrap_or_default(), &flow.to_cookie(), FLOW_LIFETIME);
            ([(SET_COOKIE, cookie)], Redirect::to(&url)).into_response()
        }
        Err(why) => finish_sign_in(&as_sign_in_page(view), &redirect, "", Err(why)),
    }
}

pub(super) async fn finish_flow(
    view: View,
    Path(realm): Path<String>,
    headers: HeaderMap,
    Query(callback): Query<Callback>,
) -> Response {
    let view = as_sign_in_page(view);
    let mut flows = (0..FLOWS_MAX).filter_map(|slot| Some((slot, read_flow(&headers, slot)?)));
    let found = flows.find(|(_, flow)| flow.expects(&realm, &callback, view.agent.now_ms()));
    let Some(((slot, flow), client)) = found.zip(view.request_context.from.as_ref()) else {
        let why = "this sign-in has expired, or was begun in another browser or under another address: sign in again";
        return finish_sign_in(
            &view,
            &SignInRedirect::default(),
            "",
            Err(SignInError::Barred(why.to_owned())),
        );
    };
    let result = Box::pin(view.agent.sign_in().by_callback(&flow, &callback, client)).await;
    let mut response =
        finish_sign_in(&view, &SignInRedirect::from_target(Some(flow.to)), "", result);
    response.headers_mut().append(SET_COOKIE, flow_cookie(slot, "", Duration::ZERO));
    response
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

/// `SameSite=Strict` would withhold the cookie when the provider sends the browser back.
fn flow_cookie(slot: usize, value: &str, lifetime: Duration) -> HeaderValue {
    let text = format!(
        "{}={value}; Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age={}",
        cookie_name(slot),
        lifetime.as_secs()
    );
    HeaderValue::try_from(text).expect("a flow is base64")
}
