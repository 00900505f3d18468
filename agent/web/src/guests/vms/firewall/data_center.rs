//! Data Center > Firewall: the rules for many guests, the groups, sets and services, and the port forwards.

use axum::extract::Form;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::Resource;
use peerage_api::Operation as _;
use peerage_api::firewall::{
    ChangeFirewallDefinition, ChangeFirewallRules, Definition, DefinitionKind, Firewall,
    FirewallChange, GetFirewall, RemoveFirewallDefinition,
};
use peerage_api::forwards::ListPortForwards;

use super::forwards;
use super::rules::{RuleTable, parse_change, render_rule_form, render_test};
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{Entries, EntryError, with_rejection_status};
use crate::guests::vms::widgets::row_action::RowAction;
use crate::guests::vms::widgets::{Group, Widgets, render_warning, render_warnings};
use crate::menu::Page;
use crate::view::View;
use crate::widgets::table::render_action_table;

pub(crate) async fn show_page(view: View) -> Response {
    render_page(&view, &Entries::default(), None, &[]).await
}

pub(crate) async fn change(view: View, Form(entries): Form<Entries>) -> Response {
    match submit(&view, &entries).await {
        Ok(change) if change.warnings.is_empty() => {
            Redirect::to(Page::Firewall.path()).into_response()
        }
        Ok(change) => render_page(&view, &Entries::default(), None, &change.warnings).await,
        Err(error) => render_page(&view, &entries, Some(&error), &[]).await,
    }
}

async fn submit(view: &View, entries: &Entries) -> Result<FirewallChange, EntryError> {
    match entries.raw("do") {
        "forward" | "unforward" => return forwards::submit(view, entries).await,
        "define" | "undefine" => return submit_definition(view, entries).await,
        _ => {}
    }
    let mut change = parse_change(view, entries)?;
    let mut group = entries.parse("list")?;
    match entries.text("target").as_deref().filter(|target| *target != "all") {
        Some(target) if let Some(name) = target.strip_prefix("group:") => {
            group = Some(name.parse().map_err(|why| EntryError::at("target", why))?);
        }
        Some(_) => {
            for rule in &mut change.add {
                rule.guests = entries.parse("target")?;
            }
        }
        None => {}
    }
    Ok(view.call(ChangeFirewallRules { group, change }).await?)
}

async fn submit_definition(view: &View, entries: &Entries) -> Result<FirewallChange, EntryError> {
    let kind = match entries.raw("kind") {
        "group" => DefinitionKind::Group,
        "service" => DefinitionKind::Service,
        _ => DefinitionKind::Set,
    };
    let name = entries.require("name", view.messages().vms.enter_value)?;
    if entries.raw("do") == "undefine" {
        return Ok(view.call(RemoveFirewallDefinition { kind, name }).await?);
    }
    let [add, remove] =
        ["add", "remove"].map(|field| entries.items(field).map(str::to_owned).collect());
    Ok(view.call(ChangeFirewallDefinition { kind, name, add, remove }).await?)
}

async fn render_page(
    view: &View,
    entries: &Entries,
    error: Option<&EntryError>,
    warnings: &[String],
) -> Response {
    let (firewall, forwards, test) = tokio::join!(
        view.call(GetFirewall {}),
        view.call(ListPortForwards {}),
        render_test(view, "")
    );
    let firewall = match firewall {
        Ok(firewall) => firewall.make(),
        Err(error) => return view.render_error_page(&error),
    };
    let may_write = view.is_allowed(ChangeFirewallRules::PRIVILEGE.on(Resource::Root));
    let panels = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            (render_warnings(view, warnings))
            @if !firewall.is_redacted { (render_rules(view, &firewall, may_write)) }
            @if may_write { (render_rule_form(widgets, &firewall.definitions, false)) }
            (render_definitions(widgets, &firewall.definitions, may_write))
            @if let Ok(forwards) = forwards { (forwards::render(widgets, &forwards.all())) }
            (test)
        }
    });
    let content = html! { div.stack { (panels) } };
    let page =
        view.render_section_page(Page::Firewall, &Markup::default(), &Markup::default(), &content);
    with_rejection_status(error, page)
}

fn render_rules(view: &View, firewall: &Firewall, may_write: bool) -> Markup {
    let labels = &view.messages().firewall;
    let groups =
        firewall.definitions.iter().filter(|definition| definition.kind == DefinitionKind::Group);
    html! {
        @if firewall.has_conflict { (render_warning(&html! { (labels.conflict) })) }
        section.panel #firewall-rules {
            header { h2 { (labels.rules) } }
            div.body { p.soft { (labels.data_center_help) } }
            (RuleTable { view, group: "", may_write, is_of_guest: false }.render(&firewall.rules))
        }
        @for group in groups {
            @if group.has_conflict { (render_warning(&html! { b { (group.name) } ": " (labels.conflict) })) }
            section.panel id={ "group-" (group.name) } {
                header { h2.break { "group:" (group.name) } @if may_write { (render_removal(view, group)) } }
                (RuleTable { view, group: &group.name, may_write, is_of_guest: false }.render(&group.rules))
            }
        }
    }
}

fn render_removal(view: &View, definition: &Definition) -> Markup {
    let kind = definition.kind.to_string();
    let row = RowAction {
        view,
        url: view.current_path(),
        fields: &[("kind", &kind), ("name", &definition.name)],
    };
    row.confirmed("undefine", view.messages().lists.remove, &format!("{kind}:{}", definition.name))
}

fn render_definitions(
    widgets: &Widgets<'_>,
    definitions: &[Definition],
    may_write: bool,
) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().firewall;
    let (built_in, own): (Vec<_>, Vec<_>) =
        definitions.iter().partition(|definition| definition.is_built_in);
    let rows = html! {
        @for definition in own.iter().filter(|definition| definition.kind != DefinitionKind::Group) {
            tr data-key={ (definition.kind) ":" (definition.name) } {
                td.lead-c.break { b { (definition.kind) ":" (definition.name) } }
                td.break data-th=(labels.entries) {
                    code { (definition.entries.join(", ")) }
                    @if definition.has_conflict { span.sub2 { (labels.conflict) } }
                }
                td.do { @if may_write { (render_removal(view, definition)) } }
            }
        }
    };
    let kinds = Choices::default().option("set", labels.set).option("service", labels.service);
    let names = html! {
        p.wide.break { @for service in built_in { b { (service.name) } " " code { (service.entries.join(",")) } " " } }
    };
    html! {
        section.panel #firewall-definitions {
            header { h2 { (labels.definitions) } }
            (render_action_table(view, &[view.messages().vms.name, labels.entries], &rows, labels.no_definitions))
            (Group { title: labels.built_in, about: "", is_open: false }.render(&names))
            @if may_write {
                form.form method="post" action=(view.current_path()) {
                    input type="hidden" name="do" value="define";
                    div.body.fields.two {
                        (widgets.field("kind", view.messages().lists.kind).select(&kinds))
                        (widgets.field("name", view.messages().vms.name).input())
                        (widgets.field("add", labels.add_entries).help(labels.entries_help).input())
                        (widgets.field("remove", labels.remove_entries).input())
                    }
                    div.foot { button.btn { (view.messages().vm_backups.save) } }
                }
            }
        }
    }
}
