//! The panel for downloading a backup of the cluster.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::Operation as _;
use peerage_api::backup::MakeBackup;
use peerage_server::http::file;

use super::page::coded;
use super::view::View;

/// URL path of the download.
pub(super) const PATH: &str = "/backup";

/// Renders the panel, with an explanation of the file.
pub(super) fn panel(view: &View) -> Markup {
    let words = &view.words().settings;
    html! {
        form.panel method="post" action=(PATH) {
            header { h2 { (words.backup) } }
            @match view.may_not(MakeBackup::default().right()) {
                Some(why) => { div.body { (why) } }
                None => {
                    div.body { p.soft { (words.backup_means) " " (coded(words.backup_restores)) } }
                    div.foot { button.btn { (words.backup_save) } }
                }
            }
        }
    }
}

/// Sends the backup file, without this node's private keys.
pub(super) async fn save(view: View) -> Response {
    match view.ask(MakeBackup::default()).await {
        Ok(sent) => file(sent),
        Err(error) => view.failed(&error),
    }
}
