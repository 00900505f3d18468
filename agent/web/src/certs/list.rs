//! The certificate list page. Shows the certificates that need attention, then all certificates
//! sorted by expiry.

use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::certs::{Cert, CertState, GetCa, ListCerts};
use peerage_api::text::url_encoded;
use peerage_certs_proto::CERTS as ROOT;
use serde::Deserialize;

use super::status::{
    describe_use, format_cert_names, issuer_label, render_error_paragraph, render_relative_time,
    render_state_badge, state_class_and_label, string_field,
};
use super::{
    ALL_CERTS, CA, CERTS, ca, edit, item_path, modify_privilege, render_certs_tab, section_of,
};
use crate::page::with_inline_code;
use crate::settings::lists::{render_add_menu, render_type_links};
use crate::view::View;
use crate::widgets::filter::Filter;
use crate::widgets::table::{Column, SortKey};
use crate::widgets::value::truncate;

/// The keys that the filter supports.
const KEYS: [&str; 4] = ["state", "type", "account", "plugin"];

/// Rows per page. `INBOX_ROWS` limits the list of certificates that need attention.
const PAGE_ROWS: usize = 50;
const INBOX_ROWS: usize = 10;

/// Maximum number of characters of a certificate's names in a row.
const NAMES_CHARS_MAX: usize = 80;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct CertListQuery {
    /// The filter expression from the search box.
    q: String,
    /// The zero-based page number.
    page: usize,
}

/// The certificates that need attention or expire soon.
pub(crate) struct CertAlerts {
    pub(crate) count: usize,
    /// How many of them have expired or fail.
    pub(crate) errors: usize,
    /// The rendered `<li>` items for the health list.
    pub(crate) items: Markup,
}

impl CertAlerts {
    pub(crate) async fn collect_alerts(view: &View, certs: &[Cert]) -> Self {
        let rotation =
            view.call(GetCa {}).await.ok().and_then(|ca| ca::render_rotation_prompt(view, &ca));
        let labels = &view.messages().certs;
        let look_at = view.messages().summary.look_at;
        let mut urgent: Vec<_> =
            certs.iter().filter(|cert| cert.state.needs_attention() || cert.ends_soon).collect();
        // The most urgent state sorts first.
        urgent.sort_by_key(|cert| cert.state);
        let items = html! {
            @if let Some(rotation) = &rotation {
                li { (rotation) div.acts { a.btn.quiet.s-btn href=(CA) { (labels.ca) } } }
            }
            @for cert in urgent.iter().take(INBOX_ROWS) {
                @let (class, word) = match cert.state.needs_attention() {
                    true => state_class_and_label(view, cert.state),
                    false => ("due", labels.ends_soon),
                };
                li data-key={ "cert-" (cert.name) } {
                    i.g.(class) aria-hidden="true" {}
                    div {
                        p.say { ((labels.cert_is)(&cert.name, word)) }
                        @if cert.until_ms.is_some() { p { (labels.ends) " " (render_relative_time(view, cert.until_ms)) } }
                        (render_error_paragraph(view, cert.why.as_deref()))
                    }
                    div.acts { a.btn.quiet.s-btn href=(item_path(CERTS, &cert.name)) { (look_at(&cert.name)) } }
                }
            }
            @if urgent.len() > INBOX_ROWS {
                li {
                    i.g.warn aria-hidden="true" {}
                    div { p.say { ((labels.more)(urgent.len() - INBOX_ROWS)) } }
                    div.acts { a.btn.quiet.s-btn href={ (CERTS) "#all" } { (labels.certs) } }
                }
            }
        };
        let states = urgent.iter().map(|cert| cert.state);
        let errors =
            states.filter(|state| matches!(state, CertState::Expired | CertState::Failing)).count();
        Self { errors, count: urgent.len() + usize::from(rotation.is_some()), items }
    }
}

pub(super) async fn show_cert_list(view: View, Query(query): Query<CertListQuery>) -> Response {
    let certs = view.visible_items(ListCerts {}).await;
    let labels = &view.messages().certs;
    let inbox = CertAlerts::collect_alerts(&view, &certs).await;
    let denial = view.render_denied_notice(Privilege::CertModify.on(Resource::Anywhere));
    let add = html! { @if denial.is_none() { (render_add_menu(&view, &render_type_links(&view, section_of(ROOT), ""))) } };
    let content = html! {
        @if inbox.count > 0 {
            section.panel #inbox {
                header { h2 { (view.messages().summary.needs_you) } span.n.bad { (inbox.count) } }
                ul.todo { (inbox.items) }
            }
        }
        section.panel #all {
            @if certs.is_empty() {
                div.nil {
                    @if !view.is_allowed(Privilege::CertAudit.on(Resource::Cert(ALL_CERTS))) { h2 { (view.messages().settings.none_visible) } }
                    @else { h2 { (labels.no_certs) } p { (with_inline_code(labels.no_certs_how)) } }
                }
            } @else {
                (render_paginated_table(&view, &certs, &query))
            }
            @if let Some(why) = denial { div.foot { (why) } }
        }
    };
    render_certs_tab(&view, CERTS, None, &add, &content)
}

