//! Language and theme preferences, stored per browser in cookies.

use axum::extract::Form;
use axum::http::HeaderValue;
use axum::http::header::SET_COOKIE;
use axum::response::{IntoResponse, Redirect, Response};
use serde::Deserialize;

use super::sign_in::SignInRedirect;
use crate::i18n::Language;
use crate::view::{LANGUAGE, THEME, Theme};

/// Lifetime of a preference cookie in seconds: one year.
const COOKIE_MAX_AGE_S: u32 = 365 * 24 * 3600;

#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct PreferencesForm {
    language: Option<String>,
    theme: Option<String>,
    to: Option<String>,
}

pub(crate) async fn save_preferences(Form(choice): Form<PreferencesForm>) -> Response {
    let mut response =
        Redirect::to(SignInRedirect::from_target(choice.to).safe_target_path()).into_response();
    let language = choice.language.as_deref().and_then(Language::from_tag).map(Language::tag);
    // An unknown value selects the system theme.
    let theme = choice.theme.map(|word| Theme::parse(&word).map_or("", Theme::as_str));
    for (name, value) in [(LANGUAGE, language), (THEME, theme)] {
        let Some(value) = value else { continue };
        let cookie =
            format!("{name}={value}; Path=/; Secure; SameSite=Lax; Max-Age={COOKIE_MAX_AGE_S}");
        if let Ok(cookie) = HeaderValue::try_from(cookie) {
            response.headers_mut().append(SET_COOKIE, cookie);
        }
    }
    response
}
