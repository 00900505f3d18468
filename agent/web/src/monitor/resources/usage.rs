//! Current resource usage: the gauges and table cells of the Summary, and a node's panel.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::ByteSize;
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::monitor::resources::{FileSystem, GetHost, Host, ListUsage, NodeUsage};

use crate::view::View;
use crate::widgets::gauge::{render_bar, render_ring, share};
use crate::widgets::table::SortKey;

/// A node's panel shows the age of a measurement that is older than this.
const FRESH_AGE_MAX_S: u64 = 5;

fn figure(usage: &NodeUsage, name: &str) -> Option<f64> {
    usage.figures.get(name).copied()
}

/// Returns the used and the total bytes of `memory` or `swap`.
fn bytes(usage: &NodeUsage, name: &str) -> Option<(u64, u64)> {
    let used = figure(usage, &format!("{name}_used"))?;
    let total = figure(usage, &format!("{name}_total"))?;
    Some((used as u64, total as u64))
}

fn root_disk(usage: &NodeUsage) -> Option<&FileSystem> {
    usage.disks.iter().find(|disk| disk.mount == "/")
}

/// The usage of the online nodes that the user may see, by node ID.
pub(crate) struct ClusterUsage(BTreeMap<String, NodeUsage>);

impl ClusterUsage {
    pub(crate) async fn load(view: &View) -> Self {
        let nodes = view.visible_items(ListUsage { live: true }).await.into_iter();
        let online = nodes
            .filter(|usage: &NodeUsage| usage.state == MemberState::Alive && usage.age_s.is_some());
        Self(online.map(|usage| (usage.id.clone(), usage)).collect())
    }

    /// Counts this host once, however many members run on it.
    fn of_distinct_hosts(&self, view: &View) -> Vec<&NodeUsage> {
        let (mut here, elsewhere): (Vec<_>, Vec<_>) =
            view.current_members().partition(|member| is_on_this_host(member));
        here.retain(|member| self.0.contains_key(&member.id));
        // One member stands for this host, preferably this node.
        let representative = here.into_iter().max_by_key(|member| member.is_self);
        representative
            .into_iter()
            .chain(elsewhere)
            .filter_map(|member| self.0.get(&member.id))
            .collect()
    }

    /// Renders the gauges for CPU, memory and storage.
    pub(crate) fn render_tiles(&self, view: &View) -> Markup {
        let labels = &view.messages().resources;
        let hosts = self.of_distinct_hosts(view);
        let mut busy = 0.0_f64;
        let mut cpus = 0.0_f64;
        for host in &hosts {
            if let (Some(busy_share), Some(host_cpus)) = (figure(host, "cpu"), figure(host, "cpus"))
            {
                busy += busy_share * host_cpus;
                cpus += host_cpus;
            }
        }
        let may_see_storage =
            view.is_allowed(Privilege::SettingsAudit.on(Resource::Setting("storage")));
        let storage = match view.agent.total_storage() {
            (used, total) if may_see_storage && total > 0 => {
                (view.messages().shell.storage, (used, total))
            }
            _ => (labels.root_disks, sum_bytes(&hosts, root_disk_bytes)),
        };
        let memory = (labels.memory, sum_bytes(&hosts, |host| bytes(host, "memory")));
        html! {
            @if cpus > 0.0 { (render_tile(labels.cpu, busy / cpus, &format!("{busy:.1}"), &(view.messages().nodes.processors)(cpus as u32))) }
            @for (title, (used, total)) in [memory, storage].into_iter().filter(|(_, (_, total))| *total > 0) {
                (render_tile(title, share(used, total), &ByteSize(used).to_binary_units(), &(view.messages().nodes.of_memory)(&ByteSize(total).to_binary_units())))
            }
        }
    }

    /// Returns a node's value in the column `cpu`, `memory`, `disk` or `uptime`.
    fn value(&self, member: &Member, column: &str) -> Option<f64> {
        let usage = self.0.get(&member.id)?;
        match column {
            "cpu" => figure(usage, "cpu"),
            "memory" => bytes(usage, "memory").map(|(used, total)| share(used, total)),
            "disk" => root_disk(usage).map(FileSystem::share),
            _ => Some(usage.uptime_s?.saturating_add(usage.age_s?) as f64),
        }
    }

    pub(crate) fn sort_key(&self, member: &Member, column: &str) -> Option<SortKey> {
        ["cpu", "memory", "disk", "uptime"]
            .contains(&column)
            .then(|| SortKey::number(self.value(member, column)))
    }

