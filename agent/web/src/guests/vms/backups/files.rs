//! The page that lists the files inside a backup, and their downloads.

use std::io;

use axum::body::Body;
use axum::extract::Path;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream;
use maud::{Markup, html};
use peerage_api::guests::backups::files::{
    FileKind, FileListing, GuestPath, ListBackupFiles, escape_name,
};
use peerage_api::guests::snapshots::format_time_ms;
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ApiResult, ByteSize, ErrorCode};

use super::layout::RestorePage;
use crate::impersonate::read_only_error;
use crate::page::with_error_status;
use crate::view::View;
use crate::widgets::table::render_action_table;

pub(crate) const PATH: &str = "/backup/vms/{node}/{storage}/{uuid}/{backup}/files";
pub(crate) const DOWNLOAD_PATH: &str = "/backup/vms/{node}/{storage}/{uuid}/{backup}/download";

pub(crate) async fn show_files(view: View, Path(mut request): Path<ListBackupFiles>) -> Response {
    let view = &view.without_live_updates();
    request.path = match requested_path(view) {
        Ok(path) => path,
        Err(error) => return view.render_error_page(&error),
    };
    request.after = view.query_value("after");
    let listing = view.call(request.clone()).await;

    let labels = &view.messages().vm_backups;
    let panel = html! {
        section.panel #files aria-label=(labels.files) {
            header {
                h2.break { (render_path(&request.path)) }
                @if listing.as_ref().is_ok_and(|listing| listing.is_folder) {
                    a.btn.s-btn href=(url("download", &request.path)) { (labels.download_folder) }
                }
            }
            div.body { p.soft.break { (request.storage) " · " (request.backup) } }
            @match &listing {
                Ok(listing) => { (render_listing(view, &request.path, listing)) }
                Err(error) => { div.body { (view.render_error(error)) } }
            }
        }
    };
    let page = RestorePage::load(view, &request.node, &request.uuid).await;
    with_error_status(listing.as_ref().err(), page.render(view, labels.files, &panel, None))
}

/// Renders a path in which each name links to its folder.
fn render_path(path: &GuestPath) -> Markup {
    let mut ancestor = GuestPath::default();
    let mut links = html! { a href=(url("files", &ancestor)) { "/" } };
    for (depth, name) in path.names().iter().enumerate() {
        ancestor = ancestor.join(name);
        let separator = if depth == 0 { " " } else { " / " };
        links =
            html! { (links) (separator) a href=(url("files", &ancestor)) { (escape_name(name)) } };
    }
    links
}

fn render_listing(view: &View, path: &GuestPath, listing: &FileListing) -> Markup {
    let labels = &view.messages().vm_backups;
    let folder = if listing.is_folder { path.clone() } else { path.join(b"..") };
    let rows = html! {
        @for entry in &listing.entries {
            @let path = format!("{folder}/{}", entry.name);
            tr {
                td.lead-c.break {
                    @match entry.kind {
                        FileKind::Folder => { a href=(url("files", &path)) { (entry.name) "/" } }
                        FileKind::Link => { a href=(url("files", &path)) { (entry.name) } }
                        FileKind::File | FileKind::Other => { (entry.name) }
                    }
                    @if let Some(target) = &entry.target { span.sub2 { "→ " (target) } }
                }
                td.nowrap data-th=(labels.size) {
                    @if let Some(size) = entry.size { (ByteSize(size).to_binary_units()) }
                }
                td.nowrap data-th=(labels.modified) {
                    @if let Some(time_ms) = entry.modified_ms { (view.render_time(&format_time_ms(time_ms))) }
                }
                td.do {
                    @if matches!(entry.kind, FileKind::File | FileKind::Folder) {
                        a.btn.quiet.s-btn href=(url("download", &path)) { (labels.download) }
                    }
                }
            }
        }
    };
    let headings = [view.messages().images.name, labels.size, labels.modified];
    html! {
        (render_action_table(view, &headings, &rows, labels.empty_folder))
        @if let Some(name) = &listing.next {
            div.foot {
                span.soft { (labels.listing_is_cut) }
                a.btn href=(view.url_with(&["after"], Some(("after", name)))) { (labels.next_files) }
            }
        }
    }
}

/// Returns the relative URL of the page `files` or `download` for a path.
fn url(page: &str, path: &impl ToString) -> String {
    format!("{page}?path={}", url_encoded(&path.to_string(), true))
}

fn requested_path(view: &View) -> ApiResult<GuestPath> {
    let path = view.query_value("path").unwrap_or_default().parse::<GuestPath>();
    path.map_err(|error| ApiError::new(ErrorCode::BadRequest, error.to_string()))
}

pub(crate) async fn download(view: View, Path(request): Path<ListBackupFiles>) -> Response {
    start_download(&view, request).await.unwrap_or_else(|error| view.render_error_page(&error))
}

async fn start_download(view: &View, request: ListBackupFiles) -> ApiResult<Response> {
    // The task log would name a user who has downloaded nothing.
    if view.impersonator.is_some() {
        return Err(read_only_error());
    }
    let path = requested_path(view)?;
    let request = ListBackupFiles { path: path.clone(), ..request }.into_download();
    let is_read_only = true;
    let caller = view.authorized_caller(is_read_only)?;
    let download = view.agent.download_backup_file(&caller, request).await?;

    let name = url_encoded(&path.download_name(download.size.is_none()), false);
    let headers = [
        (CONTENT_TYPE, "application/octet-stream".to_owned()),
        (CONTENT_DISPOSITION, format!("attachment; filename*=UTF-8''{name}")),
        // Compression would occupy the agent, and remove the length.
        (CONTENT_ENCODING, "identity".to_owned()),
    ];
    let length = download.size.map(|size| [(CONTENT_LENGTH, size.to_string())]);
    // An error aborts the response, so the browser reports a failed download.
    let chunks = stream::try_unfold(download, |mut download| async move {
        let chunk = download.read().await.map_err(|error| io::Error::other(error.message))?;
        Ok::<_, io::Error>(chunk.map(|chunk| (chunk, download)))
    });
    Ok((headers, length, Body::from_stream(chunks)).into_response())
}
