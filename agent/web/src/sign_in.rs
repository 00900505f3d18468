//! The sign-in page, for a one-time link or a password.

use axum::extract::{Form, Query};
use axum::http::StatusCode;
use axum::http::header::SET_COOKIE;
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use peerage_model::access::TicketError;
use peerage_server::http::{expired_session_cookie, session_cookie};
use peerage_services::access::{SignInError, UnauthenticatedReason};
use serde::Deserialize;

use super::identicon::identicon;
use super::impersonate;
use super::page::{Width, field, to_sentence};
use super::view::View;

/// Maximum length of the redirect target, in bytes.
const TO_BYTES_MAX: usize = 1024;

/// The page to redirect to after signing in.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct SignInRedirect {
    to: Option<String>,
}

impl SignInRedirect {
    pub(super) fn to(to: Option<String>) -> Self {
        Self { to }
    }

    /// Returns the target if it is a path on this node, otherwise `/`, to prevent an open redirect.
    pub(super) fn path(&self) -> &str {
        let to = self.to.as_deref().unwrap_or("/");
        // Reject whitespace and backslashes too. Browsers strip tabs and line breaks and treat a
        // backslash as a slash, so these could disguise a `//host` URL.
        let is_here = to.len() <= TO_BYTES_MAX
            && to.starts_with('/')
            && !to.starts_with("//")
            && to.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
        if is_here { to } else { "/" }
    }
}

/// The fields of the sign-in forms.
#[derive(Deserialize)]
#[serde(default)]
#[derive(Default)]
pub(super) struct SignInForm {
    link: Option<String>,
    name: Option<String>,
    password: Option<String>,
    code: Option<String>,
    to: Option<String>,
}

pub(super) async fn show(view: View, Query(redirect): Query<SignInRedirect>) -> Response {
    match &view.asking.who {
        Ok(_) if redirect.to.is_some() => Redirect::to(redirect.path()).into_response(),
        // Show the form even to a signed-in user, who might have opened a sign-in link to switch to
        // another user.
        Ok(_) | Err(UnauthenticatedReason::Silent) => form(&view, &redirect, "", None),
        Err(UnauthenticatedReason::Refused(why)) => form(&view, &redirect, "", Some(why)),
    }
}

pub(super) async fn sign_in(view: View, Form(sent): Form<SignInForm>) -> Response {
    let redirect = SignInRedirect { to: sent.to };
    // A request over the Unix socket is already authenticated, and has no browser to store a
    // session cookie.
    let Some(from) = &view.asking.from else {
        return Redirect::to(redirect.path()).into_response();
    };
    let given = |text: Option<String>| text.filter(|text| !text.is_empty());
    let typed = sent.name.clone().unwrap_or_default();
    let signed_in = match (given(sent.link), given(sent.name), given(sent.password)) {
        (Some(link), _, _) => {
            // Accept the whole sign-in link as well as the bare secret, which is the part after
            // `#`.
            let secret = link.rsplit('#').next().unwrap_or_default();
            view.agent.sign_in().by_link(secret, from)
        }
        (None, Some(name), Some(password)) => {
            let code = given(sent.code);
            view.agent.sign_in().by_password(&name, password, code.as_deref(), from).await
        }
        _ => return form(&view, &redirect, &typed, None),
    };
    match signed_in {
        Ok(signed_in) => {
            // 303 makes the browser follow with GET, so the form is not submitted twice.
            let mut response = Redirect::to(redirect.path()).into_response();
            response.headers_mut().append(SET_COOKIE, session_cookie(&signed_in));
            response
                .headers_mut()
                .extend(impersonate::cookie("").map(|cookie| (SET_COOKIE, cookie)));
            response
        }
        Err(why) => {
            let mut response = form(&view, &redirect, &typed, Some(&why));
            *response.status_mut() = match why {
                SignInError::TooMany(_) => StatusCode::TOO_MANY_REQUESTS,
                SignInError::Crowded(_) => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::UNAUTHORIZED,
            };
            response
        }
    }
}

