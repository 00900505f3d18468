//! Shared components of the guest pages.

use std::collections::BTreeMap;

use maud::{Markup, html};
use peerage_api::ByteSize;
use peerage_api::guests::migration::{IN_DOUBT_STATUS, MIGRATING_STATUS};
use peerage_api::guests::statistics::{ListVmStatistics, VmStatistics};
use peerage_api::guests::{Action, Branch, Engine, EngineStatus, Guest, Kind, State};
use peerage_api::text::url_encoded;

use crate::page::MIGRATIONS_PATH;
use crate::state::{guest_state_class, guest_url, is_template, render_node_link};
use crate::view::View;
use crate::widgets::gauge::format_memory_size;
use crate::widgets::table::{Column, SortKey};
use crate::widgets::tag_style::render_tags;

/// The topic of the guide that explains these pages.
pub(super) const TOPIC: &str = "guests";

/// Maximum number of engine and node problems shown above a list.
const PROBLEMS_MAX: usize = 5;

pub(super) fn guest_list_url(filter: &str) -> String {
    format!("/guests?q={}", url_encoded(filter, false))
}

pub(super) fn action_label(view: &View, action: Action) -> &'static str {
    let labels = &view.messages().guests;
    match action {
        Action::Start => labels.start,
        Action::Stop => labels.stop,
        Action::Restart => labels.restart,
        Action::Kill => labels.kill,
        Action::Pause => labels.pause,
        Action::Resume => labels.resume,
    }
}

pub(super) fn render_state_badge(view: &View, guest: &Guest) -> Markup {
    if is_template(guest) && guest.state.is_off() {
        return html! { span.s.left { (view.messages().vms.template) } };
    }
    // A status that says why looks like `paused (I/O error)` in libvirt, and `io-error` in PVE.
    let has_reason = guest.state == State::Paused && guest.engine_state.contains(['(', '-']);
    html! {
        span.s.(guest_state_class(guest.state)) data-mark { (view.guest_state_label(guest.state)) }
        @if has_reason { " " span.s.warn { (view.render_phrase(&guest.engine_state)) } }
        @if guest.engine_state == MIGRATING_STATUS {
            " "
            a.s.turning href=(MIGRATIONS_PATH) { (view.messages().migration.migrating) }
        }
        @if guest.engine_state == IN_DOUBT_STATUS {
            " "
            a.s.warn href=(MIGRATIONS_PATH) { (view.messages().migration.doubted) }
        }
    }
}

/// Returns the form value that identifies a guest.
pub(super) fn guest_form_value(guest: &Guest) -> String {
    format!("{}/{}/{}", guest.node_id, guest.engine, guest.key)
}

/// Renders the reasons why guests may be missing or stale.
pub(super) fn render_problems_notice(view: &View, branches: &[Branch]) -> Markup {
    let labels = &view.messages().guests;
    let problems = collect_problems(view, branches);
    html! {
        @if !problems.is_empty() {
            div.notice.warned #troubles {
                i.g.slow aria-hidden="true" {}
                div {
                    @for problem in problems.iter().take(PROBLEMS_MAX) { (problem) }
                    @if problems.len() > PROBLEMS_MAX {
                        p.soft { ((labels.more_problems)(problems.len() - PROBLEMS_MAX)) }
                    }
                }
            }
        }
    }
}

/// Returns a line for each node whose guests are unknown, and one for all nodes on which an engine
/// has the same problem.
fn collect_problems(view: &View, branches: &[Branch]) -> Vec<Markup> {
    let mut problems = Vec::new();
    let mut by_problem: BTreeMap<_, Vec<(&str, &EngineStatus)>> = BTreeMap::new();
    for branch in branches {
        if !branch.known {
            problems.push(
                html! { p.break { b { ((view.messages().guests.not_known)(&branch.name)) } } },
            );
        }
        let is_stale = branch.age_s.is_some();
        if is_stale {
            continue;
        }
        for status in &branch.engines {
            if status.is_reportable() && status.message.is_some() {
                let problem = (status.engine, status.user, status.health.as_str());
                by_problem.entry(problem).or_default().push((&branch.name, status));
            }
        }
    }
    problems.extend(by_problem.values().map(|nodes| render_engine_problem(view, nodes)));
    problems
}

