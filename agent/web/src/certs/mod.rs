//! Pages for certificates, ACME accounts and plugins, and the internal CA.

mod accounts;
mod ca;
mod cert;
mod draft;
mod list;
mod plugins;
mod standing;
mod wish;

use axum::Router;
use axum::response::Response;
use axum::routing::{get, post};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::text::url_encoded;
use peerage_model::access::{Area, Resource, Right, Verb};

pub(super) use self::list::Inbox;
use peerage_server::api::Agent;

use super::datacenter::Tab;
use super::page::{answering, wrong};
use super::view::View;

/// The topic of the guide that explains these pages.
const TOPIC: &str = "certificates";

pub(super) const CERTS: &str = "/certs";
const ACCOUNTS: &str = "/acme/accounts";
pub(super) const CA: &str = "/ca";
const PLUGINS: &str = "/acme/plugins";

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route(CERTS, get(list::show))
        .route(wish::PATH, get(wish::show).post(wish::save))
        .route("/certs/{name}", get(cert::show))
        .route("/certs/{name}/{deed}", get(cert::ask).post(cert::change))
        .route(ACCOUNTS, get(accounts::show).post(accounts::add))
        .route("/acme/accounts/{name}/{deed}", get(accounts::ask).post(accounts::change))
        .route(PLUGINS, get(plugins::show))
        .route(plugins::FORM, get(plugins::edit).post(plugins::save))
        .route("/acme/plugins/{name}/test", post(plugins::test).get(plugins::show))
        .route("/acme/plugins/{name}/remove", get(plugins::ask).post(plugins::remove))
        .route(CA, get(ca::show).post(ca::change))
        .route(ca::FINISH, get(ca::ask))
        .route(ca::ROOTS, get(ca::download))
}

/// Returns the privilege to modify a certificate. The empty name also covers accounts, plugins and
/// the CA.
fn modify(name: &str) -> Right<'_> {
    Verb::modify(Area::Cert).on(Resource::Cert(name))
}

/// Returns the URL path of the item `name` below the path `list`.
fn below(list: &str, name: &str) -> String {
    format!("{list}/{}", url_encoded(name, false))
}

/// Splits a multi-value field at commas and whitespace.
fn values(text: &str) -> Vec<String> {
    text.replace(',', " ").split_whitespace().map(str::to_owned).collect()
}

/// Renders one of the four pages of the Certificates tab.
async fn tab(view: &View, here: &str, error: Option<&ApiError>, content: &Markup) -> Response {
    let words = &view.words().certs;
    let pages = [
        (CERTS, words.certs),
        (ACCOUNTS, words.accounts),
        (PLUGINS, words.plugins),
        (CA, words.ca),
    ];
    let content = html! {
        @if view.why_not(Verb::audit(Area::Cert).on(Resource::Cert(""))).is_none() {
            nav.sub aria-label=(words.certs) {
                @for (path, name) in pages {
                    a href=(path) aria-current=[(path == here).then_some("page")] { (name) }
                }
            }
        }
        div.stack { @if let Some(error) = error { (wrong(error)) } (content) }
    };
    let facts = html! { li { (words.set_once) } };
    answering(error, view.tab(Tab::Certs, &facts, &content).await)
}

fn crumbs(view: &View) -> Markup {
    html! { p.crumb { a href="/" { (view.datacenter()) } a href=(CERTS) { (view.words().certs.certs) } } }
}

/// Renders a page that contains a single form.
fn sheet(view: &View, title: &str, error: Option<&ApiError>, form: &Markup) -> Response {
    let content = html! {
        (crumbs(view))
        header.head { h1.break { (title) } }
        div.stack.page-narrow { @if let Some(error) = error { (wrong(error)) } (form) }
    };
    answering(error, view.framed(title, TOPIC, None, &content))
}

/// A confirmation page for an irreversible action.
struct Doubt<'d> {
    title: String,
    means: Markup,
    /// The URL that the form posts to.
    action: &'d str,
    /// The URL of the Cancel button.
    back: &'d str,
}

impl Doubt<'_> {
    fn page(&self, view: &View) -> Response {
        let form = html! {
            form.panel method="post" action=(self.action) {
                div.body { (self.means) }
                div.foot {
                    button.btn.danger.primary { (self.title) }
                    a.btn href=(self.back) { (view.words().shell.cancel) }
                }
            }
        };
        sheet(view, &self.title, None, &form)
    }
}
