//! The rollback page: previews the differences to an earlier time, then reverts all settings to it.

use std::collections::BTreeMap;

use axum::extract::{Form, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::audit::RevertedDocument;
use peerage_api::rollback::{RevertSettings, RollbackOutcome};
use peerage_api::settings::{Document, Fields, ListDocuments};
use peerage_api::since::SinceError;
use peerage_api::{ApiError, ErrorCode, Since, Wait};
use peerage_server::api::ApiResult;
use serde::Deserialize;

use super::{Difference, PREVIEW_DOCUMENTS_MAX, page, preview, result_page};
use crate::page::field;
use crate::view::View;

/// URL path of the page.
pub(crate) const PATH: &str = "/earlier";

/// The fields of the rollback form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RollbackForm {
    at: String,
    /// Whether the user has seen the preview.
    seen: bool,
}

pub(crate) async fn show(view: View, Query(filled): Query<RollbackForm>) -> Response {
    form(&view, &filled.at, &Markup::default(), None)
}

pub(crate) async fn roll_back(view: View, Form(filled): Form<RollbackForm>) -> Response {
    let going = async {
        let wrong = |error: SinceError| ApiError::new(ErrorCode::BadRequest, error.to_string());
        let at = filled.at.trim().parse::<Since>().map_err(wrong)?;
        // Convert a relative time to an absolute one, which the preview form submits. The rollback
        // then matches what the preview showed.
        let at = Since::At(at.ms(view.agent.now_ms()));
        let request = RevertSettings {
            at,
            path: None,
            dry_run: !filled.seen,
            wait: Wait::Local,
            timeout: None,
        };
        ApiResult::Ok((at, view.call(request).await?))
    };
    match going.await {
        Ok((_, went)) if filled.seen => {
            result_page(&view, view.messages().all_settings.earlier, went.documents.len())
        }
        Ok((at, would)) => form(&view, &filled.at, &differences(&view, at, &would).await, None),
        Err(error) => form(&view, &filled.at, &Markup::default(), Some(&error)),
    }
}

fn form(view: &View, at: &str, differences: &Markup, error: Option<&ApiError>) -> Response {
    let words = &view.messages().all_settings;
    let time =
        html! { input.mono #at name="at" value=(at) required placeholder="2h" autocomplete="off"; };
    let panels = html! {
        form.panel method="post" action=(PATH) {
            div.body { (field("at", words.time, words.time_help, &time)) }
            div.foot { button.btn { (view.messages().settings.preview) } }
        }
        (differences)
    };
    page(view, words.earlier, error, &panels)
}

async fn differences(view: &View, at: Since, would: &RollbackOutcome) -> Markup {
    let first = &would.documents[..would.documents.len().min(PREVIEW_DOCUMENTS_MAX)];
    let (mut now, mut then) =
        (fetch_values(view, None, first).await, fetch_values(view, Some(at), first).await);
    let difference = |RevertedDocument { path, .. }: &RevertedDocument| Difference {
        path: path.clone(),
        before: now.remove(path).unwrap_or_default(),
        after: then.remove(path).unwrap_or_default(),
    };
    let first = Vec::from_iter(first.iter().map(difference));
    let button = html! { button.btn.danger.primary name="seen" value="true" { (view.messages().all_settings.go_back) } };
    html! {
        @for lost in would.lost.iter().take(PREVIEW_DOCUMENTS_MAX) {
            p { span.s.wrap.stale { span { ((view.messages().audit.lost)(&lost.path, &lost.field)) } } }
        }
        form.panel method="post" action=(PATH) {
            input type="hidden" name="at" value=(at);
            (preview(view, &first, would.documents.len(), &button))
        }
    }
}

/// Fetches the values of the reverted fields at `at`, or their current values if it is `None`.
async fn fetch_values(
    view: &View,
    at: Option<Since>,
    back: &[RevertedDocument],
) -> BTreeMap<String, Fields> {
    let back: BTreeMap<_, _> = back.iter().map(|back| (&back.path, back)).collect();
    let changed = |Document { path, mut fields, .. }| {
        let RevertedDocument { set, unset, .. } = back.get(&path)?;
        fields.retain(|field, _| set.contains(field) || unset.contains(field));
        Some((path, fields))
    };
    view.visible_items(ListDocuments { at, ..ListDocuments::default() })
        .await
        .into_iter()
        .filter_map(changed)
        .collect()
}
