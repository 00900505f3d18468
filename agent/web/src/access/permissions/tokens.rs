//! API tokens, which let programs act on behalf of a user: the table, the form that creates one,
//! and the page that shows a new token once.

use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::access::{CreateToken, Token};

use super::choices::USERS;
use super::forms::{FormRenderer, PageForms, RejectedForm, SubmittedFields};
use super::layout::AccessConfirmation;
use super::return_to::PermissionsPage;
use crate::page::{render_checkbox, render_panel, with_error_status};
use crate::view::View;
use crate::widgets::input::Input;
use crate::widgets::table::{Column, SortKey};

/// Renders the signed-in user's tokens for the account page.
pub(crate) fn render_own_tokens_panel(view: &View, tokens: &[Token], user_id: &str) -> Markup {
    let forms = PageForms { page: &PermissionsPage::Own, rejected: None };
    render_tokens_panel(view, forms, tokens, Some(user_id))
}

/// Renders the checkbox with which a password change also revokes the user's API tokens. Empty if
/// `tokens` is empty.
pub(crate) fn render_revoke_tokens_checkbox(view: &View, tokens: &[Token], is_on: bool) -> Markup {
    let labels = &view.messages().account;
    let names = Vec::from_iter(tokens.iter().map(|token| token.name.as_str())).join(", ");
    let help = (labels.revoke_tokens_help)(&names);
    html! { @if !tokens.is_empty() { (render_checkbox("revoke_tokens", labels.revoke_tokens, &help, is_on)) } }
}

/// Renders the panel for these tokens. The form creates a token for the user `owner_id`, or asks for
/// the owner if that is `None`.
pub(super) fn render_tokens_panel(
    view: &View,
    forms: PageForms<'_>,
    tokens: &[Token],
    owner_id: Option<&str>,
) -> Markup {
    let labels = &view.messages().permissions;
    let account = owner_id.map_or(Resource::Access, Resource::Account);
    let form = forms.form(view, "token");
    html! {
        section.panel #tokens {
            header { h2 { (labels.tokens) } }
            @if tokens.is_empty() { div.body { p.soft { (labels.no_tokens) } } }
            @else { (render_tokens_table(view, forms.page, tokens)) }
            @if view.is_allowed(Privilege::AccessKeys.on(account)) {
                (form.render_collapsible_form(labels.make_token, &render_token_fields(view, &form, owner_id), labels.make_it))
            }
        }
    }
}

fn render_tokens_table(view: &View, current_page: &PermissionsPage, tokens: &[Token]) -> Markup {
    let labels = &view.messages().permissions;
    let mut tokens = Vec::from_iter(tokens);
    view.sort_rows(&mut tokens, |token, column| match column {
        "token" => Some(SortKey::text(&token.name)),
        "token-used" => token.used.as_deref().map(SortKey::text),
        "token-until" => token.expires.as_deref().map(SortKey::text),
        _ => None,
    });
    let columns = [
        Column::new("token", labels.token),
        Column::new("", labels.may),
        Column::new("token-used", labels.used),
        Column::new("token-until", labels.until),
        Column::actions(view),
    ];
    html! {
        table.cards {
            thead { tr { (view.render_headings(&columns)) } }
            tbody {
                @for token in tokens {
                    tr data-key=(token.id) {
                        td.lead-c data-th=(labels.token) {
                            b { (token.name) }
                            @if *current_page == PermissionsPage::All { span.sub2 { (labels.of) " " (token.user) } }
                        }
                        td data-th=(labels.may) { (token.scopes.join(", ")) }
                        td data-th=(labels.used) {
                            @match &token.used { Some(used) => (view.render_relative_time(used)), None => (labels.never) }
                        }
                        td data-th=(labels.until) {
                            @match &token.expires { Some(ends) => (view.render_relative_time(ends)), None => (labels.no_end) }
                        }
                        @let may_revoke = view.is_allowed(Privilege::AccessKeys.on(Resource::Token(&token.id)));
                        td.num { @if may_revoke { (current_page.render_confirmation_link("revoke", &token.id, labels.revoke_ask)) } }
                    }
                }
            }
        }
    }
}