/// Renders one line, which opens the reason on each of the nodes. There must be at least one.
fn render_engine_problem(view: &View, nodes: &[(&str, &EngineStatus)]) -> Markup {
    let labels = &view.messages().guest_pages;
    let EngineStatus { engine, user, health, .. } = nodes[0].1;
    let engine = match user {
        Some(user) => (labels.user_engine)(engine.as_str(), *user),
        None => engine.to_string(),
    };
    let names = view.list_names(&Vec::from_iter(nodes.iter().map(|(name, _)| *name)));
    html! {
        details {
            summary { ((labels.engine_problem)(&engine, &names, &view.translate(health.as_str()))) }
            @for (name, status) in nodes.iter().take(PROBLEMS_MAX) {
                p.break {
                    b { (name) } " "
                    (view.render_message(status.message.as_deref().unwrap_or_default()))
                    @if let Some(count) = status.running.filter(|count| *count > 0) {
                        " (" ((view.messages().guests.count_running)(count as usize)) ")"
                    }
                    @if let Some(age_s) = status.age_s {
                        " " (view.messages().guests.as_they_were)
                        (view.render_age(age_s)) (view.messages().shell.ago)
                    }
                }
            }
        }
    }
}

/// The statistics of the libvirt VMs in a table, by the ID of their node and their UUID.
#[derive(Default)]
pub(super) struct Statistics(BTreeMap<(String, String), VmStatistics>);

impl Statistics {
    /// Fetches those of one node, or of all.
    pub(super) async fn load(view: &View, node: Option<&str>) -> Self {
        let vms = view.visible_items(ListVmStatistics { node: node.map(str::to_owned) }).await;
        Self(vms.into_iter().map(|vm| ((vm.node_id.clone(), vm.uuid.to_string()), vm)).collect())
    }

    fn of(&self, guest: &Guest) -> Option<&VmStatistics> {
        self.0.get(&(guest.node_id.clone(), guest.key.clone()))
    }
}

/// Renders the guests in search results.
pub(crate) fn render_guest_search_results(view: &View, guests: &[Guest]) -> Markup {
    let statistics = Statistics::default();
    let sorted = sorted_guests(view, guests.iter(), &statistics);
    html! {
        section.panel {
            header { h2 { (view.messages().guests.guests) } }
            (render_guest_table(view, sorted.into_iter(), &statistics, Rows::Plain))
        }
    }
}

/// Whether the rows of a guest table have checkboxes, for bulk actions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rows {
    Plain,
    Selectable,
}

/// Renders a table of guests, in the given order.
pub(super) fn render_guest_table<'g>(
    view: &View,
    guests: impl Iterator<Item = &'g Guest>,
    statistics: &Statistics,
    rows: Rows,
) -> Markup {
    let labels = &view.messages().guests;
    let columns = [
        Column::new("guest", labels.guest),
        Column::new("state", labels.state),
        Column::new("node", labels.node),
        Column::new("cores", view.messages().guest_pages.cores).class("num"),
        Column::new("cpu", labels.cpu).class("num"),
        Column::new("memory", labels.memory).class("num"),
        Column::new("uptime", view.messages().nodes.uptime).class("num"),
        Column::new("address", labels.address),
    ];
    html! {
        table.cards.rows {
            thead {
                tr {
                    @if rows == Rows::Selectable {
                        th.pick {
                            input.js-only type="checkbox" data-all="guest"
                                aria-label=(labels.select_page);
                        }
                    }
                    (view.render_headings(&columns))
                }
            }
            tbody data-calm {
                @for guest in guests { (render_guest_row(view, guest, statistics.of(guest), rows)) }
            }
        }
    }
}

