//! The layout that the list of all backups, the Restore form and the form of a job share.

use axum::response::Response;
use maud::{Markup, html};

use super::entries::EntryError;
use crate::menu::Page;
use crate::page::with_error_status;
use crate::view::View;

/// Renders a page below Data Center > Backup.
pub(super) fn render_page(
    view: &View,
    title: &str,
    panels: &Markup,
    error: Option<&EntryError>,
) -> Response {
    let content = html! {
        header.head {
            div {
                h1.break { (title) }
                ul.facts {
                    li { a href=(Page::Backup.path()) { (Page::Backup.label(view.language)) } }
                }
            }
        }
        div.stack { (panels) }
    };
    with_error_status(
        error.map(|rejection| &rejection.error),
        view.page_with_sidebar(title, "vm-backups", None, &content),
    )
}
