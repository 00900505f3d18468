//! The Firewall page of a guest: its options, its rules with their counters, and its recent drops.

pub(super) mod data_center;
mod forwards;
mod rules;

use axum::extract::Form;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::Operation as _;
use peerage_api::firewall::{
    ChangeGuestFirewall, DropReason, FirewallState, GetFirewall, GetGuestFirewall, GuestFirewall,
    RecentDrop,
};
use peerage_api::guests::Guest;
use peerage_api::guests::vms::{ChangeVm, VmChanges, VmId};

use self::rules::{RuleTable, parse_change, render_rule_form, render_test};
use super::job::follow_job_on;
use super::widgets::entries::{Entries, EntryError, with_rejection_status};
use super::widgets::row_action::RowAction;
use super::widgets::{Widgets, render_warnings};
use crate::guests::guest_view::GuestView;
use crate::state::guest_url;
use crate::view::View;
use crate::widgets::table::render_action_table;

// These pages use no `VmView`, so that the rules can be read and edited while the guest's node is down.
pub(super) async fn show_page(GuestView { view, guest }: GuestView) -> Response {
    render_page(&view, &guest, &Entries::default(), None).await
}

pub(super) async fn change(
    GuestView { view, guest }: GuestView,
    Form(entries): Form<Entries>,
) -> Response {
    match submit(&view, &guest, &entries).await {
        Ok(response) => response,
        Err(error) => render_page(&view, &guest, &entries, Some(&error)).await,
    }
}

async fn submit(view: &View, guest: &Guest, entries: &Entries) -> Result<Response, EntryError> {
    let node = guest.node_id.clone();
    let uuid = guest.key.parse::<VmId>().map_err(|why| EntryError::at("uuid", why))?;
    let mut changes = VmChanges::default();
    let option = match entries.raw("do") {
        "firewall" => &mut changes.firewall,
        "anti-spoofing" => &mut changes.anti_spoofing,
        "router" => &mut changes.router,
        _ => {
            view.call(ChangeGuestFirewall { node, uuid, change: parse_change(view, entries)? })
                .await?;
            return Ok(Redirect::to(view.current_path()).into_response());
        }
    };
    *option = Some(entries.is_on("on"));
    let accepted = view.call(ChangeVm { node, uuid, changes, dry_run: false }).await?;
    Ok(follow_job_on(view, &accepted.task.unwrap_or_default(), view.current_path()).await?)
}

async fn render_page(
    view: &View,
    guest: &Guest,
    entries: &Entries,
    error: Option<&EntryError>,
) -> Response {
    let uuid = match guest.key.parse::<VmId>() {
        Ok(uuid) if guest.is_manageable() => uuid,
        _ => return Redirect::to(&guest_url(guest)).into_response(),
    };
    let request = GetGuestFirewall { node: guest.node_id.clone(), uuid };
    let (firewall, shared, test) =
        tokio::join!(view.call(request), view.call(GetFirewall {}), render_test(view, &guest.name));
    let firewall = match firewall {
        Ok(firewall) => firewall,
        Err(error) => return view.render_error_page(&error),
    };

    let labels = &view.messages().firewall;
    let may_write = view.is_allowed(ChangeGuestFirewall::PRIVILEGE.on(guest.resource()));
    let table = RuleTable { view, group: "", may_write, is_of_guest: true };
    let definitions = shared.map(|shared| shared.make().definitions).unwrap_or_default();
    let panels = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            (render_warnings(view, &firewall.warnings))
            (render_options(view, &firewall, may_write))
            section.panel #firewall-rules {
                header { h2 { (labels.rules) } }
                (table.render(&firewall.rules))
            }
            @if may_write { (render_rule_form(widgets, &definitions, true)) }
            (render_drops(view, &firewall.drops))
            (test)
        }
    });
    with_rejection_status(error, view.render_guest_layout(guest, &html! { div.stack { (panels) } }))
}

fn render_options(view: &View, firewall: &GuestFirewall, may_write: bool) -> Markup {
    let messages = view.messages();
    let labels = &messages.firewall;
    let (glyph, state) = match firewall.state {
        FirewallState::Off => ("stale", labels.nothing_filtered),
        FirewallState::Active => ("pass", labels.in_force),
        FirewallState::Idle => ("stale", labels.at_start),
        FirewallState::Failed => ("fail", messages.lists.failed),
        FirewallState::Unknown => ("stale", messages.lists.unknown),
    };
    let is_administrator = view.is_allowed(Privilege::DataCenterModify.on(Resource::Root));
    let switches = firewall.switches;
    let options = [
        ("firewall", labels.title, labels.firewall_help, switches.enabled, true),
        (
            "anti-spoofing",
            labels.anti_spoofing,
            labels.anti_spoofing_help,
            switches.anti_spoofing,
            !switches.anti_spoofing,
        ),
        ("router", labels.router, labels.router_help, switches.router, switches.router),
    ];
    let rows = html! {
        @for (name, label, help, is_on, is_harmless) in options {
            tr data-key=(name) {
                td.lead-c.break { b { (label) } span.sub2 { (help) } }
                td data-th=(messages.lists.status) { (if is_on { labels.on } else { labels.off }) }
                td.do { @if may_write && (is_harmless || is_administrator) && firewall.state != FirewallState::Unknown {
                    @let row = RowAction { view, url: view.current_path(), fields: &[("on", if is_on { "false" } else { "true" })] };
                    (row.confirmed(name, if is_on { labels.turn_off } else { labels.turn_on }, &format!("{label}: {help}")))
                } }
            }
        }
    };
    let addresses = Vec::from_iter(firewall.addresses.iter().map(ToString::to_string));
    html! {
        section.panel #firewall-options {
            header { h2 { (labels.title) } span.s.(glyph) { (state) } }
            @if let Some(problem) = &firewall.problem { div.body { p.break { (view.render_message(problem)) } } }
            (render_action_table(view, &[labels.option, messages.lists.status], &rows, ""))
            @if !addresses.is_empty() { div.body { p.soft.break { ((labels.known_by)(&addresses.join(", "))) } } }
        }
    }
}

fn render_drops(view: &View, drops: &[RecentDrop]) -> Markup {
    let labels = &view.messages().firewall;
    let rows = html! {
        @for drop in drops {
            tr {
                td.lead-c { (match drop.reason {
                    DropReason::In => labels.incoming,
                    DropReason::Out => labels.outgoing,
                    DropReason::Spoofed => labels.spoofed,
                }) }
                td.break data-th=(labels.source) { code { (drop.source) } }
                td.break data-th=(labels.destination) { code { (drop.destination.as_deref().unwrap_or("–")) } }
                td data-th=(labels.service) { code { (drop.service.as_deref().unwrap_or("–")) } }
                td data-th=(labels.packets) { (drop.packets) }
                td data-th=(labels.last) { (view.render_age(drop.age_s as f64)) }
                td.do {}
            }
        }
    };
    let headings = [
        labels.direction,
        labels.source,
        labels.destination,
        labels.service,
        labels.packets,
        labels.last,
    ];
    html! {
        section.panel #firewall-drops {
            header { h2 { (labels.drops) } }
            (render_action_table(view, &headings, &rows, labels.no_drops))
        }
    }
}
