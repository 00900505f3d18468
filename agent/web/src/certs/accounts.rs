//! The page of ACME accounts. The user can agree to a CA's terms only after the page has linked to
//! them.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::certs::{
    AccountState, AcmeAccount, AddAccount, DeactivateAccount, ListAccounts, RemoveAccount,
    RolloverAccount, UpdateAccount,
};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ErrorCode};
use peerage_certs_proto::open_directories;
use serde::Deserialize;

use super::status::{render_error_paragraph, render_relative_time};
use super::{
    ACCOUNTS, ALL_CERTS, CERTS, item_path, modify_privilege, render_certs_tab, render_confirmation,
    render_form_page, split_values,
};
use crate::icons::Icon;
use crate::page::{render_field, with_error_status};
use crate::view::View;
use crate::widgets::input::{FieldError, Input, non_empty};
use crate::widgets::table::{Column, SortKey};

pub(super) const FORM: &str = "/acme/add-account";

/// The choice of a directory that is not built in.
const CUSTOM: &str = "custom";

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum AcmeAccountAction {
    Update,
    Rollover,
    Deactivate,
    Remove,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AcmeAccountForm {
    name: String,
    directory: String,
    /// The directory URL, if `directory` is [`CUSTOM`].
    custom: String,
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
    let agree = submitted.agreed.as_deref() == Some(submitted.chosen_directory());
    let request = AddAccount {
        name: submitted.name.trim().to_owned(),
        directory: if submitted.directory == CUSTOM {
            Some(submitted.custom.trim().to_owned())
        } else {
            optional_text(&submitted.directory)
        },
        contact: split_values(&submitted.contact),
        agree,
        eab_kid: optional_text(&submitted.eab_kid),
        eab_hmac_key: optional_text(&submitted.eab_hmac_key),
        ca: optional_text(&submitted.ca),
    };
    match view.call(request).await {
        Ok(_) => Redirect::to(ACCOUNTS).into_response(),
        // The CA's terms have not been accepted yet. The message has their URL.
        Err(error) if error.code == ErrorCode::NeedsForce => {
            render_account_form(&view, &submitted, Some(&error.message), None)
        }
        Err(error) => render_account_form(&view, &submitted, None, Some(&error)),
    }
}

/// Returns the trimmed text of an input without carriage returns, or `None` if it is blank.
fn optional_text(text: &str) -> Option<String> {
    non_empty(&text.replace('\r', ""))
}

pub(super) async fn show_account_form(view: View) -> Response {
    render_account_form(&view, &AcmeAccountForm::default(), None, None)
}

impl AcmeAccountForm {
    fn chosen_directory(&self) -> &str {
        if self.directory == CUSTOM { &self.custom } else { &self.directory }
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
    let (title, explanation) = match account_action {
        AcmeAccountAction::Update | AcmeAccountAction::Rollover => {
            let accounts = view.visible_items(ListAccounts {}).await;
            let Some(account) = accounts.iter().find(|account| account.name == name) else {
                return Redirect::to(ACCOUNTS).into_response();
            };
            return render_form_page(&view, &name, &render_account_panel(&view, account));
        }
        AcmeAccountAction::Deactivate => (labels.deactivate_named, labels.deactivate_means),
        AcmeAccountAction::Remove => (labels.remove_named, labels.remove_account_means),
    };
    render_confirmation(
        &view,
        &title(&name),
        &html! { p { (explanation) } },
        &view.current_url,
        ACCOUNTS,
    )
}

async fn render_accounts_page(view: &View, error: Option<&ApiError>) -> Response {
    let mut accounts = view.visible_items(ListAccounts {}).await;
    let labels = &view.messages().certs;
    view.sort_rows(&mut accounts, |account, column| {
        Some(SortKey::text(if column == "directory" { &account.directory } else { &account.name }))
    });
    let denial = view.render_denied_notice(modify_privilege(ALL_CERTS));
    let columns = [
        Column::new("name", labels.name),
        Column::new("directory", labels.directory),
        Column::new("", labels.contact),
        Column::new("", labels.used_by),
        Column::new("", labels.state),
        Column::actions(view),
    ];
    let content = html! {
        section.panel {
            @if accounts.is_empty() { div.nil { h2 { (labels.no_accounts) } p { (labels.shares) } } } @else {
                table.list.cards {
                    thead { tr { (view.render_headings(&columns)) } }
                    tbody {
                        @for account in &accounts {
                            @let path = item_path(ACCOUNTS, &account.name);
                            tr data-key=(account.name) {
                                td.lead-c { a href={ (path) "/update" } { b { (account.name) } } }
                                td.break { (account.directory) }
                                td.break { (account.contact.join(", ")) }
                                td { a href={ (CERTS) "?q=account:" (url_encoded(&account.name, false)) } { ((labels.count)(account.certs.len())) } }
                                td { (render_account_state(view, account)) }
                                td.do {
                                    @if denial.is_none() {
                                        a.btn.quiet.s-btn href={ (path) "/update" } { (view.messages().lists.edit) }
                                        a.btn.quiet.s-btn href={ (path) "/remove" } { (view.messages().lists.remove) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            @if let Some(why) = &denial { div.foot { (why) } }
        }
    };
    let add = html! { @if denial.is_none() { a.btn.primary href=(FORM) { (Icon::PLUS) (view.messages().forms.add) } } };
    render_certs_tab(view, ACCOUNTS, error, &add, &content)
}

fn render_account_state(view: &View, account: &AcmeAccount) -> Markup {
    let labels = &view.messages().certs;
    let (class, word) = match account.state {
        AccountState::Registering => ("turning", labels.registering),
        AccountState::Valid => ("pass", labels.valid),
        AccountState::RollingOver => ("turning", labels.rolling_over),
        AccountState::Deactivated => ("removed", labels.deactivated),
    };
    html! { span.s.(class) { (word) } }
}

fn render_account_panel(view: &View, account: &AcmeAccount) -> Markup {
    let labels = &view.messages().certs;
    let path = item_path(ACCOUNTS, &account.name);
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
                h2 { (render_account_state(view, account)) }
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
            @if view.is_allowed(modify_privilege(ALL_CERTS)) {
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

/// Renders the form. `terms` is the CA's request to accept its terms of service.
fn render_account_form(
    view: &View,
    submitted: &AcmeAccountForm,
    terms: Option<&str>,
    rejection: Option<&ApiError>,
) -> Response {
    let labels = &view.messages().certs;
    let directory_input = if submitted.directory == CUSTOM { "custom" } else { "directory" };
    let inputs = [
        ("name", "name"),
        ("contact", "contact"),
        ("directory", directory_input),
        ("eab_kid", "eab_kid"),
        ("eab-kid", "eab_kid"),
        ("ca", "ca"),
    ];
    let located = rejection.map(|error| FieldError::locate(error, &inputs));
    let error = located.as_ref();
    let shows_advanced = !submitted.eab_kid.is_empty()
        || !submitted.ca.is_empty()
        || ["eab_kid", "ca"].iter().any(|field| FieldError::is_about(error, field));
    // At `ca`, this code means an untrusted server. Any other is about the text in the field.
    let is_untrusted_server =
        rejection.is_some_and(|rejection| rejection.code == ErrorCode::Failed);
    let directories = html! {
        select #directory name="directory" {
            @for name in open_directories() { option value=(name) selected[submitted.directory == name] { (directory_title(name)) } }
            option value=(CUSTOM) selected[submitted.directory == CUSTOM] { (labels.custom) }
        }
        (FieldError::render_at(view, error, "directory", "directory"))
    };
    let form = html! {
        (FieldError::render_general(view, error))
        form.panel #register method="post" action=(ACCOUNTS) {
            div.body.fields.two {
                (Input::new("name", labels.name, &submitted.name).help(labels.name_help).required().render(view, error))
                (Input::new("contact", labels.contact, &submitted.contact).help(labels.contact_help).render(view, error))
                (render_field("directory", labels.directory, "", &directories))
                div.if-custom { (Input::new("custom", labels.custom_directory, &submitted.custom).help(labels.custom_directory_help).render(view, error)) }
            }
            details.advanced open[shows_advanced] {
                summary { b { (labels.more_fields) } " " small { (labels.binding) } }
                div.body.fields.two {
                    (Input::new("eab_kid", labels.eab_kid, &submitted.eab_kid).render(view, error))
                    (Input::new("eab_hmac_key", labels.eab_key, &submitted.eab_hmac_key).secret().render(view, error))
                    (render_field("ca", labels.roots, "", &html! {
                        @let is_invalid = FieldError::is_about(error, "ca");
                        textarea #ca name="ca" rows="4" spellcheck="false" autofocus[is_invalid] aria-invalid=[is_invalid.then_some("true")] { (submitted.ca) }
                        @if is_invalid && is_untrusted_server {
                            p.err role="alert" { i.g.fail aria-hidden="true" {} (labels.untrusted_ca) }
                        } @else {
                            (FieldError::render_at(view, error, "ca", "ca"))
                        }
                    }))
                }
            }
            @if let Some(terms) = terms { (render_terms(view, terms, submitted.chosen_directory())) }
            div.foot { button.btn.primary { (labels.add_account) } a.btn href=(ACCOUNTS) { (view.messages().shell.cancel) } }
        }
    };
    with_error_status(rejection, render_form_page(view, labels.add_account, &form))
}

/// Renders the link to the terms of service of a directory's CA, and the checkbox that accepts them.
fn render_terms(view: &View, terms: &str, directory: &str) -> Markup {
    let labels = &view.messages().certs;
    html! {
        div.body #terms {
            p role="alert" { b { (labels.accept_terms) } }
            @match terms.split_whitespace().find(|word| word.starts_with("https://")) {
                Some(url) => {
                    @let url = url.trim_end_matches([',', '.', ':', ';', ')']);
                    p { a.break href=(url) target="_blank" rel="noreferrer" { (url) } }
                }
                None => (render_error_paragraph(view, Some(terms))),
            }
            label.check { input type="checkbox" name="agreed" value=(directory) required autofocus; span { (labels.agree) } }
        }
    }
}

fn directory_title(name: &str) -> &str {
    match name {
        "letsencrypt" => "Let's Encrypt",
        "letsencrypt-staging" => "Let's Encrypt (staging)",
        "zerossl" => "ZeroSSL",
        "google" => "Google Trust Services",
        other => other,
    }
}
