//! The Summary page of the Data Center: health problems first, then the overall status.

pub(super) mod checklist;
mod guest_counts;
mod health;

use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::cluster::members::{ListMembers, Member, MemberState};

use self::guest_counts::{ClusterGuests, GuestCounts};
use super::cluster::render_state_counts;
use super::menu::Page;
use super::page::render_panel;
use super::state::render_node_link;
use super::view::View;
use crate::cluster::nodes::sort_members;
use crate::cluster::start::{StartPageInput, render_start_page};
use crate::guests::render_backup_summary;
use crate::monitor::events::render_event_row;
use crate::monitor::resources::{ClusterUsage, render_cluster_graphs};
use crate::widgets::markdown::render_untrusted_markdown;
use crate::widgets::pool_tree::pool_url;
use crate::widgets::table::Column;

/// Maximum number of recent events shown.
const EVENTS_MAX: usize = 8;

/// Maximum number of nodes in the table. Those that are not online come first.
const NODES_MAX: usize = 100;

/// Renders the front page: the start page on a standalone node, otherwise the summary.
pub(super) async fn show_front_page(view: View) -> Response {
    let (_, datacenter) = view.agent.names();
    if datacenter.is_none() {
        return render_start_page(&view, StartPageInput::default(), None).await;
    }
    // Report an error only if the user can see no member at all. Being unable to view this node
    // itself does not prevent the summary.
    if view.members().is_empty()
        && let Err(error) = view.call(ListMembers {}).await
    {
        return match fallback_url(&view) {
            Some(url) => Redirect::to(&url).into_response(),
            None => view.render_error_page(&error),
        };
    }
    let (guests, usage, checklist, backups) = tokio::join!(
        ClusterGuests::count(&view),
        ClusterUsage::load(&view),
        checklist::render_checklist(&view),
        render_backup_summary(&view)
    );
    let has_checklist = checklist.is_some();
    let facts = html! { li { (view.cluster_name()) } li { ((view.messages().summary.nodes)(view.current_members().count())) } };
    let content = html! {
        div.stack {
            (health::render_health_panel(&view, &guests, has_checklist).await)
            (checklist.unwrap_or_default())
            (render_tiles(&view, guests.total(), guests.uncounted_nodes(&view), &usage))
            (render_cluster_graphs(&view).await)
            (render_notes_panel(&view))
            (render_nodes_panel(&view, &guests, &usage))
            (backups)
            (render_events_panel(&view))
        }
    };
    let buttons = html! { @if !has_checklist { (checklist::render_link(&view)) } };
    view.render_section_page(Page::Summary, &facts, &buttons, &content)
}

/// Returns the first page for a user who may see no member.
fn fallback_url(view: &View) -> Option<String> {
    // A user who sees guests only through pools has no use for the page of a node.
    let mut nodes = view.permitted_nodes().iter();
    if !nodes.any(|node| view.is_allowed(Privilege::GuestAudit.on(Resource::Node(&node.id)))) {
        match &view.agent.pools_of_tree(view.caller()?, &[])[..] {
            [] => {}
            [pool] => return Some(pool_url(&pool.id)),
            _ => return Some(Page::Pools.path().to_owned()),
        }
    }
    // Only the Data Center's menu leads to the images.
    let manages_images = view.is_allowed(Privilege::SettingsImages.on(Resource::Anywhere));
    if !manages_images && let Some(node) = view.permitted_nodes().first() {
        return Some(format!("/nodes/{}", node.id));
    }
    // Everyone may open Permissions, to see their own, so it comes last.
    let pages = Page::in_menu().filter(|page| view.can_open(*page));
    let page = pages.min_by_key(|page| *page == Page::Permissions)?;
    // The account page shows a realm's new user who they are, and what they may do.
    let is_new_user = view.own_realm_type().is_some() && page == Page::Permissions;
    let url = if is_new_user { "/account" } else { page.path() };
    Some(url.to_owned())
}

/// Renders the description of the Data Center, for a user who may read the `options` setting.
fn render_notes_panel(view: &View) -> Markup {
    let text = view.options.get("description").and_then(|text| text.as_str()).unwrap_or_default();
    if text.trim().is_empty() || !view.can_read_setting("options") {
        return Markup::default();
    }
    render_panel(view.messages().summary.notes, &render_untrusted_markdown(text))
}

