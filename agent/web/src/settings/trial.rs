//! Trials: changes that are reverted unless they are confirmed in time.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::settings::commit_confirm::ConfirmTrial;
use peerage_api::settings::{Fields, SetFields, StampedDocument, WriteOutcome};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_settings::{Section, TYPE};
use peerage_types::sealing::is_sealed;
use serde::Deserialize;

use super::change::{fetch_document, redirect_after_write};
use crate::page::try_page;
use crate::view::View;
use crate::widgets::form::{describe_value, field_label};

/// Duration of a trial started from the web UI, in seconds.
pub(crate) const TRY_SECONDS: u64 = 60;

/// A document's page starts polling when a trial change has at most this many seconds left, so that
/// it shows the rollback.
const POLL_WINDOW_SECONDS: u64 = 90;

/// The form that makes a trial change permanent. Carries the ETag of the document version that the
/// page showed.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeepTrialForm {
    etag: String,
    roll_back: bool,
}

/// Makes a document's trial permanent, or ends it early.
pub(crate) async fn confirm_trial(
    view: View,
    Path(path): Path<String>,
    Form(KeepTrialForm { etag, roll_back }): Form<KeepTrialForm>,
) -> Response {
    let written = if roll_back {
        roll_back_trial(&view, &path, etag).await
    } else {
        let if_match = Some(etag);
        view.call(ConfirmTrial { path: path.clone(), if_match, ..ConfirmTrial::default() }).await
    };
    redirect_after_write(&view, &path, &try_page!(view, written))
}

/// Renders a document's unconfirmed changes, with the time that is left. If they have failed on any
/// of the nodes, the primary button rolls them back.
pub(crate) fn render_trial_notice(
    view: &View,
    document: &StampedDocument,
    failing_nodes: &[String],
) -> Markup {
    let labels = &view.messages().settings;
    let path = &document.path;
    let seconds_left = document.tried.iter().filter_map(|tried| view.seconds_until(&tried.until));
    let Some(left) = seconds_left.min() else {
        return Markup::default();
    };
    let type_name = document.fields.get(TYPE).and_then(|name| name.as_str());
    // The previous value of a secret is not known here. It returns when the trial ends.
    let can_roll_back = document.tried.iter().all(|tried| !tried.before.values().any(is_sealed));
    let failing_nodes = Vec::from_iter(failing_nodes.iter().map(String::as_str));
    let has_failed = !failing_nodes.is_empty();
    html! {
        // The page polls, so that it shows the restored values when the trial expires.
        form.panel.pending data-key={ "trial-" (path) } data-again[left <= POLL_WINDOW_SECONDS] method="post" action={ "/confirm/" (url_encoded(path, true)) } {
            header {
                h2 {
                    i.g.due aria-hidden="true" {} " " ((labels.reverts_in)(path))
                    span role="timer" data-left=(left) { (view.format_duration(left)) } (labels.unless_confirmed)
                }
                @if view.can_modify_setting(path) {
                    div.acts {
                        input type="hidden" name="etag" value=(document.etag);
                        button.btn.primary[!has_failed] { (labels.keep) }
                        @if can_roll_back { button.btn.primary[has_failed] name="roll_back" value="true" { (labels.roll_back) } }
                    }
                }
            }
            @if has_failed {
                p.body role="status" { span.s.fail.wrap { ((view.messages().setup.trial_failed)(&view.list_names(&failing_nodes))) } }
            }
            dl.body.diff.labelled {
                @for (tried, field) in document.tried.iter().flat_map(|tried| tried.fields.iter().map(move |field| (tried, field))) {
                    @let section = Section::of(path);
                    dt { (field_label(view, section, type_name, field)) }
                    dd {
                        @if let Some(before) = tried.before.get(field) { del { (describe_value(view, section, field, before)) } }
                        @if let Some(now) = document.fields.get(field) { ins { (describe_value(view, section, field, now)) } }
                    }
                }
            }
        }
    }
}

/// Writes back the values that a document had before its unconfirmed changes.
async fn roll_back_trial(view: &View, path: &str, etag: String) -> ApiResult<WriteOutcome> {
    let trials =
        fetch_document(view, path).await?.map(|document| document.tried).unwrap_or_default();
    if trials.is_empty() {
        let message = "this change was already confirmed or reverted";
        return Err(ApiError::new(ErrorCode::Changed, message));
    }
    let mut set = Fields::new();
    let mut unset = Vec::new();
    for tried in trials {
        unset.extend(tried.fields.into_iter().filter(|field| !tried.before.contains_key(field)));
        set.extend(tried.before);
    }
    let if_match = Some(etag);
    view.call(SetFields { path: path.to_owned(), set, unset, if_match, ..Default::default() }).await
}
