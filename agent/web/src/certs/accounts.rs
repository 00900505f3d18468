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
use serde::Deserialize;

use super::status::{reason_paragraph, relative_time};
use super::{
    ACCOUNTS, CERTS, CertConfirmation, form_page, item_path, modify_privilege, split_values,
    tab_page,
};
use crate::page::field;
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

pub(super) async fn show(view: View) -> Response {
    page(&view, None).await
}

pub(super) async fn add(view: View, Form(typed): Form<AcmeAccountForm>) -> Response {
    let given = |text: &str| Some(text.trim().replace('\r', "")).filter(|text| !text.is_empty());
    let agree = typed.agreed.as_ref() == Some(&typed.directory);
    let request = AddAccount {
        name: typed.name.trim().to_owned(),
        directory: given(&typed.directory),
        contact: split_values(&typed.contact),
        agree,
        eab_kid: given(&typed.eab_kid),
        eab_hmac_key: given(&typed.eab_hmac_key),
        ca: given(&typed.ca),
    };
    let title = view.messages().certs.add_account;
    match view.call(request).await {
        Ok(_) => Redirect::to(ACCOUNTS).into_response(),
        Err(error) if error.code == ErrorCode::NeedsForce => {
            form_page(&view, title, None, &form(&view, &typed, Some(&error.message)))
        }
        Err(error) => form_page(&view, title, Some(&error), &form(&view, &typed, None)),
    }
}

pub(super) async fn change(
    view: View,
    Path((name, account_action)): Path<(String, AcmeAccountAction)>,
    Form(typed): Form<AcmeAccountForm>,
) -> Response {
    let error = match account_action {
        AcmeAccountAction::Update => {
            view.call(UpdateAccount { name, contact: split_values(&typed.contact) }).await.err()
        }
        AcmeAccountAction::Rollover => view.call(RolloverAccount { name }).await.err(),
        AcmeAccountAction::Deactivate => view.call(DeactivateAccount { name }).await.err(),
        AcmeAccountAction::Remove => view.call(RemoveAccount { name }).await.err(),
    };
    match error {
        None => Redirect::to(ACCOUNTS).into_response(),
        Some(error) => page(&view, Some(&error)).await,
    }
}

pub(super) async fn confirm_page(
    view: View,
    Path((name, account_action)): Path<(String, AcmeAccountAction)>,
) -> Response {
    let words = &view.messages().certs;
    let (title, means) = match account_action {
        AcmeAccountAction::Update | AcmeAccountAction::Rollover => {
            return Redirect::to(ACCOUNTS).into_response();
        }
        AcmeAccountAction::Deactivate => (words.deactivate_named, words.deactivate_means),
        AcmeAccountAction::Remove => (words.remove_named, words.remove_account_means),
    };
    let means = html! { p { (means) } };
    CertConfirmation { title: title(&name), explanation: means, action: &view.here, back: ACCOUNTS }
        .page(&view)
}

async fn page(view: &View, error: Option<&ApiError>) -> Response {
    let accounts = view.visible_items(ListAccounts {}).await;
    let content = html! {
        @for account in &accounts { (panel(view, account)) }
        @match view.denied_notice(modify_privilege("")) {
            Some(why) => { @if accounts.is_empty() { p { (view.messages().certs.no_accounts) } } (why) }
            None => (form(view, &AcmeAccountForm::default(), None)),
        }
    };
    tab_page(view, ACCOUNTS, error, &content).await
}

fn panel(view: &View, account: &AcmeAccount) -> Markup {
    let (words, path) = (&view.messages().certs, item_path(ACCOUNTS, &account.name));
    let (class, word) = match account.state {
        AccountState::Registering => ("turning", words.registering),
        AccountState::Valid => ("pass", words.valid),
        AccountState::RollingOver => ("turning", words.rolling_over),
        AccountState::Deactivated => ("removed", words.deactivated),
    };
    let contact = account.contact.join(", ");
    let facts = [
        (words.directory, Some(&account.directory)),
        (words.url, account.url.as_ref()),
        (words.thumbprint, account.thumbprint.as_ref()),
        (words.contact, Some(&contact).filter(|contact| !contact.is_empty())),
        (words.eab_kid, account.eab_kid.as_ref()),
        (words.terms, account.terms.as_ref()),
    ];
    html! {
        section.panel data-key=(account.name) {
            header {
                h2 { (account.name) } span.s.(class) { (word) }
                a href={ (CERTS) "?q=account:" (url_encoded(&account.name, false)) } { ((words.count)(account.certs.len())) }
            }
            div.body {
                dl.kv {
                    @for (label, fact) in facts { @if let Some(fact) = fact { dt { (label) } dd { code { (fact) } } } }
                    @if let Some(who) = &account.agreed_by {
                        dt { (words.agreed_by) } dd { (who) (view.messages().shell.comma) (relative_time(view, account.agreed_ms)) }
                    }
                }
            }
            @if view.denial_reason(modify_privilege("")).is_none() {
                form.foot method="post" action={ (path) "/update" } {
                    @if account.state == AccountState::Valid {
                        div.query { input name="contact" value=(contact) placeholder=(words.contact) aria-label=(words.contact); }
                        button.btn { (words.update) }
                        button.btn.push formaction={ (path) "/rollover" } { (words.rollover) }
                        a.btn.danger href={ (path) "/deactivate" } { (words.deactivate) }
                    }
                    a.btn.danger href={ (path) "/remove" } { (words.remove) }
                }
            }
        }
    }
}

/// Renders the form for a new ACME account. If the CA requires agreement to its terms of service,
/// `terms` is the API error message that contains their URL.
fn form(view: &View, typed: &AcmeAccountForm, terms: Option<&str>) -> Markup {
    let words = &view.messages().certs;
    html! {
        form.panel #register method="post" action=(ACCOUNTS) {
            header { h2 { (words.new_account) } }
            div.body.fields.two {
                (field("name", words.name, words.name_help, &html! { input #name name="name" value=(typed.name) required; }))
                (field("directory", words.directory, words.directory_help, &html! {
                    input #directory name="directory" value=(typed.directory) list="directories" placeholder=(DIRECTORIES[0].0);
                    datalist #directories { @for (name, _) in DIRECTORIES { option value=(name) {} } }
                }))
                (field("contact", words.contact, "", &html! {
                    input #contact type="email" multiple name="contact" value=(typed.contact);
                }))
            }
            details {
                summary.foot { (words.binding) }
                div.body.fields.two {
                    (field("kid", words.eab_kid, "", &html! { input #kid name="eab_kid" value=(typed.eab_kid); }))
                    (field("key", words.eab_key, "", &html! {
                        input #key type="password" name="eab_hmac_key" value=(typed.eab_hmac_key) autocomplete="new-password";
                    }))
                    (field("ca", words.roots, "", &html! { textarea #ca name="ca" rows="4" spellcheck="false" { (typed.ca) } }))
                }
            }
            @if let Some(terms) = terms {
                div.body #terms {
                    @match terms.split_whitespace().find(|word| word.starts_with("https://")) {
                        Some(url) => {
                            @let url = url.trim_end_matches([',', '.', ':', ';', ')']);
                            p { a.break href=(url) target="_blank" rel="noreferrer" { (url) } }
                        }
                        None => (reason_paragraph(Some(terms))),
                    }
                    label.check { input type="checkbox" name="agreed" value=(typed.directory) required; span { (words.agree) } }
                }
            }
            div.foot { button.btn.primary { (words.add_account) } p.why { (words.shares) } }
        }
    }
}
