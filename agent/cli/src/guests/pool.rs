//! `peerage pool`, which manages pools and the guests in them.

use clap::{Args, Subcommand};
use peerage_api::access::pools::{
    AddPool, AddPoolGuest, GetPool, ListPools, Pool, PoolGuest, PoolMove, Quota, RemovePool,
    RemovePoolGuest, SetPool, pool_path,
};
use peerage_api::guests::GuestName;
use peerage_api::guests::vms::ByteSize;
use peerage_api::{ApiError, ErrorCode};

use super::batch::{GuestReport, Reports};
use super::selector::{GUESTS_HELP, ambiguous_name_error, is_name, select_guests, to_name_or_uuid};
use super::unique_name::{Risk, is_bare_name};
use crate::access::group::{nothing_to_change_error, print_removal_result};
use crate::completion::{guest_completer, pool_completer};
use crate::output::confirm::Confirmation;
use crate::output::details::print_details;
use crate::output::table::Table;
use crate::output::text::{UNKNOWN, format_size};
use crate::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum PoolCommand {
    /// Add a pool
    #[command(alias = "create")]
    Add {
        /// The pool's name
        name: String,
        /// A comment
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
        #[command(flatten)]
        quota: QuotaArgs,
    },
    /// List the pools
    List,
    /// Show a pool and its guests
    Show {
        /// The pool's name or id
        #[arg(add = pool_completer())]
        pool: String,
    },
    /// Rename a pool, or change its comment or quota; its permissions and backup jobs follow
    Set {
        /// The pool's name or id
        #[arg(add = pool_completer())]
        pool: String,
        /// The pool's new name
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// A comment; an empty string removes it
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
        #[command(flatten)]
        quota: QuotaArgs,
    },
    /// Put guests into a pool, whose permissions then apply to them
    AddGuest {
        /// The pool's name or id
        #[arg(add = pool_completer())]
        pool: String,
        #[arg(help = GUESTS_HELP, required = true, value_name = "GUEST", add = guest_completer())]
        guests: Vec<String>,
        /// Also take guests that are in another pool
        #[arg(long = "move", alias = "allow-move")]
        allow_move: bool,
    },
    /// Take guests out of a pool; the guests are kept
    RemoveGuest {
        /// The pool's name or id
        #[arg(add = pool_completer())]
        pool: String,
        #[arg(help = GUESTS_HELP, required = true, value_name = "GUEST", add = guest_completer())]
        guests: Vec<String>,
    },
    /// Remove a pool and its grants permanently; its guests are kept
    Remove {
        /// The pool's name or id
        #[arg(add = pool_completer())]
        pool: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Args)]
pub struct QuotaArgs {
    /// The most cores of all its guests together; 0 for no limit
    #[arg(long, value_name = "N")]
    max_cores: Option<u64>,
    /// The most memory of all its guests together, such as 64G; 0 for no limit
    #[arg(long, value_name = "SIZE", value_parser = ByteSize::parse_memory)]
    max_memory: Option<ByteSize>,
    /// The most disk space of all its guests together, such as 2T; 0 for no limit
    #[arg(long, value_name = "SIZE", value_parser = ByteSize::parse_disk)]
    max_disk: Option<ByteSize>,
}

impl QuotaArgs {
    fn to_quota(&self) -> Quota {
        Quota {
            cores: self.max_cores,
            memory: self.max_memory.map(|size| size.0),
            disk: self.max_disk.map(|size| size.0),
        }
    }
}

pub(crate) async fn run_pool_command(
    command: PoolCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        PoolCommand::Add { name, comment, quota } => {
            let pool = client.call(&AddPool { name, comment, quota: quota.to_quota() }).await?;
            print_pool_result(&pool, "is added", console)
        }
        PoolCommand::List => list_pools(client, console).await,
        PoolCommand::Show { pool } => show_pool(&client.call(&GetPool { pool }).await?, console),
        PoolCommand::Set { name: None, comment: None, quota, .. }
            if quota.to_quota().is_empty() =>
        {
            nothing_to_change_error("pool")
        }
        PoolCommand::Set { pool, name, comment, quota } => {
            let pool =
                client.call(&SetPool { pool, name, comment, quota: quota.to_quota() }).await?;
            print_pool_result(&pool, "is changed", console)
        }
        PoolCommand::AddGuest { pool, guests, allow_move } => {
            add_guests(pool, &guests, allow_move, client, console).await
        }
        PoolCommand::RemoveGuest { pool, guests } => {
            remove_guests(pool, &guests, client, console).await
        }
        PoolCommand::Remove { pool, confirmation } => {
            let question = format!("Remove the pool {pool} and its permissions permanently?");
            confirmation.ask(&question, console)?;
            print_removal_result(&client.call(&RemovePool { pool }).await?, "pool", console)
        }
    }
}

