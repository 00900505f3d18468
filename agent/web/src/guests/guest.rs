//! The Summary of a guest: its usage, details, graphs and events.

use axum::extract::{Form, Path};
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::guests::{Engine, GetGuest, GuestDetail};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ByteSize};

use super::health::render_guest_problems;
use super::load::render_load;
use super::power_menu::{PowerForm, run_item};
use super::ssh::render_ssh_command;
use super::tags;
use super::vms::VmSummary;
use crate::access::sign_in::SignInRedirect;
use crate::monitor::logs::render_recent_lines;
use crate::monitor::resources::render_guest_graphs;
use crate::page::with_error_status;
use crate::state::{guest_url, is_template};
use crate::view::View;
use crate::widgets::tag_style::render_named_tags;

pub(super) async fn show_guest(view: View, Path(lookup): Path<GetGuest>) -> Response {
    match view.load_guest(lookup).await {
        Ok(detail) => render_guest_page(&view, &detail, None).await,
        Err(error) => view.render_error_page(&error),
    }
}

pub(super) async fn run_guest_action(
    view: View,
    Path(lookup): Path<GetGuest>,
    Form(form): Form<PowerForm>,
) -> Response {
    let detail = match view.load_guest(lookup).await {
        Ok(detail) => detail,
        Err(error) => return view.render_error_page(&error),
    };
    let task = match run_item(&view, &detail.guest, &form).await {
        Ok(task) => task,
        Err(error) => return render_guest_page(&view, &detail, Some(&error)).await,
    };
    let back = form.back.unwrap_or_else(|| guest_url(&detail.guest));
    let back = with_task(&back, task.as_deref());
    Redirect::to(SignInRedirect::from_target(Some(back)).safe_target_path()).into_response()
}

/// Returns `url` with this task as its parameter `task`, in place of an earlier one.
fn with_task(url: &str, task: Option<&str>) -> String {
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let other_pairs =
        query.split('&').filter(|pair| !pair.is_empty() && !pair.starts_with("task="));
    let mut pairs = Vec::from_iter(other_pairs.map(str::to_owned));
    pairs.extend(task.map(|id| format!("task={}", url_encoded(id, false))));
    if pairs.is_empty() { path.to_owned() } else { format!("{path}?{}", pairs.join("&")) }
}

async fn render_guest_page(
    view: &View,
    detail: &GuestDetail,
    error: Option<&ApiError>,
) -> Response {
    let labels = &view.messages().guests;
    let guest = &detail.guest;
    let (vm, log, problems, ssh) = tokio::join!(
        VmSummary::load(view, guest),
        render_recent_lines(view, guest),
        render_guest_problems(view, guest),
        render_ssh_command(view, guest)
    );
    let graphs = render_guest_graphs(view, guest, vm.statistics.as_ref()).await;
    let usage = vm.render_usage(view, guest).unwrap_or_else(|| render_load(view, detail));
    let denied = view.render_denied_notice(Privilege::GuestPower.on(guest.resource()));

    let content = html! {
        div.stack {
            @if let Some(error) = error { (view.render_error(error)) }
            (render_stale_notice(view, detail))
            (problems)
            (vm.render_pending_notice(view, guest))
            section.panel aria-label=(labels.facts) {
                div.host { (usage) (render_details(view, detail, &vm, &ssh)) }
                (render_ids_and_paths(view, detail))
            }
            (vm.render_notes(view, guest))
            @if !is_template(guest) { (graphs) }
            (log)
            (render_events_panel(view, detail))
            @if let Some(why) = denied { (why) }
        }
    };
    with_error_status(error, view.render_guest_layout(guest, &content))
}

fn render_stale_notice(view: &View, GuestDetail { guest, trouble, .. }: &GuestDetail) -> Markup {
    let Some(age_s) = guest.age_s else { return Markup::default() };
    let messages = view.messages();
    html! {
        div.notice.warned #troubles {
            i.g.slow aria-hidden="true" {}
            div {
                p { b { (messages.guests.as_it_was) (view.render_age(age_s)) (messages.shell.ago) } }
                @if let Some(problem) = trouble { p { (view.render_message(problem)) } }
            }
        }
    }
}

fn render_details(view: &View, detail: &GuestDetail, vm: &VmSummary, ssh: &Markup) -> Markup {
    let labels = &view.messages().guests;
    let guest = &detail.guest;
    let is_libvirt = guest.engine == Engine::Libvirt;
    html! {
        dl.kv {
            @if !is_libvirt {
                (render_codes(labels.image, guest.image.as_slice()))
                dt { (labels.engine) }
                dd { (guest.engine) }
            }
            (render_codes(labels.address, &guest.addresses))
            (ssh)
            (vm.render_facts(view))
            // For libvirt, the only manager is its own start at boot.
            @if is_libvirt {
                @let forms = &view.messages().forms;
                dt { (view.messages().vms.onboot) }
                dd { (if guest.managed_by.is_some() { forms.yes } else { forms.no }) }
            } @else if let Some(manager) = &guest.managed_by {
                dt { (labels.managed_by) }
                dd { (view.render_phrase(&manager.to_string())) }
            }
            @if let Some(member) = &guest.member {
                dt { (labels.is_member) }
                dd { a href={ "/nodes/" (member) } { (member) } }
            }
            (view.render_pool_of(guest))
            dt { (labels.tags) }
            dd #guest-tags {
                (render_named_tags(view, &guest.tags))
                " "
                (tags::render_tags_dialog(view, &guest_url(guest), guest.resource(), &guest.tags))
            }
        }
    }
}

fn render_ids_and_paths(view: &View, GuestDetail { guest, path, .. }: &GuestDetail) -> Markup {
    let labels = &view.messages().guests;
    let page_labels = &view.messages().guest_pages;
    html! {
        details.advanced #ids {
            summary { (page_labels.ids_and_paths) }
            dl.kv.body {
                (render_codes(labels.id, std::slice::from_ref(&guest.id)))
                (render_codes(labels.mac, &guest.macs))
                (render_codes(labels.rights_on, std::slice::from_ref(path)))
                @if guest.engine == Engine::Libvirt {
                    (render_codes(page_labels.first_disk, guest.image.as_slice()))
                    @if let Some(bytes) = guest.memory_bytes {
                        dt { (page_labels.host_memory) }
                        dd { (ByteSize(bytes).to_binary_units()) }
                    }
                }
                dt { (labels.engine_word) }
                dd { (view.render_phrase(&guest.engine_state)) " (" (guest.engine) ")" }
            }
        }
    }
}

/// Renders an entry of a description list with its values as code, or nothing if there are none.
fn render_codes(name: &str, texts: &[String]) -> Markup {
    html! {
        @if !texts.is_empty() {
            dt { (name) }
            dd { @for text in texts { code.break { (text) } " " } }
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
                // The events are kept only on the guest's node.
                @let is_offline = view.offline_reason(&detail.guest).is_some();
                div.body { p.soft { (if is_offline { labels.events_unknown } else { labels.no_events }) } }
            } @else {
                ul.checks {
                    @for moment in &detail.events {
                        li {
                            i.g.info aria-hidden="true" {}
                            div { (view.render_message(&moment.message)) }
                            @let age_s = now_ms.saturating_sub(moment.at_ms) as f64 / 1e3;
                            time { (view.render_age(age_s)) (view.messages().shell.ago) }
                        }
                    }
                }
            }
        }
    }
}
