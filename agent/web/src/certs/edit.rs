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
use super::status::reason_paragraph;
use super::{ACCOUNTS, CA, CERTS, PLUGINS, form_page, item_path, modify_privilege};
use crate::view::View;

pub(super) const PATH: &str = "/edit-cert";

pub(super) async fn show(view: View, Query(subject): Query<CertEditQuery>) -> Response {
    let draft = match subject.name {
        None => Draft::blank(ROOT, subject.kind.as_deref().unwrap_or("acme")),
        Some(name) => match view.call(GetCert { name }).await {
            Ok(cert) => Draft::stored(ROOT, &cert.name, &cert.fields),
            Err(error) => return view.error_page(&error),
        },
    };
    form(&view, &draft, None).await
}

pub(super) async fn save(view: View, Form(sent): Form<Vec<(String, String)>>) -> Response {
    let (draft, button) = Draft::from_form(ROOT, sent);
    let answer = match button.as_str() {
        "back" => return form(&view, &draft, None).await,
        button => plan_or_write(&view, &draft, button == "seen").await,
    };
    match answer {
        Ok(response) => response,
        Err(error) => form(&view, &draft, Some(&error)).await,
    }
}

async fn plan_or_write(view: &View, draft: &Draft, is_seen: bool) -> ApiResult<Response> {
    let name = draft.name.clone();
    let (mut fields, unset) =
        draft.changes(view.call(GetCert { name: name.clone() }).await.is_ok())?;
    if is_seen {
        let cert = view.call(SetCert { name, fields, unset }).await?;
        return Ok(Redirect::to(&item_path(CERTS, &cert.name)).into_response());
    }
    fields.extend(unset.into_iter().map(|field| (field, serde_json::Value::Null)));
    let plan = view.call(PlanCert { name, fields, count: None }).await?;
    Ok(form_page(view, &draft.name, None, &plan_panel(view, draft, &plan)))
}

async fn form(view: &View, draft: &Draft, error: Option<&ApiError>) -> Response {
    let words = &view.messages().certs;
    let (accounts, plugins) =
        (view.visible_items(ListAccounts {}).await, view.visible_items(ListPlugins {}).await);
    let has_ca = view.call(GetCa {}).await.is_ok();
    let lacking = match draft.kind.as_str() {
        // Suggest no missing prerequisite to a user with privileges on single certificates only,
        // who can see neither the ACME accounts nor the CA.
        _ if view.denial_reason(modify_privilege("")).is_some() => None,
        "acme" if accounts.is_empty() => Some((ACCOUNTS, words.add_account)),
        "acme" if plugins.is_empty() => Some((PLUGINS, words.add_plugin)),
        "internal" if !has_ca => Some((CA, words.init)),
        _ => None,
    };
    let choices = [
        ("account", accounts.into_iter().map(|account| account.name).collect()),
        ("plugin", plugins.into_iter().map(|plugin| plugin.name).collect()),
    ];
    let foot = html! { button.btn.primary { (words.see_plan) } a.btn href=(CERTS) { (view.messages().shell.cancel) } };
    let content = html! {
        @if let Some((path, step)) = lacking {
            div.notice.warned { i.g.warn aria-hidden="true" {} div { p { (words.first) } p { a href=(path) { (step) } } } }
        }
        (draft.form(view, PATH, &choices, &foot))
    };
    form_page(view, if draft.is_new { words.add_cert } else { &draft.name }, error, &content)
}

fn plan_panel(view: &View, draft: &Draft, plan: &Plan) -> Markup {
    let (words, is_slow) = (&view.messages().certs, plan.seconds > 0);
    html! {
        form.panel method="post" action=(PATH) {
            header { h2 { (words.plan) } span.tag { (words.nothing_sent) } }
            div.body {
                ul.plan {
                    li.(if is_slow { "bad-plan" } else { "good-plan" }) {
                        h3 { span.s.(if is_slow { "warn" } else { "pass" }) { ((words.to_order)(plan.orders, plan.certificates)) } }
                        p.big-n { @if is_slow { (view.duration(plan.seconds)) } @else { (words.at_once) } }
                        p { code.break { (plan.example.join(", ")) } }
                    }
                    @if plan.cheaper.is_some() {
                        li.good-plan { h3 { span.s.pass { (words.cheaper) } } (reason_paragraph(plan.cheaper.as_deref())) }
                    }
                }
                (draft.diff())
            }
            @if !plan.costs.is_empty() { (costs_table(view, &plan.costs)) }
            div.foot {
                button.btn.primary[plan.cheaper.is_none()] name="button" value="seen" {
                    (if plan.orders > 0 { words.save_and_order } else { words.save })
                }
                button.btn.primary[plan.cheaper.is_some()] name="button" value="back" { (view.messages().settings.go_back) }
            }
        }
    }
}

fn costs_table(view: &View, costs: &[Cost]) -> Markup {
    let words = &view.messages().certs;
    let counted = |limit| match limit {
        Limit::Orders => words.limit_orders,
        Limit::Domain => words.limit_domain,
        Limit::Set => words.limit_set,
        Limit::Failures => words.failures,
    };
    html! {
        table.cards {
            thead { tr { th { (words.limit) } th.num { (words.needed) } th.num { (words.left) } } }
            tbody {
                @for cost in costs {
                    tr {
                        td.lead-c { (counted(cost.limit)) " " code.break { (cost.subject) } }
                        td.num data-th=(words.needed) { (cost.needed) }
                        td.num data-th=(words.left) { (cost.left) }
                    }
                }
            }
        }
    }
}
