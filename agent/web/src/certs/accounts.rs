//! The page of ACME accounts. The user can agree to a CA's terms only after the page has linked to
//! them.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::certs::{
    AccountState, AcmeAccount, AddAccount, DIRECTORIES, DeactivateAccount, ListAccounts,
    RemoveAccount, RolloverAccount, UpdateAccount,
};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ErrorCode};
use peerage_model::certs::open_directories;
use serde::Deserialize;

use super::status::{render_error_paragraph, render_relative_time};
use super::{
    ACCOUNTS, CERTS, CertConfirmation, item_path, modify_privilege, render_certs_tab,
    render_form_page, split_values,
};
use crate::page::render_field;
use crate::view::View;

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum AcmeAccountAction {
    Update,
    Rollover,
    Deactivate,
    Remove,
}

/// The fields of the account forms.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AcmeAccountForm {
    name: String,
    directory: String,
    contact: String,
    eab_kid: String,
    eab_hmac_key: String,
    ca: String,
    /// The ACME directory of the CA whose terms of service the user was shown and agreed to.
    agreed: Option<String>,
}

pub(super) async fn show_accounts(view: View) -> Response {
    render_accounts_page(&view, None).await
}

pub(super) async fn add_account(view: View, Form(submitted): Form<AcmeAccountForm>) -> Response {
    let given = |text: &str| Some(text.trim().replace('\r', "")).filter(|text| !text.is_empty());
    let agree = submitted.agreed.as_ref() == Some(&submitted.directory);
    let request = AddAccount {
        name: submitted.name.trim().to_owned(),
        directory: given(&submitted.directory),
        contact: split_values(&submitted.contact),
        agree,
        eab_kid: given(&submitted.eab_kid),
        eab_hmac_key: given(&submitted.eab_hmac_key),
        ca: given(&submitted.ca),
    };
    let title = view.messages().certs.add_account;
    match view.call(request).await {
        Ok(_) => Redirect::to(ACCOUNTS).into_response(),
        Err(error) if error.code == ErrorCode::NeedsForce => render_form_page(
            &view,
            title,
            None,
            &render_new_account_form(&view, &submitted, Some(&error.message)),
        ),
        Err(error) => render_form_page(
            &view,
            title,
            Some(&error),
            &render_new_account_form(&view, &submitted, None),
        ),
    }
}

pub(super) async fn run_account_action(
    view: View,
    Path((name, account_action)): Path<(String, AcmeAccountAction)>,
    Form(submitted): Form<AcmeAccountForm>,
) -> Response {
    let error = match account_action {
        AcmeAccountAction::Update => {
            view.call(UpdateAccount { name, contact: split_values(&submitted.contact) }).await.err()
        }
        AcmeAccountAction::Rollover => view.call(RolloverAccount { name }).await.err(),
        AcmeAccountAction::Deactivate => view.call(DeactivateAccount { name }).await.err(),
        AcmeAccountAction::Remove => view.call(RemoveAccount { name }).await.err(),
    };
    match error {
        None => Redirect::to(ACCOUNTS).into_response(),
        Some(error) => render_accounts_page(&view, Some(&error)).await,
    }
}

pub(super) async fn show_action_confirmation(
    view: View,
    Path((name, account_action)): Path<(String, AcmeAccountAction)>,
) -> Response {
    let labels = &view.messages().certs;
    let (title, means) = match account_action {
        AcmeAccountAction::Update | AcmeAccountAction::Rollover => {
            return Redirect::to(ACCOUNTS).into_response();
        }
        AcmeAccountAction::Deactivate => (labels.deactivate_named, labels.deactivate_means),
        AcmeAccountAction::Remove => (labels.remove_named, labels.remove_account_means),
    };
    let means = html! { p { (means) } };
    CertConfirmation {
        title: title(&name),
        explanation: means,
        action: &view.current_url,
        back: ACCOUNTS,
    }
    .render_page(&view)
}

async fn render_accounts_page(view: &View, error: Option<&ApiError>) -> Response {
    let accounts = view.visible_items(ListAccounts {}).await;
    let content = html! {
        @for account in &accounts { (render_account_panel(view, account)) }
        @match view.render_denied_notice(modify_privilege("")) {
            Some(why) => { @if accounts.is_empty() { p { (view.messages().certs.no_accounts) } } (why) }
            None => (render_new_account_form(view, &AcmeAccountForm::default(), None)),
        }
    };
    render_certs_tab(view, ACCOUNTS, error, &content).await
}

