//! The panel for downloading a backup of the cluster.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::Operation as _;
use peerage_api::backup::MakeBackup;
use peerage_server::http::file_download_response;

use super::page::with_inline_code;
use super::view::View;

/// URL path of the download.
pub(super) const PATH: &str = "/backup";

/// Renders the panel with the backup download button and a description of the backup file.
pub(super) fn render_backup_panel(view: &View) -> Markup {
    let labels = &view.messages().settings;
    html! {
        form.panel #backup method="post" action=(PATH) {
            header { h2 { (labels.backup) } }
            @match view.render_denied_notice(MakeBackup::default().right()) {
                Some(why) => { div.body { (why) } }
                None => {
                    div.body { p.soft { (labels.backup_means) " " (with_inline_code(labels.backup_restores)) } }
                    div.foot { button.btn { (labels.backup_save) } }
                }
            }
        }
    }
}

/// Sends the backup file, without this node's private keys.
pub(super) async fn download_backup(view: View) -> Response {
    match view.call(MakeBackup::default()).await {
        Ok(sent) => file_download_response(sent),
        Err(error) => view.render_error_page(&error),
    }
}
