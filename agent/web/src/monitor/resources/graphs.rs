//! The History panels of the cluster, a node, a guest and the storages.

use futures_util::future::join_all;
use maud::{Markup, html};
use peerage_api::guests::statistics::VmStatistics;
use peerage_api::guests::{Guest, Kind};
use peerage_api::monitor::resources::{
    GetClusterHistory, GetGuestHistory, GetNodeHistory, GetStorageHistory, Range, UsageHistory,
};

use super::chart::{Chart, Unit};
use crate::view::View;

/// Maximum number of storages that get a graph on one page.
const STORAGES_MAX: usize = 12;

/// How many of the host charts a panel shows. The cluster gets CPU, memory and network.
const CLUSTER_CHARTS: usize = 3;
const ALL_CHARTS: usize = usize::MAX;

pub(crate) async fn render_cluster_graphs(view: &View) -> Markup {
    let Ok(history) = view.call(GetClusterHistory { range: selected_range(view) }).await else {
        return Markup::default();
    };
    // In the first minutes of a cluster, a history with a finer step replaces that of the hour.
    let young = view.agent.young_cluster_history().filter(|_| selected_range(view) == Range::Hour);
    let history = young.unwrap_or(history);
    let charts = render_host_charts(view, &history, CLUSTER_CHARTS);
    render_panel_with_step(view, "three", None, history.step_s, &charts)
}

pub(crate) async fn render_node_graphs(view: &View, node: &str) -> Markup {
    let request = GetNodeHistory { node: node.to_owned(), range: selected_range(view) };
    let Ok(history) = view.call(request).await else { return Markup::default() };
    let labels = &view.messages().resources;
    let has_data = history.series.values().flatten().any(Option::is_some);
    let note =
        history.partial.then_some(if has_data { labels.partial } else { labels.unavailable });
    render_panel(view, "two", note, &render_host_charts(view, &history, ALL_CHARTS))
}

/// Renders the graphs of a guest. The sizes in a VM's `statistics` are drawn as limits.
pub(crate) async fn render_guest_graphs(
    view: &View,
    guest: &Guest,
    statistics: Option<&VmStatistics>,
) -> Markup {
    let labels = &view.messages().resources;
    let range = selected_range(view);
    let request = GetGuestHistory {
        node: guest.node_id.clone(),
        engine: guest.engine,
        key: guest.key.clone(),
        range,
    };
    let Ok(mut history) = view.call(request).await else { return Markup::default() };
    if let Some(vm) = statistics {
        let sizes = vec![Some(vm.memory_bytes as f64); range.points()];
        history.series.insert("memory_size".to_owned(), sizes);
        // Convert the number of busy CPUs to a share of the VM's cores.
        for cpus in history.series.get_mut("cpu").into_iter().flatten().flatten() {
            *cpus /= f64::from(vm.cores.max(1));
        }
    }

    // Only a libvirt VM on a node of version 0.4 or later has these series.
    let has_statistics = history.series.contains_key("disk_read");
    let mut reported_memory = history.series.get("guest_memory_used").into_iter().flatten();
    let own_labels = &view.messages().guest_pages;
    let (memory, memory_limit) = if reported_memory.any(Option::is_some) {
        ((own_labels.in_guest, "guest_memory_used"), Some("memory_size"))
    } else if guest.kind == Kind::Vm {
        ((own_labels.host_memory, "memory_used"), None)
    } else {
        ((labels.used, "memory_used"), None)
    };
    let disk = [(labels.read, "disk_read"), (labels.write, "disk_write")];
    let network = [(labels.received, "net_in"), (labels.sent, "net_out")];

    let charts = html! {
        (Chart::new(labels.cpu, Unit::Cpus, &[(labels.used, "cpu")], None).render(view, &history, range))
        (Chart::new(labels.memory, Unit::Bytes, &[memory], memory_limit).render(view, &history, range))
        @if has_statistics {
            (Chart::new(labels.disk_io, Unit::BytesPerSecond, &disk, None).render(view, &history, range))
            (Chart::new(labels.network, Unit::Traffic, &network, None).render(view, &history, range))
        }
    };
    render_panel(view, "two", history.partial.then_some(labels.unavailable), &charts)
}

