//! The account page of the signed-in user: sessions, password, tokens and privileges.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, RealmType};
use peerage_api::ApiError;
use peerage_api::access::{
    CallerInfo, EndSession, GetSelf, ListSessions, ListTokens, Session, SetPassword,
};
use serde::Deserialize;

use super::permissions::{own_tokens, render_revoke_tokens_checkbox};
use super::{sessions, totp};
use crate::page::{Width, render_field, render_panel, with_error_status};
use crate::view::View;

pub(crate) async fn show_account(view: View) -> Response {
    render_account_page(&view, None, true).await
}

/// The fields of the session and password forms.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AccountForm {
    /// The ID of the session to end.
    session: Option<String>,
    current: String,
    password: String,
    repeated: Option<String>,
    revoke_tokens: bool,
}

/// Ends a session or changes the password.
pub(crate) async fn handle_account_form(
    view: View,
    Form(submitted): Form<AccountForm>,
) -> Response {
    let done = match submitted.session {
        Some(id) => view.call(EndSession { id, user: None }).await.map(drop),
        None => {
            let user = match &view.request_context.who {
                Ok(caller) => caller.to_string(),
                Err(_) => String::new(),
            };
            let password = submitted.password;
            let current = Some(submitted.current);
            let revoke_tokens = submitted.revoke_tokens;
            match crate::widgets::input::check_repeated(
                &view,
                &password,
                submitted.repeated.as_deref(),
            ) {
                Ok(()) => view
                    .call(SetPassword { user, password, current, revoke_tokens })
                    .await
                    .map(drop),
                Err(error) => Err(error),
            }
        }
    };
    match done {
        Ok(()) => Redirect::to("/account").into_response(),
        Err(error) => render_account_page(&view, Some(&error), submitted.revoke_tokens).await,
    }
}

async fn render_account_page(
    view: &View,
    error: Option<&ApiError>,
    revoke_tokens: bool,
) -> Response {
    let asked = async {
        let myself = view.call(GetSelf {}).await?;
        Ok((myself, view.call(ListSessions::default()).await?.all()))
    };
    let (myself, sessions) = match asked.await {
        Ok(answers) => answers,
        Err(other) => return view.render_error_page(error.unwrap_or(&other)),
    };
    // Only cluster users have tokens. Unix users of the host have none.
    let own = view.request_context.who.as_ref().ok().and_then(|caller| caller.user());
    let own = own.map(|user| user.id.to_string());
    let mut tokens = view.visible_items(ListTokens {}).await;
    tokens.retain(|token| token.user == myself.name);
    let labels = &view.messages().account;
    let title = (labels.you_are)(&myself.name);
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if let Some(error) = error { (view.render_error(error)) }
            section.panel {
                header { h2 { (labels.sessions) } }
                (sessions::render_sessions_table(view, &sessions, |session| render_end_session_button(view, session)))
            }
            @if myself.user && view.own_realm_type().is_none() {
                form.panel method="post" action="/account" {
                    header { h2 { (labels.new_password) } }
                    div.body.fields.two {
                        (render_field("current", labels.current, "", &render_password_input("current", "current-password")))
                        (render_field("password", labels.new_password, labels.password_help, &render_password_input("password", "new-password")))
                        (render_field("repeated", view.messages().cluster.repeat_password, "", &render_password_input("repeated", "new-password")))
                        (render_revoke_tokens_checkbox(view, &tokens, revoke_tokens))
                    }
                    div.foot { button.btn { (labels.change_it) } span.why { (labels.signs_out) } }
                }
            }
            @if myself.user && view.own_realm_type() != Some(RealmType::Oidc) { (totp::render_totp_panel(view, &myself)) }
            @if let Some(own) = own { (own_tokens(view, &tokens, &own)) }
            (render_panel(labels.may, &privileges_table(view, &myself)))
        }
    };
    let page = match view.cluster_name().is_empty() {
        true => view.render_page(&title, Width::Wide, &content),
        false => view.page_with_sidebar(&title, "permissions", None, &content),
    };
    with_error_status(error, page)
}

fn render_end_session_button(view: &View, session: &Session) -> Markup {
    html! {
        form method="post" action="/account" {
            input type="hidden" name="session" value=(session.id);
            button.btn.quiet.s-btn { (view.messages().account.end_it) }
        }
    }
}

fn render_password_input(name: &str, autocomplete: &str) -> Markup {
    html! { input id=(name) name=(name) type="password" required autocomplete=(autocomplete); }
}

/// Renders the user's privileges and the reason for each.
fn privileges_table(view: &View, myself: &CallerInfo) -> Markup {
    let labels = &view.messages().account;
    let first = myself.rights.first().map(|held| held.reason.as_str()).unwrap_or_default();
    let all = myself.rights.iter().all(|held| held.everywhere && held.reason == first);
    html! {
        @if myself.rights.is_empty() {
            p { (labels.nothing) }
        } @else if all && myself.rights.len() == Privilege::all().count() {
            p { (labels.all_everywhere) span { (view.render_phrase(first)) } (view.messages().shell.stop) }
        } @else {
            table.cards {
                thead { tr { th { (labels.right) } th { (labels.at) } th { (labels.why) } } }
                tbody {
                    @for held in &myself.rights {
                        tr data-key=(held.right) {
                            td.lead-c data-th=(labels.right) { code { (held.right) } }
                            td data-th=(labels.at) {
                                (if held.everywhere { labels.everywhere } else { labels.in_places })
                            }
                            td.soft data-th=(labels.why) { (view.render_phrase(&held.reason)) }
                        }
                    }
                }
            }
        }
    }
}
