//! The panel that saves a backup of the Data Center.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::Operation as _;
use peerage_api::backup::MakeBackup;
use peerage_server::http::file;

use super::page::coded;
use super::view::View;

/// Where the file is asked for.
pub(super) const PATH: &str = "/backup";

/// The panel, with what the file is for.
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

/// The file, without the keys of this node.
pub(super) async fn save(view: View) -> Response {
    match view.ask(MakeBackup::default()).await {
        Ok(sent) => file(sent),
        Err(error) => view.failed(&error),
    }
}
