//! Prints rules, definitions, and the result of a test.

use peerage_api::firewall::{
    Definition, DefinitionKind, FirewallError, FirewallTest, GetFirewall, GetGuestFirewall,
    GuestFirewall, ListedRule, Name, Origin, Peer,
};
use peerage_api::{ApiError, ErrorCode, Span};

use super::{Target, is_for};
use crate::guests::selector::select_vm_at_risk;
use crate::guests::unique_name::Risk;
use crate::output::table::Table;
use crate::output::text::{UNKNOWN, format_count, or_unknown};
use crate::{CliResult, Client, Console};

const CONFLICT: &str = "it was edited on both sides of a partition: check it, and change any entry";

/// Maximum number of entries that a list of definitions shows of each.
const ENTRIES_SHOWN_MAX: usize = 6;

pub(super) async fn show(
    target: Option<Target>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match target {
        None => show_data_center(None, client, console).await,
        Some(Target::DataCenter(guests)) => show_data_center(guests, client, console).await,
        Some(Target::Definition(kind, name)) => {
            let definition = find_definition(kind, &name, client).await?;
            if definition.has_conflict {
                console.warn(CONFLICT);
            }
            if console.wants_json() {
                return console.print_json(&definition);
            }
            if kind == DefinitionKind::Group {
                return console.print_table(&rule_table(&definition.rules, None));
            }
            definition.entries.iter().try_for_each(|entry| console.print_line(entry))
        }
        Some(Target::Guest(guest)) => {
            let (node, uuid) = select_vm_at_risk(&guest, Risk::Harmless, client).await?;
            print_guest(&client.call(&GetGuestFirewall { node, uuid }).await?, console)
        }
    }
}

pub(super) async fn find_definition(
    kind: DefinitionKind,
    name: &Name,
    client: &Client,
) -> Result<Definition, ApiError> {
    let firewall = client.call(&GetFirewall {}).await?;
    if firewall.is_redacted && kind != DefinitionKind::Service {
        return Err(ApiError::new(
            ErrorCode::Forbidden,
            format!("reading a {kind} needs dc.audit on /"),
        ));
    }
    let mut definitions = firewall.definitions.into_iter();
    definitions
        .find(|definition| definition.kind == kind && definition.name == name.as_str())
        .ok_or_else(|| {
            ApiError::new(
                ErrorCode::NotFound,
                FirewallError::Missing(kind, name.to_string()).to_string(),
            )
        })
}

pub(super) async fn list_definitions(
    kind: DefinitionKind,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut definitions = client.call(&GetFirewall {}).await?.definitions;
    definitions.retain(|definition| definition.kind == kind);
    if console.wants_json() {
        return console.print_json(&definitions);
    }
    console.print_table(&definition_table(&definitions))
}

async fn show_data_center(
    guests: Option<Peer>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut firewall = client.call(&GetFirewall {}).await?;
    firewall.rules.retain(|listed| is_for(guests.as_ref(), listed));
    if firewall.has_conflict {
        console.warn(CONFLICT);
    }
    if console.wants_json() {
        return console.print_json(&firewall);
    }
    if firewall.is_redacted {
        console.print_info(
            "`peerage firewall show GUEST` lists the Data Center's rules that apply to a guest",
        );
    } else if firewall.rules.is_empty() {
        console.print_info(
            "the Data Center has no such rules: `peerage firewall show GUEST` lists those of a guest",
        );
    } else {
        let mut table = rule_table(&firewall.rules, None);
        let guests = Vec::from_iter(firewall.rules.iter().map(|listed| listed.guests()));
        table.add_column(["GUESTS"].into_iter().chain(guests.iter().map(String::as_str)));
        console.print_table(&table)?;
    }

    firewall.definitions.retain(|definition| !definition.is_built_in);
    if firewall.definitions.is_empty() {
        return Ok(());
    }
    console.print_line("")?;
    console.print_table(&definition_table(&firewall.definitions))
}

/// Returns a table of rules. With `packets` it has that column, and says whose each rule is.
fn rule_table(rules: &[ListedRule], packets: Option<&str>) -> Table {
    let mut table = Table::new(&[&["NUMBER", "RULE"], packets.as_slice(), &["COMMENT"]].concat());
    for listed in rules {
        let comment = or_unknown(listed.rule.comment.as_deref()).to_owned();
        let rule = listed.rule.to_string();
        if packets.is_some() {
            let count = listed.packets.map_or(UNKNOWN.to_owned(), |count| count.to_string());
            table.add_row([listed.label(), rule, count, comment]);
        } else {
            table.add_row([listed.number.to_string(), rule, comment]);
        }
    }
    table
}

fn definition_table(definitions: &[Definition]) -> Table {
    let mut table = Table::new(&["NAME", "ENTRIES"]);
    for Definition { kind, name, entries, rules, .. } in definitions {
        let contents = match entries.len() {
            0 if !rules.is_empty() => format_count(rules.len() as u64, "rule"),
            0..=ENTRIES_SHOWN_MAX => or_unknown(Some(&entries.join(","))).to_owned(),
            count => format!("{},... ({count})", entries[..ENTRIES_SHOWN_MAX].join(",")),
        };
        table.add_row([format!("{kind}:{name}"), contents]);
    }
    table
}

fn print_guest(firewall: &GuestFirewall, console: &mut Console) -> CliResult {
    for warning in &firewall.warnings {
        console.warn(warning);
    }
    if console.wants_json() {
        return console.print_json(firewall);
    }
    let mut table = Table::new(&[]);
    table.add_field("firewall", &firewall.switches.to_string());
    let problem =
        firewall.problem.as_ref().map(|problem| format!(": {problem}")).unwrap_or_default();
    table.add_field("state", &format!("{}{problem}", firewall.state.as_str()));
    let addresses = Vec::from_iter(firewall.addresses.iter().map(ToString::to_string));
    table.add_field("addresses", or_unknown(Some(&addresses.join(", "))));
    console.print_table(&table)?;

    if !firewall.rules.is_empty() {
        console.print_line("")?;
        console.print_table(&rule_table(&firewall.rules, Some("PACKETS")))?;
    }
    if !firewall.drops.is_empty() {
        let mut table =
            Table::new(&["DROPPED", "SOURCE", "DESTINATION", "SERVICE", "PACKETS", "AGO"]);
        for drop in &firewall.drops {
            table.add_row([
                drop.reason.as_str(),
                &drop.source,
                or_unknown(drop.destination.as_deref()),
                or_unknown(drop.service.as_deref()),
                &drop.packets.to_string(),
                &Span::seconds(drop.age_s).to_string(),
            ]);
        }
        console.print_line("")?;
        console.print_table(&table)?;
    }
    Ok(())
}

pub(super) fn print_test(test: &FirewallTest, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(test);
    }
    let [source, destination] = [test.source, test.destination]
        .map(|ip| ip.map_or("an unknown address".to_owned(), |ip| ip.to_string()));
    let verdict = if test.is_allowed { "allowed" } else { "dropped" };
    console.print_line(&format!("{verdict}, from {source} to {destination}"))?;
    let mut table = Table::new(&[]).indented(2);
    for step in &test.steps {
        table.add_row([&step.message]);
    }
    console.print_table(&table)?;

    let is_default = |listed: &ListedRule| listed.origin == Origin::Default;
    for step in test.steps.iter().filter(|step| step.rule.as_ref().is_some_and(is_default)) {
        console.print_info(format_args!(
            "`peerage firewall allow {} {}` opens the port",
            step.guest, step.service
        ));
    }
    Ok(())
}
