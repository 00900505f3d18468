//! API tokens, which let programs act on behalf of a user: the table, the form that creates one,
//! and the page that shows a new token once.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::access::{CreateToken, Token};
use peerage_model::access::{Resource, Verb};
use peerage_server::api::ApiResult;

use super::choices::USERS;
use super::confirm::AccessConfirmation;
use super::draft::{FormRenderer, RejectedForm, SubmittedFields, TextInput};
use super::return_to::PermissionsPage;
use crate::page::{checkbox, panel as panel_of, with_error_status};
use crate::view::View;

/// Renders the signed-in user's tokens for the account page.
pub(crate) fn own_panel(view: &View, tokens: &[Token], user: &str) -> Markup {
    panel(view, &PermissionsPage::Own, tokens, Some(user), None)
}

/// Renders the checkbox with which a password change also revokes the user's API tokens. Empty if
/// `tokens` is empty.
pub(crate) fn revoke_checkbox(view: &View, tokens: &[Token], is_on: bool) -> Markup {
    let words = &view.messages().account;
    let names = Vec::from_iter(tokens.iter().map(|token| token.name.as_str())).join(", ");
    let help = (words.revoke_tokens_help)(&names);
    html! { @if !tokens.is_empty() { (checkbox("revoke_tokens", words.revoke_tokens, &help, is_on)) } }
}

/// Renders the panel for these tokens. The form creates a token for the user id `user`, or asks for
/// the user if that is `None`.
pub(super) fn panel(
    view: &View,
    place: &PermissionsPage,
    tokens: &[Token],
    user: Option<&str>,
    refused: Option<&RejectedForm>,
) -> Markup {
    let words = &view.messages().permissions;
    let may_make = match user {
        Some(user) => view.denial_reason(Verb::KEYS.on(Resource::Account(user))),
        None => view.denial_reason(Verb::KEYS.on(Resource::Access)),
    };
    html! {
        section.panel {
            header { h2 { (words.tokens) } }
            @if tokens.is_empty() { div.body { p.soft { (words.no_tokens) } } }
            @else { (table(view, place, tokens)) }
            @if may_make.is_none() {
                (FormRenderer::new("token", place, refused)
                    .collapsible(words.make_token, &fields(view, place, user, refused), words.make_it))
            }
        }
    }
}

fn table(view: &View, place: &PermissionsPage, tokens: &[Token]) -> Markup {
    let words = &view.messages().permissions;
    let may = |id| view.denial_reason(Verb::KEYS.on(Resource::Token(id))).is_none();
    html! {
        table.cards {
            thead {
                tr {
                    th { (words.token) } th { (words.may) } th { (words.used) } th { (words.until) }
                    th { span.vh { (words.revoke) } }
                }
            }
            tbody {
                @for token in tokens {
                    tr data-key=(token.id) {
                        td.lead-c data-th=(words.token) {
                            b { (token.name) }
                            @if *place == PermissionsPage::All { span.sub2 { (words.of) " " (token.user) } }
                        }
                        td data-th=(words.may) { (token.scopes.join(", ")) }
                        td data-th=(words.used) {
                            @match &token.used { Some(used) => (view.time(used)), None => (words.never) }
                        }
                        td data-th=(words.until) {
                            @match &token.expires { Some(ends) => (view.time(ends)), None => (words.no_end) }
                        }
                        td.num { @if may(&token.id) { (place.confirm_link("revoke", &token.id, words.revoke_ask)) } }
                    }
                }
            }
        }
    }
}

fn fields(
    view: &View,
    place: &PermissionsPage,
    user: Option<&str>,
    refused: Option<&RejectedForm>,
) -> Markup {
    let (words, draft) = (&view.messages().permissions, FormRenderer::new("token", place, refused));
    let line = |example, help| TextInput { example, help, ..TextInput::default() };
    html! {
        (draft.text_input("name", words.name, &TextInput { is_required: true, ..line("ci", "") }))
        @match user {
            Some(user) => { input type="hidden" name="user" value=(user); }
            None => {
                (draft.text_input("user", words.who, &TextInput {
                    is_required: true, list: Some(USERS), ..line("ada", "")
                }))
            }
        }
        (draft.text_input("scope", words.may, &line("read", words.scope_help)))
        (draft.text_input("until", words.until, &line("90d", words.ttl_help)))
        @if needs_password(view, user) {
            (draft.password("current", words.current, words.current_help, "current-password"))
        }
    }
}

/// Returns whether the token form must ask for the caller's password, which is the case if the
/// token could be for the caller's own account. Local Unix users have no password here and are not
/// asked.
fn needs_password(view: &View, user: Option<&str>) -> bool {
    let own = view.asking.who.as_ref().ok().and_then(|caller| caller.user());
    own.is_some_and(|own| user.is_none_or(|user| user == own.id.to_string()))
}

/// Creates a token and returns its secret.
pub(super) async fn create(view: &View, filled: &SubmittedFields) -> ApiResult<String> {
    let user = filled.non_empty("user").unwrap_or_default();
    let request = CreateToken {
        name: filled.non_empty("name").unwrap_or_default(),
        user: user.strip_prefix("user:").unwrap_or(&user).to_owned(),
        scopes: filled.text("scope").split_whitespace().map(str::to_owned).collect(),
        ttl: filled.span("until")?,
        current: Some(filled.text("current").to_owned()).filter(|current| !current.is_empty()),
    };
    Ok(view.call(request).await?.token)
}

/// Renders the page that shows a new token. It cannot be displayed again.
pub(super) fn created_page(view: &View, place: &PermissionsPage, token: &str) -> Response {
    let words = &view.messages().permissions;
    let content = html! {
        header.head { h1 { (words.made_token) } }
        div.stack.page-narrow {
            (panel_of(words.shown_once, &html! {
                output.token #token { (token) }
                div.acts { (view.copy_button("token")) a.btn href=(place.path()) { (words.have_it) } }
            }))
        }
    };
    view.page_with_sidebar(words.made_token, "rights", None, &content)
}

/// Renders a page with only the form, after a user's request for their own token was rejected.
pub(super) fn retry_page(view: &View, refused: &RejectedForm) -> Response {
    let (words, user) = (&view.messages().permissions, refused.filled.text("user"));
    let fields = fields(view, &PermissionsPage::Own, Some(user), Some(refused));
    let form = FormRenderer::new("token", &PermissionsPage::Own, Some(refused))
        .form(&fields, words.make_it);
    let content = html! {
        header.head { h1 { (words.make_token) } }
        div.stack.page-narrow { section.panel { (form) } }
    };
    with_error_status(
        Some(&refused.error),
        view.page_with_sidebar(words.make_token, "rights", None, &content),
    )
}

/// Builds the confirmation for revoking a token.
pub(super) fn confirm_revocation(view: &View, token: &Token) -> AccessConfirmation {
    let words = &view.messages().permissions;
    let title = (words.revoke_title)(&token.name);
    let means = html! { p { ((words.revoke_means)(&token.user)) } };
    AccessConfirmation { explanation: means, button: title.clone(), title, trial: None }
}
