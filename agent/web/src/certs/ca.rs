//! The page of the internal CA: its roots and their rotation.

use axum::extract::Form;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::certs::{Ca, GetCa, InitCa, RotateCa};
use peerage_api::{ApiError, ErrorCode};
use serde::Deserialize;

use super::status::relative_time;
use super::{CA, CertConfirmation, modify_privilege, split_values, tab_page};
use crate::page::{checkbox, field};
use crate::view::View;

pub(super) const FINISH: &str = "/ca/finish";
pub(super) const ROOTS: &str = "/ca/root.crt";

/// The fields of the CA forms.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct CaForm {
    deed: CaAction,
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

pub(super) async fn show(view: View) -> Response {
    page(&view, &CaForm::default(), None).await
}

pub(super) async fn change(view: View, Form(typed): Form<CaForm>) -> Response {
    let CaForm { deed: action, unconstrained, force, .. } = typed;
    let permit = split_values(&typed.permit);
    let changed = match action {
        CaAction::Init => view.call(InitCa { permit, unconstrained }).await,
        action => view.call(RotateCa { permit, finish: action == CaAction::Finish, force }).await,
    };
    match changed {
        Ok(_) => Redirect::to(CA).into_response(),
        Err(error) => page(&view, &typed, Some(&error)).await,
    }
}

pub(super) async fn confirm_finish_page(view: View) -> Response {
    let words = &view.messages().certs;
    let behind = view.call(GetCa {}).await.map(|ca| ca.behind).unwrap_or_default();
    let means = html! {
        p { (words.finish_means) }
        @if !behind.is_empty() { (checkbox("force", words.force, &behind.join(", "), false)) }
        input type="hidden" name="deed" value="finish";
    };
    CertConfirmation { title: words.finish.to_owned(), explanation: means, action: CA, back: CA }
        .page(&view)
}

pub(super) async fn download(view: View) -> Response {
    let headers = [
        (CONTENT_TYPE, "application/x-pem-file"),
        (CONTENT_DISPOSITION, "attachment; filename=\"peerage-root.crt\""),
    ];
    match view.call(GetCa {}).await {
        Ok(ca) => (headers, ca.pem).into_response(),
        Err(error) => view.error_page(&error),
    }
}

/// Renders a prompt to start or finish a rotation of the CA's root, if one is needed. Shown in the
/// health list and on the CA page.
pub(super) fn pending_task(view: &View, ca: &Ca) -> Option<Markup> {
    let (words, is_rotating) = (&view.messages().certs, ca.awaits_finish());
    let state = match ca.known_to.as_slice() {
        [] if is_rotating => words.rotating.to_owned(),
        [] => return None,
        gone => (words.known_to)(&gone.join(", ")),
    };
    Some(html! {
        i.g.warn aria-hidden="true" {}
        div { p.say { b { (state) } } p { (if is_rotating { words.finish_how } else { words.rotate_how }) } }
    })
}

async fn page(view: &View, typed: &CaForm, error: Option<&ApiError>) -> Response {
    let content = match view.call(GetCa {}).await {
        Ok(ca) => html! {
            @if let Some(task) = pending_task(view, &ca) { div.notice.warned { (task) } }
            div.grid { (roots_panel(view, &ca)) (rotation_form(view, &ca, typed)) }
        },
        Err(missing) if missing.code == ErrorCode::NotFound => init_form(view, typed),
        Err(refused) => return view.error_page(&refused),
    };
    tab_page(view, CA, error, &content).await
}

fn init_form(view: &View, typed: &CaForm) -> Markup {
    let (words, may_not) = (&view.messages().certs, view.denied_notice(modify_privilege("")));
    html! {
        form.panel.page-narrow method="post" action=(CA) {
            header { h2 { (words.no_ca) } }
            div.body {
                p { (words.no_ca_how) }
                @if may_not.is_none() {
                    (permit_field(view, typed))
                    (checkbox("unconstrained", words.unconstrained, words.unconstrained_means, typed.unconstrained))
                }
            }
            div.foot { @if let Some(why) = may_not { (why) } @else { button.btn.primary { (words.init) } } }
        }
    }
}

fn roots_panel(view: &View, ca: &Ca) -> Markup {
    let words = &view.messages().certs;
    html! {
        section.panel.w7 {
            header { h2 { (words.ca) } }
            div.body {
                dl.kv {
                    @for (root, label) in ca.roots.iter().zip([words.root, words.new_root]) {
                        dt { (label) } dd { b { (root.name) } }
                        dt { "SHA-256" } dd { code { (root.fingerprint) } }
                        dt { (words.ends) } dd { (relative_time(view, Some(root.until_ms))) }
                    }
                    dt { (words.signs_for) }
                    dd { @if ca.permitted.is_empty() { (words.any_name) } @else { code { (ca.permitted.join(", ")) } } }
                    @if !ca.behind.is_empty() { dt { (words.behind) } dd { (ca.behind.join(", ")) } }
                }
            }
            div.foot { a.btn.primary href=(ROOTS) download { (words.download) } p.why { (words.download_means) } }
        }
    }
}

fn rotation_form(view: &View, ca: &Ca, typed: &CaForm) -> Markup {
    let (words, may_not) = (&view.messages().certs, view.denied_notice(modify_privilege("")));
    let is_rotating = ca.awaits_finish();
    html! {
        form.panel.w5 method="post" action=(CA) {
            header { h2 { (words.rotation) } }
            div.body {
                p { (words.rotate_means) }
                @if may_not.is_none() && !is_rotating && !ca.permitted.is_empty() { (permit_field(view, typed)) }
            }
            div.foot {
                @if let Some(why) = may_not { (why) }
                @else if is_rotating { a.btn.danger href=(FINISH) { (words.finish) "…" } }
                @else { button.btn name="deed" value="rotate" { (words.rotate) } }
            }
        }
    }
}

fn permit_field(view: &View, typed: &CaForm) -> Markup {
    let words = &view.messages().certs;
    let input = html! {
        input.mono #permit name="permit" value=(typed.permit) placeholder="lab.example.org, 192.0.2.0/24" spellcheck="false";
    };
    field("permit", words.permit, words.permit_help, &input)
}
