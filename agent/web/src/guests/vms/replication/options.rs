//! The fields that the forms of a VM's replication and of a job share.

use std::collections::BTreeSet;

use maud::{Markup, html};
use peerage_api::Span;
use peerage_api::guests::replication::ReplicationOptions;
use peerage_api::guests::vms::{StorageUse, VmStorage};
use peerage_backups::replication::DEFAULT_EVERY_S;

use crate::guests::vms::widgets::Widgets;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{Entries, EntryError};
use crate::view::View;

/// The prefix of the checkboxes' names, which end with the name of a node.
const NODE: &str = "node.";

/// The API has the bandwidth in KiB/s, and the form in MiB/s.
const KIB_PER_MIB: f64 = 1024.0;

pub(super) fn to_entries(
    nodes: &[String],
    every_s: u32,
    storage: Option<&str>,
    bwlimit: Option<u64>,
) -> Entries {
    let mut entries = Entries::default();
    for node in nodes {
        entries.set(&format!("{NODE}{node}"), true);
    }
    entries.set("every", Span::seconds(every_s.into()));
    entries.set("storage", storage.unwrap_or_default());
    entries.set("had_storage", storage.is_some());
    if let Some(kib_per_s) = bwlimit {
        entries.set("bwlimit", kib_per_s as f64 / KIB_PER_MIB);
    }
    entries
}

fn selected_nodes(entries: &Entries) -> impl Iterator<Item = &str> {
    entries.0.keys().filter_map(|name| name.strip_prefix(NODE))
}

/// Parses the fields. An emptied field resets its option to the default.
pub(super) fn parse(view: &View, entries: &Entries) -> Result<ReplicationOptions, EntryError> {
    let labels = &view.messages().replication;
    let nodes = Vec::from_iter(selected_nodes(entries).map(str::to_owned));
    if nodes.is_empty() {
        return Err(EntryError::at("nodes", labels.choose_node));
    }
    let every_s = entries.parse("every")?.map_or(DEFAULT_EVERY_S, Span::saturating_seconds);
    let bwlimit = match entries.parse::<f64>("bwlimit") {
        Ok(None) => 0,
        Ok(Some(mib_per_s)) if mib_per_s.is_finite() && mib_per_s >= 0.0 => {
            (mib_per_s * KIB_PER_MIB).ceil() as u64
        }
        _ => return Err(EntryError::at("bwlimit", labels.wrong_bwlimit)),
    };
    // A storage that the user may not see looks like the default, and must be kept.
    let storage = match entries.text("storage") {
        None if entries.is_on("had_storage") => Some(String::new()),
        chosen => chosen,
    };
    Ok(ReplicationOptions {
        nodes: Some(nodes),
        every_s: Some(every_s),
        storage,
        bwlimit: Some(bwlimit),
    })
}

/// Renders the fields. The node with the ID `owner` is not offered.
pub(super) fn render(widgets: &Widgets<'_>, owner: Option<&str>) -> Markup {
    let messages = widgets.view.messages();
    let labels = &messages.replication;
    let others = widgets.view.permitted_nodes().iter().filter(|node| owner != Some(&*node.id));
    let mut nodes = BTreeSet::from_iter(others.map(|node| node.name.as_str()));
    nodes.extend(selected_nodes(widgets.entries));
    let default_every = Span::seconds(DEFAULT_EVERY_S.into()).to_string();
    html! {
        input type="hidden" name="had_storage" value=(widgets.entries.raw("had_storage"));
        div.field.wide #replica-nodes {
            fieldset {
                legend { (labels.nodes) }
                @for node in &nodes { (widgets.field(&format!("{NODE}{node}"), node).checkbox()) }
                p.help { (if nodes.is_empty() { labels.no_other_node } else { labels.nodes_help }) }
            }
        }
        (widgets.field("every", labels.every).placeholder(&default_every).help(labels.every_help).input())
        (widgets.field("storage", messages.vm_backups.storage).select(&storage_choices(widgets)))
        (widgets.field("bwlimit", messages.migration.bwlimit).help(labels.bwlimit_help).input())
    }
}

fn storage_choices(widgets: &Widgets<'_>) -> Choices {
    let mut choices = Choices::blank(widgets.view.messages().replication.same_storage);
    for (id, fields) in widgets.view.storages() {
        let storage = VmStorage::from_fields(id, &serde_json::Value::from_iter(fields.clone()));
        let uses = [StorageUse::Disks, StorageUse::Containers];
        if !storage.is_shared && uses.into_iter().any(|purpose| storage.check_use(purpose).is_ok())
        {
            choices = choices.option(id, id);
        }
    }
    let chosen = widgets.entries.raw("storage");
    choices.option_if_missing(chosen, chosen)
}