fn render_token_fields(view: &View, form: &FormRenderer<'_>, owner_id: Option<&str>) -> Markup {
    let labels = &view.messages().permissions;
    let owner_input = Input { list: Some(USERS), ..Input::new("user", labels.who, "") };
    html! {
        (form.render_input(Input::new("name", labels.name, "").placeholder("ci").required()))
        @match owner_id {
            Some(owner_id) => { input type="hidden" name="user" value=(owner_id); }
            None => (form.render_input(owner_input.placeholder("ada").required())),
        }
        (form.render_input(Input::new("scope", labels.may, "").placeholder("read").help(labels.scope_help)))
        (form.render_input(Input::new("until", labels.until, "").placeholder("90d").help(labels.ttl_help)))
        @if needs_password(view, owner_id) {
            (form.render_password_input("current", labels.current, labels.current_help, "current-password"))
        }
    }
}

/// Returns whether the token form must ask for the caller's password, which is the case if the
/// token could be for the caller's own account.
fn needs_password(view: &View, owner_id: Option<&str>) -> bool {
    let has_password = match view.own_realm_type() {
        // LDAP and the like check a password, but OpenID Connect does not.
        Some(realm_type) => realm_type.is_directory(),
        // The account is in no realm, so the cluster itself checks its password.
        None => true,
    };
    let Some(own_account) = view.caller().and_then(|caller| caller.user()) else {
        // A Unix user of the host has no account here, and so no password.
        return false;
    };
    let may_be_own_token = match owner_id {
        Some(owner_id) => owner_id == own_account.id.to_string(),
        // The form asks for the owner, and the caller may enter their own name.
        None => true,
    };
    has_password && may_be_own_token
}

/// Creates a token and returns its secret.
pub(super) async fn create_token(view: &View, submitted: &SubmittedFields) -> ApiResult<String> {
    let user = submitted.non_empty_value("user").unwrap_or_default();
    let request = CreateToken {
        name: submitted.non_empty_value("name").unwrap_or_default(),
        // The field's suggestions have the form `user:NAME`.
        user: user.strip_prefix("user:").unwrap_or(&user).to_owned(),
        scopes: submitted.field_value("scope").split_whitespace().map(str::to_owned).collect(),
        ttl: submitted.parse_duration_field("until")?,
        current: submitted.password("current"),
    };
    Ok(view.call(request).await?.token)
}

/// Renders the page that shows a new token. It cannot be displayed again.
pub(super) fn render_new_token_page(
    view: &View,
    current_page: &PermissionsPage,
    token: &str,
) -> Response {
    let labels = &view.messages().permissions;
    let content = html! {
        header.head { h1 { (labels.made_token) } }
        div.stack.page-narrow {
            (render_panel(labels.shown_once, &html! {
                output.token #token { (token) }
                div.acts { (view.render_copy_button("token")) a.btn href=(current_page.path()) { (labels.have_it) } }
            }))
        }
    };
    view.page_with_sidebar(labels.made_token, "permissions", None, &content)
}

/// Renders a page with only the form, after a user's request for their own token was rejected.
pub(super) fn render_rejected_token_form(view: &View, rejected: &RejectedForm) -> Response {
    let labels = &view.messages().permissions;
    let owner_id = rejected.submitted.field_value("user");
    let forms = PageForms { page: &PermissionsPage::Own, rejected: Some(rejected) };
    let form = forms.form(view, "token");
    let fields = render_token_fields(view, &form, Some(owner_id));
    let content = html! {
        header.head { h1 { (labels.make_token) } }
        div.stack.page-narrow { section.panel { (form.render_form(&fields, labels.make_it)) } }
    };
    let response = view.page_with_sidebar(labels.make_token, "permissions", None, &content);
    with_error_status(Some(&rejected.error), response)
}

pub(super) fn build_revocation_confirmation(view: &View, token: &Token) -> AccessConfirmation {
    let labels = &view.messages().permissions;
    let title = (labels.revoke_title)(&token.name);
    AccessConfirmation::new(title, html! { p { ((labels.revoke_means)(&token.user)) } })
}
