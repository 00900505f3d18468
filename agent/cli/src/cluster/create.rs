//! The `peerage create` command, which creates a cluster with this node as its first member.

use clap::Args;
use peerage_api::cluster::node::CreateDataCenter;

use crate::host::allowlist::AllowArgs;
use crate::{CliError, CliResult, Client, Console};

/// Create a cluster on this node.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// The name of the cluster
    name: String,
    /// Restrict unprivileged local users of the hosts to `status` and `members`, which is the default
    #[arg(long)]
    private: bool,
    #[command(flatten)]
    allow: AllowArgs,
}

pub(crate) async fn create_cluster(
    args: CreateArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    args.allow.check(client)?;
    let request = CreateDataCenter { name: args.name, private: args.private };
    let printed = create_and_print(&request, client, console).await;
    if matches!(printed, Ok(()) | Err(CliError::PipeClosed)) {
        // A new cluster has no documents that could take effect, so there is nothing to confirm.
        args.allow.apply(true, client, console).await?;
    }
    printed
}

async fn create_and_print(
    request: &CreateDataCenter,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let created = console.with_progress("creating", client.call(request)).await?;
    if console.wants_json() {
        return console.print_json(&created);
    }
    let datacenter = &created.datacenter.name;
    let node = &created.node.name;
    console.print_info(format_args!(
        "created the cluster {datacenter}, with {node} as its first node"
    ));
    console.print_info(
        "to add a node: run `peerage invite` here, and paste its output on the new node",
    );
    console.print_info("to run VMs: run `peerage setup` as root, once on each host");
    Ok(())
}