fn print_pool_result(pool: &Pool, outcome: &str, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(pool);
    }
    console.print_info(format_args!("the pool {} {outcome}", pool.name));
    Ok(())
}

/// Formats the cores, the memory and the disks of a pool, each with its limit.
fn format_usage(Pool { quota, usage, .. }: &Pool) -> [String; 3] {
    let Some(used) = usage.map(|usage| usage.allocated) else {
        return [UNKNOWN; 3].map(str::to_owned);
    };
    [
        format_against_limit(used.cores, quota.cores, |cores| cores.to_string()),
        format_against_limit(used.memory, quota.memory, format_size),
        format_against_limit(used.disk, quota.disk, format_size),
    ]
}

fn format_against_limit(used: u64, limit: Option<u64>, format: fn(u64) -> String) -> String {
    match limit {
        Some(limit) if used > limit => format!("{} of {} (over)", format(used), format(limit)),
        Some(limit) => format!("{} of {}", format(used), format(limit)),
        None => format(used),
    }
}

async fn list_pools(client: &Client, console: &mut Console) -> CliResult {
    let pools = client.call(&ListPools {}).await?;
    for pool in &pools {
        warn_of_conflicts(pool, console);
    }
    if console.wants_json() {
        return console.print_json(&pools);
    }
    if pools.is_empty() {
        console.print_info("no pools: `peerage pool add NAME` adds one");
        return Ok(());
    }
    let mut table = Table::new(&["NAME", "GUESTS", "CORES", "MEMORY", "DISK", "COMMENT"]);
    for pool in &pools {
        let count = pool.guests.len().to_string();
        let [cores, memory, disk] = format_usage(pool);
        let comment = pool.comment.as_deref().unwrap_or_default();
        table.add_row([pool.name.as_str(), &count, &cores, &memory, &disk, comment]);
    }
    console.print_table(&table)
}

fn show_pool(pool: &Pool, console: &mut Console) -> CliResult {
    let [cores, memory, disk] = format_usage(pool);
    let rows = [
        ("Name", pool.name.as_str()),
        ("Permission path", &pool_path(&pool.name)),
        ("Comment", pool.comment.as_deref().unwrap_or_default()),
        ("Cores", &cores),
        ("Memory", &memory),
        ("Disk", &disk),
    ];
    print_details(pool, &rows, console)?;
    warn_of_conflicts(pool, console);
    if console.wants_json() {
        return Ok(());
    }
    if pool.guests.is_empty() {
        let name = &pool.name;
        console.print_info(format_args!("no guests: `peerage pool add-guest {name}` adds some"));
        return Ok(());
    }

    let mut table = Table::new(&["NODE", "NAME", "ENGINE", "STATE"]);
    for guest in &pool.guests {
        let state = if guest.name.is_some() { guest.state.as_str() } else { "not listed" };
        table.add_row([&guest.node, guest.label(), guest.engine.as_str(), state]);
    }
    if let Some(count @ 1..) = pool.usage.map(|usage| usage.uncounted) {
        console.print_info(format_args!(
            "guests that do not count, since their size is unknown: {count}"
        ));
    }
    console.print_line("")?;
    console.print_table(&table)
}

fn warn_of_conflicts(pool: &Pool, console: &mut Console) {
    let name = &pool.name;
    for guest in pool.guests.iter().filter(|guest| guest.conflict) {
        let guest = format!("{}/{}", guest.node, guest.label());
        console.warn(format_args!(
            "the pool of {guest} is in conflict, so the grants on {name} do not apply to it: \
             `peerage pool add-guest {name} {guest}` keeps it there"
        ));
    }
}

