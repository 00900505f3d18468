//! Data Center > Affinity: the rules with their observed state, and the form of a rule.

use std::collections::BTreeSet;

use axum::extract::Form;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::Resource;
use peerage_api::Operation as _;
use peerage_api::guests::affinity::{
    AddAffinityRule, AffinityKind, AffinityOptions, AffinityState, AffinityStatus,
    ListAffinityRules, RemoveAffinityRule, SetAffinityRule,
};
use peerage_api::text::url_encoded;

use super::widgets::Widgets;
use super::widgets::choices::Choices;
use super::widgets::entries::{Entries, EntryError, with_rejection_status};
use super::widgets::row_action::RowAction;
use crate::menu::Page;
use crate::view::View;
use crate::widgets::merge::{merge_current, record_originals, render_originals};
use crate::widgets::table::render_action_table;

/// The path of the form. It edits the rule that the parameter `edit` names, or else adds a rule.
pub(super) const PATH: &str = "/affinity/rule";

/// The prefix of the checkboxes' names, which end with the name of a node.
const NODE: &str = "node.";

/// The fields of a rule. The form keeps their first values, so that it saves only those that differ.
const FIELDS: [&str; 4] = ["kind", "guests", "nodes", "required"];

const KINDS: [(&str, AffinityKind); 3] = [
    ("apart", AffinityKind::Apart),
    ("together", AffinityKind::Together),
    ("nodes", AffinityKind::Nodes),
];

