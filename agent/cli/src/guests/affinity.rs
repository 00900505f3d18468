//! `peerage affinity`, which manages the affinity rules, and `peerage guest balance`.

use std::num::NonZeroU32;

use clap::{ArgGroup, Args, Subcommand};
use peerage_api::guests::affinity::{
    AddAffinityRule, AffinityKind, AffinityOptions, AffinityState, AffinityStatus, BalancePlan,
    GetBalancePlan, ListAffinityRules, ProposedMigration, RemoveAffinityRule, SetAffinityRule,
};
use peerage_api::guests::migration::{MigrateGuest, MigrationResult};
use peerage_api::{ApiError, ErrorCode};

use crate::completion::guest_completer;
use crate::jobs::follow_job;
use crate::output::confirm::Confirmation;
use crate::output::table::Table;
use crate::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum AffinityCommand {
    /// List the rules, and whether they hold
    List,
    /// Show a rule, and where its guests are
    Show {
        /// The name of the rule
        rule: String,
    },
    /// Add a rule; it moves no guest
    #[command(mut_group("selection", |group| group.required(true)))]
    Add(RuleArgs),
    /// Change a rule; options that are left out keep their values
    Set(RuleArgs),
    /// Remove a rule
    Remove {
        /// The name of the rule
        rule: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("selection"))]
pub struct RuleArgs {
    /// The name of the rule
    rule: String,
    /// Keep these guests on different nodes: their names, or a filter such as tag:db or pool:dev
    #[arg(long, value_name = "GUESTS", num_args = 1.., group = "selection", add = guest_completer())]
    apart: Option<Vec<String>>,
    /// Keep these guests on one node
    #[arg(long, value_name = "GUESTS", num_args = 1.., group = "selection", add = guest_completer())]
    together: Option<Vec<String>>,
    /// The guests that belong on --nodes
    #[arg(long, value_name = "GUESTS", num_args = 1.., group = "selection", add = guest_completer())]
    guests: Option<Vec<String>>,
    /// The nodes for --guests, separated by commas
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["apart", "together"])]
    nodes: Option<Vec<String>>,
    /// Never break the rule, even if a guest then cannot restart [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    required: Option<bool>,
}

impl RuleArgs {
    fn into_parts(self) -> (String, AffinityOptions) {
        let Self { rule, apart, together, guests, nodes, required } = self;
        let kind = match (&apart, &together, &nodes) {
            (Some(_), ..) => Some(AffinityKind::Apart),
            (_, Some(_), _) => Some(AffinityKind::Together),
            (.., Some(_)) => Some(AffinityKind::Nodes),
            _ => None,
        };
        let guests = apart.or(together).or(guests).map(|words| words.join(" "));
        (rule, AffinityOptions { kind, guests, nodes, required })
    }
}

pub(crate) async fn run_affinity_command(
    command: AffinityCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let status = match command {
        AffinityCommand::List => {
            let rules = client.call(&ListAffinityRules {}).await?;
            for warning in rules.iter().flat_map(|status| &status.warnings) {
                console.warn(warning);
            }
            if console.wants_json() {
                return console.print_json(&rules);
            }
            return print_rules(&rules, console);
        }
        AffinityCommand::Show { rule } => {
            let rules = client.call(&ListAffinityRules {}).await?;
            rules.into_iter().find(|status| status.rule == rule).ok_or_else(|| {
                ApiError::new(ErrorCode::NotFound, format!("there is no affinity rule {rule:.80}"))
                    .hint("`peerage affinity list` shows them")
            })?
        }
        AffinityCommand::Add(args) => {
            let (rule, mut options) = args.into_parts();
            options.kind.get_or_insert(AffinityKind::Nodes);
            client.call(&AddAffinityRule { rule, options }).await?
        }
        AffinityCommand::Set(args) => {
            let (rule, options) = args.into_parts();
            client.call(&SetAffinityRule { rule, options }).await?
        }
        AffinityCommand::Remove { rule, confirmation } => {
            confirmation.ask(&format!("Remove the affinity rule {rule}?"), console)?;
            let message = format!("the affinity rule {rule} was removed");
            return console
                .print_result(&client.call(&RemoveAffinityRule { rule }).await?, message);
        }
    };
    for warning in &status.warnings {
        console.warn(warning);
    }
    if console.wants_json() {
        return console.print_json(&status);
    }
    print_rules(std::slice::from_ref(&status), console)?;
    if status.members.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(&["GUEST", "NODE", "BREAKS THE RULE"]);
    for guest in &status.members {
        table.add_row([
            &*guest.name,
            &guest.node,
            if guest.breaks.is_some() { "yes" } else { "no" },
        ]);
    }
    console.print_line("")?;
    console.print_table(&table)
}

