//! The paginated guest list, filtered by the query string.

use axum::extract::{Path, Query};
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::guests::Branch;
use peerage_api::guests::{Action, GetTree, Guest, Kind, State};
use peerage_api::target::Target;
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{Resource, Verb};
use peerage_server::api::{ApiResult, NodeOutline};
use serde::Deserialize;

use super::components::{action_label, render_guest_table, render_problems_notice, sorted_guests};
use super::power;
use super::vms::render_create_button;
use crate::menu::Page;
use crate::page::with_error_status;
use crate::view::View;

/// Number of guests per page.
const PAGE_SIZE: usize = 100;

/// The query parameters of the list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct GuestListQuery {
    /// The filter expression from the search box.
    q: String,
    /// The offset of this page among the matching guests.
    from: usize,
}

pub(super) async fn show_guest_list(view: View, Query(query): Query<GuestListQuery>) -> Response {
    match view.call(GetTree::default()).await {
        Ok(tree) => {
            render_guest_list(&view, &query, view.branches.get_or_init(|| tree.all()), None)
        }
        Err(error) => view.render_error_page(&error),
    }
}

pub(super) async fn show_node_guests(
    view: View,
    Path(node): Path<String>,
    Query(query): Query<GuestListQuery>,
) -> Response {
    let found = async {
        let node = view.find_node(&node)?;
        ApiResult::Ok((
            node,
            view.call(GetTree { target: format!("node:{}", node.id), bare: false }).await?.all(),
        ))
    };
    match found.await {
        Ok((node, tree)) => render_guest_list(&view, &query, &tree, Some(node)),
        Err(error) => view.render_error_page(&error),
    }
}

/// Renders the guests of the Data Center, or those of `node`.
fn render_guest_list(
    view: &View,
    query: &GuestListQuery,
    tree: &[Branch],
    node: Option<&NodeOutline>,
) -> Response {
    let labels = &view.messages().guests;
    let nodes = &view.messages().nodes;
    let target =
        Target::of_guests(&query.q).map_err(|why| ApiError::new(ErrorCode::BadRequest, why));
    let all = || tree.iter().flat_map(|branch| &branch.guests);
    let matching = sorted_guests(
        view,
        all().filter(|guest| target.as_ref().is_ok_and(|it| it.matches(*guest))),
    );
    let unknown = all().filter(|guest| guest.state == State::Unknown).count();
    // The bulk actions select from the whole cluster.
    let filter =
        node.map_or_else(|| query.q.clone(), |node| format!("node:{} {}", node.id, query.q));
    let count = all().count();
    let vms = all().filter(|guest| guest.kind == Kind::Vm).count();
    let facts = html! {
        li { ((labels.count)(count)) @if unknown > 0 { ((labels.of_which_unknown)(unknown)) } }
        li { ((labels.count_running)(all().filter(|guest| guest.state == State::Running).count())) }
        li { ((labels.kinds)(vms, count - vms)) }
    };
    let list_url = node.map_or_else(
        || Page::Guests.path().to_owned(),
        |node| format!("/nodes/{}/guests", node.id),
    );
    let content = html! {
        div.stack {
            @if let Err(error) = &target { (view.render_error(error)) }
            (render_problems_notice(view, tree))
            section.panel aria-label=(labels.guests) {
                form.tools role="search" action=(list_url) {
                    div.query {
                        input type="search" name="q" value=(query.q) placeholder=(labels.filter)
                            aria-label=(labels.filter_label) spellcheck="false";
                    }
                    button.btn { (nodes.apply) }
                    span role="status" { ((nodes.matching)(matching.len(), count)) }
                }
                @if count == 0 {
                    div.nil { h2 { (labels.none) } p.soft { (labels.none_how) } }
                } @else if matching.is_empty() {
                    div.nil { h2 { (labels.none_fits) } a.btn href=(list_url) { (nodes.take_off) } }
                } @else {
                    (render_paginated_guests(view, query, &filter, &matching))
                }
            }
        }
    };
    let create = render_create_button(view, node.map(|node| node.id.as_str()));
    let page = match node {
        None => view.render_section_page(Page::Guests, &facts, &create, &content),
        Some(node) => {
            let content = html! { header.head { div { h1 { (labels.guests) } ul.facts { (facts) } } div.acts { (create) } } (content) };
            view.page_with_sidebar(
                labels.guests,
                Page::Guests.guide_topic(),
                Some(&node.id),
                &content,
            )
        }
    };
    with_error_status(target.as_ref().err(), page)
}

fn render_paginated_guests(
    view: &View,
    query: &GuestListQuery,
    filter: &str,
    matching: &[&Guest],
) -> Markup {
    let labels = &view.messages().guests;
    let from = query.from.min(matching.len() - 1) / PAGE_SIZE * PAGE_SIZE;
    let to = (from + PAGE_SIZE).min(matching.len());
    let picks = view.denial_reason(Verb::POWER.on(Resource::Anywhere)).is_none();
    let link = |from: usize| view.url_with(&["from"], Some(("from", &from.to_string())));
    html! {
        form method="post" action=(power::PATH) {
            (render_guest_table(view, matching[from..to].iter().copied(), picks))
            @if matching.len() > PAGE_SIZE {
                div.foot {
                    span.soft { ((labels.shown)(from + 1, to, matching.len())) }
                    @if from > 0 { a href=(link(from - PAGE_SIZE)) rel="prev" { (labels.earlier) } }
                    @if to < matching.len() { a href=(link(to)) rel="next" { (labels.later) } }
                }
            }
            @if picks {
                div.bulk {
                    input type="hidden" name="q" value=(filter);
                    b.js-only { span data-count="guest" { "0" } " " (view.messages().nodes.selected) }
                    @if matching.len() > PAGE_SIZE {
                        label.check { input type="checkbox" name="all" value="1"; span { ((labels.all_matching)(matching.len())) } }
                    }
                    span.acts.push {
                        @for action in Action::ALL {
                            button.btn.danger[action == Action::Kill] name="action" value=(action) { (action_label(view, action)) "…" }
                        }
                    }
                    span.why { (labels.bulk_why) }
                }
            }
        }
    }
}
