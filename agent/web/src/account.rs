//! The account page of the signed-in user: sessions, password, tokens and privileges.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::access::{
    CallerInfo, ChangePassword, EndSession, GetSelf, ListSessions, ListTokens, Session,
};
use peerage_model::access::Verb;
use serde::Deserialize;

use super::page::{Width, error_notice, field, panel, with_error_status};
use super::permissions::{own_tokens, revoke_checkbox};
use super::sessions;
use super::totp;
use super::view::View;

pub(super) async fn show(view: View) -> Response {
    page(&view, None, false).await
}

/// The fields of the session and password forms.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct AccountForm {
    /// The ID of the session to end.
    session: Option<String>,
    current: String,
    password: String,
    revoke_tokens: bool,
}

/// Ends a session or changes the password.
pub(super) async fn change(view: View, Form(typed): Form<AccountForm>) -> Response {
    let done = match typed.session {
        Some(id) => view.call(EndSession { id, user: None }).await.map(drop),
        None => {
            let user = match &view.asking.who {
                Ok(caller) => caller.to_string(),
                Err(_) => String::new(),
            };
            let (password, current) = (typed.password, Some(typed.current));
            let revoke_tokens = typed.revoke_tokens;
            view.call(ChangePassword { user, password, current, revoke_tokens }).await.map(drop)
        }
    };
    match done {
        Ok(()) => Redirect::to("/account").into_response(),
        Err(error) => page(&view, Some(&error), typed.revoke_tokens).await,
    }
}

async fn page(view: &View, error: Option<&ApiError>, revoke_tokens: bool) -> Response {
    let asked = async {
        let myself = view.call(GetSelf {}).await?;
        Ok((myself, view.call(ListSessions::default()).await?.all()))
    };
    let (myself, sessions) = match asked.await {
        Ok(answers) => answers,
        Err(other) => return view.error_page(error.unwrap_or(&other)),
    };
    // Only cluster users have tokens. Unix users of the host have none.
    let own = view.asking.who.as_ref().ok().and_then(|caller| caller.user());
    let own = own.map(|user| user.id.to_string());
    let mut tokens = view.visible_items(ListTokens {}).await;
    tokens.retain(|token| token.user == myself.name);
    let words = &view.messages().account;
    let end = |session: &Session| {
        html! {
            form method="post" action="/account" {
                input type="hidden" name="session" value=(session.id);
                button.btn.quiet.s-btn { (words.end_it) }
            }
        }
    };
    let title = (words.you_are)(&myself.name);
    let input = |name: &str, kind: &str| {
        html! { input id=(name) name=(name) type="password" required autocomplete=(kind); }
    };
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if let Some(error) = error { (error_notice(error)) }
            section.panel {
                header { h2 { (words.sessions) } }
                (sessions::table(view, &sessions, end))
            }
            @if myself.user {
                form.panel method="post" action="/account" {
                    header { h2 { (words.new_password) } }
                    div.body.fields.two {
                        (field("current", words.current, "", &input("current", "current-password")))
                        (field("password", words.new_password, words.password_help, &input("password", "new-password")))
                        (revoke_checkbox(view, &tokens, revoke_tokens))
                    }
                    div.foot { button.btn { (words.change_it) } span.why { (words.signs_out) } }
                }
            }
            @if myself.user { (totp::status_panel(view, &myself)) }
            @if let Some(own) = own { (own_tokens(view, &tokens, &own)) }
            (panel(words.may, &privileges_table(view, &myself)))
        }
    };
    let page = match view.datacenter().is_empty() {
        true => view.page(&title, Width::Wide, &content),
        false => view.page_with_sidebar(&title, "rights", None, &content),
    };
    with_error_status(error, page)
}

/// Renders the user's privileges and the reason for each.
fn privileges_table(view: &View, myself: &CallerInfo) -> Markup {
    let words = &view.messages().account;
    let first = myself.rights.first().map(|held| held.reason.as_str()).unwrap_or_default();
    let all = myself.rights.iter().all(|held| held.everywhere && held.reason == first);
    html! {
        @if myself.rights.is_empty() {
            p { (words.nothing) }
        } @else if all && myself.rights.len() == Verb::ALL.len() {
            p { (words.all_everywhere) span lang="en" { (first) } (view.messages().shell.stop) }
        } @else {
            table.cards {
                thead { tr { th { (words.right) } th { (words.at) } th { (words.why) } } }
                tbody {
                    @for held in &myself.rights {
                        tr data-key=(held.right) {
                            td.lead-c data-th=(words.right) { code { (held.right) } }
                            td data-th=(words.at) {
                                (if held.everywhere { words.everywhere } else { words.in_places })
                            }
                            td.soft data-th=(words.why) lang="en" { (held.reason) }
                        }
                    }
                }
            }
        }
    }
}
