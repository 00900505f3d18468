//! The Summary of one storage or network: its settings, its state on each node, and its usage.

use std::slice::from_ref;

use axum::extract::Path;
use axum::response::Response;
use maud::html;
use peerage_api::text::url_encoded;
use peerage_settings::Section;

use super::status::{Statuses, render_details};
use super::table::render_documents;
use crate::images::render_storage_tabs;
use crate::menu::Page;
use crate::monitor::resources::render_storage_graphs;
use crate::settings::document_url;
use crate::view::View;

pub(super) async fn show_summary(view: View, Path(id): Path<String>, page: Page) -> Response {
    let path = format!("{}/{id}", page.sections()[0]);
    let documents = view.visible_documents(&path).await;
    let document = documents.iter().find(|document| document.path == path);
    let (Some(document), Some(section)) = (document, Section::of(&path)) else {
        return view.render_not_found("this object no longer exists");
    };
    let statuses = Statuses::load(&view, section, None).await;
    let (own_name, _) = view.agent.names();
    let measured = statuses.measuring_node(&path, &own_name).map(|node| (path.clone(), node));
    let graph = render_storage_graphs(&view, Vec::from_iter(measured)).await;

    let messages = view.messages();
    let content = html! {
        p.crumb { a href=(page.path()) { (page.label(view.language)) } }
        header.head {
            h1.break { (id) }
            div.acts {
                a.btn href=(document_url(&path)) { (messages.lists.details) }
                a.btn href={ "/history/" (url_encoded(&path, true)) } { (messages.settings.history) }
            }
        }
        @if page == Page::Storage { (render_storage_tabs(&view, &id)) }
        div.stack {
            section.panel #summary aria-label=(messages.shell.summary) {
                (render_documents(&view, section, from_ref(document), &statuses))
            }
            section.panel #nodes {
                header { h2 { (messages.shell.nodes) } }
                div.body { (render_details(&view, statuses.of(&path))) }
            }
            (graph)
        }
    };
    view.page_with_sidebar(&id, page.guide_topic(), None, &content)
}
