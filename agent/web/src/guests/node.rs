//! The parts of a node's page about its guests, engines, tags and maintenance.

use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::cluster::members::Member;
use peerage_api::guests::{Branch, EngineStatus, GetTree, Health, Phase};

use super::components::{
    Rows, Statistics, render_guest_table, render_problems_notice, sorted_guests,
};
use super::tags;
use crate::view::View;

/// Maximum number of guests on a node's page.
const SHOWN_MAX: usize = 20;

/// Renders the guests and tags panels of a member.
pub(crate) async fn render_guest_and_tag_panels(view: &View, member: &Member) -> Markup {
    if member.state.is_gone() {
        return Markup::default();
    }
    let tree =
        view.visible_items(GetTree { target: format!("node:{}", member.id), bare: false }).await;
    let statistics = Statistics::load(view, Some(&member.id)).await;
    let node_url = format!("/nodes/{}", member.id);
    html! {
        (render_guests_panel(view, member, &tree, &statistics))
        (tags::render_tags_form(view, &node_url, Resource::Node(&member.id), &member.tags))
    }
}

/// Renders the engines and the first guests of a member, or nothing if it is known to have no
/// engines. `tree` is the result of a query for that member alone.
fn render_guests_panel(
    view: &View,
    member: &Member,
    tree: &[Branch],
    statistics: &Statistics,
) -> Markup {
    let Some(branch) = tree.first() else { return Markup::default() };
    if branch.known && branch.engines.is_empty() {
        return Markup::default();
    }

    let labels = &view.messages().guests;
    let list_url = format!("/nodes/{}/guests", member.id);
    let problems = render_problems_notice(view, tree);
    let guests = sorted_guests(view, branch.guests.iter(), statistics);
    html! {
        section.panel #guests {
            header {
                h2 { (labels.guests) }
                span.age {
                    @for engine in &branch.engines {
                        (render_engine_badge(view, branch, engine))
                        " "
                    }
                }
                a href=(list_url) { ((labels.count)(branch.guests.len())) }
            }
            @if !problems.0.is_empty() { div.body { (problems) } }
            @if !branch.guests.is_empty() {
                (render_guest_table(view, guests.into_iter().take(SHOWN_MAX), statistics, Rows::Plain))
            }
            @if branch.guests.len() > SHOWN_MAX {
                div.foot { a href=(list_url) { ((labels.more)(branch.guests.len() - SHOWN_MAX)) } }
            }
        }
    }
}

fn render_engine_badge(view: &View, branch: &Branch, engine: &EngineStatus) -> Markup {
    let is_healthy = engine.health == Health::Ok;
    let is_current = branch.age_s.is_none();
    let class = if is_healthy && is_current { "pass" } else { "stale" };
    let tooltip = engine.message.as_ref().map(|message| view.translate(message));
    html! {
        span.s.(class) title=[tooltip] {
            (engine.engine)
            @if !is_healthy { ": " (view.translate(engine.health.as_str())) }
        }
    }
}

/// Renders the buttons that start and end maintenance.
pub(crate) fn render_maintenance_buttons(view: &View, member: &Member) -> Markup {
    let labels = &view.messages().guests;
    let phase = member.maintenance.as_ref().map(|maintenance| maintenance.phase);
    let requirement = Privilege::NodeModify.on(Resource::Node(&member.id));
    html! {
        @if !member.state.is_gone() && view.is_allowed(requirement) {
            @if matches!(phase, None | Some(Phase::Marked | Phase::Incomplete)) {
                a.btn #drain href={ "/nodes/" (member.id) "/drain" } { (labels.drain) }
            }
            @if phase.is_some() {
                a.btn.primary #resume href={ "/nodes/" (member.id) "/resume" } { (labels.end) }
            }
        }
    }
}
