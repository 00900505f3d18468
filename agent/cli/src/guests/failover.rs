//! `peerage failover`.

use std::time::Duration;

use clap::Subcommand;
use peerage_api::guests::failover::{
    ArmFailover, DisarmFailover, FailoverStatus, GetFailover, LeaseState, WatchdogState,
};
use peerage_api::{ApiError, ErrorCode};
use tokio::time::{Instant, sleep};

use crate::output::table::Table;
use crate::output::text::to_single_line;
use crate::{CliResult, Client, Console};

/// How long the nodes may take to obey. It allows for a join of the lockspace.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the wait prints nothing.
const QUIET_TIME: Duration = Duration::from_secs(15);

const WAIT_INTERVAL: Duration = Duration::from_secs(1);

/// A subcommand of `peerage failover`.
#[derive(Debug, Subcommand)]
pub enum FailoverCommand {
    /// Show each VM's lease, each node's watchdog, and the nodes that could take each VM now
    Status,
    /// Run all VMs without their leases, for planned work on a storage
    ///
    /// An outage of the storage then stops no VM and resets no host, and no VM fails over. The
    /// command waits until every node has given up its leases.
    Disarm {
        /// Why, for whoever sees the warning
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Make the VMs fail over again, and wait until their nodes hold their leases
    Arm,
}

pub(crate) async fn run_failover_command(
    command: FailoverCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let done = match command {
        FailoverCommand::Status => {
            return print_status(&client.call(&GetFailover::default()).await?, console);
        }
        FailoverCommand::Disarm { reason } => {
            client.call(&DisarmFailover { reason }).await?;
            wait_for_nodes(client, LeaseState::Disarmed, console).await?;
            "failover is disarmed: run `peerage failover arm` when the work is done"
        }
        FailoverCommand::Arm => {
            client.call(&ArmFailover {}).await?;
            wait_for_nodes(client, LeaseState::Held, console).await?;
            "failover is armed"
        }
    };
    if console.wants_json() {
        return console.print_json(&client.call(&GetFailover::default()).await?);
    }
    console.print_info(done);
    Ok(())
}

/// Waits until every lease is in a state.
async fn wait_for_nodes(
    client: &Client,
    wanted: LeaseState,
    console: &mut Console,
) -> Result<(), ApiError> {
    let started = Instant::now();
    let mut has_explained = false;
    loop {
        let status = client.call(&GetFailover { skip_checks: true }).await?;
        let laggards = find_laggards(&status, wanted);
        if laggards.is_empty() {
            return Ok(());
        }
        if started.elapsed() >= QUIET_TIME && !has_explained {
            console.warn(to_single_line(&format!("waiting for {}", laggards.join(", "))));
            has_explained = true;
        }
        if started.elapsed() >= WAIT_TIMEOUT {
            let verb = if wanted == LeaseState::Disarmed { "disarmed" } else { "armed" };
            let message = format!("these are not seen to be {verb} yet: {}", laggards.join(", "));
            return Err(ApiError::new(ErrorCode::Failed, message)
                .hint("the order stays in effect, and `peerage failover status` shows why"));
        }
        sleep(WAIT_INTERVAL).await;
    }
}

/// Returns the names of the VMs and nodes that have not reached the wanted state yet.
fn find_laggards(status: &FailoverStatus, wanted: LeaseState) -> Vec<String> {
    // A host that has shut down holds no lease, and obeys when it returns.
    let vms = status.vms.iter().filter(|vm| ![wanted, LeaseState::Released].contains(&vm.lease));
    let mut names: Vec<String> = vms.map(|vm| format!("{}/{}", vm.node, vm.name)).collect();
    if wanted == LeaseState::Disarmed {
        // Only a node that can read the storages shows that no other VM exists.
        let has_observer = status.nodes.iter().any(|node| node.problem.is_none());
        for node in &status.nodes {
            let is_unknown = node.watchdog == WatchdogState::Unknown && !has_observer;
            if node.watchdog == WatchdogState::Armed || is_unknown {
                names.push(node.name.clone());
            }
        }
    }
    names
}

fn print_status(status: &FailoverStatus, console: &mut Console) -> CliResult {
    if let Some(order) = &status.disarmed {
        let reason = order.reason.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default();
        console.warn(to_single_line(&format!(
            "{} has disarmed failover{reason}: run `peerage failover arm` when the work is done",
            order.by
        )));
    }
    for shortage in &status.shortages {
        console.warn(to_single_line(&shortage.message()));
    }
    if console.wants_json() {
        return console.print_json(status);
    }
    if status.nodes.is_empty() && status.vms.is_empty() {
        console.print_info(
            "no node allows failover: run `peerage helper allow failover` as root on each",
        );
        return Ok(());
    }

    let mut nodes = Table::new(&["NODE", "WATCHDOG", "FREE MEMORY", "PROBLEM"]);
    for node in &status.nodes {
        let free = node.free_memory.map_or_else(|| "?".to_owned(), |size| size.to_string());
        let problem = node.problem.as_deref().unwrap_or("-");
        nodes.add_row([node.name.as_str(), node.watchdog.as_str(), &free, problem]);
    }
    console.print_table(&nodes)?;
    if status.vms.is_empty() {
        console.print_info(
            "no VM has failover: turn it on with `peerage guest set VM --failover true`",
        );
        return Ok(());
    }

    console.print_line("")?;
    print_vms(status, console)
}

fn print_vms(status: &FailoverStatus, console: &mut Console) -> CliResult {
    let mut table =
        Table::new(&["VM", "STORAGE", "WANTED", "LEASE", "READY", "CAN MOVE TO", "PREFERS"]);
    let mut remarks = Vec::new();
    for vm in &status.vms {
        let name = format!("{}/{}", vm.node, vm.name);
        let [candidates, preferred] = [&vm.candidates, &vm.preferred_nodes]
            .map(|nodes| if nodes.is_empty() { "-".to_owned() } else { nodes.join(",") });
        table.add_row([
            name.as_str(),
            &vm.storage,
            vm.wanted.as_str(),
            vm.lease.as_str(),
            if vm.is_ready { "yes" } else { "no" },
            &candidates,
            &preferred,
        ]);
        let is_disarmed_on_purpose = status.disarmed.is_some() && vm.lease == LeaseState::Disarmed;
        let needs_remark = !is_disarmed_on_purpose || vm.problem.is_some();
        if needs_remark && let Some(why) = vm.obstacle() {
            remarks.push(format!("{name}: {why}"));
        }
        for obstacle in &vm.obstacles {
            remarks.push(format!("{name} cannot move to {}: {}", obstacle.node, obstacle.reason));
        }
    }
    console.print_table(&table)?;
    if !remarks.is_empty() {
        console.print_line("")?;
    }
    remarks.iter().try_for_each(|remark| console.print_line(&to_single_line(remark)))
}
