//! The import page: previews the documents in a pasted text, then writes them.

use axum::extract::Form;
use axum::response::Response;
use maud::html;
use peerage_api::apply::{Applied, ApplyDocuments, PlannedChange};
use peerage_api::formats::of_unnamed;
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{Area, Resource, Verb};
use peerage_server::api::Answer;
use serde::Deserialize;
use tokio::task::spawn_blocking;

use super::{Difference, SHOWN_MAX, page, preview, written};
use crate::page::field;
use crate::view::View;

/// URL path of the page.
pub(crate) const PATH: &str = "/import";

/// The fields of the import form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filled {
    text: String,
    /// Whether the user has seen the preview.
    seen: bool,
}

pub(crate) async fn show(view: View) -> Response {
    form(&view, "", None)
}

pub(crate) async fn apply(view: View, Form(Filled { text, seen }): Form<Filled>) -> Response {
    if let Some(why) = view.why_not(Verb::modify(Area::Settings).on(Resource::Anywhere)) {
        return view.failed(&ApiError::new(ErrorCode::Forbidden, why));
    }
    let applying = async {
        let text = text.replace("\r\n", "\n");
        let read = spawn_blocking(move || of_unnamed(&text, "the text")).await;
        let documents =
            read.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))??;
        view.ask(ApplyDocuments { documents, dry_run: !seen, ..ApplyDocuments::default() }).await
    };
    match applying.await {
        Ok(applied) if seen => written(&view, view.words().all_settings.import, applied.changed),
        outcome => form(&view, &text, Some(outcome)),
    }
}

fn form(view: &View, text: &str, would: Option<Answer<Applied>>) -> Response {
    let (words, settings) = (&view.words().all_settings, &view.words().settings);
    let error = would.as_ref().and_then(|would| would.as_ref().err()).cloned();
    let difference =
        |PlannedChange { path, set, was, .. }| Difference { path, before: was, after: set };
    let example = "[\"shares/nas1\"]\nserver = \"10.0.0.9\"";
    // Browsers drop the first newline in a textarea.
    let area = html! { textarea #text name="text" rows="12" required spellcheck="false" placeholder=(example) { "\n" (text) } };
    let save = html! { button.btn.primary name="seen" value="true" { ((settings.save)(view.current().count())) } };
    let panels = html! {
        @if let Some(Ok(Applied { changes, changed, .. })) = would {
            form.panel method="post" action=(PATH) {
                input type="hidden" name="text" value=(text);
                (preview(view, &Vec::from_iter(changes.into_iter().take(SHOWN_MAX).map(difference)), changed, &save))
            }
        }
        form.panel method="post" action=(PATH) {
            @match view.may_not(Verb::modify(Area::Settings).on(Resource::Anywhere)) {
                Some(why) => { div.body { (why) } }
                None => {
                    div.body { (field("text", words.documents, words.documents_help, &area)) }
                    div.foot { button.btn { (settings.preview) } }
                }
            }
        }
    };
    page(view, words.import, error.as_ref(), &panels)
}
