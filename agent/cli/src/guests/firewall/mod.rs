//! `peerage firewall`, which edits and explains the rules for guests.

pub(crate) mod forward;
mod show;

use std::str::FromStr;

use clap::{Args, Subcommand};
use peerage_api::firewall::{
    Action, ChangeFirewallDefinition, ChangeFirewallRules, ChangeGuestFirewall, DefinitionKind,
    Direction, FirewallChange, FirewallError, GetFirewall, GetGuestFirewall, ListedRule, Name,
    Peer, RemoveFirewallDefinition, Rule, RuleChange, Service, TestFirewall, parse_card,
    parse_services,
};
use peerage_api::{ApiError, ErrorCode};

use super::selector::{select_vm, to_name_or_uuid, usage_error};
use crate::completion::guest_completer;
use crate::{CliResult, Client, Console};

const TARGET_HELP: &str =
    "A guest; all, tag:NAME or pool:NAME for the Data Center's rules; or group:NAME";

#[derive(Debug, Subcommand)]
pub enum FirewallCommand {
    /// Show the Data Center's rules, or those of a guest with their counters and its recent drops
    Show {
        /// A guest, group:NAME, set:NAME or service:NAME [default: the Data Center]
        #[arg(add = guest_completer())]
        target: Option<Target>,
    },
    /// Add a rule that lets new connections through
    Allow(RuleArgs),
    /// Add a rule that drops new connections
    Drop(RuleArgs),
    /// Add a rule that stands for the rules of a group
    Include {
        #[arg(help = TARGET_HELP, add = guest_completer())]
        target: Target,
        /// The group, which `peerage firewall allow group:NAME` creates
        #[arg(value_parser = parse_group)]
        group: Name,
        #[command(flatten)]
        placement: Placement,
    },
    /// Move a rule; the first one that matches decides
    Move {
        #[arg(help = TARGET_HELP, add = guest_completer())]
        target: Target,
        /// The number of the rule, as `peerage firewall show` lists it
        number: u32,
        /// Its new number
        position: u32,
    },
    /// Remove rules, or a whole group, set or service
    Remove {
        /// A guest, all, group:NAME, set:NAME or service:NAME
        #[arg(add = guest_completer())]
        target: Target,
        /// The numbers of the rules, as `peerage firewall show` lists them
        numbers: Vec<u32>,
    },
    /// Create or change an address set, which rules name as set:NAME
    Set(DefinitionArgs),
    /// Create or change a service, which rules name instead of ports; without a name, list all
    Service(DefinitionArgs),
    /// Say whether a connection would pass, and which rule decides that
    Test {
        /// The guest or the IP address that opens it
        #[arg(add = guest_completer())]
        from: String,
        /// The guest or the IP address that it goes to
        #[arg(add = guest_completer())]
        to: String,
        /// The port, such as tcp/5432, or the name of a service
        service: Service,
    },
}

#[derive(Debug, Args)]
pub struct RuleArgs {
    #[arg(help = TARGET_HELP, add = guest_completer())]
    target: Target,
    /// The ports, such as tcp/22,udp/5000-5100; services, such as ssh or ping; or any
    services: String,
    /// The sources: addresses, networks, guests, tag:NAME, pool:NAME or set:NAME [default: all]
    #[arg(long, value_name = "PEERS", value_delimiter = ',', conflicts_with_all = ["to", "out"])]
    from: Vec<Peer>,
    /// The destinations, like --from; it implies --out
    #[arg(long, value_name = "PEERS", value_delimiter = ',')]
    to: Vec<Peer>,
    /// Match the connections that the guest opens, instead of those that come in
    #[arg(long)]
    out: bool,
    #[command(flatten)]
    placement: Placement,
}

#[derive(Debug, Args)]
pub struct Placement {
    /// The only network card that it applies to, such as net1
    #[arg(long, value_name = "CARD", value_parser = parse_card)]
    net: Option<u8>,
    /// Its number in the list [default: the end, but before a rule that would keep it from matching]
    #[arg(long, value_name = "NUMBER")]
    position: Option<u32>,
    /// A comment
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
}