fn print_rules(rules: &[AffinityStatus], console: &mut Console) -> CliResult {
    if rules.is_empty() {
        console.print_info("there are no affinity rules: `peerage affinity add` adds one");
        return Ok(());
    }
    let mut table = Table::new(&["RULE", "GUESTS", "PLACEMENT", "REQUIRED", "STATE"]);
    for status in rules {
        let placement = match status.kind {
            AffinityKind::Apart => "apart".to_owned(),
            AffinityKind::Together => "together".to_owned(),
            AffinityKind::Nodes => status.nodes.join(","),
        };
        let state = match status.state {
            AffinityState::Ok => "ok",
            AffinityState::Broken => "broken",
            AffinityState::Unused => "unused",
            AffinityState::Unknown => "unknown",
        };
        let required = if status.required { "yes" } else { "no" };
        table.add_row([&*status.rule, &status.guests, &placement, required, state]);
    }
    console.print_table(&table)?;
    if rules.iter().any(|status| status.state == AffinityState::Broken) {
        console
            .print_info("`peerage guest balance` proposes the migrations that fix a broken rule");
    }
    Ok(())
}

#[derive(Debug, Args)]
pub struct BalanceArgs {
    /// Make the migrations, one at a time
    #[arg(long)]
    apply: bool,
    /// How many percentage points a node may be from the cluster's average [default: 10]
    #[arg(long, value_name = "POINTS", value_parser = clap::value_parser!(u32).range(1..=100))]
    tolerance: Option<u32>,
    /// Also move running containers, which restarts them
    #[arg(long)]
    containers: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) async fn balance_guests(
    args: BalanceArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    // The plan is the same on every node, and each migration names its node.
    let client = &client.clone().through(None);
    let tolerance = args.tolerance.and_then(NonZeroU32::new);
    let request = GetBalancePlan { tolerance, containers: args.containers };
    let plan = console.with_progress("checking", client.call(&request)).await?;
    if console.wants_json() {
        console.print_json(&plan)?
    } else {
        print_plan(&plan, console)?
    }
    for warning in &plan.warnings {
        console.warn(warning);
    }

    if plan.migrations.is_empty() {
        console.print_info("no migration is proposed");
    } else if !args.apply {
        console.print_info("nothing was changed: --apply makes these migrations");
    } else {
        args.confirmation.ask("Make these migrations?", console)?;
        // A later step can depend on an earlier one, so a failure ends the run.
        for ProposedMigration { guest, target } in plan.migrations {
            let request = MigrateGuest::new(guest.node_id, guest.engine, guest.key, Some(target));
            let task = client.call(&request).await?.task.unwrap_or_default();
            follow_job::<MigrationResult>(&task, client, console).await?;
        }
    }
    Ok(())
}

fn print_plan(plan: &BalancePlan, console: &mut Console) -> CliResult {
    let mut nodes = Table::new(&["NODE", "MEMORY", "AFTER", "CPU", "AFTER"]);
    for node in &plan.nodes {
        let cells = node.memory_percent.iter().chain(&node.cpu_percent);
        nodes.add_row([node.node.clone()].into_iter().chain(cells.map(|cell| format!("{cell}%"))));
    }
    console.print_table(&nodes)?;
    if !plan.migrations.is_empty() {
        let mut table = Table::new(&["GUEST", "FROM", "TO", "REASON"]);
        for ProposedMigration { guest, target } in &plan.migrations {
            let reason =
                guest.breaks.as_ref().map_or("load".to_owned(), |rule| format!("rule {rule}"));
            table.add_row([&guest.name, &guest.node, target, &reason]);
        }
        console.print_line("")?;
        console.print_table(&table)?;
    }
    Ok(())
}
