//! `peerage import`: copies the configuration of another cluster manager.
//!
//! An import only adds. Whatever exists already is compared and reported but never changed, which
//! makes a second run harmless and keeps later edits.

mod documents;
mod history;
mod proxmox;
mod report;

use std::path::PathBuf;

use clap::{Args, Subcommand};

pub(crate) use self::proxmox::read_local_vm;
use super::{CliResult, Client, Console};
use crate::settings::impact::Baseline;

/// Import the configuration of another cluster manager.
#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Import storage, networks, options, users, notifications and backup jobs from Proxmox VE
    ///
    /// Only adds what is missing, and lists the guests and all that cannot be imported. Storage and
    /// networks are imported as disabled, because Proxmox VE still manages them. See
    /// `peerage guide proxmox`.
    Proxmox(ProxmoxArgs),
}

#[derive(Debug, Args)]
pub struct ProxmoxArgs {
    /// The configuration directory of Proxmox VE, or a copy of it
    #[arg(value_name = "DIR", default_value = "/etc/pve")]
    dir: PathBuf,
    /// Show what would be imported, without changing anything
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run_import_command(
    command: ImportCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let ImportCommand::Proxmox(ProxmoxArgs { dir, dry_run }) = command;
    let dir = proxmox::ConfigDir::open(dir)?;
    let mut report = report::Report::new(dry_run);
    let baseline = Baseline::read(client).await;
    let outcome = proxmox::import(&dir, client, &mut report).await;
    // An aborted import still shows what it has written.
    if outcome.is_ok() || report.has_changes() {
        report.print(console)?;
    }
    baseline.warn_of_changes(client, console).await;
    Ok(outcome.and_then(|()| report.check_failures())?)
}
