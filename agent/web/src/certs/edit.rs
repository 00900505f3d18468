//! The page that adds or changes a certificate. The user fills in a form, reviews the planned
//! orders, then saves.

use axum::extract::{Form, Query};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::certs::{
    Cost, GetCa, GetCert, Limit, ListAccounts, ListPlugins, Plan, PlanCert, SetCert,
};
use peerage_model::certs::CERTS as ROOT;
use peerage_server::api::ApiResult;

use super::draft::{CertEditQuery, Draft};
use super::status::render_error_paragraph;
use super::{ACCOUNTS, CA, CERTS, PLUGINS, item_path, modify_privilege, render_form_page};
use crate::view::View;

pub(super) const PATH: &str = "/edit-cert";

pub(super) async fn show_cert_form(view: View, Query(subject): Query<CertEditQuery>) -> Response {
    let draft = match subject.name {
        None => {
            let draft = Draft::blank(ROOT, subject.kind.as_deref().unwrap_or("acme"));
            // Suggest the web UI as the certificate's use, if this user may choose that.
            match view.denial_reason(modify_privilege("")) {
                None => draft.suggesting("web", "true"),
                Some(_) => draft,
            }
        }
        Some(name) => match view.call(GetCert { name }).await {
            Ok(cert) => Draft::from_stored_fields(ROOT, &cert.name, &cert.fields),
            Err(error) => return view.render_error_page(&error),
        },
    };
    render_cert_form(&view, &draft, None).await
}

pub(super) async fn handle_cert_form(
    view: View,
    Form(form_fields): Form<Vec<(String, String)>>,
) -> Response {
    let (draft, button) = Draft::from_form(ROOT, form_fields);
    let answer = match button.as_str() {
        "back" => return render_cert_form(&view, &draft, None).await,
        button => preview_or_save_cert(&view, &draft, button == "seen").await,
    };
    match answer {
        Ok(response) => response,
        Err(error) => render_cert_form(&view, &draft, Some(&error)).await,
    }
}

async fn preview_or_save_cert(
    view: &View,
    draft: &Draft,
    is_confirmed: bool,
) -> ApiResult<Response> {
    let name = draft.name.clone();
    let (mut fields, unset) =
        draft.field_changes(view.call(GetCert { name: name.clone() }).await.is_ok())?;
    if is_confirmed {
        let cert = view.call(SetCert { name, fields, unset }).await?;
        return Ok(Redirect::to(&item_path(CERTS, &cert.name)).into_response());
    }
    fields.extend(unset.into_iter().map(|field| (field, serde_json::Value::Null)));
    let plan = view.call(PlanCert { name, fields, count: None }).await?;
    Ok(render_form_page(view, &draft.name, None, &render_plan_panel(view, draft, &plan)))
}

async fn render_cert_form(view: &View, draft: &Draft, error: Option<&ApiError>) -> Response {
    let labels = &view.messages().certs;
    let (accounts, plugins) =
        (view.visible_items(ListAccounts {}).await, view.visible_items(ListPlugins {}).await);
    let has_ca = view.call(GetCa {}).await.is_ok();
    let lacking = match draft.kind.as_str() {
        // Suggest no missing prerequisite to a user with privileges on single certificates only,
        // who can see neither the ACME accounts nor the CA.
        _ if view.denial_reason(modify_privilege("")).is_some() => None,
        "acme" if accounts.is_empty() => Some((ACCOUNTS, labels.add_account)),
        "acme" if plugins.is_empty() => Some((PLUGINS, labels.add_plugin)),
        "internal" if !has_ca => Some((CA, labels.init)),
        _ => None,
    };
    let choices = [
        ("account", accounts.into_iter().map(|account| account.name).collect()),
        ("plugin", plugins.into_iter().map(|plugin| plugin.name).collect()),
    ];
    let foot = html! { button.btn.primary { (labels.see_plan) } a.btn href=(CERTS) { (view.messages().shell.cancel) } };
    let content = html! {
        @if let Some((path, step)) = lacking {
            div.notice.warned { i.g.warn aria-hidden="true" {} div { p { (labels.first) } p { a href=(path) { (step) } } } }
        }
        (draft.render_form(view, PATH, &choices, &foot))
    };
    render_form_page(
        view,
        if draft.is_new { labels.add_cert } else { &draft.name },
        error,
        &content,
    )
}

fn render_plan_panel(view: &View, draft: &Draft, plan: &Plan) -> Markup {
    let (labels, is_slow) = (&view.messages().certs, plan.seconds > 0);
    html! {
        form.panel method="post" action=(PATH) {
            header { h2 { (labels.plan) } span.tag { (labels.nothing_sent) } }
            div.body {
                ul.plan {
                    li.(if is_slow { "bad-plan" } else { "good-plan" }) {
                        h3 { span.s.(if is_slow { "warn" } else { "pass" }) { ((labels.to_order)(plan.orders, plan.certificates)) } }
                        p.big-n { @if is_slow { (view.format_duration(plan.seconds)) } @else { (labels.at_once) } }
                        p { code.break { (plan.example.join(", ")) } }
                    }
                    @if plan.cheaper.is_some() {
                        li.good-plan { h3 { span.s.pass { (labels.cheaper) } } (render_error_paragraph(plan.cheaper.as_deref())) }
                    }
                }
                (draft.render_diff())
            }
            @if !plan.costs.is_empty() { (render_rate_limit_table(view, &plan.costs)) }
            div.foot {
                button.btn.primary[plan.cheaper.is_none()] name="button" value="seen" {
                    (if plan.orders > 0 { labels.save_and_order } else { labels.save })
                }
                button.btn.primary[plan.cheaper.is_some()] name="button" value="back" { (view.messages().settings.go_back) }
            }
        }
    }
}

fn render_rate_limit_table(view: &View, costs: &[Cost]) -> Markup {
    let labels = &view.messages().certs;
    let counted = |limit| match limit {
        Limit::Orders => labels.limit_orders,
        Limit::Domain => labels.limit_domain,
        Limit::Set => labels.limit_set,
        Limit::Failures => labels.failures,
    };
    html! {
        table.cards {
            thead { tr { th { (labels.limit) } th.num { (labels.needed) } th.num { (labels.left) } } }
            tbody {
                @for cost in costs {
                    tr {
                        td.lead-c { (counted(cost.limit)) " " code.break { (cost.subject) } }
                        td.num data-th=(labels.needed) { (cost.needed) }
                        td.num data-th=(labels.left) { (cost.left) }
                    }
                }
            }
        }
    }
}