#[derive(Debug, Args)]
pub struct DefinitionArgs {
    /// Its name
    name: Option<Name>,
    /// The addresses and networks, or the ports, to add
    #[arg(value_name = "ENTRIES", value_delimiter = ',')]
    add: Vec<String>,
    /// The entries to remove
    #[arg(long, value_name = "ENTRIES", value_delimiter = ',', requires = "name")]
    remove: Vec<String>,
}

/// What a command is about.
#[derive(Debug, Clone)]
pub enum Target {
    /// The Data Center's rules, for all guests or for some.
    DataCenter(Option<Peer>),
    Definition(DefinitionKind, Name),
    Guest(String),
}

impl FromStr for Target {
    type Err = FirewallError;

    fn from_str(text: &str) -> Result<Self, FirewallError> {
        Ok(match text.split_once(':').unwrap_or((text, "")) {
            _ if text == "all" => Self::DataCenter(None),
            _ if !text.contains(':') => Self::Guest(text.to_owned()),
            ("tag" | "pool", _) => Self::DataCenter(Some(text.parse()?)),
            ("group", name) => Self::Definition(DefinitionKind::Group, name.parse()?),
            ("set", name) => Self::Definition(DefinitionKind::Set, name.parse()?),
            ("service", name) => Self::Definition(DefinitionKind::Service, name.parse()?),
            _ => Self::Guest(text.to_owned()),
        })
    }
}

fn parse_group(text: &str) -> Result<Name, FirewallError> {
    text.strip_prefix("group:").unwrap_or(text).parse()
}

pub(crate) async fn run_firewall_command(
    command: FirewallCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let change = match command {
        FirewallCommand::Show { target } => return show::show(target, client, console).await,
        FirewallCommand::Test { from, to, service } => {
            let from = to_name_or_uuid(&from, client).await?;
            let to = to_name_or_uuid(&to, client).await?;
            return show::print_test(
                &client.call(&TestFirewall { from, to, service }).await?,
                console,
            );
        }
        FirewallCommand::Allow(args) => args.add(Action::Allow, client).await?,
        FirewallCommand::Drop(args) => args.add(Action::Drop, client).await?,
        FirewallCommand::Include { target, group, placement } => {
            placement.add(target, Rule::include(Some(group)), client).await?
        }
        FirewallCommand::Move { target, number, position } => {
            let move_rule =
                find_rules(&target, &[number], client).await?.pop().and_then(|rule| rule.id);
            let change =
                RuleChange { move_rule, position: Some(position), ..RuleChange::default() };
            change_rules(target, change, client).await?
        }
        FirewallCommand::Remove { target: Target::Definition(kind, name), numbers }
            if numbers.is_empty() =>
        {
            client.call(&RemoveFirewallDefinition { kind, name }).await?
        }
        FirewallCommand::Remove { target, numbers } => {
            remove_rules(target, &numbers, client).await?
        }
        FirewallCommand::Set(args) => return args.run(DefinitionKind::Set, client, console).await,
        FirewallCommand::Service(args) => {
            return args.run(DefinitionKind::Service, client, console).await;
        }
    };
    print_change(&change, console)
}

fn print_change(change: &FirewallChange, console: &mut Console) -> CliResult {
    console.print_result(change, &change.message)?;
    for warning in &change.warnings {
        console.warn(warning);
    }
    Ok(())
}

impl RuleArgs {
    async fn add(self, action: Action, client: &Client) -> Result<FirewallChange, ApiError> {
        let direction =
            if self.out || !self.to.is_empty() { Direction::Out } else { Direction::In };
        let services = parse_services(&self.services).map_err(usage_error)?;
        let rule =
            Rule { services, peers: [self.from, self.to].concat(), ..Rule::new(action, direction) };
        self.placement.add(self.target, rule, client).await
    }
}

