//! A node's Disks page: alerts, disks, arrays and pools, file systems, and the graphs of its storages.

use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::ByteSize;
use peerage_api::monitor::resources::{DiskReport, FileSystem, GetHost, Health, Pool};
use peerage_api::storage::{ListStorage, StorageStatus};

use super::alerts::render_alerts;
use super::render_storage_graphs;
use crate::page::try_page;
use crate::view::View;
use crate::widgets::gauge::{render_bar, share};

pub(crate) async fn show_disks(view: View, Path(node): Path<String>) -> Response {
    let host = try_page!(view, view.call(GetHost { node, check_disks: true }).await);
    let labels = &view.messages().resources;
    let usage = &host.usage;
    let mut storages: Vec<StorageStatus> = view.visible_items(ListStorage { cached: true }).await;
    storages.retain(|storage| {
        storage.nodes.iter().any(|on| on.node == usage.node && on.total.is_some())
    });
    let measured = storages.into_iter().map(|storage| (storage.path, usage.node.clone()));
    let graphs = render_storage_graphs(&view, measured.collect()).await;
    let alerts = match host.disks {
        Some(_) => render_alerts(&view, &usage.id).await,
        None => Markup::default(),
    };
    let content = html! {
        header.head { div { h1 { (labels.disks) } ul.facts { li { (usage.node) } } } }
        div.stack {
            (alerts)
            @match &host.disks {
                Some(report) => { (render_disks(&view, report)) (render_pools(&view, &report.pools)) }
                None => div.notice.warned { i.g.warn aria-hidden="true" {} p { (labels.unavailable) } },
            }
            (render_file_systems(&view, &usage.disks))
            (graphs)
        }
    };
    view.page_with_sidebar(labels.disks, "resources", Some(&usage.id), &content)
}

fn render_health(view: &View, health: Health, problems: &[String]) -> Markup {
    let labels = &view.messages().resources;
    let (class, label) = match health {
        Health::Ok => ("pass", labels.healthy),
        Health::Warning => ("warn", labels.warning),
        Health::Failed => ("down", labels.failed),
        _ => ("stale", labels.unknown),
    };
    html! { span.s.(class) { (label) } @for problem in problems { span.sub2 { (view.render_message(problem)) } } }
}

fn render_table(title: &str, headings: &[&str], rows: &Markup) -> Markup {
    html! {
        header.ruled { h2 { (title) } }
        table.list.cards { thead { tr { @for heading in headings { th { (heading) } } } } tbody { (rows) } }
    }
}

fn render_disks(view: &View, report: &DiskReport) -> Markup {
    let labels = &view.messages().resources;
    let kind = view.messages().lists.kind;
    let rows = html! {
        @for disk in &report.disks {
            tr data-key=(disk.device) {
                td.lead-c { code { (disk.device) } }
                td { (disk.model) }
                td { @match disk.kind.as_str() { "virtual" => (labels.virtual_disk), "nvme" => "NVMe", other => (other.to_uppercase()) } }
                td.nowrap data-th=(labels.size) { (ByteSize(disk.size).to_binary_units()) }
                td data-th=(labels.temperature) { @if let Some(degrees) = disk.temperature { (degrees) "\u{a0}°C" } }
                td data-th=(labels.wear) { @if let Some(percent) = disk.wear { (percent) "%" } }
                td { (render_health(view, disk.health, &disk.problems)) @if disk.asleep { span.sub2 { (labels.asleep) } } }
            }
        }
    };
    html! {
        section.panel #disks {
            @if report.disks.is_empty() { div.body { p.soft { (labels.no_disks) } } }
            @else { (render_table(labels.disks, &[labels.device, labels.model, kind, labels.size, labels.temperature, labels.wear, labels.health], &rows)) }
            @if let Some(why) = &report.unchecked { div.foot { p.soft { (view.render_message(why)) } } }
        }
    }
}

fn render_pools(view: &View, pools: &[Pool]) -> Markup {
    let labels = &view.messages().resources;
    let lists = &view.messages().lists;
    let rows = html! {
        @for pool in pools {
            tr {
                td.lead-c { code { (pool.name) } }
                td { (pool.kind.to_uppercase()) }
                td { @if let Some((used, total)) = pool.usage { (render_bar(share(used, total))) span.sub2 { (view.format_share(used, total)) } } }
                td { (render_health(view, pool.health, &pool.problems)) }
            }
        }
    };
    html! { @if !pools.is_empty() { section.panel #pools { (render_table(labels.pools, &[labels.device, lists.kind, lists.usage, labels.health], &rows)) } } }
}

fn render_file_systems(view: &View, file_systems: &[FileSystem]) -> Markup {
    let labels = &view.messages().resources;
    let lists = &view.messages().lists;
    let rows = html! {
        @for file_system in file_systems {
            tr {
                td.lead-c.break { code { (file_system.mount) } }
                td.break { (file_system.device) }
                td { (file_system.type_name) }
                td { (render_bar(file_system.share())) span.sub2 { (view.format_share(file_system.used, file_system.total)) } }
                td data-th=(labels.inodes) { @if let Some((used, total)) = file_system.inodes { (render_bar(share(used, total))) } }
            }
        }
    };
    let headings = [labels.mount, labels.device, lists.kind, lists.usage, labels.inodes];
    html! { @if !file_systems.is_empty() { section.panel #file-systems { (render_table(labels.file_systems, &headings, &rows)) } } }
}
