//! The page of one guest: state, load, events and power actions.

use std::time::Duration;

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::ByteSize;
use peerage_api::guests::{Action, Engine, GetGuest, GuestDetail, PowerRequirement, Sample};
use peerage_model::access::Verb;
use peerage_model::guests::SAMPLES_MAX;
use serde::Deserialize;

use super::components::{action_label, kind_label, render_state_badge};
use super::{power, tags};
use crate::layout::Confirmation;
use crate::page::with_error_status;
use crate::resources::render_guest_graphs;
use crate::state::guest_url;
use crate::state::render_node_link;
use crate::view::View;

/// How long the page waits for an action. After that, live updates and the guest's events show the
/// result.
const ACTION_WAIT: Duration = Duration::from_secs(3);

/// Size of a chart, in SVG user units.
const CHART_WIDTH: f64 = 100.0;
const CHART_HEIGHT: f64 = 20.0;

#[derive(Deserialize)]
pub(super) struct GuestActionForm {
    action: Action,
    operation: String,
}

type GuestPath = Path<(String, Engine, String)>;

pub(super) async fn show_guest(view: View, Path((node, engine, key)): GuestPath) -> Response {
    match view.call(GetGuest { node, engine, key }).await {
        Ok(detail) => render_guest_page(&view, &detail, None).await,
        Err(error) => view.render_error_page(&error),
    }
}

pub(super) async fn run_guest_action(
    view: View,
    Path((node, engine, key)): GuestPath,
    Form(submitted): Form<GuestActionForm>,
) -> Response {
    let detail = match view.call(GetGuest { node, engine, key }).await {
        Ok(detail) => detail,
        Err(error) => return view.render_error_page(&error),
    };
    let guests = std::slice::from_ref(&detail.guest);
    match power::run_power_action(
        &view,
        submitted.action,
        guests,
        &submitted.operation,
        ACTION_WAIT,
    )
    .await
    .remove(&0)
    {
        Some(Err(error)) => render_guest_page(&view, &detail, Some(&error)).await,
        _ => Redirect::to(&guest_url(&detail.guest)).into_response(),
    }
}

async fn render_guest_page(
    view: &View,
    detail: &GuestDetail,
    error: Option<&ApiError>,
) -> Response {
    let (labels, guest) = (&view.messages().guests, &detail.guest);
    let graphs = render_guest_graphs(view, guest).await;
    let may_not = view.render_denied_notice(Verb::POWER.on(guest.resource()));
    let content = html! {
        header.head {
                div {
                    h1.break { (guest.name) " " (render_state_badge(view, guest)) }
                    ul.facts {
                        li { (render_node_link(&guest.node_id, &guest.node)) }
                        li { (guest.engine) " " (kind_label(view, guest.kind)) }
                        li { (labels.engine_word) " " code { (guest.engine_state) } }
                        @if let Some(since) = &guest.since { li { (labels.since) " " (view.render_relative_time(since)) } }
                    }
                }
                @if may_not.is_none() { (render_power_buttons(view, detail)) }
        }
        div.stack {
            @if let Some(error) = error { (view.render_error(error)) }
            @if let Some(age_s) = guest.age_s {
                div.notice.warned #troubles {
                    i.g.slow aria-hidden="true" {}
                    div {
                        p { b { (labels.as_it_was) (view.render_age(age_s)) (view.messages().shell.ago) } }
                        @if let Some(problem) = &detail.trouble { p { (view.render_message(problem)) } }
                    }
                }
            }
            div.grid.even {
                (render_load_panel(view, detail))
                (render_details_panel(view, detail))
            }
            (graphs)
            div.grid.even {
                (render_events_panel(view, detail))
                (tags::render_tags_form(view, &guest_url(guest), guest.resource(), &guest.tags))
            }
            @if let Some(why) = may_not { (why) }
        }
    };
    with_error_status(error, view.render_guest_layout(guest, &content))
}

