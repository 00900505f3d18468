//! The paginated guest list, filtered by the query string.

use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::guests::{Action, GetTree, Guest, Kind, State};
use peerage_api::target::Target;
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{Resource, Verb};
use serde::Deserialize;

use super::components::{action_label, guest_list_url, render_guest_table, render_problems_notice};
use super::power;
use crate::datacenter::Tab;
use crate::page::{render_error_notice, with_error_status};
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
    let tree = match view.call(GetTree::default()).await {
        Ok(tree) => view.branches.get_or_init(|| tree.all()),
        Err(error) => return view.render_error_page(&error),
    };
    let (labels, nodes) = (&view.messages().guests, &view.messages().nodes);
    let target =
        Target::of_guests(&query.q).map_err(|why| ApiError::new(ErrorCode::BadRequest, why));
    let all = || tree.iter().flat_map(|branch| &branch.guests);
    let matching: Vec<&Guest> =
        all().filter(|guest| target.as_ref().is_ok_and(|it| it.matches(*guest))).collect();
    let (count, vms) = (all().count(), all().filter(|guest| guest.kind == Kind::Vm).count());
    let facts = html! {
        li { ((labels.count)(count)) }
        li { ((labels.count_running)(all().filter(|guest| guest.state == State::Running).count())) }
        li { ((labels.kinds)(vms, count - vms)) }
    };
    let content = html! {
        div.stack {
            @if let Err(error) = &target { (render_error_notice(error)) }
            (render_problems_notice(&view, tree))
            section.panel aria-label=(labels.guests) {
                form.tools role="search" action=(Tab::Guests.path()) {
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
                    div.nil { h2 { (labels.none_fits) } a.btn href=(Tab::Guests.path()) { (nodes.take_off) } }
                } @else {
                    (render_paginated_guests(&view, &query, &matching))
                }
            }
        }
    };
    with_error_status(
        target.as_ref().err(),
        view.render_tab_page(Tab::Guests, &facts, &content).await,
    )
}

fn render_paginated_guests(view: &View, query: &GuestListQuery, matching: &[&Guest]) -> Markup {
    let labels = &view.messages().guests;
    let from = query.from.min(matching.len() - 1) / PAGE_SIZE * PAGE_SIZE;
    let to = (from + PAGE_SIZE).min(matching.len());
    let picks = view.denial_reason(Verb::POWER.on(Resource::Anywhere)).is_none();
    let link = |from: usize| format!("{}&from={from}", guest_list_url(&query.q));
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
                    input type="hidden" name="q" value=(query.q);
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
