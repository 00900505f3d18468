//! The page of the internal CA: its roots and their rotation.

use axum::extract::Form;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::certs::{Ca, GetCa, InitCa, RotateCa};
use peerage_api::{ApiError, ErrorCode};
use serde::Deserialize;

use super::standing::moment;
use super::{CA, Doubt, modify, tab, values};
use crate::page::{check, field};
use crate::view::View;

pub(super) const FINISH: &str = "/ca/finish";
pub(super) const ROOTS: &str = "/ca/root.crt";

/// The fields of the CA forms.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Typed {
    deed: Deed,
    permit: String,
    unconstrained: bool,
    force: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Deed {
    #[default]
    Init,
    Rotate,
    Finish,
}

pub(super) async fn show(view: View) -> Response {
    page(&view, &Typed::default(), None).await
}

pub(super) async fn change(view: View, Form(typed): Form<Typed>) -> Response {
    let Typed { deed, unconstrained, force, .. } = typed;
    let permit = values(&typed.permit);
    let changed = match deed {
        Deed::Init => view.ask(InitCa { permit, unconstrained }).await,
        deed => view.ask(RotateCa { permit, finish: deed == Deed::Finish, force }).await,
    };
    match changed {
        Ok(_) => Redirect::to(CA).into_response(),
        Err(error) => page(&view, &typed, Some(&error)).await,
    }
}

pub(super) async fn ask(view: View) -> Response {
    let words = &view.words().certs;
    let behind = view.ask(GetCa {}).await.map(|ca| ca.behind).unwrap_or_default();
    let means = html! {
        p { (words.finish_means) }
        @if !behind.is_empty() { (check("force", words.force, &behind.join(", "), false)) }
        input type="hidden" name="deed" value="finish";
    };
    Doubt { title: words.finish.to_owned(), means, action: CA, back: CA }.page(&view)
}

pub(super) async fn download(view: View) -> Response {
    let headers = [
        (CONTENT_TYPE, "application/x-pem-file"),
        (CONTENT_DISPOSITION, "attachment; filename=\"peerage-root.crt\""),
    ];
    match view.ask(GetCa {}).await {
        Ok(ca) => (headers, ca.pem).into_response(),
        Err(error) => view.failed(&error),
    }
}

/// Renders the action that the CA needs from an administrator, if any, for the health list or a
/// notice.
pub(super) fn task(view: &View, ca: &Ca) -> Option<Markup> {
    let (words, is_rotating) = (&view.words().certs, ca.awaits_finish());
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

async fn page(view: &View, typed: &Typed, error: Option<&ApiError>) -> Response {
    let content = match view.ask(GetCa {}).await {
        Ok(ca) => html! {
            @if let Some(task) = task(view, &ca) { div.notice.warned { (task) } }
            div.grid { (roots(view, &ca)) (rotation(view, &ca, typed)) }
        },
        Err(missing) if missing.code == ErrorCode::NotFound => founding(view, typed),
        Err(refused) => return view.failed(&refused),
    };
    tab(view, CA, error, &content).await
}

fn founding(view: &View, typed: &Typed) -> Markup {
    let (words, may_not) = (&view.words().certs, view.may_not(modify("")));
    html! {
        form.panel.page-narrow method="post" action=(CA) {
            header { h2 { (words.no_ca) } }
            div.body {
                p { (words.no_ca_how) }
                @if may_not.is_none() {
                    (permit(view, typed))
                    (check("unconstrained", words.unconstrained, words.unconstrained_means, typed.unconstrained))
                }
            }
            div.foot { @if let Some(why) = may_not { (why) } @else { button.btn.primary { (words.init) } } }
        }
    }
}

fn roots(view: &View, ca: &Ca) -> Markup {
    let words = &view.words().certs;
    html! {
        section.panel.w7 {
            header { h2 { (words.ca) } }
            div.body {
                dl.kv {
                    @for (root, label) in ca.roots.iter().zip([words.root, words.new_root]) {
                        dt { (label) } dd { b { (root.name) } }
                        dt { "SHA-256" } dd { code { (root.fingerprint) } }
                        dt { (words.ends) } dd { (moment(view, Some(root.until_ms))) }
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

fn rotation(view: &View, ca: &Ca, typed: &Typed) -> Markup {
    let (words, may_not) = (&view.words().certs, view.may_not(modify("")));
    let is_rotating = ca.awaits_finish();
    html! {
        form.panel.w5 method="post" action=(CA) {
            header { h2 { (words.rotation) } }
            div.body {
                p { (words.rotate_means) }
                @if may_not.is_none() && !is_rotating && !ca.permitted.is_empty() { (permit(view, typed)) }
            }
            div.foot {
                @if let Some(why) = may_not { (why) }
                @else if is_rotating { a.btn.danger href=(FINISH) { (words.finish) "…" } }
                @else { button.btn name="deed" value="rotate" { (words.rotate) } }
            }
        }
    }
}

fn permit(view: &View, typed: &Typed) -> Markup {
    let words = &view.words().certs;
    let input = html! {
        input.mono #permit name="permit" value=(typed.permit) placeholder="lab.example.org, 192.0.2.0/24" spellcheck="false";
    };
    field("permit", words.permit, words.permit_help, &input)
}
