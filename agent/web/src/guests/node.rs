//! The parts of a node's page about its guests, engines, tags and maintenance.

use maud::{Markup, html};
use peerage_api::guests::{GetTree, Health, Phase};
use peerage_api::members::Member;
use peerage_model::access::{Area, Resource, Verb};

use super::components::{render_guest_table, render_problems_notice, sorted_guests};
use super::tags;
use crate::view::View;

/// Maximum number of guests on a node's page.
const SHOWN_MAX: usize = 20;

/// Renders the guests and tags panels of a member.
pub(crate) async fn render_guest_and_tag_panels(view: &View, member: &Member) -> Markup {
    if member.state.is_gone() {
        return Markup::default();
    }
    let labels = &view.messages().guests;
    let list_url = format!("/nodes/{}/guests", member.id);
    let tree =
        view.visible_items(GetTree { target: format!("node:{}", member.id), bare: false }).await;
    html! {
        @if let Some(branch) = tree.first().filter(|branch| !branch.known || !branch.engines.is_empty()) {
            section.panel #guests {
                header {
                    h2 { (labels.guests) }
                    span.age {
                        @for engine in &branch.engines {
                            span.s.(if engine.health == Health::Ok && branch.age_s.is_none() { "pass" } else { "stale" }) title=[engine.message.as_ref().map(|it| view.translate(it))] {
                                (engine.engine) @if engine.health != Health::Ok { ": " (view.translate(engine.health.as_str())) }
                            }
                            " "
                        }
                    }
                    a href=(list_url) { ((labels.count)(branch.guests.len())) }
                }
                @let problems = render_problems_notice(view, &tree);
                @if !problems.0.is_empty() { div.body { (problems) } }
                @if !branch.guests.is_empty() { (render_guest_table(view, sorted_guests(view, branch.guests.iter()).into_iter().take(SHOWN_MAX), false)) }
                @if branch.guests.len() > SHOWN_MAX {
                    div.foot { a href=(list_url) { ((labels.more)(branch.guests.len() - SHOWN_MAX)) } }
                }
            }
        }
        (tags::render_tags_form(view, &format!("/nodes/{}", member.id), Resource::Node(&member.id), &member.tags))
    }
}

/// Renders the buttons that start and end maintenance.
pub(crate) fn render_maintenance_buttons(view: &View, member: &Member) -> Markup {
    let labels = &view.messages().guests;
    let phase = member.maintenance.as_ref().map(|it| it.phase);
    html! {
        @if !member.state.is_gone() && view.denial_reason(Verb::modify(Area::Node).on(Resource::Node(&member.id))).is_none() {
            @if matches!(phase, None | Some(Phase::Marked | Phase::Incomplete)) {
                a.btn #drain href={ "/nodes/" (member.id) "/drain" } { (labels.drain) }
            }
            @if phase.is_some() { a.btn.primary #resume href={ "/nodes/" (member.id) "/resume" } { (labels.end) } }
        }
    }
}
