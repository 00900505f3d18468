//! The `peerage recovery-kit` command.

use std::path::PathBuf;

use clap::Args;
use peerage_api::cluster_backups::kit::{ConfirmRecoveryKit, MakeRecoveryKit};
use peerage_api::{ApiError, ErrorCode};
use peerage_base::atomic_file::{Durability, Replacement};

use super::{check_destination, write_error};
use crate::client::source::is_standard_stream;
use crate::completion::object_completer;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct KitArgs {
    /// The file to write; it has the passphrase of the backups, and the storages' secrets
    file: PathBuf,
    /// If no backups of the configuration are scheduled, the storage for them [default: the only
    /// restic storage, or else the only shared one]
    #[arg(long, value_name = "ID", add = object_completer("storage"))]
    storage: Option<String>,
    /// Replace the file if it exists
    #[arg(long)]
    force: bool,
}

pub(crate) async fn save_kit(args: KitArgs, client: &Client, console: &mut Console) -> CliResult {
    let KitArgs { file, storage, force } = args;
    if is_standard_stream(&file) {
        let message = "the recovery kit counts as saved only in a file: name one";
        return Err(ApiError::new(ErrorCode::BadRequest, message).into());
    }
    check_destination(&file, force)?;

    let kit = client.call(&MakeRecoveryKit { storage }).await?;
    for note in &kit.notes {
        console.warn(note);
    }
    let partial = file.with_added_extension(format!("{}.partial", std::process::id()));
    let replacement = Replacement::new(&file).temp_path(partial).mode(0o600).overwrite(force);
    let written = replacement.durability(Durability::BestEffort).write(kit.text.as_bytes());
    written.map_err(write_error(&file))?;

    let storages = client.call(&ConfirmRecoveryKit { fingerprint: kit.fingerprint }).await?;
    let message = format!(
        "{} opens the backups on {}: keep it outside the cluster, and as safe as a password",
        file.display(),
        storages.join(", ")
    );
    console.print_result(
        &serde_json::json!({"file": file.to_string_lossy(), "storages": storages}),
        message,
    )
}