fn render_account_panel(view: &View, account: &AcmeAccount) -> Markup {
    let (labels, path) = (&view.messages().certs, item_path(ACCOUNTS, &account.name));
    let (class, word) = match account.state {
        AccountState::Registering => ("turning", labels.registering),
        AccountState::Valid => ("pass", labels.valid),
        AccountState::RollingOver => ("turning", labels.rolling_over),
        AccountState::Deactivated => ("removed", labels.deactivated),
    };
    let contact = account.contact.join(", ");
    let facts = [
        (labels.directory, Some(&account.directory)),
        (labels.url, account.url.as_ref()),
        (labels.thumbprint, account.thumbprint.as_ref()),
        (labels.contact, Some(&contact).filter(|contact| !contact.is_empty())),
        (labels.eab_kid, account.eab_kid.as_ref()),
        (labels.terms, account.terms.as_ref()),
    ];
    html! {
        section.panel data-key=(account.name) {
            header {
                h2 { (account.name) } span.s.(class) { (word) }
                a href={ (CERTS) "?q=account:" (url_encoded(&account.name, false)) } { ((labels.count)(account.certs.len())) }
            }
            div.body {
                dl.kv {
                    @for (label, fact) in facts { @if let Some(fact) = fact { dt { (label) } dd { code { (fact) } } } }
                    @if let Some(who) = &account.agreed_by {
                        dt { (labels.agreed_by) } dd { (who) (view.messages().shell.comma) (render_relative_time(view, account.agreed_ms)) }
                    }
                }
            }
            @if view.denial_reason(modify_privilege("")).is_none() {
                form.foot method="post" action={ (path) "/update" } {
                    @if account.state == AccountState::Valid {
                        div.query { input name="contact" value=(contact) placeholder=(labels.contact) aria-label=(labels.contact); }
                        button.btn { (labels.update) }
                        button.btn.push formaction={ (path) "/rollover" } { (labels.rollover) }
                        a.btn.danger href={ (path) "/deactivate" } { (labels.deactivate) }
                    }
                    a.btn.danger href={ (path) "/remove" } { (labels.remove) }
                }
            }
        }
    }
}

/// Renders the form for a new ACME account. If the CA requires agreement to its terms of service,
/// `terms` is the API error message that contains their URL.
fn render_new_account_form(
    view: &View,
    submitted: &AcmeAccountForm,
    terms: Option<&str>,
) -> Markup {
    let labels = &view.messages().certs;
    html! {
        form.panel #register method="post" action=(ACCOUNTS) {
            header { h2 { (labels.new_account) } }
            div.body.fields.two {
                (render_field("name", labels.name, labels.name_help, &html! { input #name name="name" value=(submitted.name) required; }))
                (render_field("directory", labels.directory, labels.directory_help, &html! {
                    input #directory name="directory" value=(submitted.directory) list="directories" placeholder=(DIRECTORIES[0].0);
                    datalist #directories { @for name in open_directories() { option value=(name) {} } }
                }))
                (render_field("contact", labels.contact, "", &html! {
                    input #contact type="email" multiple name="contact" value=(submitted.contact);
                }))
            }
            details {
                summary.foot { (labels.binding) }
                div.body.fields.two {
                    (render_field("kid", labels.eab_kid, "", &html! { input #kid name="eab_kid" value=(submitted.eab_kid); }))
                    (render_field("key", labels.eab_key, "", &html! {
                        input #key type="password" name="eab_hmac_key" value=(submitted.eab_hmac_key) autocomplete="new-password";
                    }))
                    (render_field("ca", labels.roots, "", &html! { textarea #ca name="ca" rows="4" spellcheck="false" { (submitted.ca) } }))
                }
            }
            @if let Some(terms) = terms {
                div.body #terms {
                    @match terms.split_whitespace().find(|word| word.starts_with("https://")) {
                        Some(url) => {
                            @let url = url.trim_end_matches([',', '.', ':', ';', ')']);
                            p { a.break href=(url) target="_blank" rel="noreferrer" { (url) } }
                        }
                        None => (render_error_paragraph(Some(terms))),
                    }
                    label.check { input type="checkbox" name="agreed" value=(submitted.directory) required; span { (labels.agree) } }
                }
            }
            div.foot { button.btn.primary { (labels.add_account) } p.why { (labels.shares) } }
        }
    }
}
