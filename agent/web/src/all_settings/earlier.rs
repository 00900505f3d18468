//! The rollback page: previews the differences to an earlier time, then reverts all settings to it.

use std::collections::BTreeMap;

use axum::extract::{Form, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::deeds::DocumentBack;
use peerage_api::going_back::{RevertSettings, WentBack};
use peerage_api::settings::{Document, Fields, ListDocuments};
use peerage_api::since::SinceError;
use peerage_api::{ApiError, ErrorCode, Since, Wait};
use peerage_server::api::Answer;
use serde::Deserialize;

use super::{Difference, SHOWN_MAX, page, preview, written};
use crate::page::field;
use crate::view::View;

/// URL path of the page.
pub(crate) const PATH: &str = "/earlier";

/// The fields of the rollback form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filled {
    at: String,
    /// Whether the user has seen the preview.
    seen: bool,
}

pub(crate) async fn show(view: View, Query(filled): Query<Filled>) -> Response {
    form(&view, &filled.at, &Markup::default(), None)
}

pub(crate) async fn go_back(view: View, Form(filled): Form<Filled>) -> Response {
    let going = async {
        let wrong = |error: SinceError| ApiError::new(ErrorCode::BadRequest, error.to_string());
        let at = filled.at.trim().parse::<Since>().map_err(wrong)?;
        // The preview submits an absolute time, so that the write matches what was shown.
        let at = Since::At(at.ms(view.agent.now_ms()));
        let request = RevertSettings {
            at,
            path: None,
            dry_run: !filled.seen,
            wait: Wait::Local,
            timeout: None,
        };
        Answer::Ok((at, view.ask(request).await?))
    };
    match going.await {
        Ok((_, went)) if filled.seen => {
            written(&view, view.words().all_settings.earlier, went.documents.len())
        }
        Ok((at, would)) => form(&view, &filled.at, &differences(&view, at, &would).await, None),
        Err(error) => form(&view, &filled.at, &Markup::default(), Some(&error)),
    }
}

fn form(view: &View, at: &str, differences: &Markup, error: Option<&ApiError>) -> Response {
    let words = &view.words().all_settings;
    let time =
        html! { input.mono #at name="at" value=(at) required placeholder="2h" autocomplete="off"; };
    let panels = html! {
        form.panel method="post" action=(PATH) {
            div.body { (field("at", words.time, words.time_help, &time)) }
            div.foot { button.btn { (view.words().settings.preview) } }
        }
        (differences)
    };
    page(view, words.earlier, error, &panels)
}

async fn differences(view: &View, at: Since, would: &WentBack) -> Markup {
    let first = &would.documents[..would.documents.len().min(SHOWN_MAX)];
    let (mut now, mut then) =
        (values(view, None, first).await, values(view, Some(at), first).await);
    let difference = |DocumentBack { path, .. }: &DocumentBack| Difference {
        path: path.clone(),
        before: now.remove(path).unwrap_or_default(),
        after: then.remove(path).unwrap_or_default(),
    };
    let first = Vec::from_iter(first.iter().map(difference));
    let button = html! { button.btn.danger.primary name="seen" value="true" { (view.words().all_settings.go_back) } };
    html! {
        @for lost in would.lost.iter().take(SHOWN_MAX) {
            p { span.s.wrap.stale { span { ((view.words().deeds.lost)(&lost.path, &lost.field)) } } }
        }
        form.panel method="post" action=(PATH) {
            input type="hidden" name="at" value=(at);
            (preview(view, &first, would.documents.len(), &button))
        }
    }
}

/// Fetches the values of the reverted fields at `at`, or their current values if it is `None`.
async fn values(view: &View, at: Option<Since>, back: &[DocumentBack]) -> BTreeMap<String, Fields> {
    let back: BTreeMap<_, _> = back.iter().map(|back| (&back.path, back)).collect();
    let changed = |Document { path, mut fields, .. }| {
        let DocumentBack { set, unset, .. } = back.get(&path)?;
        fields.retain(|field, _| set.contains(field) || unset.contains(field));
        Some((path, fields))
    };
    view.listed(ListDocuments { at, ..ListDocuments::default() })
        .await
        .into_iter()
        .filter_map(changed)
        .collect()
}
