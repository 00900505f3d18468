//! The rollback page: previews the differences to an earlier time, then reverts all settings to it.

use std::collections::BTreeMap;

use axum::extract::{Form, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::settings::audit::RevertedDocument;
use peerage_api::settings::impact::ListImpact;
use peerage_api::settings::rollback::{RevertSettings, RollbackOutcome};
use peerage_api::settings::{Document, Fields, ListDocuments};
use peerage_api::{ApiError, ApiResult, Since, Wait};
use serde::Deserialize;

use super::{
    Difference, PREVIEW_DOCUMENTS_MAX, render_all_settings_page, render_result_page,
    render_write_preview,
};
use crate::page::render_field;
use crate::settings::impact::{read_states, render_impact};
use crate::view::View;
use crate::widgets::input::bad_request;

pub(crate) const PATH: &str = "/earlier";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RollbackForm {
    at: String,
    /// Whether the user has seen the preview.
    seen: bool,
}

pub(crate) async fn show_rollback_form(
    view: View,
    Query(submitted): Query<RollbackForm>,
) -> Response {
    render_rollback_page(&view, &submitted.at, &Markup::default(), None)
}

pub(crate) async fn preview_or_roll_back(
    view: View,
    Form(submitted): Form<RollbackForm>,
) -> Response {
    match roll_back(&view, &submitted).await {
        Ok((_, outcome)) if submitted.seen => {
            render_result_page(&view, view.messages().all_settings.earlier, outcome.documents.len())
        }
        Ok((at, outcome)) => {
            let preview = render_rollback_preview(&view, at, &outcome).await;
            render_rollback_page(&view, &submitted.at, &preview, None)
        }
        Err(error) => render_rollback_page(&view, &submitted.at, &Markup::default(), Some(&error)),
    }
}

/// Rolls back, as a dry run until the user has seen the preview. Also returns the time as an
/// absolute one, which the preview form submits, so that the rollback matches the preview.
async fn roll_back(view: &View, form: &RollbackForm) -> ApiResult<(Since, RollbackOutcome)> {
    let at = form.at.trim().parse::<Since>().map_err(bad_request)?;
    let at = Since::At(at.ms(view.agent.now_ms()));
    let dry_run = !form.seen;
    let request = RevertSettings { at, path: None, dry_run, wait: Wait::Local, timeout: None };
    Ok((at, view.call(request).await?))
}

fn render_rollback_page(
    view: &View,
    at: &str,
    differences: &Markup,
    error: Option<&ApiError>,
) -> Response {
    let labels = &view.messages().all_settings;
    let time =
        html! { input.mono #at name="at" value=(at) required placeholder="2h" autocomplete="off"; };
    let panels = html! {
        form.panel method="post" action=(PATH) {
            div.body { (render_field("at", labels.time, labels.time_help, &time)) }
            div.foot { button.btn { (view.messages().settings.preview) } }
        }
        (differences)
    };
    render_all_settings_page(view, labels.earlier, error, &panels)
}

async fn render_rollback_preview(view: &View, at: Since, outcome: &RollbackOutcome) -> Markup {
    let shown = &outcome.documents[..outcome.documents.len().min(PREVIEW_DOCUMENTS_MAX)];
    let mut current = fetch_reverted_field_values(view, None, shown).await;
    let mut earlier = fetch_reverted_field_values(view, Some(at), shown).await;
    let differences =
        Vec::from_iter(shown.iter().map(|RevertedDocument { path, .. }| Difference {
            path: path.clone(),
            before: current.remove(path).unwrap_or_default(),
            after: earlier.remove(path).unwrap_or_default(),
        }));
    let button = html! { button.btn.danger.primary name="seen" value="true" { (view.messages().all_settings.go_back) } };
    let request =
        ListImpact::between(&read_states(view, None).await, &read_states(view, Some(at)).await);
    let impact = render_impact(view, request).await;
    html! {
        (impact)
        @for lost in outcome.lost.iter().take(PREVIEW_DOCUMENTS_MAX) {
            p { span.s.wrap.stale { span { ((view.messages().audit.lost)(&lost.path, &lost.field)) } } }
        }
        form.panel method="post" action=(PATH) {
            input type="hidden" name="at" value=(at);
            (render_write_preview(view, &differences, outcome.documents.len(), &button))
        }
    }
}

/// Fetches the values of the reverted fields at `at`, or their current values if it is `None`.
async fn fetch_reverted_field_values(
    view: &View,
    at: Option<Since>,
    reverted: &[RevertedDocument],
) -> BTreeMap<String, Fields> {
    let reverted: BTreeMap<_, _> =
        reverted.iter().map(|document| (&document.path, document)).collect();
    let request = ListDocuments { at, ..ListDocuments::default() };
    let mut values = BTreeMap::new();
    for Document { path, mut fields, .. } in view.visible_items(request).await {
        if let Some(RevertedDocument { set, unset, .. }) = reverted.get(&path) {
            fields.retain(|field, _| set.contains(field) || unset.contains(field));
            values.insert(path, fields);
        }
    }
    values
}