    /// Renders the four cells of a node's row.
    pub(crate) fn render_cells(&self, view: &View, member: &Member) -> Markup {
        let labels = &view.messages().resources;
        html! {
            @if self.0.contains_key(&member.id) {
                @for (label, column) in [(labels.cpu, "cpu"), (labels.memory, "memory"), (labels.root_disk, "disk")] {
                    td data-th=(label) { (self.value(member, column).map_or(html! { "–" }, render_bar)) }
                }
                td.num.nowrap data-th=(view.messages().nodes.uptime) { @if let Some(seconds) = self.value(member, "uptime") { (view.format_duration(seconds as u64)) } }
            } @else {
                td.soft colspan="4" {
                    @match member.seen_s.filter(|_| member.state != MemberState::Alive) {
                        Some(seen_s) => { (view.messages().nodes.heard) " " (view.render_age(seen_s)) (view.messages().shell.ago) }
                        None => (labels.no_data),
                    }
                }
            }
        }
    }
}

/// Returns whether a member is this node, or is reached only on loopback, as in a demo.
fn is_on_this_host(member: &Member) -> bool {
    let addresses = &member.addresses;
    member.is_self || (!addresses.is_empty() && addresses.iter().all(|text| is_loopback(text)))
}

fn root_disk_bytes(usage: &NodeUsage) -> Option<(u64, u64)> {
    root_disk(usage).map(|disk| (disk.used, disk.used.saturating_add(disk.available)))
}

fn is_loopback(text: &str) -> bool {
    text.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback())
}

/// Adds up the used and the total bytes that `read` returns for each host.
fn sum_bytes(hosts: &[&NodeUsage], read: fn(&NodeUsage) -> Option<(u64, u64)>) -> (u64, u64) {
    let sizes = hosts.iter().filter_map(|host| read(host));
    sizes.fold((0u64, 0u64), |a, b| (a.0.saturating_add(b.0), a.1.saturating_add(b.1)))
}

fn render_tile(title: &str, share: f64, value: &str, rest: &str) -> Markup {
    html! {
        div.tile data-live { (render_ring(share)) div { h2 { (title) } p.value { (value) } p.small.soft { (rest) } } }
    }
}

/// Loads a node's host. A user who may only list the node gets its gossiped usage.
pub(crate) async fn load_host(view: &View, id: &str) -> Option<Host> {
    let host = match view.call(GetHost { node: id.to_owned(), check_disks: false }).await {
        Ok(host) => host,
        Err(_) => {
            let nodes = view.visible_items(ListUsage::default()).await;
            let usage = nodes.into_iter().find(|usage: &NodeUsage| usage.id == id)?;
            Host { usage, system: None, disks: None }
        }
    };
    host.usage.age_s.is_some().then_some(host)
}

pub(crate) fn render_host_panel(view: &View, Host { usage, system, .. }: &Host) -> Markup {
    let labels = &view.messages().resources;
    let of_total = |(used, total): (u64, u64)| (share(used, total), view.format_share(used, total));
    let load = figure(usage, "load")
        .zip(figure(usage, "cpus"))
        .map(|(load, cpus)| (labels.load)(load, cpus));
    let stalled = figure(usage, "io_pressure").map(|share| (labels.stalled)(share * 100.0));
    let arc = figure(usage, "arc").zip(bytes(usage, "memory")).map(|(arc, (_, total))| {
        let size = ByteSize(arc as u64).to_binary_units();
        let comma = view.messages().shell.comma;
        (share(arc as u64, total), format!("{size}{comma}{}", labels.reclaimable))
    });
    // Each row has a label and, if it was measured, a share and a text.
    let rows = [
        (labels.cpu, figure(usage, "cpu").map(|share| (share, load.unwrap_or_default()))),
        (labels.io_wait, figure(usage, "iowait").map(|share| (share, stalled.unwrap_or_default()))),
        (labels.memory, bytes(usage, "memory").map(of_total)),
        (labels.arc, arc),
        (labels.swap, bytes(usage, "swap").filter(|(_, total)| *total > 0).map(of_total)),
        (
            labels.root_disk,
            root_disk(usage).map(|disk| (disk.share(), view.format_share(disk.used, disk.total))),
        ),
    ];
    let system = system.iter().flat_map(|system| {
        [
            (labels.os, &system.os),
            (labels.kernel, &system.kernel),
            (labels.processor, &system.processor),
        ]
    });
    let is_online = usage.state == MemberState::Alive;
    html! {
        section.panel.host #usage aria-label=(labels.usage) data-live[is_online] {
            dl.kv.meters {
                @for (label, (share, detail)) in rows.into_iter().filter_map(|(label, row)| Some((label, row?))) {
                    dt { (label) } dd { (render_bar(share)) small.soft { (detail) } }
                }
            }
            dl.kv {
                @for (label, value) in system.filter(|(_, value)| !value.is_empty()) { dt { (label) } dd { (value) } }
                @if let Some(seconds) = usage.uptime_s.filter(|_| is_online) { dt { (view.messages().nodes.uptime) } dd { (view.format_duration(seconds)) } }
                @if let Some(age_s) = usage.age_s.filter(|age_s| !is_online || *age_s > FRESH_AGE_MAX_S) {
                    dt { (labels.measured) } dd { span.s.stale { span { (view.render_age(age_s as f64)) (view.messages().shell.ago) } } }
                }
            }
        }
    }
}
