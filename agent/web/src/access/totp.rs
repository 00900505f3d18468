//! The page on which users enable or disable TOTP.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::access::{CallerInfo, SetTotp, TotpStatus};
use serde::Deserialize;

use crate::page::{Width, render_field, render_panel, try_page, with_error_status};
use crate::view::View;
use crate::widgets::qr::render_qr;

pub(crate) const PATH: &str = "/account/codes";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct TotpForm {
    key: Option<String>,
    /// What the QR code encodes, to show it again after an error.
    url: String,
    code: String,
    /// The user's password.
    current: String,
}

/// Shows a new key for the authenticator app.
pub(crate) async fn show_totp_enrollment(view: View) -> Response {
    let request = SetTotp { user: user_name(&view), ..SetTotp::default() };
    let TotpStatus { key, url, .. } = try_page!(view, view.call(request).await);
    render_enrollment_page(&view, &key.unwrap_or_default(), &url.unwrap_or_default(), None)
}

/// Activates the submitted key, or disables TOTP if there is none.
pub(crate) async fn enable_or_disable_totp(
    view: View,
    Form(submitted): Form<TotpForm>,
) -> Response {
    let TotpForm { key, url, code, current } = submitted;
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
        (Ok(status), Some(_)) => render_recovery_codes_page(&view, &status),
        // Enabling TOTP failed. Show the same key again, because the user has already added it to
        // the authenticator app.
        (Err(error), Some(key)) => render_enrollment_page(&view, &key, &url, Some(&error)),
        (Err(error), None) => view.render_error_page(&error),
    }
}

fn user_name(view: &View) -> String {
    view.caller().map(ToString::to_string).unwrap_or_default()
}

fn render_code_field(view: &View, help: &str) -> Markup {
    let input = html! {
        input.mono #code name="code" required autocomplete="one-time-code" spellcheck="false";
    };
    render_field("code", view.messages().account.code, help, &input)
}

fn render_current_password_field(view: &View) -> Markup {
    let input = html! {
        input #current name="current" type="password" required autocomplete="current-password";
    };
    render_field("current", view.messages().account.current, "", &input)
}

fn render_enrollment_page(view: &View, key: &str, url: &str, error: Option<&ApiError>) -> Response {
    let labels = &view.messages().account;
    // Split the key into groups of four characters, for users who type it instead of scanning it.
    let groups: Vec<String> =
        key.as_bytes().chunks(4).map(|part| String::from_utf8_lossy(part).into_owned()).collect();
    let content = html! {
        header.head { h1 { (labels.codes) } }
        div.stack {
            @if let Some(error) = error { (view.render_error(error)) }
            form.panel method="post" action=(PATH) {
                div.body {
                    input type="hidden" name="key" value=(key);
                    input type="hidden" name="url" value=(url);
                    div.with-qr {
                        div.stack {
                            p { (labels.scan) }
                            p { (labels.or_type) }
                            div.cmd { code #key { (groups.join(" ")) } (view.render_copy_button("key")) }
                        }
                        (render_qr(url))
                    }
                    div.fields.two {
                        (render_code_field(view, labels.code_help))
                        (render_current_password_field(view))
                    }
                }
                div.foot {
                    button.btn.primary { (labels.take_up) }
                    a.btn.quiet href="/account" { (view.messages().shell.cancel) }
                    span.why { (labels.signs_out) }
                }
            }
        }
    };
    with_error_status(error, view.page_with_sidebar(labels.codes, "permissions", None, &content))
}

/// Renders the recovery codes, which are shown only once.
fn render_recovery_codes_page(view: &View, status: &TotpStatus) -> Response {
    let labels = &view.messages().account;
    let codes = html! {
        p { (labels.recovery) }
        pre.mono #recovery { (status.recovery.join("\n")) }
        div.acts.first { (view.render_copy_button("recovery")) }
        p { a.btn href="/account" { (labels.have_them) } }
    };
    let content = html! {
        header.head { h1 { (labels.codes) } }
        div.stack { (render_panel(labels.in_force, &codes)) }
    };
    view.render_page(labels.codes, Width::Wide, &content)
}

/// Renders the TOTP panel of the account page.
pub(crate) fn render_totp_panel(view: &View, myself: &CallerInfo) -> Markup {
    let labels = &view.messages().account;
    html! {
        section.panel {
            header { h2 { (labels.codes) } }
            @match myself.codes {
                None => {
                    div.body { p { (labels.without_codes) } }
                    div.foot { a.btn href=(PATH) { (labels.take_up) } }
                }
                Some(recovery_codes_left) => {
                    form method="post" action=(PATH) {
                        div.body {
                            p { ((labels.with_codes)(recovery_codes_left)) }
                            div.fields.two { (render_code_field(view, labels.any_code)) (render_current_password_field(view)) }
                        }
                        div.foot { button.btn.danger { (labels.give_up) } }
                    }
                }
            }
        }
    }
}
