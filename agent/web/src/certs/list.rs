//! The certificate list: those that need attention, then all by expiry.

use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::certs::{Cert, GetCa, ListCerts};
use peerage_api::text::url_encoded;
use peerage_model::access::{Area, Resource, Verb};
use serde::Deserialize;

use super::standing::{issuer, look, moment, names, state, text, why};
use super::{CA, CERTS, below, ca, tab, wish};
use crate::filter::Filter;
use crate::page::coded;
use crate::value::cut;
use crate::view::View;

/// The keys that the filter supports.
const KEYS: [&str; 4] = ["state", "type", "account", "plugin"];

/// Rows per page. `INBOX_ROWS` limits the list of certificates that need attention.
const PAGE_ROWS: usize = 50;
const INBOX_ROWS: usize = 10;

/// Maximum number of characters of a certificate's names in a row.
const NAMES_CHARS_MAX: usize = 80;

/// The query parameters of the list.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Wanted {
    /// The filter.
    q: String,
    /// The zero-based page number.
    page: usize,
}

/// The certificates that need attention or expire soon.
pub(crate) struct Inbox {
    pub(crate) count: usize,
    /// The rendered `<li>` items for the health list.
    pub(crate) items: Markup,
}

impl Inbox {
    pub(crate) async fn of(view: &View, certs: &[Cert]) -> Self {
        let task = view.ask(GetCa {}).await.ok().and_then(|ca| ca::task(view, &ca));
        let (words, look_at) = (&view.words().certs, view.words().summary.look_at);
        let is_urgent = |cert: &&Cert| cert.state.needs_person() || cert.ends_soon;
        let mut urgent: Vec<_> = certs.iter().filter(is_urgent).collect();
        urgent.sort_by_key(|cert| cert.state);
        let items = html! {
            @if let Some(task) = &task {
                li { (task) div.acts { a.btn.s-btn href=(CA) { (words.ca) } } }
            }
            @for cert in urgent.iter().take(INBOX_ROWS) {
                @let (class, word) = match cert.state.needs_person() {
                    true => look(view, cert.state),
                    false => ("due", words.ends_soon),
                };
                li data-key={ "cert-" (cert.name) } {
                    i.g.(class) aria-hidden="true" {}
                    div {
                        p.say { ((words.cert_is)(&cert.name, word)) }
                        @if cert.until_ms.is_some() { p { (words.ends) " " (moment(view, cert.until_ms)) } }
                        (why(cert.why.as_deref()))
                    }
                    div.acts { a.btn.s-btn href=(below(CERTS, &cert.name)) { (look_at(&cert.name)) } }
                }
            }
            @if urgent.len() > INBOX_ROWS {
                li {
                    i.g.warn aria-hidden="true" {}
                    div { p.say { ((words.more)(urgent.len() - INBOX_ROWS)) } }
                    div.acts { a.btn.s-btn href={ (CERTS) "#all" } { (words.certs) } }
                }
            }
        };
        Self { count: urgent.len() + usize::from(task.is_some()), items }
    }
}

pub(super) async fn show(view: View, Query(wanted): Query<Wanted>) -> Response {
    let (certs, words) = (view.listed(ListCerts {}).await, &view.words().certs);
    let inbox = Inbox::of(&view, &certs).await;
    let may_not = view.may_not(Verb::modify(Area::Cert).on(Resource::Anywhere));
    let add =
        html! { @if may_not.is_none() { a.btn.primary href=(wish::PATH) { (words.add_cert) } } };
    let content = html! {
        @if inbox.count > 0 {
            section.panel #inbox {
                header { h2 { (view.words().summary.needs_you) } span.n.bad { (inbox.count) } }
                ul.todo { (inbox.items) }
            }
        }
        section.panel #all {
            @if certs.is_empty() {
                div.nil { h2 { (words.no_certs) } p { (coded(words.no_certs_how)) } (add) }
            } @else {
                (paged(&view, &certs, &wanted, &add))
            }
            @if let Some(why) = may_not { div.foot { (why) } }
        }
    };
    tab(&view, CERTS, None, &content).await
}

fn paged(view: &View, certs: &[Cert], wanted: &Wanted, add: &Markup) -> Markup {
    let (words, of_lists) = (&view.words().certs, &view.words().nodes);
    let filter = Filter::read(&wanted.q, &KEYS);
    let fitting: Vec<_> = certs.iter().filter(|cert| fits(&filter, cert)).collect();
    let last = fitting.len().saturating_sub(1) / PAGE_ROWS;
    let page = wanted.page.min(last);
    let link = |page: usize| format!("{CERTS}?q={}&page={page}", url_encoded(&wanted.q, false));
    html! {
        form.tools role="search" {
            div.query {
                input type="search" name="q" value=(wanted.q) placeholder="example.org state:failing"
                    aria-label=(words.filter) spellcheck="false";
            }
            button.btn { (of_lists.apply) }
            span role="status" { ((of_lists.matching)(fitting.len(), certs.len())) }
            span.push { (add) }
        }
        @if let Some(rows) = fitting.chunks(PAGE_ROWS).nth(page) {
            table.cards.rows {
                thead {
                    tr {
                        th { (words.cert) } th { (words.state) } th { (words.ends) } th { (words.next_order) }
                        th { (words.served_by) } th { (words.issuer) }
                    }
                }
                tbody data-calm { @for cert in rows { (row(view, cert)) } }
            }
        } @else {
            div.nil { h2 { (words.none_fits) } a.btn href=(CERTS) { (of_lists.take_off) } }
        }
        @if last > 0 {
            div.foot {
                @if page > 0 { a.btn rel="prev" href=(link(page - 1)) { (words.previous) } }
                span.soft { (page + 1) " / " (last + 1) }
                @if page < last { a.btn rel="next" href=(link(page + 1)) { (words.next) } }
            }
        }
    }
}

fn fits(filter: &Filter<'_>, cert: &Cert) -> bool {
    let all = || format!("{} {}", cert.name, names(cert));
    filter.fits(all, |key| match key {
        "state" => format!("{:?}", cert.state),
        field => text(cert, field).unwrap_or_default().to_owned(),
    })
}

fn row(view: &View, cert: &Cert) -> Markup {
    let words = &view.words().certs;
    html! {
        tr data-key=(cert.name) {
            td.lead-c.break {
                a href=(below(CERTS, &cert.name)) { b { (cert.name) } } " "
                span.soft { (cut(&names(cert), NAMES_CHARS_MAX)) }
            }
            td { (state(view, cert.state)) }
            td data-th=(words.ends) { (moment(view, cert.until_ms)) }
            td data-th=(words.next_order) { (moment(view, cert.instances.first().and_then(|worst| worst.next_ms))) }
            td data-th=(words.served_by) { ((words.of_nodes)(cert.deployed, cert.nodes)) }
            td data-th=(words.issuer) { (issuer(view, cert)) }
        }
        @if cert.why.is_some() {
            tr.note data-key={ (cert.name) "/note" } { td colspan="6" { (why(cert.why.as_deref())) } }
        }
    }
}
