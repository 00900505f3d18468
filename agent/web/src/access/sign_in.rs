//! The sign-in page, for a one-time link, a password or a realm.

use axum::extract::{Form, Query};
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access::realms::web_origin;
use peerage_access::{IssuedTicket, SignInError, UnauthenticatedReason};
use peerage_access_proto::{Realms, TicketError};
use peerage_api::text::url_encoded;
use peerage_server::http::{expired_session_cookie, session_cookie};
use serde::Deserialize;

use crate::impersonate;
use crate::page::{Width, render_field};
use crate::view::View;
use crate::widgets::markdown::render_untrusted_markdown;

/// Maximum length of the redirect target, in bytes.
const TO_BYTES_MAX: usize = 1024;

/// The page to redirect to after signing in.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SignInRedirect {
    to: Option<String>,
}

impl SignInRedirect {
    pub(crate) fn from_target(to: Option<String>) -> Self {
        Self { to }
    }

    /// Returns the target if it is a path on this node, otherwise `/`, to prevent an open redirect.
    pub(crate) fn safe_target_path(&self) -> &str {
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

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SignInForm {
    link: Option<String>,
    name: Option<String>,
    password: Option<String>,
    realm: String,
    code: Option<String>,
    to: Option<String>,
}

pub(crate) async fn show_sign_in_form(
    view: View,
    Query(redirect): Query<SignInRedirect>,
) -> Response {
    match &view.request_context.who {
        Ok(_) if redirect.to.is_some() => Redirect::to(redirect.safe_target_path()).into_response(),
        // Show the form even to a signed-in user, who might have opened a sign-in link to switch to
        // another user.
        Ok(_) | Err(UnauthenticatedReason::Silent) => {
            render_sign_in_page(&view, &redirect, "", None)
        }
        Err(UnauthenticatedReason::Refused(why)) => {
            render_sign_in_page(&view, &redirect, "", Some(why))
        }
    }
}

pub(crate) async fn sign_in(view: View, Form(submitted): Form<SignInForm>) -> Response {
    let redirect = SignInRedirect { to: submitted.to };
    // A request over the Unix socket is already authenticated, and has no browser to store a
    // session cookie.
    let Some(client) = &view.request_context.from else {
        return Redirect::to(redirect.safe_target_path()).into_response();
    };
    let user_name = qualified_name(submitted.name.as_deref().unwrap_or_default(), &submitted.realm);
    let [link, name, password, code] =
        [submitted.link, submitted.name, submitted.password, submitted.code]
            .map(|field| field.filter(|text| !text.is_empty()));

    let signed_in = match (link, name, password) {
        (Some(link), _, _) => {
            // Accept the whole sign-in link as well as the bare secret, which is the part after
            // `#`.
            let secret = link.rsplit('#').next().unwrap_or_default();
            view.agent.sign_in().by_link(secret, client)
        }
        (None, Some(_), Some(password)) => {
            view.agent.sign_in().by_password(&user_name, password, code.as_deref(), client).await
        }
        _ => return render_sign_in_page(&view, &redirect, &user_name, None),
    };
    finish_sign_in(&view, &redirect, &user_name, signed_in)
}

/// Appends the selected realm to a name, unless the user has typed it.
fn qualified_name(name: &str, realm: &str) -> String {
    let suffix = format!("@{realm}");
    let is_qualified = name.trim().to_lowercase().ends_with(&suffix);
    if realm.is_empty() || name.is_empty() || is_qualified {
        return name.to_owned();
    }
    name.trim().to_owned() + &suffix
}

/// Stores the session and redirects, or shows the form again with the error.
pub(crate) fn finish_sign_in(
    view: &View,
    redirect: &SignInRedirect,
    user_name: &str,
    signed_in: Result<IssuedTicket, SignInError>,
) -> Response {
    match signed_in {
        Ok(signed_in) => {
            // 303 makes the browser follow with GET, so the form is not submitted twice.
            redirect_with_session(redirect.safe_target_path(), session_cookie(&signed_in))
        }
        Err(why) => {
            let mut response = render_sign_in_page(view, redirect, user_name, Some(&why));
            *response.status_mut() = match why {
                SignInError::TooMany(_) => StatusCode::TOO_MANY_REQUESTS,
                SignInError::Crowded(_) => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::UNAUTHORIZED,
            };
            response
        }
    }
}

pub(crate) async fn sign_out(view: View) -> Response {
    if let Some(caller) = view.impersonator.as_ref().or(view.caller()) {
        view.agent.sign_out(caller).await;
    }
    redirect_with_session("/sign-in", expired_session_cookie())
}

/// Redirects with a new session cookie, and ends any impersonation.
fn redirect_with_session(url: &str, session: HeaderValue) -> Response {
    let mut response = Redirect::to(url).into_response();
    let headers = response.headers_mut();
    headers.append(SET_COOKIE, session);
    headers.extend(impersonate::impersonation_cookie("").map(|cookie| (SET_COOKIE, cookie)));
    response
}

/// Renders a link for each OpenID Connect realm. A form would not do, because some browsers apply
/// the policy `form-action` to the redirect that follows it.
fn render_provider_links(view: &View, realms: &Realms, redirect: &SignInRedirect) -> Markup {
    html! {
        @for realm in realms.all().filter(|realm| realm.is_in_use() && !realm.kind.is_directory()) {
            @let origin = realm.options.public_url.as_deref().and_then(web_origin).unwrap_or_default();
            p data-without-link { a.btn.primary href={ (origin) "/sign-in/" (realm.name) "?to=" (url_encoded(redirect.safe_target_path(), true)) } {
                ((view.messages().realms.sign_in_with)(&realm.name))
            } }
        }
    }
}

/// Renders the choice between local users and the directories, if there are any.
fn render_realm_choice(view: &View, realms: &Realms, selected: Option<&str>) -> Markup {
    let labels = &view.messages().realms;
    let directories =
        Vec::from_iter(realms.all().filter(|realm| realm.is_in_use() && realm.kind.is_directory()));
    let select = html! {
        select #realm name="realm" {
            option value="" { (labels.local) }
            @for realm in &directories { option selected[selected == Some(&realm.name)] { (realm.name) } }
        }
    };
    html! { @if !directories.is_empty() { (render_field("realm", labels.realm, "", &select)) } }
}

fn render_sign_in_page(
    view: &View,
    redirect: &SignInRedirect,
    user_name: &str,
    error: Option<&SignInError>,
) -> Response {
    let labels = &view.messages().sign_in;
    let (node, datacenter) = view.agent.names();
    let is_standalone = datacenter.is_none();
    let link = html! {
        input.mono #link name="link" required autocomplete="off" spellcheck="false";
    };
    let consent = view.options.get("consent-text").and_then(|text| text.as_str());
    let content = html! {
        div.stack {
            header.head {
                div {
                    h1 { (labels.title) }
                    p.soft { (datacenter.unwrap_or_default()) " " ((labels.on)(&node)) }
                }
            }
            @if let Some(text) = consent.filter(|text| !text.trim().is_empty()) {
                section.panel #consent { div.body { (render_untrusted_markdown(text)) } }
            }
            @if let Some(error) = error { (render_sign_in_error(view, error)) }
            @if let Ok(caller) = &view.request_context.who {
                div.notice {
                    i.g.info aria-hidden="true" {}
                    div {
                        p { ((labels.already)(&caller.to_string())) }
                        p { a href="/" { (labels.to_summary) } }
                    }
                }
            }
            // A standalone node has no users and thus no passwords. A cluster member always shows
            // the form, so that it does not reveal whether users exist.
            @if !is_standalone { (render_password_form(view, redirect, user_name)) }
            form.panel method="post" action="/sign-in" {
                @if !is_standalone { header data-without-link { h2 { (labels.without) } } }
                div.body {
                    input type="hidden" name="to" value=(redirect.safe_target_path());
                    p.soft data-without-link { (if is_standalone { labels.run_alone } else { labels.run_this }) }
                    div.cmd data-without-link { code { "peerage ui" } }
                    (render_field("link", labels.link, labels.link_help, &link))
                    button.btn.(if is_standalone { "primary" } else { "" }) { (labels.by_link) }
                }
            }
        }
    };
    view.render_page(labels.title, Width::Narrow, &content)
}

fn render_sign_in_error(view: &View, error: &SignInError) -> Markup {
    let labels = &view.messages().sign_in;
    html! {
        @match error {
            // Show this as information rather than an error: the session ended because the node
            // left or joined a cluster.
            SignInError::Ticket(TicketError::Elsewhere) => {
                div.notice { i.g.info aria-hidden="true" {} div { p { (labels.elsewhere) } } }
            }
            why => {
                div.notice.bad role="alert" {
                    i.g.fail aria-hidden="true" {}
                    div { p { (view.render_message(&why.to_string())) } }
                }
            }
        }
    }
}

/// Renders the links to the OpenID Connect providers, and the form for a password.
fn render_password_form(view: &View, redirect: &SignInRedirect, user_name: &str) -> Markup {
    let labels = &view.messages().sign_in;
    let access = view.agent.sign_in().rights().policy().access;
    // A name such as `ada@corp` is shown as the login `ada`, with its directory selected.
    let mut login = user_name;
    let mut selected_realm = None;
    for realm in
        access.realms().all().filter(|realm| realm.is_in_use() && realm.kind.is_directory())
    {
        if let Some(login_in_realm) = realm.login_in(user_name) {
            login = login_in_realm;
            selected_realm = Some(realm.name.as_str());
            break;
        }
    }
    let name = html! { input #name name="name" value=(login) required autocomplete="username"; };
    let password = html! {
        input #password name="password" type="password" required autocomplete="current-password";
    };
    // Not a numeric input: recovery codes contain letters.
    let code =
        html! { input.mono #code name="code" autocomplete="one-time-code" spellcheck="false"; };
    html! {
        (render_provider_links(view, access.realms(), redirect))
        form.panel data-without-link method="post" action="/sign-in" {
            div.body.fields {
                input type="hidden" name="to" value=(redirect.safe_target_path());
                (render_field("name", labels.user, "", &name))
                (render_field("password", labels.password, "", &password))
                (render_realm_choice(view, access.realms(), selected_realm))
                (render_field("code", labels.code, labels.code_help, &code))
                button.btn.primary { (labels.title) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{SignInRedirect, TO_BYTES_MAX};

    #[test]
    fn redirect_target_stays_on_this_host() {
        let redirect =
            |to: &str| SignInRedirect { to: Some(to.into()) }.safe_target_path().to_owned();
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
