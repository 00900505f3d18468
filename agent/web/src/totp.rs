//! The page on which users enable or disable TOTP.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::access::{CallerInfo, SetTotp, TotpStatus};
use serde::Deserialize;

use super::page::{Width, error_notice, field, panel, with_error_status};
use super::qr::render_qr;
use super::view::View;

/// URL path of the page.
pub(super) const PATH: &str = "/account/codes";

/// The fields of the TOTP forms.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TotpForm {
    key: Option<String>,
    url: String,
    code: String,
    current: String,
}

/// Shows a new key for the authenticator app.
pub(super) async fn show(view: View) -> Response {
    match view.call(SetTotp { user: user_name(&view), ..SetTotp::default() }).await {
        Ok(new) => {
            enroll_page(&view, &new.key.unwrap_or_default(), &new.url.unwrap_or_default(), None)
        }
        Err(error) => view.error_page(&error),
    }
}

/// Activates the submitted key, or disables TOTP if there is none.
pub(super) async fn change(view: View, Form(typed): Form<TotpForm>) -> Response {
    let TotpForm { key, url, code, current } = typed;
    let off = key.is_none();
    let request = SetTotp {
        user: user_name(&view),
        key: key.clone(),
        code: Some(code),
        current: Some(current),
        off,
    };
    match (view.call(request).await, key) {
        (Ok(_), None) => Redirect::to("/account").into_response(),
        (Ok(set), Some(_)) => recovery_codes_page(&view, &set),
        // Enabling TOTP failed. Show the same key again, because the user has already added it to
        // the authenticator app.
        (Err(error), Some(key)) => enroll_page(&view, &key, &url, Some(&error)),
        (Err(error), None) => view.error_page(&error),
    }
}

fn user_name(view: &View) -> String {
    view.asking.who.as_ref().map(ToString::to_string).unwrap_or_default()
}

fn code_field(view: &View, help: &str) -> Markup {
    let input = html! {
        input.mono #code name="code" required autocomplete="one-time-code" spellcheck="false";
    };
    field("code", view.messages().account.code, help, &input)
}

fn current_password_field(view: &View) -> Markup {
    let input = html! {
        input #current name="current" type="password" required autocomplete="current-password";
    };
    field("current", view.messages().account.current, "", &input)
}

fn enroll_page(view: &View, key: &str, url: &str, error: Option<&ApiError>) -> Response {
    let words = &view.messages().account;
    // Split the key into groups of four characters, for users who type it instead of scanning it.
    let groups: Vec<String> =
        key.as_bytes().chunks(4).map(|part| String::from_utf8_lossy(part).into_owned()).collect();
    let content = html! {
        header.head { h1 { (words.codes) } }
        div.stack {
            @if let Some(error) = error { (error_notice(error)) }
            form.panel method="post" action=(PATH) {
                div.body {
                    input type="hidden" name="key" value=(key);
                    input type="hidden" name="url" value=(url);
                    div.with-qr {
                        div.stack {
                            p { (words.scan) }
                            p { (words.or_type) }
                            div.cmd { code #key { (groups.join(" ")) } (view.copy_button("key")) }
                        }
                        (render_qr(url))
                    }
                    div.fields.two {
                        (code_field(view, words.code_help))
                        (current_password_field(view))
                    }
                }
                div.foot {
                    button.btn.primary { (words.take_up) }
                    a.btn.quiet href="/account" { (view.messages().shell.cancel) }
                    span.why { (words.signs_out) }
                }
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(words.codes, "rights", None, &content))
}

/// Renders the recovery codes, which are shown only once.
fn recovery_codes_page(view: &View, set: &TotpStatus) -> Response {
    let words = &view.messages().account;
    let codes = html! {
        p { (words.recovery) }
        pre.mono #recovery { (set.recovery.join("\n")) }
        div.acts.first { (view.copy_button("recovery")) }
        p { a.btn href="/account" { (words.have_them) } }
    };
    let content = html! {
        header.head { h1 { (words.codes) } }
        div.stack { (panel(words.in_force, &codes)) }
    };
    view.page(words.codes, Width::Wide, &content)
}

/// Renders the TOTP panel of the account page.
pub(super) fn status_panel(view: &View, myself: &CallerInfo) -> Markup {
    let words = &view.messages().account;
    html! {
        section.panel {
            header { h2 { (words.codes) } }
            @match myself.codes {
                None => {
                    div.body { p { (words.without_codes) } }
                    div.foot { a.btn href=(PATH) { (words.take_up) } }
                }
                Some(left) => {
                    form method="post" action=(PATH) {
                        div.body {
                            p { ((words.with_codes)(left)) }
                            div.fields.two { (code_field(view, words.any_code)) (current_password_field(view)) }
                        }
                        div.foot { button.btn.danger { (words.give_up) } }
                    }
                }
            }
        }
    }
}
