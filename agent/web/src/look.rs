//! Language and theme preferences, stored per browser in cookies.

use axum::extract::Form;
use axum::http::HeaderValue;
use axum::http::header::SET_COOKIE;
use axum::response::{IntoResponse, Redirect, Response};
use serde::Deserialize;

use super::sign_in::Way;
use super::view::{LANGUAGE, THEME, Theme};
use super::words::Language;

/// Lifetime of a preference cookie in seconds: one year.
const KEPT_S: u32 = 365 * 24 * 3600;

#[derive(Deserialize, Default)]
#[serde(default)]
pub(super) struct Choice {
    language: Option<String>,
    theme: Option<String>,
    to: Option<String>,
}

pub(super) async fn choose(Form(choice): Form<Choice>) -> Response {
    let mut response = Redirect::to(Way::to(choice.to).path()).into_response();
    let language = choice.language.as_deref().and_then(Language::of_tag).map(Language::tag);
    // An unknown value selects the system theme.
    let theme = choice.theme.map(|word| Theme::of_word(&word).map_or("", Theme::word));
    for (name, value) in [(LANGUAGE, language), (THEME, theme)] {
        let Some(value) = value else { continue };
        let cookie = format!("{name}={value}; Path=/; Secure; SameSite=Lax; Max-Age={KEPT_S}");
        if let Ok(cookie) = HeaderValue::try_from(cookie) {
            response.headers_mut().append(SET_COOKIE, cookie);
        }
    }
    response
}
