//! The page of one guest: state, load, events and power actions.

use std::time::Duration;

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::guests::{Action, Engine, GetGuest, Guest, GuestDetail, Need, Sample};
use peerage_model::access::Verb;
use peerage_model::guests::SAMPLES_MAX;
use serde::Deserialize;

use super::parts::{TOPIC, action_word, kind_word, state, value_of};
use super::{power, tags};
use crate::age::size;
use crate::crest::{crest, hue};
use crate::datacenter::Tab;
use crate::page::{answering, coded, sentence, wrong};
use crate::state::page_of_guest;
use crate::view::View;

/// How long the page waits for an action. After that, live updates and the guest's events show the
/// result.
const PATIENCE: Duration = Duration::from_secs(3);

/// Size of a chart, in SVG user units.
const CHART_WIDTH: f64 = 100.0;
const CHART_HEIGHT: f64 = 20.0;

#[derive(Deserialize)]
pub(super) struct Pressed {
    action: Action,
    operation: String,
}

type Place = Path<(String, Engine, String)>;

pub(super) async fn show(view: View, Path((node, engine, key)): Place) -> Response {
    match view.ask(GetGuest { node, engine, key }).await {
        Ok(detail) => page(&view, &detail, None),
        Err(error) => view.failed(&error),
    }
}

pub(super) async fn act(
    view: View,
    Path((node, engine, key)): Place,
    Form(pressed): Form<Pressed>,
) -> Response {
    let detail = match view.ask(GetGuest { node, engine, key }).await {
        Ok(detail) => detail,
        Err(error) => return view.failed(&error),
    };
    let guests = std::slice::from_ref(&detail.guest);
    match power::carry_out(&view, pressed.action, guests, &pressed.operation, PATIENCE)
        .await
        .remove(&0)
    {
        Some(Err(error)) => page(&view, &detail, Some(&error)),
        _ => Redirect::to(&page_of_guest(&detail.guest)).into_response(),
    }
}

fn page(view: &View, detail: &GuestDetail, error: Option<&ApiError>) -> Response {
    let (words, guest) = (&view.words().guests, &detail.guest);
    let may_not = view.may_not(Verb::POWER.on(guest.resource()));
    let content = html! {
        div.plate.(hue(&guest.node_id)) {
            p.crumb {
                a href="/" { (view.datacenter()) } a href=(Tab::Guests.path()) { (words.guests) }
                a href={ "/nodes/" (guest.node_id) } { (guest.node) }
            }
            header.head {
                (crest(&guest.node_id, true))
                div {
                    h1.break { (guest.name) " " (state(view, guest)) }
                    ul.facts {
                        li { (guest.engine) " " (kind_word(view, guest.kind)) }
                        li { (words.engine_word) " " code lang="en" { (guest.engine_state) } }
                        @if let Some(since) = &guest.since { li { (words.since) " " (view.time(since)) } }
                    }
                }
                @if may_not.is_none() { (buttons(view, guest)) }
            }
        }
        div.stack {
            @if let Some(error) = error { (wrong(error)) }
            @if let Some(age_s) = guest.age_s {
                div.notice.warned #troubles {
                    i.g.slow aria-hidden="true" {}
                    div {
                        p { b { (words.as_it_was) (view.age(age_s)) (view.words().shell.ago) } }
                        @if let Some(trouble) = &detail.trouble { p lang="en" { (coded(&sentence(trouble))) } }
                    }
                }
            }
            div.grid.even {
                (load(view, detail))
                (facts(view, detail))
                (events(view, detail))
                @if may_not.is_none() { (effects(view, detail)) }
                (tags::form(view, &page_of_guest(guest), guest.resource(), &guest.tags))
            }
            @if let Some(why) = may_not { (why) }
        }
    };
    answering(error, view.framed(&guest.name, TOPIC, Some(&guest.node_id), &content))
}

