//! The page that adds or changes a certificate. The user fills in a form, reviews the planned
//! orders, then saves.

use axum::extract::{Form, Query};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::certs::{
    Cost, GetCa, GetCert, Limit, ListAccounts, ListPlugins, Plan, PlanCert, SetCert,
};
use peerage_certs_proto::CERTS as ROOT;

use super::status::render_error_paragraph;
use super::{
    ACCOUNTS, ALL_CERTS, CA, CERTS, CertEditQuery, PLUGINS, item_path, modify_privilege, section_of,
};
use crate::menu::Page;
use crate::view::View;
use crate::widgets::form::{Button, Draft, FormErrors, FormPage, FormStep, render_changes};

pub(super) const PATH: &str = "/edit-cert";

pub(super) async fn show_cert_form(view: View, Query(subject): Query<CertEditQuery>) -> Response {
    let draft = match subject.name {
        None => {
            let kind =
                if subject.kind.as_deref() == Some("internal") { "internal" } else { "acme" };
            // Only a user who manages all certificates may replace that of the web UI.
            let may_replace_web = view.is_allowed(modify_privilege(ALL_CERTS));
            let preset_field = may_replace_web.then(|| ("web".to_owned(), "true".to_owned()));
            Draft::blank(section_of(ROOT), Some(kind), preset_field.as_slice())
        }
        Some(name) => match view.call(GetCert { name }).await {
            Ok(cert) => Draft::editing(section_of(ROOT), &cert.name, &cert.fields),
            Err(error) => return view.render_error_page(&error),
        },
    };
    form_page(&view, &draft).await.render(&view, &draft, &FormErrors::default()).await
}

pub(super) async fn handle_cert_form(
    view: View,
    Form(pairs): Form<Vec<(String, String)>>,
) -> Response {
    let (mut draft, button) = Draft::submitted(section_of(ROOT), &pairs);
    let page = form_page(&view, &draft).await;
    let name = draft.id.clone();
    let current =
        view.call(GetCert { name: name.clone() }).await.map(|cert| cert.fields).unwrap_or_default();
    if button == Button::Edit {
        return page.render(&view, &draft, &FormErrors::default()).await;
    }
    let changes = draft.changes(&current);
    let errors = FormErrors::check(&view, &draft, &changes, &current);
    if !errors.is_empty() {
        return page.render(&view, &draft, &errors).await;
    }

    let mut fields = changes.set.clone();
    let unset = changes.unset.clone();
    // If someone else has written one of the changed fields meanwhile, the user reviews again.
    let outcome = if button == Button::Save && !draft.has_overtaken(&changes, &current) {
        let saved = view.call(SetCert { name, fields, unset }).await;
        saved.map(|cert| Redirect::to(&item_path(CERTS, &cert.name)).into_response())
    } else {
        fields.extend(unset.into_iter().map(|field| (field, serde_json::Value::Null)));
        view.call(PlanCert { name, fields, count: None }).await.map(|plan| {
            let rendered_changes = render_changes(&view, &mut draft, &changes, &current);
            let review = render_plan_panel(&view, &rendered_changes, &plan);
            page.render_around(&view, &draft, FormStep::Review, &review)
        })
    };
    match outcome {
        Ok(response) => response,
        Err(error) => page.render(&view, &draft, &FormErrors::rejected(&draft, error)).await,
    }
}

/// Returns the page of the form, with a notice if something else must be added first.
async fn form_page(view: &View, draft: &Draft) -> FormPage {
    let labels = &view.messages().certs;
    let mut page = FormPage::new(Page::Certs, PATH, CERTS);
    page.conflicts = view.conflicting_fields(&draft.path()).await;
    let lacking = match draft.type_name {
        _ if !view.is_allowed(modify_privilege(ALL_CERTS)) => None,
        Some("acme") if view.visible_items(ListAccounts {}).await.is_empty() => {
            Some((labels.needs_account, ACCOUNTS, labels.accounts))
        }
        Some("acme") if view.visible_items(ListPlugins {}).await.is_empty() => {
            Some((labels.needs_account, PLUGINS, labels.plugins))
        }
        Some("internal") if view.call(GetCa {}).await.is_err() => {
            Some((labels.first, CA, labels.init))
        }
        _ => None,
    };
    if let Some((why, path, link_text)) = lacking {
        page.notices = html! { div.notice.warned { i.g.warn aria-hidden="true" {} div { p { (why) } p { a href=(path) { (link_text) } } } } };
    }
    page
}

fn render_plan_panel(view: &View, changes: &Markup, plan: &Plan) -> Markup {
    let labels = &view.messages().certs;
    let is_rate_limited = plan.seconds > 0;
    html! {
        form.panel method="post" action=(PATH) {
            header { h2 { (labels.plan) } span.tag { (labels.nothing_sent) } }
            div.body {
                ul.plan {
                    li.(if is_rate_limited { "bad-plan" } else { "good-plan" }) {
                        h3 { span.s.(if is_rate_limited { "warn" } else { "pass" }) { ((labels.to_order)(plan.orders, plan.certificates)) } }
                        p.big-n { @if is_rate_limited { (view.format_duration(plan.seconds)) } @else { (labels.at_once) } }
                        p { @if plan.certificates > 1 { (labels.one_of_them) } code.break { (plan.example.join(", ")) } }
                    }
                    @if plan.cheaper.is_some() {
                        li.good-plan { h3 { span.s.pass { (labels.cheaper) } } (render_error_paragraph(view, plan.cheaper.as_deref())) }
                    }
                }
                (changes)
            }
            @if !plan.costs.is_empty() { (render_rate_limit_table(view, &plan.costs)) }
            div.foot {
                button.btn.primary[plan.cheaper.is_none()] name="_do" value="save" {
                    (if plan.orders > 0 { labels.save_and_order } else { labels.save })
                }
                button.btn.primary[plan.cheaper.is_some()] name="_do" value="back" { (view.messages().settings.go_back) }
            }
        }
    }
}

fn render_rate_limit_table(view: &View, costs: &[Cost]) -> Markup {
    let labels = &view.messages().certs;
    html! {
        table.cards {
            thead { tr { th { (labels.limit) } th.num { (labels.needed) } th.num { (labels.left) } } }
            tbody {
                @for cost in costs {
                    @let limit = match cost.limit {
                        Limit::Orders => labels.limit_orders,
                        Limit::Domain => labels.limit_domain,
                        Limit::Set => labels.limit_set,
                        Limit::Failures => labels.failures,
                    };
                    tr {
                        td.lead-c { (limit) " " code.break { (cost.subject) } }
                        td.num data-th=(labels.needed) { (cost.needed) }
                        td.num data-th=(labels.left) { (cost.left) }
                    }
                }
            }
        }
    }
}
