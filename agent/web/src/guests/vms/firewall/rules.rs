//! The table of rules, the form that adds one, and the test of a connection.

use maud::{Markup, html};
use peerage_api::firewall::{
    Action, Definition, DefinitionKind, Direction, ListedRule, Rule, RuleChange, TestFirewall,
    parse_card, parse_services,
};

use crate::guests::vms::widgets::Widgets;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{Entries, EntryError};
use crate::guests::vms::widgets::row_action::RowAction;
use crate::view::View;
use crate::widgets::table::render_action_table;

pub(super) struct RuleTable<'t> {
    pub(super) view: &'t View,
    /// The name of the group whose rules these are, or an empty text.
    pub(super) group: &'t str,
    pub(super) may_write: bool,
    pub(super) is_of_guest: bool,
}

impl RuleTable<'_> {
    pub(super) fn render(&self, rules: &[ListedRule]) -> Markup {
        let labels = &self.view.messages().firewall;
        let last = if self.is_of_guest { labels.packets } else { labels.guests };
        let rows = html! { @for listed in rules { (self.render_row(listed, last)) } };
        render_action_table(self.view, &[labels.number, labels.rule, last], &rows, labels.no_rules)
    }

    fn render_row(&self, listed: &ListedRule, last_heading: &str) -> Markup {
        let Self { view, group, may_write, is_of_guest } = *self;
        let labels = &view.messages().firewall;
        let above = listed.number.saturating_sub(1).to_string();
        html! {
            tr {
                td.lead-c { @if is_of_guest { (listed.label()) } @else { (listed.number) } }
                td.break data-th=(labels.rule) {
                    code { (listed.rule) }
                    @if let Some(comment) = &listed.rule.comment { span.sub2 { (comment) } }
                }
                td data-th=(last_heading) {
                    @match listed.packets {
                        Some(packets) => (packets),
                        None if is_of_guest || !group.is_empty() => "–",
                        None => code { (listed.guests()) },
                    }
                }
                td.do { @if let Some(id) = listed.id.as_deref().filter(|_| may_write) {
                    @let row = RowAction { view, url: view.current_path(), fields: &[("list", group), ("rule", id), ("above", &above)] };
                    @if listed.number > 1 { (row.immediate("move", labels.move_up)) }
                    (row.confirmed("remove", view.messages().lists.remove, &listed.rule.to_string()))
                } }
            }
        }
    }
}

/// Reads what a row's button or the form asks for.
pub(super) fn parse_change(view: &View, entries: &Entries) -> Result<RuleChange, EntryError> {
    let id = entries.raw("rule").to_owned();
    match entries.raw("do") {
        "remove" => Ok(RuleChange { remove: vec![id], ..RuleChange::default() }),
        "move" => Ok(RuleChange {
            move_rule: Some(id),
            position: entries.parse("above")?,
            ..RuleChange::default()
        }),
        "" => {
            let add = vec![parse_rule(view, entries)?];
            Ok(RuleChange { add, position: entries.parse("position")?, ..RuleChange::default() })
        }
        _ => Err(EntryError::at("do", "there is no such action")),
    }
}

fn parse_rule(view: &View, entries: &Entries) -> Result<Rule, EntryError> {
    let mut rule = match entries.raw("action") {
        "allow-in" => Rule::new(Action::Allow, Direction::In),
        "drop-in" => Rule::new(Action::Drop, Direction::In),
        "allow-out" => Rule::new(Action::Allow, Direction::Out),
        "drop-out" => Rule::new(Action::Drop, Direction::Out),
        _ => Rule::include(entries.parse("action")?),
    };
    if rule.action != Action::Include || entries.text("services").is_some() {
        let services: String = entries.require("services", view.messages().vms.enter_value)?;
        rule.services = parse_services(&services).map_err(|why| EntryError::at("services", why))?;
    }
    for peer in entries.items("peers") {
        rule.peers.push(peer.parse().map_err(|why| EntryError::at("peers", why))?);
    }
    let card = entries.text("card").map(|name| parse_card(&name));
    rule.net = card.transpose().map_err(|why| EntryError::at("card", why))?;
    rule.comment = entries.text("comment");
    Ok(rule)
}

pub(super) fn render_rule_form(
    widgets: &Widgets<'_>,
    definitions: &[Definition],
    is_of_guest: bool,
) -> Markup {
    let view = widgets.view;
    let labels = &view.messages().firewall;
    let mut actions = Choices::default()
        .option("allow-in", labels.allow_in)
        .option("drop-in", labels.drop_in)
        .option("allow-out", labels.allow_out)
        .option("drop-out", labels.drop_out);
    for group in definitions.iter().filter(|definition| definition.kind == DefinitionKind::Group) {
        // The space keeps a group from passing for one of the actions above.
        actions = actions.option(&format!(" {}", group.name), &(labels.include)(&group.name));
    }
    html! {
        section.panel #add-rule {
            header { h2 { (labels.add_rule) } }
            form.form method="post" action=(view.current_path()) {
                div.body.fields.two {
                    (widgets.field("action", labels.action).select(&actions))
                    (widgets.field("services", labels.services).help(labels.services_help).input())
                    (widgets.field("peers", labels.peers).help(labels.peers_help).input())
                    @if is_of_guest {
                        (widgets.field("card", labels.card).help(labels.card_help).input())
                    } @else {
                        (widgets.field("target", labels.guests).help(labels.target_help).placeholder("all").input())
                    }
                    (widgets.field("position", labels.number).help(labels.position_help).input())
                    (widgets.field("comment", labels.comment).input())
                }
                div.foot { button.btn.primary { (labels.add_rule) } }
            }
        }
    }
}

/// Renders the form that tests a connection, with the result for the page's query.
pub(super) async fn render_test(view: &View, guest: &str) -> Markup {
    let labels = &view.messages().firewall;
    let mut entries = Entries::default();
    entries.set("to", guest);
    for name in ["from", "to", "service"] {
        if let Some(value) = view.query_value(name) {
            entries.set(name, value);
        }
    }
    let run = async {
        let if_empty = view.messages().vms.enter_value;
        let from = entries.require("from", if_empty)?;
        let to = entries.require("to", if_empty)?;
        let service = entries.require("service", if_empty)?;
        Ok::<_, EntryError>(view.call(TestFirewall { from, to, service }).await?)
    };
    let result = if entries.has("service") { Some(run.await) } else { None };

    let error = result.as_ref().and_then(|result| result.as_ref().err());
    Widgets::render_form(view, &entries, error, |widgets| {
        html! {
            section.panel #firewall-test {
                header { h2 { (labels.test_title) } }
                form.form method="get" action={ (view.current_path()) "#firewall-test" } {
                    div.body.fields.two {
                        (widgets.field("from", labels.source).help(labels.end_help).input())
                        (widgets.field("to", labels.destination).input())
                        (widgets.field("service", labels.service).placeholder("tcp/22").input())
                    }
                    div.foot { button.btn { (view.messages().lists.test) } }
                }
                @if let Some(Ok(test)) = &result {
                    div.body { @for step in &test.steps {
                        p.break { span.s.(if step.is_allowed { "pass" } else { "fail" }) { (view.render_message(&step.message)) } }
                    } }
                }
            }
        }
    })
}