fn render_paginated_table(view: &View, certs: &[Cert], query: &CertListQuery) -> Markup {
    let labels = &view.messages().certs;
    let list_labels = &view.messages().nodes;
    let filter = Filter::parse(&query.q, &KEYS);
    let mut matching: Vec<_> = certs.iter().filter(|cert| matches_filter(&filter, cert)).collect();
    view.sort_rows(&mut matching, |cert, column| {
        Some(match column {
            "state" => SortKey::text(state_class_and_label(view, cert.state).1),
            "expires" => SortKey::number(cert.until_ms.map(|ms| ms as f64)),
            "issuer" => SortKey::text(issuer_label(view, cert)),
            _ => SortKey::text(&cert.name),
        })
    });
    let last_page = matching.len().saturating_sub(1) / PAGE_ROWS;
    let page = query.page.min(last_page);
    let columns = [
        Column::new("name", labels.cert),
        Column::new("state", labels.state),
        Column::new("expires", labels.ends),
        Column::new("", labels.next_order),
        Column::new("", labels.served_by),
        Column::new("issuer", labels.issuer),
        Column::actions(view),
    ];
    html! {
        form.tools role="search" {
            div.query {
                input type="search" name="q" value=(query.q) placeholder="example.org state:failing"
                    aria-label=(labels.filter) spellcheck="false";
            }
            button.btn { (list_labels.apply) }
            span role="status" { ((list_labels.matching)(matching.len(), certs.len())) }
        }
        @if let Some(rows) = matching.chunks(PAGE_ROWS).nth(page) {
            table.cards.rows {
                thead { tr { (view.render_headings(&columns)) } }
                tbody data-calm { @for cert in rows { (render_cert_row(view, cert)) } }
            }
        } @else {
            div.nil { h2 { (labels.none_fits) } a.btn href=(CERTS) { (list_labels.take_off) } }
        }
        @if last_page > 0 {
            div.foot {
                @if page > 0 { a.btn rel="prev" href=(view.url_with_number("page", page - 1)) { (labels.previous) } }
                span.soft { (page + 1) " / " (last_page + 1) }
                @if page < last_page { a.btn rel="next" href=(view.url_with_number("page", page + 1)) { (labels.next) } }
            }
        }
    }
}

fn matches_filter(filter: &Filter<'_>, cert: &Cert) -> bool {
    filter.matches(
        || format!("{} {}", cert.name, format_cert_names(cert)),
        |key| match key {
            "state" => format!("{:?}", cert.state),
            field => string_field(cert, field).unwrap_or_default().to_owned(),
        },
    )
}

fn render_cert_row(view: &View, cert: &Cert) -> Markup {
    let labels = &view.messages().certs;
    html! {
        tr data-key=(cert.name) {
            td.lead-c.break {
                a href=(item_path(CERTS, &cert.name)) { b { (cert.name) } } " "
                span.soft { (truncate(&format_cert_names(cert), NAMES_CHARS_MAX)) }
            }
            td { (render_state_badge(view, cert.state)) }
            td data-th=(labels.ends) { (render_relative_time(view, cert.until_ms)) }
            td data-th=(labels.next_order) { (render_relative_time(view, cert.instances.first().and_then(|worst| worst.next_ms))) }
            td data-th=(labels.served_by) { (describe_use(view, cert)) }
            td data-th=(labels.issuer) { (issuer_label(view, cert)) }
            td.do {
                @if view.is_allowed(modify_privilege(&cert.name)) {
                    a.btn.quiet.s-btn href={ (edit::PATH) "?name=" (url_encoded(&cert.name, false)) } { (view.messages().lists.edit) }
                    a.btn.quiet.s-btn href={ (item_path(CERTS, &cert.name)) "/remove" } { (view.messages().lists.remove) }
                }
            }
        }
        @if cert.why.is_some() {
            tr.note data-key={ (cert.name) "/note" } { td colspan="7" { (render_error_paragraph(view, cert.why.as_deref())) } }
        }
    }
}
