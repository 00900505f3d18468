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
use super::identicon::render_node_link;
use super::page::{to_sentence, with_inline_code};
use super::tag_style::render_tags;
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

pub(super) async fn show_node_list(view: View, Query(query): Query<NodeListQuery>) -> Response {
    let labels = &view.messages().nodes;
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
            @if count > 0 { li { ((labels.states)(view.state_label(&state), count)) } }
        }
    };
    let content = html! {
        section.panel {
            form.tools role="search" {
                div.query {
                    input type="search" name="q" value=(query.q) placeholder=(labels.filter)
                        aria-label=(labels.filter_label) spellcheck="false";
                }
                label.check {
                    input type="checkbox" name="former" value="1" checked[query.former.is_some()];
                    span.small { (labels.with_former) }
                }
                button.btn { (labels.apply) }
                span role="status" { ((labels.matching)(matching.len(), all.count())) }
            }
            @if matching.is_empty() {
                div.nil {
                    h2 { (labels.none_fits) }
                    @if let Err(why) = &target { p.soft lang="en" { (to_sentence(why)) } }
                    a.btn href=(Tab::Nodes.path()) { (labels.take_off) }
                }
            } @else {
                (render_node_table(&view, &matching))
            }
        }
    };
    view.render_tab_page(Tab::Nodes, &facts, &content).await
}

fn render_node_table(view: &View, members: &[&Member]) -> Markup {
    let labels = &view.messages().nodes;
    let modifies = Verb::modify(Area::Member).on(Resource::Anywhere);
    let may_not = view.render_denied_notice(modifies);
    let selectable = may_not.is_none();
    html! {
        form action="/remove" {
            table.cards.rows {
                thead {
                    tr {
                        @if selectable {
                            th.pick {
                                input.js-only type="checkbox" data-all="node" aria-label=(labels.select_all);
                            }
                        }
                        th { (labels.node) } th { (labels.state) } th.num { (labels.heard) } th { (labels.path) }
                        th.num { (labels.round_trip) } th.wide { (labels.version) } th.num.wide { (labels.uptime) }
                        th.num.wide { (labels.load) } th { (labels.addresses) }
                    }
                }
                tbody data-calm {
                    @for member in members {
                        (render_node_row(view, member, selectable))
                        @if let Some(message) = &member.message {
                            tr.note data-key={ (member.id) "-note" } {
                                @if selectable { td {} }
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
                        b.js-only { span data-count="node" { "0" } " " (labels.selected) }
                        span.acts.push { button.btn.danger { (labels.remove_selected) } }
                        span.why { (with_inline_code(labels.remove_why)) }
                    }
                }
            }
        }
    }
}

fn render_node_row(view: &View, member: &Member, selectable: bool) -> Markup {
    let labels = &view.messages().nodes;
    // Hide the load of a node that is not online, because the value is outdated.
    let is_alive = member.state == MemberState::Alive;
    let load = member.load.filter(|_| is_alive);
    html! {
        tr data-key=(member.id) {
            @if selectable {
                td.pick {
                    @if !member.is_self && member.state != MemberState::Removed {
                        input type="checkbox" name="node" value=(member.id)
                            aria-label=((labels.select)(&member.name));
                    }
                }
            }
            td.lead-c { (render_node_link(&member.id, &member.name)) (render_tags(view, &member.tags)) }
            td { (view.render_member_state(&member.state)) @if member.maintenance.is_some() { " " span.tag { (view.messages().guests.maintenance) } } }
            td.num data-th=(labels.heard) {
                @if let Some(seen_s) = member.seen_s.filter(|_| !member.is_self) { (view.render_age(seen_s)) }
            }
            td data-th=(labels.path) { (view.describe_network_path(member)) }
            td.num data-th=(labels.round_trip) {
                @if let Some(rtt) = member.rtt_ms { (format!("{rtt:.1}\u{a0}ms")) }
            }
            td.wide data-th=(labels.version) { (member.version.as_deref().unwrap_or_default()) }
            td.num.wide data-th=(labels.uptime) {
                @if let Some(uptime_s) = member.uptime_s { (view.render_age(uptime_s as f64)) }
            }
            td.num.wide data-th=(labels.load) { @if let Some(load) = load { (format!("{load:.1}")) } }
            td data-th=(labels.addresses) {
                @for address in &member.addresses { code { (address) } " " }
            }
        }
    }
}
