//! The panel for downloading a backup of the cluster.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::Operation as _;
use peerage_api::backup::MakeBackup;
use peerage_server::http::file;

use super::page::with_inline_code;
use super::view::View;

/// URL path of the download.
pub(super) const PATH: &str = "/backup";

/// Renders the panel with the backup download button and a description of the backup file.
pub(super) fn panel(view: &View) -> Markup {
    let words = &view.messages().settings;
    html! {
        form.panel method="post" action=(PATH) {
            header { h2 { (words.backup) } }
            @match view.denied_notice(MakeBackup::default().right()) {
                Some(why) => { div.body { (why) } }
                None => {
                    div.body { p.soft { (words.backup_means) " " (with_inline_code(words.backup_restores)) } }
                    div.foot { button.btn { (words.backup_save) } }
                }
            }
        }
    }
}

/// Sends the backup file, without this node's private keys.
pub(super) async fn download(view: View) -> Response {
    match view.call(MakeBackup::default()).await {
        Ok(sent) => file(sent),
        Err(error) => view.error_page(&error),
    }
}
