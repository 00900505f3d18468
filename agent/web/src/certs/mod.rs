//! Pages for certificates, ACME accounts and plugins, and the internal CA.

mod accounts;
mod ca;
mod cert;
mod edit;
mod list;
mod plugins;
mod provider;
mod status;

use axum::Router;
use axum::response::Response;
use axum::routing::{get, post};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Requirement, Resource};
use peerage_api::ApiError;
use peerage_api::text::url_encoded;
use peerage_server::api::Agent;
use peerage_settings::Section;
use serde::Deserialize;

pub(super) use self::list::CertAlerts;
use super::menu::Page;
use super::page::with_error_status;
use super::view::View;

/// The name that stands for all certificates in a privilege, with accounts, plugins and the CA.
const ALL_CERTS: &str = "";

/// The topic of the guide that explains these pages.
const TOPIC: &str = "certificates";

pub(super) const CERTS: &str = "/certs";
const ACCOUNTS: &str = "/acme/accounts";
pub(super) const CA: &str = "/ca";
const PLUGINS: &str = "/acme/plugins";

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route(CERTS, get(list::show_cert_list))
        .route(edit::PATH, get(edit::show_cert_form).post(edit::handle_cert_form))
        .route("/certs/{name}", get(cert::show_cert))
        .route(
            "/certs/{name}/{deed}",
            get(cert::show_action_confirmation).post(cert::run_cert_action),
        )
        .route(ACCOUNTS, get(accounts::show_accounts).post(accounts::add_account))
        .route(
            "/acme/accounts/{name}/{deed}",
            get(accounts::show_action_confirmation).post(accounts::run_account_action),
        )
        .route(accounts::FORM, get(accounts::show_account_form))
        .route(PLUGINS, get(plugins::show_plugins))
        .route(
            &format!("{}/{{provider}}", provider::FORM),
            get(provider::show_provider_form).post(provider::save_provider),
        )
        .route(plugins::FORM, get(plugins::show_plugin_form).post(plugins::save_plugin))
        .route("/acme/plugins/{name}/test", post(plugins::test_plugin).get(plugins::show_plugins))
        .route(
            "/acme/plugins/{name}/remove",
            get(plugins::show_removal_confirmation).post(plugins::remove_plugin),
        )
        .route(CA, get(ca::show_ca).post(ca::run_ca_action))
        .route(ca::FINISH, get(ca::show_finish_rotation_confirmation))
        .route(ca::ROOTS, get(ca::download_root_certificates))
}

/// The query of a form: the name of what it edits, or the type of what it adds.
#[derive(Default, Deserialize)]
#[serde(default)]
struct CertEditQuery {
    name: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
}

/// Returns the schema of the documents below `root`.
fn section_of(root: &str) -> &'static Section {
    Section::of(root).expect("certificates and plugins have sections")
}

/// Returns the privilege needed to modify the certificate `name`. An empty name stands for all
/// certificates, ACME accounts and plugins, and the CA.
fn modify_privilege(name: &str) -> Requirement<'_> {
    Privilege::CertModify.on(Resource::Cert(name))
}

/// Returns the URL path of the item `name` below the path `list`.
fn item_path(list: &str, name: &str) -> String {
    format!("{list}/{}", url_encoded(name, false))
}

/// Splits a multi-value field at commas and whitespace.
fn split_values(text: &str) -> Vec<String> {
    text.replace(',', " ").split_whitespace().map(str::to_owned).collect()
}

/// Renders one of the four pages of the Certificates tab.
fn render_certs_tab(
    view: &View,
    current_path: &str,
    error: Option<&ApiError>,
    buttons: &Markup,
    content: &Markup,
) -> Response {
    let labels = &view.messages().certs;
    let pages = [
        (CERTS, labels.certs),
        (ACCOUNTS, labels.accounts),
        (PLUGINS, labels.plugins),
        (CA, labels.ca),
    ];
    let content = html! {
        @if view.is_allowed(Privilege::CertAudit.on(Resource::Cert(""))) {
            nav.sub aria-label=(labels.certs) {
                @for (path, name) in pages {
                    a href=(path) aria-current=[(path == current_path).then_some("page")] { (name) }
                }
            }
        }
        div.stack { @if let Some(error) = error { (view.render_error(error)) } (content) }
    };
    let facts = html! { li { (labels.set_once) } };
    with_error_status(error, view.render_section_page(Page::Certs, &facts, buttons, &content))
}

fn render_breadcrumbs(view: &View) -> Markup {
    html! { p.crumb {  a href=(CERTS) { (view.messages().certs.certs) } } }
}

/// Renders a page that contains a single form.
fn render_form_page(view: &View, title: &str, form: &Markup) -> Response {
    let content = html! {
        (render_breadcrumbs(view))
        header.head { h1.break { (title) } }
        div.stack.page-narrow { (form) }
    };
    view.page_with_sidebar(title, TOPIC, None, &content)
}

/// Renders the page that confirms an irreversible action. Its form posts to `action_url`.
fn render_confirmation(
    view: &View,
    title: &str,
    explanation: &Markup,
    action_url: &str,
    cancel_url: &str,
) -> Response {
    let form = html! {
        form.panel method="post" action=(action_url) {
            div.body { (explanation) }
            div.foot {
                button.btn.danger.primary { (title) }
                a.btn href=(cancel_url) autofocus { (view.messages().shell.cancel) }
            }
        }
    };
    render_form_page(view, title, &form)
}