/// Renders a button for each action that is possible now. Those that interrupt the guest ask first.
fn render_power_buttons(view: &View, GuestDetail { guest, effects, .. }: &GuestDetail) -> Markup {
    let (labels, url) = (&view.messages().guests, guest_url(guest));
    let is_possible = |action: &Action| {
        action.requirement(guest.engine, guest.kind, guest.state) == PowerRequirement::Engine
    };
    let mut actions = Vec::from_iter(Action::ALL.into_iter().filter(is_possible));
    actions.sort_by_key(|action| *action == Action::Kill);
    html! {
        div.acts #power {
            @for action in actions {
                @let label = action_label(view, action);
                @let inputs = html! {
                    input type="hidden" name="operation" value=(power::new_operation_id());
                    input type="hidden" name="action" value=(action);
                };
                @let consequence = match action {
                    Action::Stop => Some(labels.stop_means),
                    Action::Restart => Some(labels.restart_means),
                    Action::Kill => Some(labels.kill_means),
                    _ => None,
                };
                @if let Some(consequence) = consequence {
                    @let id = format!("confirm-{action}");
                    @let body = html! {
                        p { (consequence(&guest.name, &guest.node)) }
                        @if let Some(effect) = effects.get(action.as_str()) { p.soft { (view.render_message(effect)) } }
                        (inputs)
                    };
                    button.btn.danger[action == Action::Kill] #(action) popovertarget=(id) { (label) }
                    (Confirmation { id: &id, title: &(labels.confirm)(label, &guest.name), action: &url, body, button: label, is_destructive: action == Action::Kill }.render(view))
                } @else {
                    form method="post" action=(url) data-key=(action) { (inputs) button.btn #(action) { (label) } }
                }
            }
        }
    }
}

fn render_load_panel(view: &View, GuestDetail { guest, samples, .. }: &GuestDetail) -> Markup {
    let labels = &view.messages().guests;
    html! {
        @if guest.cpu_percent.is_some() || guest.memory_bytes.is_some() {
            section.panel #load {
                header { h2 { (labels.now) } span.age { (labels.last_minutes) } }
                div.vitals {
                    @if let Some(cpu) = guest.cpu_percent {
                        div.vital {
                            span { (labels.cpu) } span {}
                            span.big-n { (format!("{cpu:.1} ")) small { (labels.of_processor) } }
                            (render_sparkline(samples, 10.0, |sample| sample.cpu_percent))
                        }
                    }
                    @if let Some(bytes) = guest.memory_bytes {
                        div.vital {
                            span { (labels.memory) } span {} span.big-n { (ByteSize(bytes).to_binary_units()) }
                            (render_sparkline(samples, 1.0, |sample| sample.memory_bytes.map(|bytes| bytes as f64)))
                        }
                    }
                }
            }
        }
    }
}

/// Renders a sparkline, scaled from zero to the largest value but at least to `top_min`. The latest
/// sample is on the right.
fn render_sparkline(samples: &[Sample], top_min: f64, value: fn(&Sample) -> Option<f64>) -> Markup {
    let top = samples.iter().filter_map(value).fold(top_min, f64::max);
    let point = |(back, sample): (usize, &Sample)| {
        let x = CHART_WIDTH * (1.0 - back as f64 / (SAMPLES_MAX - 1) as f64);
        Some(format!("{x:.1},{:.1}", 1.0 + (CHART_HEIGHT - 2.0) * (1.0 - value(sample)? / top)))
    };
    let points: Vec<String> = samples.iter().rev().enumerate().filter_map(point).collect();
    html! {
        svg.spark viewBox={ "0 0 " (CHART_WIDTH) " " (CHART_HEIGHT) } preserveAspectRatio="none" aria-hidden="true" {
            polyline points=(points.join(" ")) {}
        }
    }
}

fn render_details_panel(view: &View, GuestDetail { guest, path, .. }: &GuestDetail) -> Markup {
    let labels = &view.messages().guests;
    let codes = |name: &str, texts: &[String]| {
        html! { @if !texts.is_empty() { dt { (name) } dd { @for text in texts { code.break { (text) } " " } } } }
    };
    html! {
        section.panel.w7 {
            header { h2 { (labels.facts) } }
            div.body {
                dl.kv {
                    (codes(labels.address, &guest.addresses))
                    (codes(labels.mac, &guest.macs))
                    (codes(labels.image, guest.image.as_slice()))
                    @if let Some(manager) = &guest.managed_by { dt { (labels.managed_by) } dd { (view.render_phrase(&manager.to_string())) } }
                    @if let Some(member) = &guest.member { dt { (labels.is_member) } dd { a href={ "/nodes/" (member) } { (member) } } }
                    (codes(labels.id, std::slice::from_ref(&guest.id)))
                    (codes(labels.rights_on, std::slice::from_ref(path)))
                }
            }
        }
    }
}

fn render_events_panel(view: &View, detail: &GuestDetail) -> Markup {
    let (labels, now_ms) = (&view.messages().guests, view.agent.now_ms());
    html! {
        section.panel.w5 #latest {
            header { h2 { (labels.latest) } }
            @if detail.events.is_empty() {
                div.body { p.soft { (labels.no_events) } }
            } @else {
                ul.checks {
                    @for moment in &detail.events {
                        li {
                            i.g.info aria-hidden="true" {}
                            div { (view.render_message(&moment.message)) }
                            time { (view.render_age(now_ms.saturating_sub(moment.at_ms) as f64 / 1e3)) (view.messages().shell.ago) }
                        }
                    }
                }
            }
        }
    }
}