pub(super) async fn sign_out(view: View) -> Response {
    if let Some(caller) = view.impersonator.as_ref().or(view.asking.who.as_ref().ok()) {
        view.agent.sign_out(caller).await;
    }
    let mut response = Redirect::to("/sign-in").into_response();
    response.headers_mut().append(SET_COOKIE, expired_session_cookie());
    response.headers_mut().extend(impersonate::cookie("").map(|cookie| (SET_COOKIE, cookie)));
    response
}

fn form(
    view: &View,
    redirect: &SignInRedirect,
    typed: &str,
    why_not: Option<&SignInError>,
) -> Response {
    let words = &view.messages().sign_in;
    let (node, datacenter) = view.agent.names();
    let is_alone = datacenter.is_none();
    let to = || html! { input type="hidden" name="to" value=(redirect.path()); };
    let name = html! { input #name name="name" value=(typed) required autocomplete="username"; };
    let password = html! {
        input #password name="password" type="password" required autocomplete="current-password";
    };
    // Not a numeric input: recovery codes contain letters.
    let code =
        html! { input.mono #code name="code" autocomplete="one-time-code" spellcheck="false"; };
    let link = html! {
        input.mono #link name="link" required autocomplete="off" spellcheck="false";
    };
    let content = html! {
        div.stack {
            header.head {
                (identicon(&view.agent.id(), true))
                div {
                    h1 { (words.title) }
                    p.soft { (datacenter.unwrap_or_default()) " " ((words.on)(&node)) }
                }
            }
            @match why_not {
                // Show this as information rather than an error: the session ended because the node
                // left or joined a cluster.
                Some(SignInError::Ticket(TicketError::Elsewhere)) => {
                    div.notice { i.g.info aria-hidden="true" {} div { p { (words.elsewhere) } } }
                }
                Some(why) => {
                    div.notice.bad role="alert" {
                        i.g.fail aria-hidden="true" {}
                        div lang="en" { p { (to_sentence(&why.to_string())) } }
                    }
                }
                None => {}
            }
            @if let Ok(caller) = &view.asking.who {
                div.notice {
                    i.g.info aria-hidden="true" {}
                    div {
                        p { ((words.already)(&caller.to_string())) }
                        p { a href="/" { (words.to_summary) } }
                    }
                }
            }
            // A standalone node has no users and thus no passwords. A cluster member always shows
            // the form, so that it does not reveal whether users exist.
            @if !is_alone {
                form.panel method="post" action="/sign-in" {
                    div.body.fields {
                        (to())
                        (field("name", words.user, "", &name))
                        (field("password", words.password, "", &password))
                        (field("code", words.code, words.code_help, &code))
                        button.btn.primary { (words.title) }
                    }
                }
            }
            form.panel method="post" action="/sign-in" {
                @if !is_alone { header { h2 { (words.without) } } }
                div.body {
                    (to())
                    p.soft { (if is_alone { words.run_alone } else { words.run_this }) }
                    div.cmd { code { "peerage ui" } }
                    (field("link", words.link, words.link_help, &link))
                    button.btn.(if is_alone { "primary" } else { "" }) { (words.by_link) }
                }
            }
        }
    };
    view.page(words.title, Width::Narrow, &content)
}

#[cfg(test)]
mod tests {
    use super::{SignInRedirect, TO_BYTES_MAX};

    #[test]
    fn redirect_target_stays_on_this_host() {
        let redirect = |to: &str| SignInRedirect { to: Some(to.into()) }.path().to_owned();
        assert_eq!(redirect("/nodes/pve-1?x=%20"), "/nodes/pve-1?x=%20");
        assert_eq!(redirect(&format!("/{}", "x".repeat(TO_BYTES_MAX))), "/");
        for evil in [
            "//evil.example",
            "/\\evil.example",
            "/\t/evil.example",
            "https://evil.example",
            "/\n/e",
        ] {
            assert_eq!(redirect(evil), "/", "{evil:?}");
        }
    }
}
