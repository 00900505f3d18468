//! The fields of a backup job's form that select its VMs.
//!
//! A job stores two filters, `target` and `exclude`. Checkboxes become a filter by UUID, which
//! survives a rename. A filter that the lists cannot express is edited as text.

use std::collections::BTreeSet;

use maud::{Markup, html};
use peerage_api::access::pools::Pool;
use peerage_api::guests::backups::VmCoverage;
use peerage_api::guests::{Guest, ListGuests};
use peerage_backups::jobs::FILTER_BYTES_MAX;

use crate::guests::vms::widgets::Widgets;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{Entries, EntryError};
use crate::view::View;
use crate::widgets::merge::FieldSet;

pub(super) const FIELDS: FieldSet =
    &["selection", "tag", "pool", "target", "exclude", "vm.*", "except.*"];

/// The values of the list `selection`. The stylesheet shows the fields that belong to each.
const ALL: &str = "all";
const VMS: &str = "vms";
const TAG: &str = "tag";
const POOL: &str = "pool";
const FILTER: &str = "filter";

/// The prefixes of the checkboxes' names, which end with a UUID.
const INCLUDED: &str = "vm.";
const EXCLUDED: &str = "except.";

/// If whole UUIDs do not fit into a filter, it has this many characters of each, and a wildcard.
const SHORT_ID_CHARS: usize = 8;

pub(super) async fn load_vms(view: &View) -> Vec<Guest> {
    let mut guests = view.visible_items(ListGuests::of_manageable_engines()).await;
    guests.retain(Guest::is_manageable);
    guests
}

/// Returns the values of a filter that has only one term, with this key.
fn values_of<'f>(filter: &'f str, key: &str) -> Option<Vec<&'f str>> {
    let values = filter.strip_prefix(key)?.strip_prefix(':')?;
    (!values.contains(char::is_whitespace)).then(|| values.split(',').collect())
}

fn only_value_of<'f>(filter: &'f str, key: &str) -> Option<&'f str> {
    let [value] = values_of(filter, key)?[..] else { return None };
    Some(value)
}

/// Returns the `selection` for a filter that selects all VMs, one tag or one pool.
fn group_of(filter: &str) -> Option<&'static str> {
    if filter == ALL {
        return Some(ALL);
    }
    // These two values are also the keys of their terms.
    [TAG, POOL].into_iter().find(|key| only_value_of(filter, key).is_some())
}

/// Returns whether a value of an `id` term, as this form writes it, stands for a UUID.
fn names_vm(value: &str, uuid: &str) -> bool {
    match value.strip_suffix('*') {
        Some(start) => start.len() == SHORT_ID_CHARS && uuid.starts_with(start),
        None => value == uuid,
    }
}

/// Sets the fields from a job's filters.
pub(super) fn fill(entries: &mut Entries, target: &str, exclude: &str, vms: &[Guest]) {
    // `None` means that checkboxes cannot express the filter. A list of VMs has no exceptions.
    let included = if exclude.is_empty() { values_of(target, "id") } else { None };
    let excluded = if exclude.is_empty() { Some(Vec::new()) } else { values_of(exclude, "id") };
    let selection = match (included, excluded) {
        (Some(included), _) => {
            tick(entries, INCLUDED, included, vms);
            VMS
        }
        (None, Some(excluded)) if let Some(group) = group_of(target) => {
            tick(entries, EXCLUDED, excluded, vms);
            group
        }
        _ => {
            entries.set("target", target);
            entries.set("exclude", exclude);
            FILTER
        }
    };
    entries.set("selection", selection);
    entries.set("tag", only_value_of(target, "tag").unwrap_or_default());
    entries.set("pool", only_value_of(target, "pool").unwrap_or_default());
}

/// Ticks the checkbox of each VM that `values` names.
fn tick(entries: &mut Entries, prefix: &str, values: Vec<&str>, vms: &[Guest]) {
    for value in values {
        let vm = vms.iter().find(|vm| names_vm(value, &vm.key));
        entries.set(&format!("{prefix}{}", vm.map_or(value, |vm| &vm.key)), true);
    }
}

/// Returns the UUIDs whose checkboxes with this prefix are ticked.
fn ticked<'e>(entries: &'e Entries, prefix: &str) -> Vec<&'e str> {
    entries.0.keys().filter_map(|name| name.strip_prefix(prefix)).collect()
}

/// Returns the filter for these UUIDs, which is empty if there are none.
fn filter_by_id(ids: &[&str]) -> String {
    if ids.is_empty() {
        return String::new();
    }
    let whole = format!("id:{}", ids.join(","));
    if whole.len() <= FILTER_BYTES_MAX {
        return whole;
    }
    let short = Vec::from_iter(ids.iter().map(|id| format!("{id:.SHORT_ID_CHARS$}*")));
    format!("id:{}", short.join(","))
}

