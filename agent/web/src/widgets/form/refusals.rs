//! Warns in the Review step of what the nodes' helpers will refuse.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use peerage_api::cluster::members::Member;
use peerage_api::host::allowlist::CheckAllowlist;
use peerage_api::settings::{Fields, GetDocument};
use serde_json::Value;

use super::draft::{Changes, Draft};
use crate::view::View;
use crate::widgets::setup::{Need, Survey};

/// A subnet has a vnet, which has a zone.
const PARENTS_MAX: usize = 2;

/// Renders each reason for a refusal with its nodes, and the nodes that could not be asked.
pub(crate) async fn render_refusals(
    view: &View,
    draft: &Draft,
    changes: &Changes,
    current: &Fields,
) -> Markup {
    let request = allowlist_request(draft, changes, current);
    let has_effect = changes.value_after(current, "disable") != Some(&Value::Bool(true))
        && !draft.type_name.is_some_and(|name| draft.section.is_type_stored_only(name));
    let verdicts = if has_effect { view.visible_items(request).await } else { Vec::new() };
    if verdicts.is_empty() {
        return Markup::default();
    }
    let scopes = node_scopes(view, draft, changes, current).await;
    let mut refusing = BTreeMap::<&str, Vec<&str>>::new();
    let mut unchecked = Vec::new();
    for member in view.current_members().filter(|member| is_in_scopes(member, &scopes)) {
        let Some(verdict) = verdicts.iter().find(|verdict| verdict.id == member.id) else {
            unchecked.push(&*member.name);
            continue;
        };
        if let Some(why) = &verdict.refusal {
            refusing.entry(why).or_default().push(&member.name);
        }
    }
    let not_set_up = match Need::of_section(draft.section.name) {
        Some(need) => extract_setup_notice(view, need, &mut refusing).await,
        None => None,
    };
    let labels = &view.messages().forms;
    html! {
        @if let Some((nodes, notice)) = &not_set_up {
            div.stack.refusal { p { b { ((labels.will_refuse)(nodes)) } } (notice) }
        }
        @for (why, nodes) in &refusing {
            div.notice.warned.refusal {
                i.g.warn aria-hidden="true" {}
                div { p { b { ((labels.will_refuse)(&view.list_names(nodes))) } } p { (view.render_message(why)) } }
            }
        }
        @if !unchecked.is_empty() { p.soft { ((labels.not_checked)(&view.list_names(&unchecked))) } }
    }
}

fn allowlist_request(draft: &Draft, changes: &Changes, current: &Fields) -> CheckAllowlist {
    let is_storage = draft.section.name == "storage";
    let commands = ["run", "check", "reload"].map(|name| text_after(changes, current, name));
    let commands = Vec::from_iter(commands.into_iter().flatten()).join(",");
    CheckAllowlist {
        path: draft.path(),
        storage_type: draft.type_name.filter(|_| is_storage).map(str::to_owned),
        place: text_after(changes, current, if is_storage { "path" } else { "file" }),
        commands: Some(commands).filter(|commands| !commands.is_empty()),
        secrets: changes.value_after(current, "secrets").is_some(),
    }
}

fn text_after(changes: &Changes, current: &Fields, field: &str) -> Option<String> {
    Some(changes.value_after(current, field)?.as_str()?.to_owned())
}

/// Returns the `nodes` fields that limit where a document applies. A subnet applies only where its
/// vnet does, and that only where its zone does.
async fn node_scopes(
    view: &View,
    draft: &Draft,
    changes: &Changes,
    current: &Fields,
) -> Vec<Value> {
    let mut scopes = Vec::from_iter(changes.value_after(current, "nodes").cloned());
    if draft.section.name != "network" {
        return scopes;
    }
    let mut parent = text_after(changes, current, "vnet").or(text_after(changes, current, "zone"));
    for _ in 0..PARENTS_MAX {
        let Some(id) = parent else { break };
        let request = GetDocument { path: format!("network/{id}"), ..GetDocument::default() };
        let Ok(document) = view.call(request).await else { break };
        let mut fields = document.make().fields;
        scopes.extend(fields.remove("nodes"));
        parent = fields.get("zone").and_then(Value::as_str).map(str::to_owned);
    }
    scopes
}

fn is_in_scopes(member: &Member, scopes: &[Value]) -> bool {
    let mut lists = scopes.iter().filter_map(Value::as_array);
    lists.all(|nodes| nodes.iter().any(|node| *node == member.name || *node == member.id))
}

/// Removes the nodes that are not set up from `refusing`. Returns their names, and their notice.
async fn extract_setup_notice(
    view: &View,
    need: Need,
    refusing: &mut BTreeMap<&str, Vec<&str>>,
) -> Option<(String, Markup)> {
    let names = BTreeSet::from_iter(refusing.values().flatten().copied());
    let survey = Survey::ask(view, need, |node| names.contains(&*node.name)).await;
    let notice = survey.render_notice(view)?;

    // Nodes with the same refusal lack the same, including those that were not asked.
    let mut lacking: Vec<&str> = Vec::new();
    refusing.retain(|_, nodes| {
        let is_lacking = nodes.iter().any(|node| survey.lacks(node));
        if is_lacking {
            lacking.extend(nodes.iter().copied());
        }
        !is_lacking
    });
    lacking.sort_unstable();
    Some((view.list_names(&lacking), notice))
}
