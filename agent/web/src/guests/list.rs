//! The paginated guest list, filtered by the query string.

use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::guests::{Action, GetTree, Guest, Kind, State};
use peerage_api::target::Target;
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{Resource, Verb};
use serde::Deserialize;

use super::parts::{action_word, list_of, table, troubles};
use super::power;
use crate::datacenter::Tab;
use crate::page::{answering, wrong};
use crate::view::View;

/// Number of guests per page.
const PAGE: usize = 100;

/// The query parameters of the list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Wanted {
    /// The filter.
    q: String,
    /// The offset of this page among the matching guests.
    from: usize,
}

pub(super) async fn show(view: View, Query(wanted): Query<Wanted>) -> Response {
    let tree = match view.ask(GetTree::default()).await {
        Ok(tree) => view.branches.get_or_init(|| tree.all()),
        Err(error) => return view.failed(&error),
    };
    let (words, nodes) = (&view.words().guests, &view.words().nodes);
    let target =
        Target::of_guests(&wanted.q).map_err(|why| ApiError::new(ErrorCode::BadRequest, why));
    let all = || tree.iter().flat_map(|branch| &branch.guests);
    let fitting: Vec<&Guest> =
        all().filter(|guest| target.as_ref().is_ok_and(|it| it.picks(*guest))).collect();
    let (count, vms) = (all().count(), all().filter(|guest| guest.kind == Kind::Vm).count());
    let facts = html! {
        li { ((words.count)(count)) }
        li { ((words.count_running)(all().filter(|guest| guest.state == State::Running).count())) }
        li { ((words.kinds)(vms, count - vms)) }
    };
    let content = html! {
        div.stack {
            @if let Err(error) = &target { (wrong(error)) }
            (troubles(&view, tree))
            section.panel aria-label=(words.guests) {
                form.tools role="search" action=(Tab::Guests.path()) {
                    div.query {
                        input type="search" name="q" value=(wanted.q) placeholder=(words.filter)
                            aria-label=(words.filter_label) spellcheck="false";
                    }
                    button.btn { (nodes.apply) }
                    span role="status" { ((nodes.matching)(fitting.len(), count)) }
                }
                @if count == 0 {
                    div.nil { h2 { (words.none) } p.soft { (words.none_how) } }
                } @else if fitting.is_empty() {
                    div.nil { h2 { (words.none_fits) } a.btn href=(Tab::Guests.path()) { (nodes.take_off) } }
                } @else {
                    (page(&view, &wanted, &fitting))
                }
            }
        }
    };
    answering(target.as_ref().err(), view.tab(Tab::Guests, &facts, &content).await)
}

fn page(view: &View, wanted: &Wanted, fitting: &[&Guest]) -> Markup {
    let words = &view.words().guests;
    let from = wanted.from.min(fitting.len() - 1) / PAGE * PAGE;
    let to = (from + PAGE).min(fitting.len());
    let picks = view.why_not(Verb::POWER.on(Resource::Anywhere)).is_none();
    let link = |from: usize| format!("{}&from={from}", list_of(&wanted.q));
    html! {
        form method="post" action=(power::PATH) {
            (table(view, fitting[from..to].iter().copied(), picks))
            @if fitting.len() > PAGE {
                div.foot {
                    span.soft { ((words.shown)(from + 1, to, fitting.len())) }
                    @if from > 0 { a href=(link(from - PAGE)) rel="prev" { (words.earlier) } }
                    @if to < fitting.len() { a href=(link(to)) rel="next" { (words.later) } }
                }
            }
            @if picks {
                div.bulk {
                    input type="hidden" name="q" value=(wanted.q);
                    b.js-only { span data-count="guest" { "0" } " " (view.words().nodes.selected) }
                    @if fitting.len() > PAGE {
                        label.check { input type="checkbox" name="all" value="1"; span { ((words.all_matching)(fitting.len())) } }
                    }
                    span.acts.push {
                        @for action in Action::ALL {
                            button.btn.danger[action == Action::Kill] name="action" value=(action) { (action_word(view, action)) "…" }
                        }
                    }
                    span.why { (words.bulk_why) }
                }
            }
        }
    }
}
