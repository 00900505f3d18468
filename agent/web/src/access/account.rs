//! The account page of the signed-in user: sessions, password, tokens and privileges.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, RealmType};
use peerage_api::access::{
    CallerInfo, EndSession, GetSelf, ListSessions, ListTokens, Session, SetPassword,
};
use peerage_api::{ApiError, ApiResult};
use serde::Deserialize;

use super::permissions::{render_own_tokens_panel, render_revoke_tokens_checkbox};
use super::{sessions, totp};
use crate::page::{Width, render_field, render_panel, with_error_status};
use crate::view::View;
use crate::widgets::input::check_repeated;

pub(crate) async fn show_account(view: View) -> Response {
    let revoke_tokens = true;
    render_account_page(&view, None, revoke_tokens).await
}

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
    let revoke_tokens = submitted.revoke_tokens;
    let result = match submitted.session {
        Some(id) => view.call(EndSession { id, user: None }).await.map(drop),
        None => change_password(&view, submitted).await,
    };
    match result {
        Ok(()) => Redirect::to("/account").into_response(),
        Err(error) => render_account_page(&view, Some(&error), revoke_tokens).await,
    }
}

async fn change_password(view: &View, form: AccountForm) -> ApiResult<()> {
    let AccountForm { current, password, repeated, revoke_tokens, .. } = form;
    check_repeated(view, &password, repeated.as_deref())?;
    let user = view.caller().map(ToString::to_string).unwrap_or_default();
    view.call(SetPassword { user, password, current: Some(current), revoke_tokens }).await.map(drop)
}

async fn render_account_page(
    view: &View,
    error: Option<&ApiError>,
    revoke_tokens: bool,
) -> Response {
    let loading = async {
        let myself = view.call(GetSelf {}).await?;
        Ok((myself, view.call(ListSessions::default()).await?.all()))
    };
    let (myself, sessions) = match loading.await {
        Ok(answers) => answers,
        Err(load_error) => return view.render_error_page(error.unwrap_or(&load_error)),
    };
    // Only cluster users have tokens. Unix users of the host have none.
    let user_id = view.caller().and_then(|caller| Some(caller.user()?.id.to_string()));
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
            @if let Some(id) = user_id { (render_own_tokens_panel(view, &tokens, &id)) }
            (render_panel(labels.may, &render_privileges(view, &myself)))
        }
    };
    let page = if view.cluster_name().is_empty() {
        view.render_page(&title, Width::Wide, &content)
    } else {
        view.page_with_sidebar(&title, "permissions", None, &content)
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
fn render_privileges(view: &View, myself: &CallerInfo) -> Markup {
    let labels = &view.messages().account;
    let first_reason = myself.rights.first().map(|held| held.reason.as_str()).unwrap_or_default();
    let is_uniform =
        myself.rights.iter().all(|held| held.everywhere && held.reason == first_reason);
    html! {
        @if myself.rights.is_empty() {
            p { (labels.nothing) }
        } @else if is_uniform && myself.rights.len() == Privilege::all().count() {
            p { (labels.all_everywhere) span { (view.render_phrase(first_reason)) } (view.messages().shell.stop) }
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