/// Returns the filters `target` and `exclude`.
pub(super) fn parse(view: &View, entries: &Entries) -> Result<(String, String), EntryError> {
    let labels = &view.messages().guest_pages;
    let if_empty = labels.choose_value;
    let excluded = filter_by_id(&ticked(entries, EXCLUDED));
    match entries.raw("selection") {
        ALL => Ok((ALL.to_owned(), excluded)),
        TAG => Ok((format!("tag:{}", entries.require::<String>("tag", if_empty)?), excluded)),
        POOL => Ok((format!("pool:{}", entries.require::<String>("pool", if_empty)?), excluded)),
        VMS => match ticked(entries, INCLUDED).as_slice() {
            [] => Err(EntryError::at("selection", labels.choose_vm)),
            ids => Ok((filter_by_id(ids), String::new())),
        },
        _ => {
            let target = entries.require("target", view.messages().vms.enter_value)?;
            Ok((target, entries.text("exclude").unwrap_or_default()))
        }
    }
}

pub(super) fn render(widgets: &Widgets<'_>, vms: &[Guest], pools: &[Pool]) -> Markup {
    let labels = &widgets.view.messages().guest_pages;
    let backups = &widgets.view.messages().vm_backups;
    let selections = Choices::default()
        .option(ALL, labels.all_vms)
        .option(VMS, labels.selected_vms)
        .option(TAG, labels.tagged_vms)
        .option(POOL, labels.pooled_vms)
        .option(FILTER, labels.filtered_vms);
    let mut tags = BTreeSet::from_iter(vms.iter().flat_map(|vm| &vm.tags).cloned());
    tags.extend(widgets.entries.text("tag"));
    let tag_choices = Choices::blank(labels.choose).names(&Vec::from_iter(tags));
    let mut pool_names = BTreeSet::from_iter(pools.iter().map(|pool| pool.name.clone()));
    pool_names.extend(widgets.entries.text("pool"));
    let pool_choices = Choices::blank(labels.choose).names(&Vec::from_iter(pool_names));
    html! {
        div.wide.fields.two {
            (widgets.field("selection", labels.selection).select(&selections))
            div.if-tag { (widgets.field("tag", labels.tag).select(&tag_choices)) }
            div.if-pool { (widgets.field("pool", widgets.view.messages().pools.pool).select(&pool_choices)) }
        }
        div.wide.fields.two.if-filter {
            (widgets.field("target", backups.target).help(backups.target_help).input())
            (widgets.field("exclude", backups.exclude).input())
        }
        div.field.wide.if-vms { (render_checkboxes(widgets, backups.target, INCLUDED, vms)) }
        div.field.wide.unless-vms.unless-filter { (render_checkboxes(widgets, backups.exclude, EXCLUDED, vms)) }
    }
}

fn render_checkboxes(widgets: &Widgets<'_>, legend: &str, prefix: &str, vms: &[Guest]) -> Markup {
    // The job keeps a VM that is not listed now, for example because its node is offline.
    let mut unlisted = ticked(widgets.entries, prefix);
    unlisted.retain(|id| vms.iter().all(|vm| vm.key != *id));
    html! {
        fieldset {
            legend { (legend) }
            div.picker { ul {
                @for vm in vms { (render_checkbox(widgets.entries, prefix, &vm.key, &vm.name, &vm.node)) }
                @for id in &unlisted { (render_checkbox(widgets.entries, prefix, id, id, widgets.view.messages().guests.unknown)) }
            } }
            @if vms.is_empty() && unlisted.is_empty() { p.help { (widgets.view.messages().vm_backups.no_vms) } }
        }
    }
}

fn render_checkbox(entries: &Entries, prefix: &str, id: &str, name: &str, note: &str) -> Markup {
    let field = format!("{prefix}{id}");
    html! {
        li { label {
            input type="checkbox" name=(field) value="true" checked[entries.has(&field)];
            span.break { (name) " " small { (note) } }
        } }
    }
}

/// Renders one of a job's filters, with names in place of UUIDs.
pub(super) fn describe(view: &View, filter: &str, vms: &[VmCoverage]) -> Markup {
    if filter == ALL {
        return html! { (view.messages().guest_pages.all_vms) };
    }
    let Some(ids) = values_of(filter, "id") else { return html! { code { (filter) } } };
    let mut names = Vec::new();
    for id in ids {
        let vm = vms.iter().find(|vm| names_vm(id, vm.uuid.as_str()));
        names.push(vm.map_or(id, |vm| vm.name.as_str()));
    }
    html! { (view.list_names(&names)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hundred_vms_fit_into_a_filter() {
        let uuids =
            Vec::from_iter((0..100).map(|n| format!("{n:08x}-0000-4000-8000-000000000000")));
        let filter = filter_by_id(&Vec::from_iter(uuids.iter().map(String::as_str)));
        assert!(filter.len() <= FILTER_BYTES_MAX, "{filter}");
        for (value, uuid) in values_of(&filter, "id").unwrap().into_iter().zip(&uuids) {
            assert!(names_vm(value, uuid), "{value}");
        }
    }
}
