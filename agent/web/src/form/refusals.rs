//! Warns in the Review step of what the nodes' helpers will refuse.

use std::collections::BTreeMap;

use maud::{Markup, html};
use peerage_api::allowlist::CheckAllowlist;
use peerage_api::members::Member;
use peerage_api::settings::Fields;
use serde_json::Value;

use super::draft::{Changes, Draft};
use crate::view::View;

/// Renders each reason for a refusal with its nodes, and the nodes that could not be asked.
pub(crate) async fn render_refusals(
    view: &View,
    draft: &Draft,
    changes: &Changes,
    current: &Fields,
) -> Markup {
    let value = |name: &str| {
        changes.set.get(name).or(current.get(name).filter(|_| !changes.contains(name)))
    };
    let text = |name: &str| value(name).and_then(Value::as_str).map(str::to_owned);
    let is_storage = draft.section.name == "storage";
    let commands =
        Vec::from_iter(["run", "check", "reload"].into_iter().filter_map(text)).join(",");
    let request = CheckAllowlist {
        path: draft.path(),
        storage_type: draft.type_name.filter(|_| is_storage).map(str::to_owned),
        place: text(if is_storage { "path" } else { "file" }),
        commands: Some(commands).filter(|it| !it.is_empty()),
    };
    let has_effect = value("disable") != Some(&Value::Bool(true))
        && !draft.type_name.is_some_and(|name| draft.section.is_type_stored_only(name));
    let verdicts = if has_effect { view.visible_items(request).await } else { Vec::new() };
    if verdicts.is_empty() {
        return Markup::default();
    }
    let named = value("nodes").and_then(Value::as_array);
    let is_meant = |member: &&Member| {
        named.is_none_or(|nodes| nodes.iter().any(|it| *it == member.name || *it == member.id))
    };
    let (mut refusing, mut unchecked) = (BTreeMap::<&str, Vec<&str>>::new(), Vec::new());
    for member in view.current_members().filter(is_meant) {
        match verdicts.iter().find(|it| it.id == member.id).map(|it| it.refusal.as_deref()) {
            Some(Some(why)) => refusing.entry(why).or_default().push(&member.name),
            Some(None) => {}
            None => unchecked.push(&*member.name),
        }
    }
    let labels = &view.messages().forms;
    html! {
        @for (why, nodes) in &refusing {
            div.notice.warned.refusal {
                i.g.warn aria-hidden="true" {}
                div { p { b { ((labels.will_refuse)(&view.list_names(nodes))) } } p { (view.render_message(why)) } }
            }
        }
        @if !unchecked.is_empty() { p.soft { ((labels.not_checked)(&view.list_names(&unchecked))) } }
    }
}
