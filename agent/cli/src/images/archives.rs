//! The `peerage archive` commands, which manage the archives that VMs are imported from.

use std::path::PathBuf;

use clap::Subcommand;
use futures_util::{StreamExt as _, stream};
use peerage_api::guests::archives::{
    Archive, ArchiveList, ArchiveName, ListArchiveStorages, ListArchives, RemoveArchive,
    UploadArchive,
};
use peerage_api::guests::images::{ImageLocation, ListImages, StorageId};
use peerage_api::{ApiError, ErrorCode};
use serde::Serialize;

use super::list::{REQUESTS_MAX, plan_requests};
use super::upload::{SourceFile, upload_file};
use crate::argument_error::ArgumentError;
use crate::completion::object_completer;
use crate::jobs::follow_job;
use crate::output::confirm::Confirmation;
use crate::output::table::Table;
use crate::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum ArchiveCommand {
    /// List the archives on all storages, or on one
    List {
        /// The storage
        #[arg(add = object_completer("storage"))]
        storage: Option<String>,
    },
    /// Upload an archive to a storage
    ///
    /// `peerage guest import FILE` imports a file without storing it.
    Add {
        /// The storage
        #[arg(add = object_completer("storage"))]
        storage: String,
        /// The file, or - for stdin
        file: PathBuf,
        /// Its name on the storage [default: that of the file]
        #[arg(long)]
        name: Option<String>,
    },
    /// Delete an uploaded archive
    Remove {
        /// The archive
        #[arg(value_name = "STORAGE/NAME", value_parser = parse_stored_archive)]
        archive: (StorageId, ArchiveName),
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Serialize)]
struct StoredArchive {
    #[serde(flatten)]
    location: ImageLocation,
    #[serde(flatten)]
    archive: Archive,
}

/// Parses `STORAGE/NAME`, or a volume ID of Proxmox VE such as `STORAGE:backup/NAME`.
pub(crate) fn parse_stored_archive(text: &str) -> Result<(StorageId, ArchiveName), ArgumentError> {
    // A path such as `./NAME` or `/DIRECTORY/NAME` names no storage.
    let parts = text.split_once('/').filter(|_| text.starts_with(char::is_alphanumeric));
    let (storage, name) =
        parts.ok_or(ArgumentError::Syntax("write STORAGE/NAME, as in `peerage archive list`"))?;
    let storage = storage.trim_end_matches(":backup").trim_end_matches(":import");
    Ok((storage.to_owned().into(), name.parse().map_err(ArgumentError::from_value)?))
}

pub(crate) async fn run_archive_command(
    command: ArchiveCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    // The requests name their node, and the local agent forwards them.
    let node = client.forwarded_to().map(str::to_owned);
    let client = &client.clone().through(None);
    let task = match command {
        ArchiveCommand::List { storage } => {
            return list_archives(storage, node, client, console).await;
        }
        ArchiveCommand::Add { storage, file, name } => {
            let file = SourceFile::open(file)?;
            let name = name.or(file.name()).unwrap_or_default().parse().map_err(|why| {
                ApiError::new(ErrorCode::BadRequest, format!("{why}"))
                    .hint("choose a name with --name")
            })?;
            let request = UploadArchive { node, storage: storage.into(), name, size: file.size };
            upload_file(file, &request, client, console).await?.task
        }
        ArchiveCommand::Remove { archive: (storage, name), confirmation } => {
            let risk = format!("this deletes the archive {}/{name}", storage.as_str());
            confirmation.require(&risk, console)?;
            client.call(&RemoveArchive { node, storage, name }).await?.task
        }
    };
    let archive: Archive = follow_job(&task, client, console).await?;
    if console.wants_json() { console.print_json(&archive) } else { Ok(()) }
}

async fn list_archives(
    storage: Option<String>,
    node: Option<String>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut requests = Vec::new();
    for ListImages { node, storage } in
        plan_requests(&ListArchiveStorages {}, storage, node, client).await?
    {
        requests.push(ListArchives { node, storage: storage.into() });
    }
    let responses =
        stream::iter(&requests).map(|request| client.call(request)).buffered(REQUESTS_MAX);
    let responses: Vec<_> = console.with_progress("querying the nodes", responses.collect()).await;

    let is_complete = responses.iter().all(Result::is_ok);
    let mut all_archives = Vec::new();
    for (ListArchives { node, storage }, response) in requests.iter().zip(responses) {
        match response {
            Ok(ArchiveList { location, archives }) => {
                for archive in archives {
                    all_archives.push(StoredArchive { location: location.clone(), archive });
                }
            }
            Err(error) if requests.len() == 1 => return Err(error.into()),
            Err(error) => {
                let place = node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
                console.warn(format_args!("{}{place}: {}", storage.as_str(), error.message));
            }
        }
    }

    if console.wants_json() {
        console.print_json(&all_archives)?;
    } else if !all_archives.is_empty() {
        console.print_table(&to_table(&all_archives))?;
    } else if is_complete {
        console.print_info(
            "no archives: vzdump's are listed if their storage has the content type backup, and \
             you have guest.backup on all guests",
        );
    }
    if !is_complete {
        let error = ApiError::new(ErrorCode::Failed, "the list is incomplete");
        return Err(error.hint("to ask only one node, use --node").into());
    }
    Ok(())
}

fn to_table(archives: &[StoredArchive]) -> Table {
    let mut table = Table::new(&["ARCHIVE", "NODE", "CONTENT", "SIZE", "GUEST"]);
    for StoredArchive { location, archive } in archives {
        table.add_row([
            format!("{}/{}", location.storage, archive.name).as_str(),
            if location.shared { "(shared)" } else { &location.node },
            if archive.backup { "backup" } else { "import" },
            &archive.size.to_string(),
            archive.guest_name.as_deref().unwrap_or_default(),
        ]);
    }
    table
}