/// Renders buttons for the actions that are possible now. A forced stop leads to a preview.
fn buttons(view: &View, guest: &Guest) -> Markup {
    let fits = |action: &Action| action.need(guest.engine, guest.state) == Need::Engine;
    html! {
        div.acts {
            form.acts #power method="post" action=(page_of_guest(guest)) {
                input type="hidden" name="operation" value=(power::new_id());
                @for action in Action::ALL.into_iter().filter(|action| *action != Action::Kill && fits(action)) {
                    button.btn #(action) name="action" value=(action) { (action_word(view, action)) }
                }
            }
            @if fits(&Action::Kill) {
                form #killing method="post" action=(power::PATH) {
                    input type="hidden" name="guest" value=(value_of(guest));
                    button.btn.danger name="action" value=(Action::Kill) { (action_word(view, Action::Kill)) "…" }
                }
            }
        }
    }
}

fn load(view: &View, GuestDetail { guest, samples, .. }: &GuestDetail) -> Markup {
    let words = &view.words().guests;
    html! {
        @if guest.cpu_percent.is_some() || guest.memory_bytes.is_some() {
            section.panel #load {
                header { h2 { (words.now) } span.age { (words.last_minutes) } }
                div.vitals {
                    @if let Some(cpu) = guest.cpu_percent {
                        div.vital {
                            span { (words.cpu) } span {}
                            span.big-n { (format!("{cpu:.1} ")) small { (words.of_processor) } }
                            (chart(samples, 10.0, |sample| sample.cpu_percent))
                        }
                    }
                    @if let Some(bytes) = guest.memory_bytes {
                        div.vital {
                            span { (words.memory) } span {} span.big-n { (size(bytes)) }
                            (chart(samples, 1.0, |sample| sample.memory_bytes.map(|bytes| bytes as f64)))
                        }
                    }
                }
            }
        }
    }
}

/// Renders a sparkline, scaled from zero to the largest value but at least to `top_min`. The latest
/// sample is on the right.
fn chart(samples: &[Sample], top_min: f64, value: fn(&Sample) -> Option<f64>) -> Markup {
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

fn facts(view: &View, GuestDetail { guest, path, .. }: &GuestDetail) -> Markup {
    let words = &view.words().guests;
    let codes = |name: &str, texts: &[String]| {
        html! { @if !texts.is_empty() { dt { (name) } dd { @for text in texts { code.break { (text) } " " } } } }
    };
    html! {
        section.panel.w7 {
            header { h2 { (words.facts) } }
            div.body {
                dl.kv {
                    (codes(words.address, &guest.addresses))
                    (codes(words.mac, &guest.macs))
                    (codes(words.image, guest.image.as_slice()))
                    @if let Some(manager) = &guest.managed_by { dt { (words.managed_by) } dd lang="en" { (manager) } }
                    @if let Some(member) = &guest.member { dt { (words.is_member) } dd { a href={ "/nodes/" (member) } { (member) } } }
                    (codes(words.id, std::slice::from_ref(&guest.id)))
                    (codes(words.rights_on, std::slice::from_ref(path)))
                }
            }
        }
    }
}

fn events(view: &View, detail: &GuestDetail) -> Markup {
    let (words, now_ms) = (&view.words().guests, view.agent.now_ms());
    html! {
        section.panel.w5 #latest {
            header { h2 { (words.latest) } }
            @if detail.events.is_empty() {
                div.body { p.soft { (words.no_events) } }
            } @else {
                ul.checks {
                    @for moment in &detail.events {
                        li {
                            i.g.info aria-hidden="true" {}
                            div lang="en" { (coded(&sentence(&moment.message))) }
                            time { (view.age(now_ms.saturating_sub(moment.at_ms) as f64 / 1e3)) (view.words().shell.ago) }
                        }
                    }
                }
            }
        }
    }
}

fn effects(view: &View, detail: &GuestDetail) -> Markup {
    html! {
        section.panel {
            header { h2 { (view.words().guests.buttons) } }
            div.body {
                dl.kv {
                    @for action in Action::ALL {
                        dt { b { (action_word(view, action)) } }
                        dd lang="en" { (sentence(detail.effects.get(action.word()).map_or("", String::as_str))) }
                    }
                }
            }
        }
    }
}
