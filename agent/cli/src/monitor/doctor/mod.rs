//! `peerage doctor`: checks a node and its cluster, and prints a remedy for each problem.

mod bundle;
mod cluster;

use std::path::PathBuf;

use clap::Args;
use futures_util::future::join;
use futures_util::{StreamExt, stream};
use peerage_api::cluster::members::{ListMembers, MemberState};
use peerage_api::cluster::node::GetStatus;
use peerage_api::diagnosis::not_checked;
use peerage_api::monitor::doctor::{CheckNode, Finding};
use peerage_api::{ApiError, ErrorCode, Exit};

use crate::host::config::Setting;
use crate::output::findings::{Row, fail_on_failures, print_rows};
use crate::{CliResult, Client, Console};

/// Without `--all`, this many other nodes probe the port of this one.
const WITNESSES: usize = 3;

/// How many nodes run their checks at once.
const CONCURRENCY: usize = 8;

/// The arguments of `peerage doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Run the checks on every online node
    #[arg(long)]
    all: bool,
    /// Also write a support archive (.tar.gz) without secrets to this new file
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    /// The agent's configuration file [default: /etc/peerage/peerage.toml]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// What can be learned about this host without an agent.
pub struct LocalHost<'h> {
    /// The agent's configuration, or why it is invalid.
    pub settings: Result<Vec<Setting>, ApiError>,
    /// Checks the host, given whether the agent runs.
    pub check: &'h dyn Fn(bool) -> Vec<Finding>,
}

/// Runs the checks and prints the findings. It fails if any check does.
pub async fn run(
    args: DoctorArgs,
    host: Option<LocalHost<'_>>,
    client: &Client,
    console: &mut Console,
) -> Exit {
    let is_local = !client.is_forwarding() && client.server().is_none();
    let outcome = diagnose(args, host.filter(|_| is_local), client, console).await;
    console.report_outcome(outcome)
}

async fn diagnose(
    args: DoctorArgs,
    host: Option<LocalHost<'_>>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if let Some(path) = args.bundle.as_ref().filter(|path| path.exists()) {
        return Err(ApiError::new(ErrorCode::Failed, format!("{} exists", path.display()))
            .hint("specify a file that does not exist yet")
            .into());
    }
    let status = client.call(&GetStatus {}).await;

    // Check this host, which needs no agent.
    let mut local = Vec::new();
    if let Err(error) = &status {
        local.push(unreachable_finding(error, client).await);
    }
    if let Some(host) = &host {
        if let Err(error) = &host.settings {
            local.push(config_finding(error));
        }
        let is_stopped = status.as_ref().is_err_and(|error| error.code == ErrorCode::Unreachable);
        local.extend((host.check)(!is_stopped));
    }
    let name = status.as_ref().ok().map(|status| status.node.name.clone());
    let mut rows =
        Vec::from_iter(local.into_iter().map(|finding| Row { node: name.clone(), finding }));

    // Have the agents check their nodes, and meanwhile check the cluster as a whole.
    if let Ok(status) = &status {
        let node_checks = check_nodes(&status.node.name, args.all, client);
        let direct = client.clone().through(None);
        let checks = join(node_checks, cluster::check_cluster(status, &direct));
        let (node_rows, findings) = console.with_progress("checking", checks).await;
        rows.extend(node_rows);
        rows.extend(findings.into_iter().map(|finding| Row { node: None, finding }));
    }
    // The worst findings come last, where they stay on the screen.
    rows.sort_by_key(|row| row.finding.level);
    print_rows(&rows, console)?;
    if let Some(path) = &args.bundle {
        bundle::write_bundle(path, &rows, host.and_then(|host| host.settings.ok()), client).await?;
        console.print_info(format_args!(
            "wrote {}; it has names and addresses, but no values of settings and no keys",
            path.display()
        ));
    }
    fail_on_failures(&rows)
}

/// Reports a failed status request. If the local agent answers, the node of `--node` is at fault.
async fn unreachable_finding(error: &ApiError, client: &Client) -> Finding {
    if client.is_forwarding() && client.clone().through(None).call(&GetStatus {}).await.is_ok() {
        return failure("members", error, "run `peerage doctor` on that host itself");
    }
    let remedy =
        "start it with `systemctl start peerage`; `journalctl -u peerage` shows why it stopped";
    failure("agent", error, remedy)
}

/// Reports a configuration that could not be loaded. A file that this user may not read can still
/// be correct, so it is only skipped.
fn config_finding(error: &ApiError) -> Finding {
    if error.code == ErrorCode::Forbidden {
        return not_checked("the configuration", error);
    }
    failure("config", error, "correct the file; `peerage config show` checks it")
}

fn failure(check: &str, error: &ApiError, default_remedy: &str) -> Finding {
    Finding::failed(check, &error.message, error.hint.as_deref().unwrap_or(default_remedy))
}

/// Runs the checks of the node `own`. The others run theirs too, or only probe its port.
async fn check_nodes(own: &str, all: bool, client: &Client) -> Vec<Row> {
    let direct = client.clone().through(None);
    let members = direct.call(&ListMembers {}).await.unwrap_or_default();
    let others =
        members.iter().filter(|member| member.name != own && member.state == MemberState::Alive);

    let mut checks = vec![check_node(own, client.clone(), None)];
    for member in others.take(if all { usize::MAX } else { WITNESSES }) {
        let forward_to = if member.is_self { None } else { Some(member.id.as_str()) };
        let peer = if all { None } else { Some(own.to_owned()) };
        checks.push(check_node(&member.name, direct.clone().through(forward_to), peer));
    }
    stream::iter(checks).buffered(CONCURRENCY).concat().await
}

/// Runs the checks of the node `name`. With a `peer`, that node only probes the port of the peer.
async fn check_node(name: &str, client: Client, peer: Option<String>) -> Vec<Row> {
    let findings = client.call(&CheckNode { peer }).await;
    let findings = findings.unwrap_or_else(|error| vec![not_checked(name, &error)]);
    findings.into_iter().map(|finding| Row { node: Some(name.to_owned()), finding }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_configuration_is_skipped_by_its_code() {
        let check = |code, message: &str| config_finding(&ApiError::new(code, message)).check;
        assert_eq!(check(ErrorCode::Forbidden, "unreadable"), "skipped");
        assert_eq!(check(ErrorCode::BadRequest, "invalid"), "config");
    }
}
