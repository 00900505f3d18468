//! Web UI actions on a whole settings document: show the result of a write with an undo button,
//! remove the document, and revert it.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::settings::apply::ApplyDocuments;
use peerage_api::settings::impact::ListImpact;
use peerage_api::settings::{
    Fields, GetDocument, GetHistory, HistoryEntry, RemoveDocument, Revert, StampedDocument,
    WriteOutcome,
};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_server::api::Lazy;
use peerage_settings::{Section, TYPE};
use serde::Deserialize;

use super::impact::{render_impact, render_impact_of_change};
use super::network::render_attached_guests;
use super::{document_url, render_document_breadcrumbs};
use crate::menu::Page;
use crate::page::{render_warning, try_page};
use crate::view::View;

/// Fetches a document. Returns `None` if it does not exist.
pub(crate) async fn fetch_document(view: &View, path: &str) -> ApiResult<Option<StampedDocument>> {
    let request = GetDocument { path: path.to_owned(), full: true, ..GetDocument::default() };
    match view.call(request).await {
        Ok(document) => Ok(Some(document.make())),
        Err(error) if error.code == ErrorCode::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the URL of the list with the document at `path`, or else that of its own page.
pub(crate) fn home_url(view: &View, path: &str) -> String {
    let list = Page::listing(path).filter(|page| view.can_open(*page));
    list.map_or_else(|| document_url(path), |page| page.path().to_owned())
}

/// Redirects to the document's list or page, with the confirmation of the write.
pub(crate) fn redirect_after_write(view: &View, path: &str, written: &WriteOutcome) -> Response {
    // Show no confirmation if the write changed nothing, because the returned stamp then identifies
    // an older change.
    match written.changed {
        true => Redirect::to(&receipt_url(view, path, written)).into_response(),
        false => Redirect::to(&home_url(view, path)).into_response(),
    }
}

fn receipt_url(view: &View, path: &str, written: &WriteOutcome) -> String {
    let stamp = url_encoded(&written.stamp, false);
    let open = url_encoded(path, false);
    format!("{}?saved={stamp}&open={open}", home_url(view, path))
}

/// How to undo a change.
enum Undo {
    /// Revert the document to its state after the change with this stamp.
    Revert(String),
    /// Remove the document, which the change created.
    Remove,
}

/// Looks up the change with this stamp, provided that the current user made it. Also returns how to
/// undo it, or `None` for that part if an undo would affect other changes.
async fn find_own_change(
    view: &View,
    path: &str,
    stamp: &str,
) -> Option<(HistoryEntry, Option<Undo>)> {
    let history = view.call(GetHistory { path: path.to_owned() }).await.ok()?;
    let mut changes = history.into_iter().map(Lazy::make);
    let latest = changes.next()?;
    let is_latest = latest.stamp == stamp;
    let change = if is_latest { latest } else { changes.find(|change| change.stamp == stamp)? };
    if change.actor != view.caller()?.actor().who {
        return None;
    }
    if !is_latest {
        return Some((change, None));
    }
    let undo = match changes.next() {
        Some(before) if !before.removed => Some(Undo::Revert(before.stamp)),
        // The document existed before this change, but no earlier state is stored.
        None if !change.new => None,
        // The change created the document. Remove it, unless a field came from another change.
        _ => {
            let document = fetch_document(view, path).await.ok()?;
            let has_only_own_fields = document.is_some_and(|document| {
                document.fields.keys().all(|field| change.set.contains_key(field))
            });
            has_only_own_fields.then_some(Undo::Remove)
        }
    };
    Some((change, undo))
}

/// Renders the confirmation of the user's write, with its replication status.
pub(crate) async fn render_write_confirmation(view: &View, path: &str) -> Option<Markup> {
    let stamp = &view.query_value("saved")?;
    let (change, undo) = find_own_change(view, path, stamp).await?;
    let labels = &view.messages().settings;
    let impact = render_impact_of_change(view, path, &change).await;
    // A list shows the notice of the trial, which replaces this confirmation.
    if change.tried_until.is_some() && Page::listing(path).is_some() {
        return Some(impact);
    }
    let title = match (view.query_value("undone"), change.removed) {
        (Some(_), _) => (labels.undone)(path),
        (None, true) => (labels.is_removed)(path),
        (None, false) if change.tried_until.is_some() => (labels.is_tried)(path),
        (None, false) => (labels.saved)(path),
    };
    let stored_only = stored_only_names(view, path, &change.set).await;
    Some(html! {
        (impact)
        section.panel.receipt aria-live="polite" {
            header {
                h2 { i.g.pass aria-hidden="true" {} " " (title) }
                @if undo.is_some() {
                    form method="post" action={ "/undo/" (url_encoded(path, true)) } {
                        input type="hidden" name="stamp" value=(stamp);
                        button.btn.s-btn { (labels.undo) }
                    }
                } @else {
                    // Offer the history instead of an undo, which could also revert other changes.
                    a.btn.s-btn href={ "/history/" (url_encoded(path, true)) } { (labels.history) }
                }
            }
            div.body {
                @if let Some(names) = stored_only { p { b { ((labels.saved_without_effect)(&names)) } } }
                // A list shows the state on each node in the document's row.
                @if Page::listing(path).is_some() && !change.removed { p.soft { (labels.see_status) } }
                @else { (view.render_replication_status()) }
            }
        }
    })
}

/// Lists the written fields that are stored only, or names the type if the whole document is.
async fn stored_only_names(view: &View, path: &str, written: &Fields) -> Option<String> {
    let section = Section::of(path)?;
    let document = fetch_document(view, path).await.ok()??;
    let of_type = document.fields.get(TYPE).and_then(|name| name.as_str());
    if let Some(name) = of_type.filter(|name| section.is_type_stored_only(name)) {
        return Some(format!("{TYPE} {name}"));
    }
    let fields = written.keys().map(String::as_str);
    let fields =
        Vec::from_iter(fields.filter(|field| section.is_field_stored_only(of_type, field)));
    (!fields.is_empty()).then(|| fields.join(", "))
}

/// The form of an undo or a revert.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StampForm {
    stamp: String,
}

/// Undoes a change if it is still the latest.
pub(crate) async fn undo_change(
    view: View,
    Path(path): Path<String>,
    Form(StampForm { stamp }): Form<StampForm>,
) -> Response {
    // Read the ETag first, so that the undo fails instead of overwriting a concurrent change.
    let if_match =
        try_page!(view, fetch_document(&view, &path).await).map(|document| document.etag);
    let Some((_, Some(undo))) = find_own_change(&view, &path, &stamp).await else {
        let message = "this change cannot be undone, because the document was changed again since";
        let hint = "the document's history shows each change, and lets you roll back to it";
        return view.render_error_page(&ApiError::new(ErrorCode::Changed, message).hint(hint));
    };
    let undone = match undo {
        Undo::Revert(stamp) => revert_document(&view, &path, stamp, if_match).await,
        Undo::Remove => {
            view.call(RemoveDocument { path: path.clone(), if_match, ..Default::default() }).await
        }
    };
    let written = try_page!(view, undone);
    Redirect::to(&format!("{}&undone=true", receipt_url(&view, &path, &written))).into_response()
}

/// Reverts a document to its state after an earlier change.
pub(crate) async fn handle_revert_form(
    view: View,
    Path(path): Path<String>,
    Form(StampForm { stamp }): Form<StampForm>,
) -> Response {
    let written = try_page!(view, revert_document(&view, &path, stamp, None).await);
    redirect_after_write(&view, &path, &written)
}

async fn revert_document(
    view: &View,
    path: &str,
    stamp: String,
    if_match: Option<String>,
) -> ApiResult<WriteOutcome> {
    let (wait, timeout) = Default::default();
    view.call(Revert { path: path.to_owned(), stamp, if_match, wait, timeout }).await
}

/// Shows a confirmation page on GET, and removes the document on POST.
pub(crate) async fn confirm_or_remove(view: View, Path(path): Path<String>) -> Response {
    let force = view.query_value("force").is_some();
    if view.is_form_response {
        let request = RemoveDocument { path: path.clone(), force, ..RemoveDocument::default() };
        let written = try_page!(view, view.call(request).await);
        return redirect_after_write(&view, &path, &written);
    }
    let labels = &view.messages().settings;
    let title = (labels.remove_title)(&path);
    // A dry run finds out whether other documents refer to this one.
    let dry_run =
        ApplyDocuments { prune: Some(path.clone()), dry_run: true, ..ApplyDocuments::default() };
    let in_use = match Section::of(&path) {
        Some(_) => {
            view.call(dry_run).await.err().filter(|error| error.code == ErrorCode::NeedsForce)
        }
        None => None,
    };
    let content = html! {
        (render_document_breadcrumbs(&view, &path))
        header.head { h1 { (title) } }
        div.stack.page-narrow {
            form.panel method="post" action={ "/remove-document/" (url_encoded(&path, true)) @if in_use.is_some() { "?force" } } {
                div.body {
                    @if let Some(error) = &in_use {
                        (render_warning(html! { p { b { (view.render_message(&error.message)) } } p { (labels.in_use_means) } }))
                    }
                    p { (labels.remove_means) }
                    (render_impact(&view, ListImpact::of_write(&path, Fields::new())).await)
                    @match Page::listing(&path) {
                        Some(Page::Storage) => p { (labels.remove_storage_means) },
                        Some(Page::Network) => { p { (labels.remove_network_means) } (render_attached_guests(&view, &path).await) },
                        _ => {}
                    }
                }
                div.foot {
                    button.btn.danger.primary { @if in_use.is_some() { (labels.remove_all) } @else { (title) } }
                    a.btn href=(home_url(&view, &path)) autofocus { (view.messages().shell.cancel) }
                }
            }
        }
    };
    view.page_with_sidebar(&title, "settings", None, &content)
}
