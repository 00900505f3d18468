//! The search page, which finds nodes, guests and documents.

use axum::extract::Query;
use axum::response::Response;
use maud::html;
use peerage_api::guests::ListGuests;
use peerage_api::settings::ListDocuments;
use serde::Deserialize;
use tokio::task::yield_now;

use super::crest::linked;
use super::filter::Filter;
use super::guests::found;
use super::page::short;
use super::settings::{fits, page_of};
use super::value::in_line;
use super::view::View;

/// Maximum number of documents, and of guests, in the results.
const SHOWN_MAX: usize = 50;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Wanted {
    q: String,
}

pub(super) async fn show(view: View, Query(wanted): Query<Wanted>) -> Response {
    let filter = Filter::read(&wanted.q, &[]);
    let nodes: Vec<_> = view
        .members()
        .iter()
        .filter(|_| !filter.is_empty())
        .filter(|m| {
            let text = || format!("{} {} {}", m.name, m.id, m.addresses.join(" "));
            filter.fits(text, |_| String::new())
        })
        .collect();
    let mut guests = match filter.is_empty() {
        true => Vec::new(),
        false => view.listed(ListGuests { target: wanted.q.clone() }).await,
    };
    guests.truncate(SHOWN_MAX);
    let mut documents = Vec::new();
    // A user who may not read settings gets no documents.
    let listed = view.ask(ListDocuments::default()).await;
    if let (false, Ok(list), Ok(sight)) = (filter.is_empty(), listed, view.sight()) {
        for document in list {
            let document = document.make();
            if documents.len() < SHOWN_MAX && sight.shows(&document) && fits(&filter, &document) {
                documents.push(document);
            }
            // Yield, so that a large search does not starve other tasks.
            yield_now().await;
        }
    }
    let words = &view.words().events;
    let shell = &view.words().shell;
    let title = match wanted.q.is_empty() {
        true => shell.find.to_owned(),
        false => (words.found)(&wanted.q),
    };
    let content = html! {
        header.head { div { h1 { (title) } p.lead { (words.find_what) } } }
        form.tools action="/find" {
            div.query {
                input type="search" name="q" value=(wanted.q) placeholder=(shell.find) aria-label=(shell.find)
                    spellcheck="false";
            }
            button.btn { (view.words().nodes.apply) }
        }
        div.stack {
            @if !wanted.q.is_empty() && nodes.is_empty() && guests.is_empty() && documents.is_empty() {
                section.panel.nil { h2 { (words.nothing) } }
            }
            @if !nodes.is_empty() {
                section.panel {
                    header { h2 { (view.words().shell.nodes) } }
                    table.cards {
                        tbody {
                            @for node in nodes {
                                tr {
                                    td.lead-c { (linked(&node.id, &node.name)) }
                                    td { (view.state(&node.state)) }
                                    td { code { (short(&node.id)) } }
                                    td { @for address in &node.addresses { code { (address) } " " } }
                                }
                            }
                        }
                    }
                }
            }
            @if !guests.is_empty() { (found(&view, &guests)) }
            @if !documents.is_empty() {
                section.panel {
                    header { h2 { (words.documents) } }
                    table.cards {
                        tbody {
                            @for document in &documents {
                                tr {
                                    td.lead-c { a href=(page_of(&document.path)) { b { (document.path) } } }
                                    td.break { code { (in_line(&document.fields, 200)) } }
                                }
                            }
                        }
                    }
                }
            }
        }
    };
    view.framed(&title, "nodes", None, &content)
}