pub(super) async fn show_rules(view: View) -> Response {
    let rules = match view.call(ListAffinityRules {}).await {
        Ok(rules) => rules,
        Err(error) => return view.render_error_page(&error),
    };
    let messages = view.messages();
    let labels = &messages.affinity;
    let may_write = view.is_allowed(AddAffinityRule::PRIVILEGE.on(Resource::Root));
    let headings = [labels.rule, labels.placement, messages.guests.guests, messages.guests.state];
    let rows = html! { @for status in &rules { (render_rule(&view, status, may_write)) } };
    let content = html! {
        section.panel #affinity-rules {
            header { h2 { (labels.rules) } @if may_write { a.btn.primary #add-rule href=(PATH) { (labels.add) } } }
            (render_action_table(&view, &headings, &rows, labels.no_rules))
        }
    };
    view.render_section_page(Page::Affinity, &Markup::default(), &Markup::default(), &content)
}

fn render_rule(view: &View, status: &AffinityStatus, may_write: bool) -> Markup {
    let messages = view.messages();
    let labels = &messages.affinity;
    let (glyph, state) = match status.state {
        AffinityState::Ok => ("pass", labels.holds),
        AffinityState::Broken => ("warn", labels.broken),
        AffinityState::Unused => ("stale", labels.unused),
        AffinityState::Unknown => ("stale", messages.guests.unknown),
    };
    let row = RowAction { view, url: PATH, fields: &[("edit", status.rule.as_str())] };
    html! {
        tr data-key=(status.rule) {
            td.lead-c.break { b { (status.rule) } span.sub2 { (if status.required { labels.required } else { labels.preferred }) } }
            td.break data-th=(labels.placement) { @match status.kind {
                AffinityKind::Apart => { (labels.apart) }
                AffinityKind::Together => { (labels.together) }
                AffinityKind::Nodes => { (status.nodes.join(", ")) }
            } }
            td.break data-th=(messages.guests.guests) {
                code { (status.guests) }
                @for guest in &status.members {
                    @let url = format!("/guests/{}/{}/{}", guest.node_id, guest.engine, url_encoded(&guest.key, false));
                    span.sub2 {
                        a href=(url) { (guest.node) "/" (guest.name) }
                        @if guest.breaks.is_some() { " " a href={ (url) "/migrate" } { (labels.migrate) } }
                    }
                }
            }
            td.break data-th=(messages.guests.state) {
                span.s.(glyph) { (state) }
                @for warning in &status.warnings { span.sub2 { (view.render_message(warning)) } }
            }
            td.do { @if may_write {
                a.btn.quiet.s-btn href={ (PATH) "?edit=" (status.rule) } { (messages.vm_backups.edit) }
                (row.confirmed("remove", messages.lists.remove, &(labels.remove_means)(&status.rule)))
            } }
        }
    }
}

pub(super) async fn show_form(view: View) -> Response {
    let view = view.without_live_updates();
    let mut entries = Entries::default();
    if let Some(name) = view.query_value("edit") {
        let rules = view.call(ListAffinityRules {}).await.unwrap_or_default();
        let Some(status) = rules.iter().find(|status| status.rule == name) else {
            return Redirect::to(Page::Affinity.path()).into_response();
        };
        entries = to_entries(status);
        record_originals(&mut entries.0);
    }
    render_form(&view, &entries, None)
}

fn to_entries(status: &AffinityStatus) -> Entries {
    let mut entries = Entries::default();
    entries.set("edit", &status.rule);
    entries
        .set("kind", KINDS.iter().find(|(_, kind)| *kind == status.kind).map_or("", |kind| kind.0));
    entries.set("guests", &status.guests);
    entries.set("required", if status.required { "true" } else { "" });
    for node in &status.nodes {
        entries.set(&format!("{NODE}{node}"), true);
    }
    entries
}

fn selected_nodes(entries: &Entries) -> impl Iterator<Item = &str> {
    entries.0.keys().filter_map(|name| name.strip_prefix(NODE))
}

fn value_of(entries: &Entries, field: &str) -> String {
    match field {
        "nodes" => Vec::from_iter(selected_nodes(entries)).join(","),
        _ => entries.raw(field).to_owned(),
    }
}

/// Saves or removes a rule, as the field `do` says.
pub(super) async fn change_rule(view: View, Form(mut entries): Form<Entries>) -> Response {
    match submit(&view, &mut entries).await {
        Ok(_) => Redirect::to(Page::Affinity.path()).into_response(),
        Err(rejection) if entries.has("do") => view.render_error_page(&rejection.error),
        Err(rejection) => render_form(&view, &entries, Some(&rejection)),
    }
}

async fn submit(view: &View, entries: &mut Entries) -> Result<AffinityStatus, EntryError> {
    if entries.action(&[("", false), ("remove", true)])? {
        return Ok(view.call(RemoveAffinityRule { rule: entries.raw("edit").to_owned() }).await?);
    }
    let mut current = Entries::default();
    if let Some(name) = entries.text("edit") {
        let rules = view.call(ListAffinityRules {}).await?;
        if let Some(status) = rules.iter().find(|status| status.rule == name) {
            current = to_entries(status);
            merge_current(view.messages(), &mut entries.0, &current.0, &[&["kind", "node.*"]])?;
        }
    }

    let [kind, guests, nodes, required] = FIELDS.map(|field| {
        Some(value_of(entries, field)).filter(|value| *value != value_of(&current, field))
    });
    let kind = KINDS.iter().find(|(name, _)| kind.as_deref() == Some(*name)).map(|(_, kind)| *kind);
    // The boxes of a rule that had nodes may stay checked when it gets another kind.
    let drops_nodes = entries.raw("kind") != "nodes" && current.raw("kind") == "nodes";
    let nodes = nodes
        .filter(|_| !drops_nodes)
        .map(|_| selected_nodes(entries).map(str::to_owned).collect());
    let options =
        AffinityOptions { kind, guests, nodes, required: required.map(|value| value == "true") };
    let saved = match entries.text("edit") {
        Some(rule) => view.call(SetAffinityRule { rule, options }).await,
        None => {
            view.call(AddAffinityRule { rule: entries.text("rule").unwrap_or_default(), options })
                .await
        }
    };
    Ok(saved?)
}

fn render_form(view: &View, entries: &Entries, error: Option<&EntryError>) -> Response {
    let messages = view.messages();
    let labels = &messages.affinity;
    let name = entries.raw("edit");
    let kinds = Choices::default()
        .option("apart", labels.apart)
        .option("together", labels.together)
        .option("nodes", labels.on_nodes);
    let mut nodes =
        BTreeSet::from_iter(view.permitted_nodes().iter().map(|node| node.name.as_str()));
    nodes.extend(selected_nodes(entries));
    let form = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            form.panel.form #affinity-rule method="post" action=(PATH) {
                input type="hidden" name="edit" value=(name);
                (render_originals(&entries.0))
                div.body.fields.two {
                    @if name.is_empty() {
                        div.wide { (widgets.field("rule", messages.vms.name).required().help(messages.vm_backups.snapshot_name_help).input()) }
                    }
                    (widgets.field("guests", messages.guests.guests).required().help(labels.guests_help).input())
                    (widgets.field("kind", labels.placement).select(&kinds))
                    div.field.wide { fieldset {
                        legend { (labels.nodes) }
                        @for node in &nodes { (widgets.field(&format!("{NODE}{node}"), node).checkbox()) }
                    } }
                    div.wide { (widgets.field("required", labels.required).help(labels.required_help).checkbox()) }
                }
                div.foot {
                    button.btn.primary { (messages.vm_backups.save) }
                    a.btn href=(Page::Affinity.path()) { (messages.shell.cancel) }
                }
            }
        }
    });
    let denied = view.render_denied_notice(AddAffinityRule::PRIVILEGE.on(Resource::Root));
    let title = format!("{} {name}", labels.rule);
    let content = html! {
        header.head { div { h1.break { (title.trim_end()) } } }
        div.stack.page-form { (denied.unwrap_or(form)) }
    };
    let topic = Page::Affinity.guide_topic();
    with_rejection_status(error, view.page_with_sidebar(title.trim_end(), topic, None, &content))
}
