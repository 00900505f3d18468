//! The page of one guest: state, load, events and power actions.

use std::time::Duration;

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::ByteSize;
use peerage_api::guests::{Action, Engine, GetGuest, GuestDetail, PowerRequirement, Sample, State};
use peerage_api::migration::{IN_DOUBT_STATUS, MIGRATING_STATUS};
use peerage_api::vms::TEMPLATE_STATUS;
use peerage_model::access::Verb;
use peerage_model::guests::SAMPLES_MAX;
use serde::Deserialize;

use super::components::{action_label, kind_label, render_state_badge};
use super::migrate::can_migrate;
use super::{power, tags, vms};
use crate::layout::Confirmation;
use crate::logs::render_recent_lines;
use crate::page::with_error_status;
use crate::resources::render_guest_graphs;
use crate::state::guest_url;
use crate::state::render_node_link;
use crate::tag_style::render_named_tags;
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
    let labels = &view.messages().guests;
    let guest = &detail.guest;
    let (graphs, log) =
        tokio::join!(render_guest_graphs(view, guest), render_recent_lines(view, guest));
    let may_not = view.render_denied_notice(Verb::POWER.on(guest.resource()));
    let content = html! {
        header.head {
                div {
                    h1.break { (guest.name) " " (render_state_badge(view, guest)) }
                    ul.facts {
                        li { (kind_label(view, guest.kind)) (labels.on_node) (render_node_link(&guest.node_id, &guest.node)) }
                        @if let Some(since) = &guest.since {
                            @match view.seconds_since(since).filter(|_| guest.state == State::Running) {
                                Some(seconds) => li { (view.messages().nodes.uptime) " " (view.render_age(seconds as f64)) },
                                None => li { (labels.since) " " (view.render_relative_time(since)) },
                            }
                        }
                    }
                }
                @if may_not.is_none() { (render_power_buttons(view, detail)) }
                @if can_migrate(guest) && view.current_members().count() != 1 && view.denial_reason(Verb::GUEST_MIGRATE.on(guest.resource())).is_none() {
                a.btn #migrate href={ (guest_url(guest)) "/migrate" } { (view.messages().migration.migrate) }
            }
            (vms::render_vm_menu(view, guest, guest.engine_state == TEMPLATE_STATUS))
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
            section.panel.host aria-label=(labels.facts) { (render_load(view, detail)) (render_details(view, detail)) }
            (graphs)
            (log)
            (render_events_panel(view, detail))
            @if let Some(why) = may_not { (why) }
        }
    };
    with_error_status(error, view.render_guest_layout(guest, &content))
}

/// Renders the power buttons, of which those that are impossible now are disabled. Those that
/// interrupt the guest ask first.
fn render_power_buttons(view: &View, GuestDetail { guest, effects, .. }: &GuestDetail) -> Markup {
    let labels = &view.messages().guests;
    let url = guest_url(guest);
    let is_possible = |action: &Action| {
        action.requirement(guest.engine, guest.kind, guest.state) == PowerRequirement::Engine
            && guest.engine_state != TEMPLATE_STATUS
            && (*action == Action::Kill
                || ![MIGRATING_STATUS, IN_DOUBT_STATUS].contains(&guest.engine_state.as_str()))
    };
    let pause = if is_possible(&Action::Resume) { Action::Resume } else { Action::Pause };
    let actions = [Action::Start, Action::Stop, Action::Restart, pause, Action::Kill];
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
                @if !is_possible(&action) {
                    button.btn type="button" disabled aria-disabled="true" { (label) }
                } @else if let Some(consequence) = consequence {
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

fn render_load(view: &View, GuestDetail { guest, samples, .. }: &GuestDetail) -> Markup {
    let labels = &view.messages().guests;
    html! {
        @if guest.cpu_percent.is_some() || guest.memory_bytes.is_some() {
            dl.kv.meters #load title=(labels.last_minutes) {
                @if let Some(cpu) = guest.cpu_percent {
                    dt { (labels.cpu) }
                    dd { (render_sparkline(samples, 10.0, |sample| sample.cpu_percent)) b { (format!("{cpu:.1}")) } small.soft { (labels.of_processor) } }
                }
                @if let Some(bytes) = guest.memory_bytes {
                    dt { (labels.memory) }
                    dd { (render_sparkline(samples, 1.0, |sample| sample.memory_bytes.map(|bytes| bytes as f64))) b { (ByteSize(bytes).to_binary_units()) } }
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

fn render_details(view: &View, GuestDetail { guest, path, .. }: &GuestDetail) -> Markup {
    let labels = &view.messages().guests;
    let codes = |name: &str, texts: &[String]| {
        html! { @if !texts.is_empty() { dt { (name) } dd { @for text in texts { code.break { (text) } " " } } } }
    };
    html! {
        dl.kv {
            (codes(labels.image, guest.image.as_slice()))
            dt { (labels.engine) } dd { (guest.engine) " " code title=(labels.engine_word) { (guest.engine_state) } }
            (codes(labels.address, &guest.addresses))
            (codes(labels.mac, &guest.macs))
            @if let Some(manager) = &guest.managed_by { dt { (labels.managed_by) } dd { (view.render_phrase(&manager.to_string())) } }
            @if let Some(member) = &guest.member { dt { (labels.is_member) } dd { a href={ "/nodes/" (member) } { (member) } } }
            dt { (labels.tags) }
            dd #guest-tags { (render_named_tags(view, &guest.tags)) " " (tags::render_tags_dialog(view, &guest_url(guest), guest.resource(), &guest.tags)) }
            (codes(labels.id, std::slice::from_ref(&guest.id)))
            (codes(labels.rights_on, std::slice::from_ref(path)))
        }
    }
}

fn render_events_panel(view: &View, detail: &GuestDetail) -> Markup {
    let labels = &view.messages().guests;
    let now_ms = view.agent.now_ms();
    html! {
        section.panel #latest {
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