/// Renders a graph for each storage, given as its path and the node that measures it.
pub(crate) async fn render_storage_graphs(view: &View, storages: Vec<(String, String)>) -> Markup {
    let range = selected_range(view);
    let storages = storages.into_iter().take(STORAGES_MAX);
    let charts = storages.map(|(path, node)| render_storage_chart(view, node, path, range));
    let charts = Vec::from_iter(join_all(charts).await.into_iter().flatten());
    html! { @if !charts.is_empty() { (render_panel(view, "three", None, &html! { @for chart in charts { (chart) } })) } }
}

async fn render_storage_chart(
    view: &View,
    node: String,
    path: String,
    range: Range,
) -> Option<Markup> {
    let title = format!("{} ({node})", path.trim_start_matches("storage/"));
    let history = view.call(GetStorageHistory { node, path, range }).await.ok()?;
    let series = [(view.messages().resources.used, "used")];
    Some(Chart::new(&title, Unit::Bytes, &series, Some("total")).render(view, &history, range))
}

fn render_host_charts(view: &View, history: &UsageHistory, count: usize) -> Markup {
    let labels = &view.messages().resources;
    let load = view.messages().nodes.load;
    let series = [
        [(labels.used, "cpu"), (labels.io_wait, "iowait")],
        [(labels.used, "memory_used"), (labels.arc, "arc")],
        [(labels.received, "net_in"), (labels.sent, "net_out")],
        [(labels.read, "disk_read"), (labels.write, "disk_write")],
        [(labels.memory, "memory_pressure"), ("IO", "io_pressure")],
        [(load, "load"), (labels.cpu, "cpus")],
    ];
    let charts = [
        Chart::new(labels.cpu, Unit::Share, &series[0], None),
        Chart::new(labels.memory, Unit::Bytes, &series[1], Some("memory_total")),
        Chart::new(labels.network, Unit::Traffic, &series[2], None),
        Chart::new(labels.disk_io, Unit::BytesPerSecond, &series[3], None),
        Chart::new(labels.pressure, Unit::Share, &series[4], None),
        Chart::new(load, Unit::Count, &series[5], None),
    ];
    html! { @for chart in charts.iter().take(count) { (chart.render(view, history, selected_range(view))) } }
}

fn selected_range(view: &View) -> Range {
    let name = view.query_value("range");
    Range::ALL.into_iter().find(|range| Some(range.as_str()) == name.as_deref()).unwrap_or_default()
}

fn render_panel(view: &View, columns: &str, note: Option<&str>, charts: &Markup) -> Markup {
    render_panel_with_step(view, columns, note, selected_range(view).step_s(), charts)
}

/// Renders the panel around charts, with the switch for their range. `columns` is a CSS class.
fn render_panel_with_step(
    view: &View,
    columns: &str,
    note: Option<&str>,
    step_s: u64,
    charts: &Markup,
) -> Markup {
    let labels = &view.messages().resources;
    let selected = selected_range(view);
    html! {
        section.panel #history {
            header.ruled {
                h2 { (labels.history) }
                small { ((labels.averages)(&view.format_duration(step_s))) }
                nav.ranges aria-label=(labels.range) {
                    @for (range, label) in Range::ALL.into_iter().zip([labels.hour, labels.day, labels.week, labels.year]) {
                        a href={ (view.url_with(&["range"], Some(("range", range.as_str())))) "#history" } aria-current=[(range == selected).then_some("true")] { (label) }
                    }
                }
            }
            svg.patterns aria-hidden="true" {
                pattern #hatch width="7" height="7" patternUnits="userSpaceOnUse" patternTransform="rotate(45)" { path d="M1 0v7" {} }
            }
            div.charts.(columns) { (charts) }
            @if let Some(note) = note { div.foot { p.soft { (note) } } }
        }
    }
}
