//! The member list, filtered by the query string, with bulk actions.

use axum::extract::Query;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::members::{Member, MemberState};
use peerage_api::target::Target;
use peerage_model::access::{Area, Resource, Verb};
use serde::Deserialize;

use super::datacenter::Tab;
use super::filter::Filter;
use super::identicon::node_link;
use super::page::{to_sentence, with_inline_code};
use super::view::View;

/// Filter keys that this page handles itself. All other terms are passed to the API's node
/// selector.
const KEYS: [&str; 1] = ["path"];

/// The query parameters of the list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct NodeListQuery {
    /// The filter expression from the search box.
    q: String,
    /// Set to include members that left or were removed.
    former: Option<String>,
}

pub(super) async fn show(view: View, Query(query): Query<NodeListQuery>) -> Response {
    let words = &view.messages().nodes;
    let (own, terms): (Vec<&str>, Vec<&str>) =
        query.q.split_whitespace().partition(|term| term.starts_with("path:"));
    // Match IDs and versions by prefix, since the web UI shows only the start of an ID.
    let begun = |term: &&str| {
        format!(
            "{term}{}",
            if term.starts_with("id:") || term.starts_with("version:") { "*" } else { "" }
        )
    };
    let (own, target) =
        (own.join(" "), Target::of_nodes(&terms.iter().map(begun).collect::<Vec<_>>().join(" ")));
    let filter = Filter::parse(&own, &KEYS);
    let fits = |member: &Member| {
        target.as_ref().is_ok_and(|it| it.matches(member))
            && filter.matches(String::new, |_| member.path.clone())
    };
    let all = view.members().iter().filter(|m| query.former.is_some() || !m.state.is_gone());
    let matching: Vec<&Member> = all.clone().filter(|member| fits(member)).collect();
    let states = [MemberState::Alive, MemberState::Suspect, MemberState::Down];
    let facts = html! {
        @for state in states {
            @let count = view.current_members().filter(|member| member.state == state).count();
            @if count > 0 { li { ((words.states)(view.state_label(&state), count)) } }
        }
    };
    let content = html! {
        section.panel {
            form.tools role="search" {
                div.query {
                    input type="search" name="q" value=(query.q) placeholder=(words.filter)
                        aria-label=(words.filter_label) spellcheck="false";
                }
                label.check {
                    input type="checkbox" name="former" value="1" checked[query.former.is_some()];
                    span.small { (words.with_former) }
                }
                button.btn { (words.apply) }
                span role="status" { ((words.matching)(matching.len(), all.count())) }
            }
            @if matching.is_empty() {
                div.nil {
                    h2 { (words.none_fits) }
                    @if let Err(why) = &target { p.soft lang="en" { (to_sentence(why)) } }
                    a.btn href=(Tab::Nodes.path()) { (words.take_off) }
                }
            } @else {
                (table(&view, &matching))
            }
        }
    };
    view.tab_page(Tab::Nodes, &facts, &content).await
}

fn table(view: &View, members: &[&Member]) -> Markup {
    let words = &view.messages().nodes;
    let modifies = Verb::modify(Area::Member).on(Resource::Anywhere);
    let may_not = view.denied_notice(modifies);
    let picks = may_not.is_none();
    html! {
        form action="/remove" {
            table.cards.rows {
                thead {
                    tr {
                        @if picks {
                            th.pick {
                                input.js-only type="checkbox" data-all="node" aria-label=(words.select_all);
                            }
                        }
                        th { (words.node) } th { (words.state) } th.num { (words.heard) } th { (words.path) }
                        th.num { (words.round_trip) } th.wide { (words.version) } th.num.wide { (words.uptime) }
                        th.num.wide { (words.load) } th { (words.addresses) }
                    }
                }
                tbody data-calm {
                    @for member in members {
                        (row(view, member, picks))
                        @if let Some(message) = &member.message {
                            tr.note data-key={ (member.id) "-note" } {
                                @if picks { td {} }
                                td colspan="9" lang="en" { (with_inline_code(&to_sentence(message))) }
                            }
                        }
                    }
                }
            }
            @match may_not {
                Some(why) => { div.foot { (why) } }
                None => {
                    div.bulk {
                        b.js-only { span data-count="node" { "0" } " " (words.selected) }
                        span.acts.push { button.btn.danger { (words.remove_selected) } }
                        span.why { (with_inline_code(words.remove_why)) }
                    }
                }
            }
        }
    }
}

fn row(view: &View, member: &Member, picks: bool) -> Markup {
    let words = &view.messages().nodes;
    // Hide the load of a node that is not online, because the value is outdated.
    let is_alive = member.state == MemberState::Alive;
    let load = member.load.filter(|_| is_alive);
    html! {
        tr data-key=(member.id) {
            @if picks {
                td.pick {
                    @if !member.is_self && member.state != MemberState::Removed {
                        input type="checkbox" name="node" value=(member.id)
                            aria-label=((words.select)(&member.name));
                    }
                }
            }
            td.lead-c { (node_link(&member.id, &member.name)) @for tag in &member.tags { " " span.tag { (tag) } } }
            td { (view.state(&member.state)) @if member.maintenance.is_some() { " " span.tag { (view.messages().guests.maintenance) } } }
            td.num data-th=(words.heard) {
                @if let Some(seen_s) = member.seen_s.filter(|_| !member.is_self) { (view.age(seen_s)) }
            }
            td data-th=(words.path) { (view.path_of(member)) }
            td.num data-th=(words.round_trip) {
                @if let Some(rtt) = member.rtt_ms { (format!("{rtt:.1}\u{a0}ms")) }
            }
            td.wide data-th=(words.version) { (member.version.as_deref().unwrap_or_default()) }
            td.num.wide data-th=(words.uptime) {
                @if let Some(uptime_s) = member.uptime_s { (view.age(uptime_s as f64)) }
            }
            td.num.wide data-th=(words.load) { @if let Some(load) = load { (format!("{load:.1}")) } }
            td data-th=(words.addresses) {
                @for address in &member.addresses { code { (address) } " " }
            }
        }
    }
}
