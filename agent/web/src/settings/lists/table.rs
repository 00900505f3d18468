//! The table of a section's documents.

use maud::{Markup, html};
use peerage_api::settings::Document;
use peerage_api::settings::apply_status::TestTarget;
use peerage_api::text::url_encoded;
use peerage_settings::{Section, TYPE};
use serde_json::Value;

use super::add_menu::add_url;
use super::status::{self, NodeStatus, Statuses};
use crate::images::content_url;
use crate::settings::{document_url, render_conflict_mark, render_row_buttons};
use crate::view::View;
use crate::widgets::form::{field_label, render_summary, type_label};
use crate::widgets::gauge::{render_bar, share};
use crate::widgets::table::{Column, SortKey};

/// Maximum number of documents in a table.
const ROWS_MAX: usize = 500;

/// Maximum number of nodes for which the Network page has a column each.
const NODE_COLUMNS_MAX: usize = 4;

/// Maximum depth of nested networks: zone, VNet and subnet.
const NESTING_MAX: usize = 3;

/// The types of storage whose contents are the same on all nodes.
const SHARED_TYPES: [&str; 7] = ["cephfs", "cifs", "iscsi", "nfs", "pbs", "rbd", "restic"];

/// The types of storage that can hold images.
const FILE_TYPES: [&str; 5] = ["btrfs", "cephfs", "cifs", "dir", "nfs"];

struct Row<'r> {
    document: &'r Document,
    id: &'r str,
    nodes: &'r [NodeStatus],
    /// How deeply it is nested: a VNet below its zone, a subnet below its VNet.
    depth: usize,
    /// Whether it is a notification target that no matcher names.
    lacks_matcher: bool,
}

impl<'r> Row<'r> {
    fn text(&self, field: &str) -> Option<&'r str> {
        self.document.fields.get(field)?.as_str()
    }

    fn is_target(&self) -> bool {
        TestTarget::is_target(&self.document.path, self.document.fields.get(TYPE))
    }

    /// Returns the used and the total bytes of a storage. Shared storage counts once.
    fn usage(&self) -> Option<(u64, u64)> {
        let mut usages = self.nodes.iter().filter_map(|status| status.usage);
        let is_shared = self.text(TYPE).is_some_and(|name| SHARED_TYPES.contains(&name))
            || self.document.fields.get("shared") == Some(&Value::Bool(true));
        if is_shared {
            usages.next()
        } else {
            usages.reduce(|a, b| (a.0.saturating_add(b.0), a.1.saturating_add(b.1)))
        }
    }
}

