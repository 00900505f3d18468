//! The search page, which finds nodes, guests and documents.

use axum::extract::Query;
use axum::response::Response;
use maud::html;
use peerage_api::guests::ListGuests;
use peerage_api::settings::ListDocuments;
use serde::Deserialize;
use tokio::task::yield_now;

use super::filter::Filter;
use super::guests::render_guest_search_results;
use super::identicon::render_node_link;
use super::page::short_id;
use super::settings::{document_url, matches_filter};
use super::value::format_inline;
use super::view::View;

/// Maximum number of documents, and of guests, in the results.
const SHOWN_MAX: usize = 50;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct SearchQuery {
    q: String,
}

pub(super) async fn show_search_results(view: View, Query(query): Query<SearchQuery>) -> Response {
    let filter = Filter::parse(&query.q, &[]);
    let nodes: Vec<_> = view
        .members()
        .iter()
        .filter(|_| !filter.is_empty())
        .filter(|m| {
            let text = || format!("{} {} {}", m.name, m.id, m.addresses.join(" "));
            filter.matches(text, |_| String::new())
        })
        .collect();
    let mut guests = match filter.is_empty() {
        true => Vec::new(),
        false => view.visible_items(ListGuests { target: query.q.clone() }).await,
    };
    guests.truncate(SHOWN_MAX);
    let mut documents = Vec::new();
    // Ignore a failure to list the documents: a user without access to the settings just gets no
    // document results.
    let listed = view.call(ListDocuments::default()).await;
    if let (false, Ok(list), Ok(visibility)) = (filter.is_empty(), listed, view.visibility_filter())
    {
        for document in list {
            let document = document.make();
            if documents.len() < SHOWN_MAX
                && visibility.is_visible(&document)
                && matches_filter(&filter, &document)
            {
                documents.push(document);
            }
            // Yield, so that a large search does not starve other tasks.
            yield_now().await;
        }
    }
    let labels = &view.messages().events;
    let shell = &view.messages().shell;
    let title = match query.q.is_empty() {
        true => shell.find.to_owned(),
        false => (labels.found)(&query.q),
    };
    let content = html! {
        header.head { div { h1 { (title) } p.lead { (labels.find_what) } } }
        form.tools action="/find" {
            div.query {
                input type="search" name="q" value=(query.q) placeholder=(shell.find) aria-label=(shell.find)
                    spellcheck="false";
            }
            button.btn { (view.messages().nodes.apply) }
        }
        div.stack {
            @if !query.q.is_empty() && nodes.is_empty() && guests.is_empty() && documents.is_empty() {
                section.panel.nil { h2 { (labels.nothing) } }
            }
            @if !nodes.is_empty() {
                section.panel {
                    header { h2 { (view.messages().shell.nodes) } }
                    table.cards {
                        tbody {
                            @for node in nodes {
                                tr {
                                    td.lead-c { (render_node_link(&node.id, &node.name)) }
                                    td { (view.render_member_state(&node.state)) }
                                    td { code { (short_id(&node.id)) } }
                                    td { @for address in &node.addresses { code { (address) } " " } }
                                }
                            }
                        }
                    }
                }
            }
            @if !guests.is_empty() { (render_guest_search_results(&view, &guests)) }
            @if !documents.is_empty() {
                section.panel {
                    header { h2 { (labels.documents) } }
                    table.cards {
                        tbody {
                            @for document in &documents {
                                tr {
                                    td.lead-c { a href=(document_url(&document.path)) { b { (document.path) } } }
                                    td.break { code { (format_inline(&document.fields, 200)) } }
                                }
                            }
                        }
                    }
                }
            }
        }
    };
    view.page_with_sidebar(&title, "nodes", None, &content)
}