impl Placement {
    async fn add(
        self,
        target: Target,
        rule: Rule,
        client: &Client,
    ) -> Result<FirewallChange, ApiError> {
        let guests = if let Target::DataCenter(guests) = &target { guests.clone() } else { None };
        let add = vec![Rule { net: self.net, comment: self.comment, guests, ..rule }];
        change_rules(
            target,
            RuleChange { add, position: self.position, ..RuleChange::default() },
            client,
        )
        .await
    }
}

impl DefinitionArgs {
    async fn run(self, kind: DefinitionKind, client: &Client, console: &mut Console) -> CliResult {
        let Self { name, add, remove } = self;
        let Some(name) = name else { return show::list_definitions(kind, client, console).await };
        if add.is_empty() && remove.is_empty() {
            return show::show(Some(Target::Definition(kind, name)), client, console).await;
        }
        print_change(
            &client.call(&ChangeFirewallDefinition { kind, name, add, remove }).await?,
            console,
        )
    }
}

async fn change_rules(
    target: Target,
    change: RuleChange,
    client: &Client,
) -> Result<FirewallChange, ApiError> {
    match target {
        Target::DataCenter(_) => client.call(&ChangeFirewallRules { group: None, change }).await,
        Target::Definition(DefinitionKind::Group, name) => {
            client.call(&ChangeFirewallRules { group: Some(name), change }).await
        }
        Target::Definition(kind, name) => Err(no_rules_error(kind, &name)),
        Target::Guest(guest) => {
            let (node, uuid) = select_vm(&guest, client).await?;
            client.call(&ChangeGuestFirewall { node, uuid, change }).await
        }
    }
}

fn no_rules_error(kind: DefinitionKind, name: &Name) -> ApiError {
    usage_error(format!(
        "a {kind} has no rules: `peerage firewall {kind} {name} ENTRIES` changes it"
    ))
}

async fn remove_rules(
    target: Target,
    numbers: &[u32],
    client: &Client,
) -> Result<FirewallChange, ApiError> {
    if numbers.is_empty() {
        return Err(usage_error(
            "name the rules by their numbers, as `peerage firewall show` lists them",
        ));
    }
    let rules = find_rules(&target, numbers, client).await?;
    let remove = rules.iter().filter_map(|listed| listed.id.clone()).collect();
    let change =
        change_rules(target, RuleChange { remove, ..RuleChange::default() }, client).await?;
    // The numbers shift, so the user must see what has gone.
    let removed = Vec::from_iter(rules.iter().map(|listed| listed.rule.to_string()));
    Ok(FirewallChange { message: format!("{}: {}", change.message, removed.join("; ")), ..change })
}

/// Returns whether a rule of the Data Center is for this tag or pool, if there is one.
fn is_for(guests: Option<&Peer>, listed: &ListedRule) -> bool {
    guests.is_none() || listed.rule.guests.as_ref() == guests
}

/// Returns the rules of a list that have these numbers.
async fn find_rules(
    target: &Target,
    numbers: &[u32],
    client: &Client,
) -> Result<Vec<ListedRule>, ApiError> {
    let mut rules = match target {
        Target::DataCenter(guests) => {
            let mut rules = client.call(&GetFirewall {}).await?.rules;
            rules.retain(|listed| is_for(guests.as_ref(), listed));
            rules
        }
        Target::Definition(DefinitionKind::Group, name) => {
            show::find_definition(DefinitionKind::Group, name, client).await?.rules
        }
        Target::Definition(kind, name) => return Err(no_rules_error(*kind, name)),
        Target::Guest(guest) => {
            let (node, uuid) = select_vm(guest, client).await?;
            client.call(&GetGuestFirewall { node, uuid }).await?.rules
        }
    };
    rules.retain(|listed| listed.id.is_some() && numbers.contains(&listed.number));
    match numbers.iter().find(|number| rules.iter().all(|listed| listed.number != **number)) {
        Some(number) => {
            Err(ApiError::new(ErrorCode::NotFound, format!("that list has no rule {number}"))
                .hint("`peerage firewall show TARGET` lists its rules with their numbers"))
        }
        None => Ok(rules),
    }
}
