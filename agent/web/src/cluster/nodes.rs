//! The member list, filtered by the query string, with bulk actions.

use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::target::Target;
use serde::Deserialize;

use crate::menu::Page;
use crate::page::with_inline_code;
use crate::state::render_node_link;
use crate::view::View;
use crate::widgets::filter::Filter;
use crate::widgets::table::{Column, SortKey};
use crate::widgets::tag_style::render_tags;

/// Filter keys that this page handles itself. All other terms are passed to the API's node
/// selector.
const KEYS: [&str; 1] = ["path"];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeListQuery {
    /// The filter expression from the search box.
    q: String,
    /// Set to include members that left or were removed.
    former: Option<String>,
}

pub(crate) fn render_node_list(view: &View, query: &NodeListQuery) -> Markup {
    let labels = &view.messages().nodes;
    let (path_terms, node_terms): (Vec<&str>, Vec<&str>) =
        query.q.split_whitespace().partition(|term| term.starts_with("path:"));
    let path_terms = path_terms.join(" ");
    let filter = Filter::parse(&path_terms, &KEYS);
    let node_terms = Vec::from_iter(node_terms.into_iter().map(to_prefix_term));
    let target = Target::of_nodes(&node_terms.join(" "));

    let mut matching = Vec::from_iter(view.members());
    matching.retain(|member| query.former.is_some() || !member.state.is_gone());
    let total = matching.len();
    matching.retain(|&member| {
        // `filter` has only `path:` terms, so it needs no free text to search.
        target.as_ref().is_ok_and(|target| target.matches(member))
            && filter.matches(String::new, |_| member.path.clone())
    });
    sort_members(view, &mut matching);
    html! {
        section.panel aria-label=(view.messages().shell.nodes) {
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
                span role="status" { ((labels.matching)(matching.len(), total)) }
            }
            @if matching.is_empty() {
                div.nil {
                    h2 { (labels.none_fits) }
                    @if let Err(why) = &target { p.soft { (view.render_message(&why.to_string())) } }
                    a.btn href=(Page::Cluster.path()) { (labels.take_off) }
                }
            } @else {
                (render_node_table(view, &matching))
            }
        }
    }
}

/// Makes a term for an ID or a version match by prefix, since the web UI shows only the start of
/// an ID.
fn to_prefix_term(term: &str) -> String {
    let is_prefix = term.starts_with("id:") || term.starts_with("version:");
    if is_prefix { format!("{term}*") } else { term.to_owned() }
}

fn render_node_table(view: &View, members: &[&Member]) -> Markup {
    let labels = &view.messages().nodes;
    let modifies = Privilege::MemberModify.on(Resource::Anywhere);
    let denial = view.render_denied_notice(modifies);
    let selectable = denial.is_none();
    let columns = [
        Column::new("node", labels.node),
        Column::new("state", labels.state),
        Column::new("address", labels.addresses),
        Column::new("", labels.path).class("wide"),
        Column::new("latency", labels.round_trip).class("num"),
        Column::new("version", labels.version),
        Column::new("", view.messages().cluster.settings).class("wide"),
        Column::new("seen", labels.heard).class("num"),
    ];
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
                        (view.render_headings(&columns))
                    }
                }
                tbody data-calm {
                    @for member in members {
                        (render_node_row(view, member, selectable))
                        @if let Some(message) = &member.message {
                            tr.note data-key={ (member.id) "-note" } {
                                @if selectable { td {} }
                                td colspan="8" { (view.render_message(message)) }
                            }
                        }
                    }
                }
            }
            @match denial {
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
            td.lead-c { (render_node_link(&member.id, &member.name)) @if member.is_self { " " span.tag { (view.messages().state.itself) } } (render_tags(view, &member.tags)) }
            td { (view.render_member_state(&member.state)) @if member.maintenance.is_some() { " " span.tag { (view.messages().guests.maintenance) } } }
            td data-th=(labels.addresses) { @for address in &member.addresses { code { (address) } " " } }
            td.wide data-th=(labels.path) { @if !member.is_self { (view.describe_network_path(member)) } }
            td.num data-th=(labels.round_trip) { @if let Some(rtt) = member.rtt_ms { (format!("{rtt:.1}\u{a0}ms")) } }
            td data-th=(labels.version) { (member.version.as_deref().unwrap_or_default()) }
            td.wide data-th=(view.messages().cluster.settings) { @if !member.state.is_gone() { (view.render_sync_state(member)) } }
            td.num data-th=(labels.heard) {
                @if let Some(seen_s) = member.seen_s.filter(|_| !member.is_self) { (view.render_age(seen_s)) (view.messages().shell.ago) }
            }
        }
    }
}

/// Sorts members by the column in the URL, or else by name with former members last.
pub(crate) fn sort_members(view: &View, members: &mut [&Member]) {
    members.sort_by_cached_key(|member| (member.state.is_gone(), SortKey::text(&member.name)));
    view.sort_rows(members, |member, column| {
        Some(match column {
            "node" => SortKey::text(&member.name),
            "state" => SortKey::text(view.state_label(&member.state)),
            "address" => SortKey::text(member.addresses.first()?),
            "latency" => SortKey::number(member.rtt_ms),
            "version" => SortKey::text(member.version.as_ref()?),
            "seen" => SortKey::number(member.seen_s),
            "guests" => SortKey::number(
                member.guests.map(|guests| f64::from(guests.vms) + f64::from(guests.containers)),
            ),
            _ => return None,
        })
    });
}
