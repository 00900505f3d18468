//! The list of storages for users who manage images, but may not read the storages' settings.

use axum::response::Response;
use maud::html;
use peerage_api::guests::images::ListImageStorages;

use super::{GUIDE_TOPIC, content_url};
use crate::view::View;

pub(super) async fn show_storages(view: View) -> Response {
    let labels = &view.messages().images;
    let title = view.messages().shell.storage;
    let storages = view.visible_items(ListImageStorages {}).await;
    let content = html! {
        header.head { h1 { (title) } }
        section.panel #image-storages aria-label=(title) {
            div.body {
                @if storages.is_empty() { p.soft { (labels.no_storages) } }
                @for storage in &storages {
                    p {
                        a href=(content_url(&storage.id)) { b { (storage.id) } }
                        " "
                        span.soft { (storage.nodes.join(", ")) }
                    }
                }
            }
        }
    };
    view.page_with_sidebar(title, GUIDE_TOPIC, None, &content)
}
