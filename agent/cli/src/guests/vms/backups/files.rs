//! `peerage guest backup files`, which lists and downloads the files inside a backup.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use peerage_api::duplex::{Control, Message};
use peerage_api::guests::backups::BackupRef;
use peerage_api::guests::backups::files::{FileKind, GuestPath, ListBackupFiles};
use peerage_api::guests::snapshots::format_time_ms;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_base::atomic_file::Replacement;
use peerage_console::MessageSocket;
use serde_json::json;

use super::selector::{Choice, Nodes, select_backup};
use crate::completion::node_completer;
use crate::guests::selector::usage_error;
use crate::output::table::Table;
use crate::output::text::{format_size, or_unknown};
use crate::{CliResult, Client, Console};

const OPENING: &str = "opening the backup";

#[derive(Debug, Args)]
pub(super) struct FilesArgs {
    /// The backup, as STORAGE/VM/TIME, or STORAGE/VM for the newest
    backup: String,
    /// A folder or a file in the guest
    #[arg(default_value = "/")]
    path: GuestPath,
    /// Download the file, or the folder as a tar archive
    #[arg(long)]
    get: bool,
    /// The file or directory to write to, or - for stdout [default: the current directory]
    #[arg(long, value_name = "FILE", requires = "get")]
    output: Option<PathBuf>,
    /// Replace an existing file
    #[arg(long, requires = "get")]
    force: bool,
    /// Continue a listing after this name
    #[arg(long, value_name = "NAME", conflicts_with = "get", allow_hyphen_values = true)]
    after: Option<String>,
    /// The node that reads the storage [default: one that has the backup]
    #[arg(long, value_name = "NODE", add = node_completer())]
    on: Option<String>,
}

pub(super) async fn run_files_command(
    args: FilesArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let FilesArgs { backup, path, get, output, force, after, on } = args;
    // The requests name their node, and the local agent forwards them.
    let nodes = match on {
        Some(node) => Nodes::Only(node),
        None => Nodes::All(client.forwarded_to().map(str::to_owned)),
    };
    let client = &client.clone().through(None);
    let (first_node, selected) =
        select_backup(&backup, nodes, Choice::Newest, client, console).await?;
    let node = selected.stored_on.unwrap_or(first_node);
    let BackupRef { storage, uuid, backup } = selected.id;
    let request = ListBackupFiles { node, storage, uuid, backup, path, after };
    if !get {
        return list(&request, client, console).await;
    }

    // A download that breaks off ends its reader, which takes long to start again. So the target
    // is checked first. If its name depends on whether the path is a folder, a listing tells that.
    let output = output.as_deref();
    let has_fixed_name = output.is_some_and(|output| !output.is_dir());
    for is_folder in [false, true] {
        if let Some(target) = target_path(output, &request.path, is_folder)
            && let Err(error) = check_target(&target, force)
            && (has_fixed_name
                || console.with_progress(OPENING, client.call(&request)).await?.is_folder
                    == is_folder)
        {
            return Err(error.into());
        }
    }

    let request = request.into_download();
    let socket = client.open_duplex(&request).await?;
    let Message::Control(Control::File { size }) =
        console.with_progress(OPENING, receive(&socket)).await?
    else {
        return Err(cut_off_error().into());
    };
    let Some(target) = target_path(output, &request.path, size.is_none()) else {
        while let Some(chunk) = next_chunk(&socket).await? {
            console.print_bytes(&chunk[..])?;
        }
        return Ok(());
    };
    // The target may have appeared while the backup was being opened.
    check_target(&target, force)?;

    let temp_path = target.with_file_name(format!(".peerage-{}.part", std::process::id()));
    let replacement = Replacement::new(&target).temp_path(temp_path).overwrite(force);
    let saved = console.with_progress("downloading", save(&socket, &replacement, &target)).await;
    // The error of the download matters more than that of its cleanup.
    let bytes = saved.inspect_err(|_| drop(replacement.discard()))?;
    if console.wants_json() {
        return console.print_json(&json!({"file": target.to_string_lossy(), "bytes": bytes}));
    }
    console.print_info(format_args!("wrote {} ({})", target.display(), format_size(bytes)));
    Ok(())
}

async fn list(request: &ListBackupFiles, client: &Client, console: &mut Console) -> CliResult {
    let listing = console.with_progress(OPENING, client.call(request)).await?;
    if let Some(name) = &listing.next {
        let name = name.replace('\'', r"'\''");
        console.warn(format_args!("the listing is cut: continue it with --after '{name}'"));
    }
    if console.wants_json() {
        return console.print_json(&listing);
    }
    let mut table = Table::new(&["SIZE", "MODIFIED", "NAME"]);
    for entry in &listing.entries {
        let name = match (&entry.target, entry.kind) {
            (Some(target), _) => format!("{} -> {target}", entry.name),
            (None, FileKind::Folder) => format!("{}/", entry.name),
            (None, _) => entry.name.clone(),
        };
        let size = entry.size.map(format_size);
        let modified = entry.modified_ms.map(format_time_ms);
        table.add_row([or_unknown(size.as_deref()), or_unknown(modified.as_deref()), &name]);
    }
    console.print_table(&table)
}

/// Returns the file to write, or `None` for stdout.
fn target_path(output: Option<&Path>, path: &GuestPath, is_folder: bool) -> Option<PathBuf> {
    let name = path.download_name(is_folder);
    match output {
        Some(output) if output.as_os_str() == "-" => None,
        Some(directory) if directory.is_dir() => Some(directory.join(name)),
        Some(file) => Some(file.to_owned()),
        None => Some(name.into()),
    }
}

/// Refuses to replace a file without `--force`, and ever to replace a device or a link.
fn check_target(target: &Path, force: bool) -> ApiResult<()> {
    let Ok(existing) = target.symlink_metadata() else { return Ok(()) };
    let path = target.display();
    if !existing.is_file() {
        return Err(usage_error(format!(
            "{path} is not a regular file: redirect `--output -` to it"
        )));
    }
    if !force {
        let error = ApiError::new(ErrorCode::NeedsForce, format!("{path} already exists"));
        return Err(error.hint("replace it with --force, or choose another name with --output"));
    }
    Ok(())
}

/// Writes the data to a temporary file, and renames that once it is complete. Returns its size.
async fn save(
    socket: &MessageSocket,
    replacement: &Replacement<'_>,
    target: &Path,
) -> ApiResult<u64> {
    let write_error = |error: io::Error| {
        ApiError::new(ErrorCode::Failed, format!("cannot write {}: {error}", target.display()))
    };
    let mut file = replacement.create_temp_file().map_err(write_error)?;
    let mut bytes = 0;
    while let Some(chunk) = next_chunk(socket).await? {
        file.write_all(&chunk).map_err(write_error)?;
        bytes += chunk.len() as u64;
    }
    file.sync_all().and_then(|()| replacement.commit()).map_err(write_error)?;
    Ok(bytes)
}

/// Returns the next data, or `None` once the download is known to be complete.
async fn next_chunk(socket: &MessageSocket) -> ApiResult<Option<Bytes>> {
    socket.receive_chunk().await.map_err(|_| cut_off_error())?
}

/// Receives a message. An error from the agent becomes `Err`.
async fn receive(socket: &MessageSocket) -> ApiResult<Message> {
    match socket.receive().await.map_err(|_| cut_off_error())? {
        Message::Control(Control::Error(error)) => Err(error),
        message => Ok(message),
    }
}

fn cut_off_error() -> ApiError {
    ApiError::new(ErrorCode::Unreachable, "the download was cut off from the agent")
        .hint("check the agent with `peerage status`, and try again")
}