async fn add_guests(
    pool: String,
    selectors: &[String],
    allow_move: bool,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let pool = client.call(&GetPool { pool }).await?;
    let selection = select_guests(selectors, Risk::Destructive, client, console).await?;

    let mut reports = Reports::of(selectors);
    for guest in &selection.guests {
        let request = AddPoolGuest {
            pool: pool.name.clone(),
            node: guest.node_id.clone(),
            engine: guest.engine,
            key: guest.key.clone(),
            allow_move,
        };
        reports.add(report_move(guest.full_name(), client.call(&request).await), console)?;
    }
    reports.finish(console)?;
    selection.check_complete()
}

async fn remove_guests(
    pool: String,
    selectors: &[String],
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let pool = client.call(&GetPool { pool }).await?;
    let members = select_members(&pool, selectors, client, console).await?;

    let mut reports = Reports::of(selectors);
    for guest in members {
        let request = RemovePoolGuest {
            pool: pool.name.clone(),
            node: guest.node_id.clone(),
            engine: guest.engine,
            key: guest.key.clone(),
        };
        let name = format!("{}/{}:{}", guest.node, guest.engine, guest.label());
        reports.add(report_move(name, client.call(&request).await), console)?;
    }
    reports.finish(console)
}

/// Resolves names among the members of a pool, so that they also find a guest that no node lists.
async fn select_members<'p>(
    pool: &'p Pool,
    selectors: &[String],
    client: &Client,
    console: &mut Console,
) -> Result<Vec<&'p PoolGuest>, ApiError> {
    if !selectors.iter().all(|word| is_name(word)) {
        let terms = [selectors, &[format!("pool:{}", pool.id)]].concat();
        let selected = select_guests(&terms, Risk::Destructive, client, console).await?.guests;
        let members = pool.guests.iter().filter(|member| {
            selected.iter().any(|guest| {
                (&guest.node_id, guest.engine, &guest.key)
                    == (&member.node_id, member.engine, &member.key)
            })
        });
        return Ok(members.collect());
    }

    let mut members = Vec::new();
    for text in selectors {
        let member = match find_member(pool, text) {
            Err(error) if error.code == ErrorCode::NotFound => {
                find_member(pool, &to_name_or_uuid(text, client).await?)?
            }
            found => found?,
        };
        if !members.contains(&member) {
            members.push(member);
        }
    }
    Ok(members)
}

fn find_member<'p>(pool: &'p Pool, text: &str) -> Result<&'p PoolGuest, ApiError> {
    let has_node = !is_bare_name(text);
    // The node `*` is a placeholder, which matching ignores.
    let full_name = if has_node { text.to_owned() } else { format!("*/{text}") };
    let wanted: GuestName = full_name.parse()?;
    let matches = pool.guests.iter().filter(|guest| {
        let node_matches = !has_node
            || guest.node.eq_ignore_ascii_case(&wanted.node)
            || guest.node_id == wanted.node;
        let engine_matches = wanted.engine.is_none_or(|engine| engine == guest.engine);
        let name_matches = guest.label() == wanted.name || guest.key == wanted.name;
        node_matches && engine_matches && name_matches
    });

    let name = &pool.name;
    match Vec::from_iter(matches)[..] {
        [guest] => Ok(guest),
        [] => {
            let message = format!("the guest {text} is not in the pool {name}");
            Err(ApiError::new(ErrorCode::NotFound, message)
                .hint(format!("`peerage pool show {name}` lists its guests")))
        }
        ref several => {
            let names = several
                .iter()
                .map(|guest| format!("{}/{}:{}", guest.node, guest.engine, guest.key));
            Err(ambiguous_name_error(text, names.collect()))
        }
    }
}

fn report_move(guest: String, result: Result<PoolMove, ApiError>) -> GuestReport {
    let outcome = match result {
        Ok(outcome) => outcome,
        Err(error) => return GuestReport::failure(guest, error),
    };
    let message = match &outcome.pool {
        Some(pool) if outcome.changed => format!("it is now in the pool {pool}"),
        Some(pool) => format!("it is already in the pool {pool}"),
        None => "it is now in no pool".to_owned(),
    };
    GuestReport::success(guest, message, &outcome).with_warnings(&outcome.warnings)
}