pub(super) fn render_documents(
    view: &View,
    section: &'static Section,
    documents: &[Document],
    statuses: &Statuses,
) -> Markup {
    let labels = &view.messages().lists;
    if documents.is_empty() {
        let may_add = view.can_modify_setting(section.name);
        return html! {
            div.body {
                p.soft { (if may_add { labels.none_yet_add } else { labels.none_yet }) }
                @if section.name == "network" { p.soft #own-bridges { (labels.own_bridges) } }
            }
        };
    }
    let rows = ordered_rows(view, section, documents, statuses);
    let nodes = view.permitted_nodes();
    let has_node_columns = view.current_path() == "/network" && nodes.len() <= NODE_COLUMNS_MAX;
    let node_columns = if has_node_columns { nodes } else { &[] };
    let mut columns = vec![Column::new("id", view.messages().forms.id)];
    columns.extend((!section.types.is_empty()).then(|| Column::new("type", labels.kind)));
    columns.push(Column::new("", labels.details));
    columns.extend((section.name == "storage").then(|| Column::new("usage", labels.usage)));
    columns.extend(node_columns.iter().map(|node| Column::new("", &node.name).class("on-node")));
    columns.extend([Column::new("status", labels.status), Column::actions(view)]);
    html! {
        table.list.cards {
            thead { tr { (view.render_headings(&columns)) } }
            tbody {
                @for row in rows.iter().take(ROWS_MAX) {
                    @let path = &row.document.path;
                    @let is_open = status::is_open(view, path) && !row.lacks_matcher && !row.nodes.is_empty();
                    tr.opened[is_open] data-key=(path) {
                        td.lead-c data-depth=[(row.depth > 0).then_some(row.depth)] { a href=(row_url(section, row)) { b { (row.id) } } }
                        @if !section.types.is_empty() { td.nowrap { (type_label(view, section, row.text(TYPE).unwrap_or_default())) } }
                        td.line { (render_summary(view, path, &row.document.fields, &[TYPE, "disable"])) }
                        @if section.name == "storage" {
                            td { @if let Some((used, total)) = row.usage() { (render_bar(share(used, total))) span.sub2 { (view.format_share(used, total)) } } }
                        }
                        @for node in node_columns {
                            td.on-node {
                                @match row.nodes.iter().find(|status| status.node == node.name).map(|status| status.badge(view)) {
                                    Some((class, word)) => { i.g.(class) role="img" aria-label=(word) title=(word) {} }
                                    None => "–",
                                }
                            }
                        }
                        td {
                            @if row.lacks_matcher { span.s.warn { (labels.unused) } span.sub2 { (labels.no_matcher) } }
                            @else { (status::render_status(view, path, row.nodes)) }
                            @for field in statuses.conflicts_of(path) {
                                span.sub2 { (field_label(view, Some(section), row.text(TYPE), field)) (render_conflict_mark(view)) }
                            }
                        }
                        td.do { (render_next_step(view, section, row)) (render_row_buttons(view, path)) }
                    }
                    @if is_open { tr.detail data-key={ (path) "/nodes" } { td colspan=(columns.len()) { (status::render_details(view, row.nodes)) } } }
                }
            }
        }
        @if rows.len() > ROWS_MAX {
            div.foot { a href={ "/settings?section=" (section.name) } { ((view.messages().settings.more)(rows.len() - ROWS_MAX)) } }
        }
    }
}

/// Returns where the name of a row leads: to its Summary if it has one, and else to its form.
fn row_url(section: &Section, row: &Row<'_>) -> String {
    match section.name {
        "storage" | "network" => {
            format!("/{}/{}/summary", section.name, url_encoded(row.id, false))
        }
        _ => document_url(&row.document.path),
    }
}

/// Returns the rows in the order of the URL. By default, networks are nested.
fn ordered_rows<'r>(
    view: &View,
    section: &Section,
    documents: &'r [Document],
    statuses: &'r Statuses,
) -> Vec<Row<'r>> {
    let matcher_targets = Vec::from_iter(
        documents.iter().filter_map(|document| document.fields.get("target")?.as_array()).flatten(),
    );
    let mut rows = Vec::from_iter(documents.iter().map(|document| {
        let id = section.id_in(&document.path).unwrap_or_default();
        let is_enabled = document.fields.get("disable") != Some(&Value::Bool(true));
        let lacks_matcher = section.name == "notify"
            && is_enabled
            && TestTarget::is_target(&document.path, document.fields.get(TYPE))
            && matcher_targets.iter().all(|target| *target != id);
        Row { document, id, nodes: statuses.of(&document.path), depth: 0, lacks_matcher }
    }));
    // Sorting by the path from the zone down puts each network right after its parent.
    rows.sort_by_cached_key(|row| {
        Vec::from_iter(ancestry(documents, row.id).into_iter().rev().map(SortKey::text))
    });
    if view.query_value("sort").is_none() {
        for row in &mut rows {
            row.depth = ancestry(documents, row.id).len() - 1;
        }
    }
    view.sort_rows(&mut rows, |row, column| match column {
        "type" => row.text(TYPE).map(|name| SortKey::text(type_label(view, section, name))),
        "usage" => Some(SortKey::number(row.usage().map(|(used, total)| share(used, total)))),
        "status" => {
            Some(SortKey::number(row.nodes.iter().map(NodeStatus::severity).min().map(f64::from)))
        }
        _ => Some(SortKey::text(row.id)),
    });
    rows
}

/// Returns `id`, followed by the IDs of its VNet and its zone, where it has them.
fn ancestry<'r>(documents: &'r [Document], id: &'r str) -> Vec<&'r str> {
    let ancestors = std::iter::successors(Some(id), |id| {
        let path = format!("network/{id}");
        let index = documents.binary_search_by(|document| document.path.cmp(&path)).ok()?;
        let fields = &documents[index].fields;
        fields.get("vnet").or(fields.get("zone"))?.as_str()
    });
    // The length is bounded, because a merge can produce a cycle.
    ancestors.take(NESTING_MAX).collect()
}

/// Renders the buttons for what usually follows: a VNet in a zone, a matcher for a target.
fn render_next_step(view: &View, section: &Section, row: &Row<'_>) -> Markup {
    let labels = &view.messages().lists;
    // The type to add, its field that refers to this row, and the label of the button.
    let next = match (section.name, row.text(TYPE).unwrap_or_default()) {
        ("network", "simple" | "vlan" | "qinq" | "vxlan" | "evpn") => {
            Some(("vnet", "zone", labels.add_vnet))
        }
        ("network", "vnet") => Some(("subnet", "vnet", labels.add_subnet)),
        _ => row.lacks_matcher.then_some(("matcher", "target", labels.add_matcher)),
    };
    html! {
        @if let Some((type_name, field, label)) = next.filter(|_| view.can_modify_setting(section.name)) {
            a.btn.quiet.s-btn href={ (add_url(section, Some(type_name))) "&" (field) "=" (url_encoded(row.id, false)) } { (label) }
        }
        @if section.name == "storage" && row.text(TYPE).is_some_and(|name| FILE_TYPES.contains(&name)) {
            a.btn.quiet.s-btn href=(content_url(row.id)) { (view.messages().images.content) }
        }
        @if row.is_target() && view.can_modify_setting(&row.document.path) {
            form method="post" action={ "/apply-status/" (url_encoded(&row.document.path, true)) "?from=list" } { button.btn.quiet.s-btn { (labels.test) } }
        }
    }
}
