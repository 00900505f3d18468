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

use super::standing::{moment, why};
use super::{ACCOUNTS, CERTS, Doubt, below, modify, sheet, tab, values};
use crate::page::field;
use crate::view::View;

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Deed {
    Update,
    Rollover,
    Deactivate,
    Remove,
}

/// The fields of the account forms.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Typed {
    name: String,
    directory: String,
    contact: String,
    eab_kid: String,
    eab_hmac_key: String,
    ca: String,
    /// The directory whose terms were shown and agreed to.
    agreed: Option<String>,
}

pub(super) async fn show(view: View) -> Response {
    page(&view, None).await
}

pub(super) async fn add(view: View, Form(typed): Form<Typed>) -> Response {
    let given = |text: &str| Some(text.trim().replace('\r', "")).filter(|text| !text.is_empty());
    let agree = typed.agreed.as_ref() == Some(&typed.directory);
    let request = AddAccount {
        name: typed.name.trim().to_owned(),
        directory: given(&typed.directory),
        contact: values(&typed.contact),
        agree,
        eab_kid: given(&typed.eab_kid),
        eab_hmac_key: given(&typed.eab_hmac_key),
        ca: given(&typed.ca),
    };
    let title = view.words().certs.add_account;
    match view.ask(request).await {
        Ok(_) => Redirect::to(ACCOUNTS).into_response(),
        Err(error) if error.code == ErrorCode::NeedsForce => {
            sheet(&view, title, None, &form(&view, &typed, Some(&error.message)))
        }
        Err(error) => sheet(&view, title, Some(&error), &form(&view, &typed, None)),
    }
}

pub(super) async fn change(
    view: View,
    Path((name, deed)): Path<(String, Deed)>,
    Form(typed): Form<Typed>,
) -> Response {
    let error = match deed {
        Deed::Update => {
            view.ask(UpdateAccount { name, contact: values(&typed.contact) }).await.err()
        }
        Deed::Rollover => view.ask(RolloverAccount { name }).await.err(),
        Deed::Deactivate => view.ask(DeactivateAccount { name }).await.err(),
        Deed::Remove => view.ask(RemoveAccount { name }).await.err(),
    };
    match error {
        None => Redirect::to(ACCOUNTS).into_response(),
        Some(error) => page(&view, Some(&error)).await,
    }
}

pub(super) async fn ask(view: View, Path((name, deed)): Path<(String, Deed)>) -> Response {
    let words = &view.words().certs;
    let (title, means) = match deed {
        Deed::Update | Deed::Rollover => return Redirect::to(ACCOUNTS).into_response(),
        Deed::Deactivate => (words.deactivate_named, words.deactivate_means),
        Deed::Remove => (words.remove_named, words.remove_account_means),
    };
    let means = html! { p { (means) } };
    Doubt { title: title(&name), means, action: &view.here, back: ACCOUNTS }.page(&view)
}

async fn page(view: &View, error: Option<&ApiError>) -> Response {
    let accounts = view.listed(ListAccounts {}).await;
    let content = html! {
        @for account in &accounts { (panel(view, account)) }
        @match view.may_not(modify("")) {
            Some(why) => { @if accounts.is_empty() { p { (view.words().certs.no_accounts) } } (why) }
            None => (form(view, &Typed::default(), None)),
        }
    };
    tab(view, ACCOUNTS, error, &content).await
}

fn panel(view: &View, account: &AcmeAccount) -> Markup {
    let (words, path) = (&view.words().certs, below(ACCOUNTS, &account.name));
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
                        dt { (words.agreed_by) } dd { (who) (view.words().shell.comma) (moment(view, account.agreed_ms)) }
                    }
                }
            }
            @if view.why_not(modify("")).is_none() {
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

/// Renders the form for a new account. `terms` is the error message that contains the URL of the
/// terms.
fn form(view: &View, typed: &Typed, terms: Option<&str>) -> Markup {
    let words = &view.words().certs;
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
                        None => (why(Some(terms))),
                    }
                    label.check { input type="checkbox" name="agreed" value=(typed.directory) required; span { (words.agree) } }
                }
            }
            div.foot { button.btn.primary { (words.add_account) } p.why { (words.shares) } }
        }
    }
}