fn render_tiles(
    view: &View,
    guests: GuestCounts,
    uncounted_nodes: usize,
    usage: &ClusterUsage,
) -> Markup {
    let labels = &view.messages().summary;
    let words = &view.messages().guests;
    let online = view.current_members().filter(|member| member.state == MemberState::Alive).count();
    html! {
        section.panel.tiles aria-label=(labels.current_status) {
            div.tile {
                div {
                    h2 { (view.messages().shell.nodes) }
                    p.value { (online) " " small { ((labels.of_online)(view.current_members().count())) } }
                    (render_state_counts(view))
                }
            }
            @if view.can_open(Page::Guests) {
                div.tile #guest-counts {
                    div {
                        h2 { (words.guests) }
                        p.value { ((words.count)(guests.all)) @if guests.unknown > 0 { ((words.of_which_unknown)(guests.unknown)) } }
                        ul.count { (render_guest_count("running", guests.running, words.running)) (render_guest_count("crashed", guests.crashed, words.crashed)) }
                        @if uncounted_nodes > 0 { p.small { span.s.wrap.stale { ((words.uncounted)(uncounted_nodes)) } } }
                    }
                }
            }
            (usage.render_tiles(view))
        }
    }
}

/// Renders the number of guests in a state, as a link to their list.
fn render_guest_count(state: &str, count: usize, word: &str) -> Markup {
    html! {
        @if count > 0 { li { a href={ "/guests?q=state:" (state) } { span.s.(state) { (count) " " (word.to_lowercase()) } } } }
    }
}

fn render_nodes_panel(view: &View, guests: &ClusterGuests, usage: &ClusterUsage) -> Markup {
    let labels = &view.messages().nodes;
    let mut members = Vec::from_iter(view.current_members());
    sort_members(view, &mut members);
    view.sort_rows(&mut members, |member, column| usage.sort_key(member, column));
    if view.query_value("sort").is_none() && members.len() > NODES_MAX {
        members.sort_by_key(|member| member.state == MemberState::Alive);
    }
    let columns = [
        Column::new("node", labels.node),
        Column::new("state", labels.state),
        Column::new("guests", view.messages().guests.guests),
        Column::new("cpu", view.messages().resources.cpu),
        Column::new("memory", view.messages().resources.memory),
        Column::new("disk", view.messages().resources.root_disk),
        Column::new("uptime", labels.uptime).class("num"),
    ];
    html! {
        section.panel {
            header.ruled { h2 { (view.messages().shell.nodes) } a href=(Page::Cluster.path()) { (Page::Cluster.label(view.language)) } }
            table.list.cards {
                thead { tr { (view.render_headings(&columns)) } }
                tbody { @for member in members.iter().take(NODES_MAX) { (render_node_row(view, member, guests.of(member), usage)) } }
            }
            @if members.len() > NODES_MAX { div.foot { a href=(Page::Cluster.path()) { ((view.messages().guests.more)(members.len() - NODES_MAX)) } } }
        }
    }
}

fn render_node_row(
    view: &View,
    member: &Member,
    guests: GuestCounts,
    usage: &ClusterUsage,
) -> Markup {
    let labels = &view.messages().guests;
    html! {
        tr data-key=(member.id) {
            td.lead-c { (render_node_link(&member.id, &member.name)) }
            td { (view.render_member_state(&member.state)) @if member.maintenance.is_some() { " " span.tag { (labels.maintenance) } } }
            td.nowrap data-th=(labels.guests) {
                @if guests.unknown > 0 { span.s.stale { (guests.unknown) " " (labels.unknown.to_lowercase()) } }
                @else if guests.all > 0 { ((labels.running_of)(guests.running, guests.all)) }
                @else { "–" }
            }
            (usage.render_cells(view, member))
        }
    }
}

fn render_events_panel(view: &View) -> Markup {
    let labels = &view.messages().summary;
    let Some(latest) = view.latest_events(EVENTS_MAX, |_| true) else { return Markup::default() };
    html! {
        section.panel {
            header.ruled { h2 { (labels.events_panel) } a href=(Page::Events.path()) { (labels.all_events) } }
            ul.ev { @for event in &latest { (render_event_row(view, event)) } }
        }
    }
}
