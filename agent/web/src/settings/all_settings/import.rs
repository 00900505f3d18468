//! The import page: previews the documents in a pasted text, then writes them.

use axum::extract::Form;
use axum::response::Response;
use maud::html;
use peerage_access_proto::{Privilege, Resource};
use peerage_api::settings::apply::{Applied, ApplyDocuments, PlannedChange};
use peerage_api::settings::formats::parse_detecting_format;
use peerage_api::settings::impact::ListImpact;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_base::task::spawn_blocking;
use serde::Deserialize;

use super::{
    Difference, PREVIEW_DOCUMENTS_MAX, render_all_settings_page, render_result_page,
    render_write_preview,
};
use crate::page::render_field;
use crate::settings::impact::{read_states, render_impact};
use crate::view::View;

pub(crate) const PATH: &str = "/import";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ImportForm {
    text: String,
    /// Whether the user has seen the preview.
    seen: bool,
}

pub(crate) async fn show_import_form(view: View) -> Response {
    render_import_page(&view, "", None).await
}

pub(crate) async fn preview_or_import(
    view: View,
    Form(ImportForm { text, seen }): Form<ImportForm>,
) -> Response {
    if let Some(why) = view.denial_reason(Privilege::SettingsModify.on(Resource::Anywhere)) {
        return view.render_error_page(&ApiError::new(ErrorCode::Forbidden, why));
    }
    let dry_run = !seen;
    match import(&view, &text, dry_run).await {
        Ok(applied) if seen => {
            render_result_page(&view, view.messages().all_settings.import, applied.changed)
        }
        outcome => render_import_page(&view, &text, Some(outcome)).await,
    }
}

async fn import(view: &View, text: &str, dry_run: bool) -> ApiResult<Applied> {
    let text = text.replace("\r\n", "\n");
    let parsed = spawn_blocking(move || parse_detecting_format(&text, "the text")).await;
    let documents =
        parsed.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))??;
    view.call(ApplyDocuments { documents, dry_run, ..ApplyDocuments::default() }).await
}

async fn render_import_page(
    view: &View,
    text: &str,
    dry_run_result: Option<ApiResult<Applied>>,
) -> Response {
    let labels = &view.messages().all_settings;
    let settings = &view.messages().settings;
    let (plan, error) = match dry_run_result.transpose() {
        Ok(plan) => (plan, None),
        Err(error) => (None, Some(error)),
    };
    let request = match &plan {
        Some(applied) => ListImpact::of_plan(&read_states(view, None).await, &applied.changes),
        _ => None,
    };
    let impact = render_impact(view, request).await;
    let example = "[\"shares/nas1\"]\nserver = \"10.0.0.9\"";
    // Browsers drop the first newline in a textarea.
    let area = html! { textarea #text name="text" rows="12" required spellcheck="false" placeholder=(example) { "\n" (text) } };
    let save = html! { button.btn.primary name="seen" value="true" { ((settings.save)(view.current_members().count())) } };
    let panels = html! {
        (impact)
        @if let Some(Applied { changes, changed, .. }) = plan {
            @let differences = Vec::from_iter(changes.into_iter().take(PREVIEW_DOCUMENTS_MAX).map(to_difference));
            form.panel method="post" action=(PATH) {
                input type="hidden" name="text" value=(text);
                (render_write_preview(view, &differences, changed, &save))
            }
        }
        form.panel method="post" action=(PATH) {
            @match view.render_denied_notice(Privilege::SettingsModify.on(Resource::Anywhere)) {
                Some(why) => { div.body { (why) } }
                None => {
                    div.body { (render_field("text", labels.documents, labels.documents_help, &area)) }
                    div.foot { button.btn { (settings.preview) } }
                }
            }
        }
    };
    render_all_settings_page(view, labels.import, error.as_ref(), &panels)
}

fn to_difference(change: PlannedChange) -> Difference {
    Difference { path: change.path, before: change.was, after: change.set }
}
