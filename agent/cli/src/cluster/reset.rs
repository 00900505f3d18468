//! The `peerage reset --identity` command, which gives this host a new node identity.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use peerage_api::cluster::node::{GetStatus, IdentityReset, ResetIdentity};
use peerage_api::{ApiError, ErrorCode, Exit};

use crate::output::confirm::declined_error;
use crate::output::table::Table;
use crate::output::text::abbreviate_id;
use crate::{CliResult, Client, Console};

/// Timeout for the agent to restart with its new identity, and the polling interval.
const START_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// It names no VM, because a stopped agent cannot list them.
const EFFECT_ON_VMS: &str = "any VMs stay on this host and keep running, but no backup job covers \
                             them until it joins a cluster; `virsh list --all` lists them";

/// Give this host a new identity, after its disk was cloned or it was removed from its cluster.
#[derive(Debug, Args)]
pub struct ResetArgs {
    /// Generate a new key: this host becomes a new node and has to join again
    #[arg(long, required = true)]
    identity: bool,
    /// The data directory to reset if the agent is stopped; when run as root, the command acts as
    /// the directory's owner
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

pub(crate) async fn reset_identity(
    args: ResetArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let status = client.call(&GetStatus {}).await.map_err(suggest_data_dir)?;
    let mut about = Table::default();
    about.add_row(["Node", &format!("{} ({})", status.node.name, abbreviate_id(&status.node.id))]);
    about.add_row(["State", &status.node.state]);
    confirm_reset(&args, &about, console)?;
    let request = ResetIdentity { identity: args.identity };
    let reset = console.with_progress("resetting the identity", client.call(&request)).await?;
    let started =
        console.with_progress("restarting", wait_for_restart(client, &reset.node.id)).await;
    print_reset_result(&reset, console)?;
    if !started {
        let message = "the agent has its new identity, and does not answer yet";
        return Err(ApiError::new(ErrorCode::Failed, message).hint("check its journal").into());
    }
    Ok(())
}

/// Extends the hint of an unreachable agent, whose identity can still be reset in its directory.
fn suggest_data_dir(mut error: ApiError) -> ApiError {
    if error.code == ErrorCode::Unreachable
        && let Some(first) = &mut error.hint
    {
        *first =
            format!("{first}; for a stopped agent, use `peerage reset --identity --data-dir DIR`");
    }
    error
}

/// Asks for confirmation, then calls `act` to reset the identity in the data directory of a stopped
/// agent. Returns the exit code.
pub fn reset_stopped(
    args: &ResetArgs,
    folder: &Path,
    act: impl FnOnce(&Path) -> Result<IdentityReset, ApiError>,
    console: &mut Console,
) -> Exit {
    let mut about = Table::default();
    about.add_row(["Data directory", &folder.display().to_string()]);
    let outcome = confirm_reset(args, &about, console).and_then(|()| Ok(act(folder)?));
    let outcome = outcome.and_then(|reset| print_reset_result(&reset, console));
    console.report_outcome(outcome)
}

fn confirm_reset(args: &ResetArgs, about: &Table, console: &mut Console) -> CliResult {
    if args.yes || !console.can_prompt() {
        return Ok(());
    }
    console.warn(EFFECT_ON_VMS);
    if console.confirm(about, "Reset the identity?")? {
        return Ok(());
    }
    Err(declined_error().into())
}

fn print_reset_result(reset: &IdentityReset, console: &mut Console) -> CliResult {
    if console.wants_json() {
        console.print_json(reset)?;
    }
    let was = reset.was.as_deref().map_or("unidentified", abbreviate_id);
    let is = abbreviate_id(&reset.node.id);
    console.print_info(format_args!(
        "the identity of this host changed from {was} to {is}; it can join as a new node"
    ));
    if let Some(backup) = &reset.backup {
        console.print_info(format_args!("its old data is archived in {backup}"));
    }
    if let Some(old_key) = &reset.old_key {
        console.warn(format_args!(
            "its old key is kept in {old_key}; delete it if another host has the same key"
        ));
    }
    console.warn(EFFECT_ON_VMS);
    Ok(())
}

/// Waits for the agent to restart with its new identity. Returns `false` on timeout.
async fn wait_for_restart(client: &Client, id: &str) -> bool {
    let restarted = async {
        while !client.call(&GetStatus {}).await.is_ok_and(|status| status.node.id == id) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(START_MAX, restarted).await.is_ok()
}