fn render_guest_row(view: &View, guest: &Guest, vm: Option<&VmStatistics>, rows: Rows) -> Markup {
    let (icon, kind) = view.guest_kind(guest);
    let labels = &view.messages().guests;
    let value = guest_form_value(guest);
    html! {
        tr data-key=(value) {
            @if rows == Rows::Selectable {
                td.pick {
                    input type="checkbox" name="guest" value=(value)
                        aria-label=((view.messages().nodes.select)(&guest.name));
                }
            }
            td.lead-c {
                span.kind role="img" aria-label=(kind) title=(kind) { (icon) }
                a.break href=(guest_url(guest)) { b { (guest.name) } }
                (render_tags(view, &guest.tags))
            }
            td {
                (render_state_badge(view, guest))
                @if guest.engine != Engine::Libvirt { " " small { (guest.engine) } }
                @if let Some(age_s) = guest.age_s {
                    " "
                    small.aged { (view.render_age(age_s)) (view.messages().shell.ago) }
                }
            }
            td data-th=(labels.node) { (render_node_link(&guest.node_id, &guest.node)) }
            td.num data-th=(view.messages().guest_pages.cores) { @if let Some(vm) = vm { (vm.cores) } }
            td.num data-th=(labels.cpu) {
                @if let Some(cpu) = cpu_percent(guest, vm) { (format!("{cpu:.0}\u{a0}%")) }
            }
            td.num data-th=(labels.memory) { (format_memory(view, guest, vm)) }
            td.num data-th=(view.messages().nodes.uptime) {
                @if let Some(seconds) = uptime_s(view, guest) { (view.render_age(seconds)) }
            }
            td data-th=(labels.address) {
                @if let Some(address) = guest.addresses.first() { code { (address) } }
            }
        }
    }
}

fn cpu_percent(guest: &Guest, vm: Option<&VmStatistics>) -> Option<f64> {
    // The usage of a VM is a share of its cores.
    let cores = vm.map_or(1, |vm| vm.cores.max(1));
    Some(guest.cpu_percent? / f64::from(cores))
}

fn format_memory(view: &View, guest: &Guest, vm: Option<&VmStatistics>) -> String {
    if let Some(vm) = vm {
        return match vm.memory_used_bytes {
            Some(used) => view.format_memory_use(used, vm.memory_bytes),
            None => format_memory_size(vm.memory_bytes),
        };
    }
    let Some(bytes) = guest.memory_bytes else { return String::new() };
    let size = ByteSize(bytes).to_binary_units();
    match guest.kind {
        // This is the size of QEMU's process, which says little about the guest.
        Kind::Vm => (view.messages().guest_pages.on_host)(&size),
        Kind::Container => size,
    }
}

fn uptime_s(view: &View, guest: &Guest) -> Option<f64> {
    if guest.state != State::Running {
        return None;
    }
    let since = guest.since.as_deref()?;
    view.seconds_since(since).map(|seconds| seconds as f64)
}

/// Returns guests in the order of the column in the URL.
pub(super) fn sorted_guests<'g>(
    view: &View,
    guests: impl Iterator<Item = &'g Guest>,
    statistics: &Statistics,
) -> Vec<&'g Guest> {
    let mut guests: Vec<&Guest> = guests.collect();
    view.sort_rows(&mut guests, |guest, column| {
        Some(match column {
            "guest" => SortKey::text(&guest.name),
            "state" => SortKey::text(view.guest_state_label(guest.state)),
            "engine" => SortKey::text(&guest.engine.to_string()),
            "node" => SortKey::text(&guest.node),
            "cpu" => SortKey::number(cpu_percent(guest, statistics.of(guest))),
            "cores" => SortKey::number(statistics.of(guest).map(|vm| vm.cores.into())),
            "memory" => {
                let bytes = statistics.of(guest).map(|vm| vm.memory_bytes).or(guest.memory_bytes);
                SortKey::number(bytes.map(|bytes| bytes as f64))
            }
            "uptime" => SortKey::number(uptime_s(view, guest)),
            "address" => SortKey::text(guest.addresses.first()?),
            _ => return None,
        })
    });
    guests
}
