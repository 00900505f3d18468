//! The page of the internal CA: its roots and their rotation.

use axum::extract::Form;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::certs::{Ca, GetCa, InitCa, RotateCa};
use peerage_api::{ApiError, ErrorCode};
use serde::Deserialize;

use super::status::render_relative_time;
use super::{ALL_CERTS, CA, modify_privilege, render_certs_tab, render_confirmation, split_values};
use crate::page::{render_checkbox, render_field, try_page};
use crate::view::View;

pub(super) const FINISH: &str = "/ca/finish";
pub(super) const ROOTS: &str = "/ca/root.crt";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct CaForm {
    #[serde(rename = "deed")]
    action: CaAction,
    permit: String,
    unconstrained: bool,
    force: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum CaAction {
    #[default]
    Init,
    Rotate,
    Finish,
}

pub(super) async fn show_ca(view: View) -> Response {
    render_ca_page(&view, &CaForm::default(), None).await
}

pub(super) async fn run_ca_action(view: View, Form(submitted): Form<CaForm>) -> Response {
    let CaForm { action, unconstrained, force, .. } = submitted;
    let permit = split_values(&submitted.permit);
    let changed = match action {
        CaAction::Init => view.call(InitCa { permit, unconstrained }).await,
        action => view.call(RotateCa { permit, finish: action == CaAction::Finish, force }).await,
    };
    match changed {
        Ok(_) => Redirect::to(CA).into_response(),
        Err(error) => render_ca_page(&view, &submitted, Some(&error)).await,
    }
}

pub(super) async fn show_finish_rotation_confirmation(view: View) -> Response {
    let labels = &view.messages().certs;
    let nodes_behind = view.call(GetCa {}).await.map(|ca| ca.behind).unwrap_or_default();
    let explanation = html! {
        p { (labels.finish_means) }
        @if !nodes_behind.is_empty() { (render_checkbox("force", labels.force, &nodes_behind.join(", "), false)) }
        input type="hidden" name="deed" value="finish";
    };
    render_confirmation(&view, labels.finish, &explanation, CA, CA)
}

pub(super) async fn download_root_certificates(view: View) -> Response {
    let headers = [
        (CONTENT_TYPE, "application/x-pem-file"),
        (CONTENT_DISPOSITION, "attachment; filename=\"peerage-root.crt\""),
    ];
    let ca = try_page!(view, view.call(GetCa {}).await);
    (headers, ca.pem).into_response()
}

/// Renders a prompt to start or finish a rotation of the CA's root, if one is needed. Shown in the
/// health list and on the CA page.
pub(super) fn render_rotation_prompt(view: &View, ca: &Ca) -> Option<Markup> {
    let labels = &view.messages().certs;
    let is_rotating = ca.awaits_finish();
    let state = match ca.known_to.as_slice() {
        [] if is_rotating => labels.rotating.to_owned(),
        [] => return None,
        former_members => (labels.known_to)(&former_members.join(", ")),
    };
    Some(html! {
        i.g.warn aria-hidden="true" {}
        div { p.say { b { (state) } } p { (if is_rotating { labels.finish_how } else { labels.rotate_how }) } }
    })
}

async fn render_ca_page(view: &View, submitted: &CaForm, error: Option<&ApiError>) -> Response {
    let content = match view.call(GetCa {}).await {
        Ok(ca) => html! {
            @if let Some(prompt) = render_rotation_prompt(view, &ca) { div.notice.warned { (prompt) } }
            div.grid { (render_roots_panel(view, &ca)) (render_rotation_form(view, &ca, submitted)) }
        },
        Err(missing) if missing.code == ErrorCode::NotFound => {
            render_create_ca_form(view, submitted)
        }
        Err(refused) => return view.render_error_page(&refused),
    };
    render_certs_tab(view, CA, error, &Markup::default(), &content)
}

fn render_create_ca_form(view: &View, submitted: &CaForm) -> Markup {
    let labels = &view.messages().certs;
    let denial = view.render_denied_notice(modify_privilege(ALL_CERTS));
    html! {
        form.panel.page-narrow method="post" action=(CA) {
            header { h2 { (labels.no_ca) } }
            div.body {
                p { (labels.no_ca_how) }
                @if denial.is_none() {
                    (render_permitted_names_field(view, submitted))
                    (render_checkbox("unconstrained", labels.unconstrained, labels.unconstrained_means, submitted.unconstrained))
                }
            }
            div.foot { @if let Some(why) = denial { (why) } @else { button.btn.primary { (labels.init) } } }
        }
    }
}

fn render_roots_panel(view: &View, ca: &Ca) -> Markup {
    let labels = &view.messages().certs;
    html! {
        section.panel.w7 {
            header { h2 { (labels.ca) } }
            div.body {
                dl.kv {
                    @for (root, label) in ca.roots.iter().zip([labels.root, labels.new_root]) {
                        dt { (label) } dd { b { (root.name) } }
                        dt { "SHA-256" } dd { code { (root.fingerprint) } }
                        dt { (labels.ends) } dd { (render_relative_time(view, Some(root.until_ms))) }
                    }
                    dt { (labels.signs_for) }
                    dd { @if ca.permitted.is_empty() { (labels.any_name) } @else { code { (ca.permitted.join(", ")) } } }
                    @if !ca.behind.is_empty() { dt { (labels.behind) } dd { (ca.behind.join(", ")) } }
                }
            }
            div.foot { a.btn.primary href=(ROOTS) download { (labels.download) } p.why { (labels.download_means) } }
        }
    }
}

fn render_rotation_form(view: &View, ca: &Ca, submitted: &CaForm) -> Markup {
    let labels = &view.messages().certs;
    let denial = view.render_denied_notice(modify_privilege(ALL_CERTS));
    let is_rotating = ca.awaits_finish();
    html! {
        form.panel.w5 method="post" action=(CA) {
            header { h2 { (labels.rotation) } }
            div.body {
                p { (labels.rotate_means) }
                @if denial.is_none() && !is_rotating && !ca.permitted.is_empty() { (render_permitted_names_field(view, submitted)) }
            }
            div.foot {
                @if let Some(why) = denial { (why) }
                @else if is_rotating { a.btn.danger href=(FINISH) { (labels.finish) "…" } }
                @else { button.btn name="deed" value="rotate" { (labels.rotate) } }
            }
        }
    }
}

fn render_permitted_names_field(view: &View, submitted: &CaForm) -> Markup {
    let labels = &view.messages().certs;
    let input = html! {
        input.mono #permit name="permit" value=(submitted.permit) placeholder="lab.example.org, 192.0.2.0/24" spellcheck="false";
    };
    render_field("permit", labels.permit, labels.permit_help, &input)
}
