//! The `peerage backup` command, which saves a node's cluster data to a file.

mod fetch;
pub(crate) mod kit;
pub(crate) mod restore;
pub(crate) mod schedule;

use std::fs;
use std::io::{BufWriter, Seek as _, Write as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use peerage_api::cluster_backups::{BackupContents, MakeBackup, MakeEncryptedBackup};
use peerage_api::guests::ListGuests;
use peerage_api::{ApiError, ByteSize, ErrorCode};
use peerage_base::atomic_file::{Durability, Replacement};
use tempfile::NamedTempFile;
use tokio::signal::unix::{SignalKind, signal};

use super::{CliError, CliResult, Client, Console};
use crate::client::passphrase;
use crate::client::source::{BackupInput, is_standard_stream, memory_file};
use crate::output::table::Table;
use crate::output::text::{abbreviate_id, format_count};

const NO_GUESTS: &str =
    "it has the cluster's configuration, and no guests: `peerage guest backup` backs those up";

/// Back up a node's cluster data to a file.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// The file to write, or - for stdout
    file: PathBuf,
    /// Include the node's private keys, so that a host can be restored as this node
    #[arg(long)]
    with_identity: bool,
    /// Replace the file if it exists
    #[arg(long)]
    force: bool,
    /// Encrypt the file with the passphrase on stdin, and include the secrets, the certificate keys
    /// and the CA; a terminal asks for the passphrase by default
    #[arg(long, conflicts_with = "with_identity")]
    passphrase_stdin: bool,
    /// Ask for no passphrase, and leave the secrets out, so that the file cannot rebuild the cluster
    #[arg(long, conflicts_with = "passphrase_stdin")]
    no_secrets: bool,
}

/// The kind of backup to ask the agent for.
enum BackupRequest {
    Plain(MakeBackup),
    Encrypted(MakeEncryptedBackup),
}

impl BackupRequest {
    fn read(args: &BackupArgs, console: &mut Console) -> Result<Self, CliError> {
        let prompts_for_passphrase =
            console.can_prompt() && !args.no_secrets && !args.with_identity;
        if !args.passphrase_stdin && !prompts_for_passphrase {
            return Ok(Self::Plain(MakeBackup { with_identity: args.with_identity }));
        }
        if !args.passphrase_stdin {
            console.print_info(
                "the backup includes the secrets, so it needs a passphrase; --no-secrets leaves them out",
            );
        }
        Ok(Self::Encrypted(MakeEncryptedBackup::new(passphrase::read_new(console)?)))
    }

    async fn save(&self, client: &Client, to: &mut impl std::io::Write) -> Result<(), ApiError> {
        match self {
            Self::Plain(request) => client.save(request, |piece| to.write_all(piece)).await,
            Self::Encrypted(request) => client.save(request, |piece| to.write_all(piece)).await,
        }
    }

    /// Reads the saved file back, and warns of the secrets that it lacks.
    fn verify(
        &self,
        backup: &Path,
        client: &Client,
        console: &mut Console,
    ) -> Result<BackupContents, CliError> {
        let inspect = client.backups()?.look;
        let Self::Encrypted(request) = self else {
            let contents = inspect(backup).map_err(verification_error)?;
            // The node's own keys decrypt the secrets.
            if contents.identity {
                return Ok(contents);
            }
            let lacks_secrets = warn_of_missing_secrets(backup, client, console)?;
            if lacks_secrets {
                console.warn("to include the secrets, give a passphrase with --passphrase-stdin");
            }
            return Ok(contents);
        };
        let name_in_errors = "it".to_owned();
        let plain = BackupInput::decrypt(backup, name_in_errors, &request.passphrase);
        let plain = plain.map_err(verification_error)?;
        let contents = inspect(plain.path()).map_err(verification_error)?;
        warn_of_missing_secrets(plain.path(), client, console)?;
        Ok(BackupContents { bytes: fs::metadata(backup)?.len(), ..contents })
    }
}

/// Lists the secrets that a new cluster would not get from a backup. Returns whether there are any.
fn warn_of_missing_secrets(
    backup: &Path,
    client: &Client,
    console: &mut Console,
) -> Result<bool, CliError> {
    let secrets = client.missing_secrets(backup)?;
    for missing in &secrets {
        console.warn(format_args!("a restore would leave out: {missing}"));
    }
    Ok(!secrets.is_empty())
}

pub(super) async fn run_backup(
    args: BackupArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let file = args.file.clone();
    let force = args.force;
    let name = file.to_string_lossy();
    super::habits::hint_if_verb(&name, "the file to write", "backup-schedule show", console);
    let is_stdout = is_standard_stream(&file)
        || ["/dev/stdout", "/dev/fd/1"].iter().any(|path| file == Path::new(path));
    if is_stdout || fs::metadata(&file).is_ok_and(|metadata| metadata.file_type().is_fifo()) {
        let pipe = (!is_stdout).then_some(file.as_path());
        return back_up_to_stream(pipe, &args, client, console).await;
    }
    check_not_a_guest(&name, client).await?;
    check_destination(&file, force)?;
    let request = BackupRequest::read(&args, console)?;
    let contents = back_up_to_file(&file, force, &request, client, console).await?;

    if console.wants_json() {
        return console.print_json(&contents);
    }
    console.print_table(&contents_table(&contents))?;
    console.print_info(format_args!("written to {} and verified", file.display()));
    console.print_info(NO_GUESTS);
    if contents.identity {
        console
            .print_info("it contains the private keys of this node: keep it as safe as a password");
    }
    if matches!(request, BackupRequest::Encrypted(_)) {
        console.print_info("it is encrypted and contains the secrets: do not lose the passphrase");
    }
    Ok(())
}

/// Refuses a bare file name that is the name of a guest, whose backup the user would expect.
async fn check_not_a_guest(name: &str, client: &Client) -> Result<(), ApiError> {
    if name.contains('/') {
        return Ok(());
    }
    // The backup must also work for a name that is no valid filter, or if guests cannot be listed.
    let request = ListGuests { target: format!("name:{name}") };
    let guests = client.call(&request).await.unwrap_or_default();
    if !guests.iter().any(|guest| guest.is_manageable() && guest.name.eq_ignore_ascii_case(name)) {
        return Ok(());
    }
    let message =
        format!("{name} is a guest, but this command saves only the cluster's configuration");
    Err(ApiError::new(ErrorCode::BadRequest, message).hint(format!(
        "`peerage guest backup {name}` backs up the guest, and `peerage backup ./{name}` writes a \
         file of that name"
    )))
}

/// Writes a backup to a temporary file, and moves it to `file` only once it is synced and verified.
async fn back_up_to_file(
    file: &Path,
    force: bool,
    request: &BackupRequest,
    client: &Client,
    console: &mut Console,
) -> Result<BackupContents, CliError> {
    let folder = match file.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };

    // Catch signals, so that the temporary file is removed on exit.
    let mut interrupt = signal(SignalKind::interrupt()).map_err(write_error(file))?;
    let mut terminate = signal(SignalKind::terminate()).map_err(write_error(file))?;
    // The temporary file is created with owner-only permissions, so other users cannot read the
    // backup.
    let partial = NamedTempFile::with_prefix_in(".peerage-", folder);
    let mut partial = partial.map_err(write_error(file))?;
    let mut to = BufWriter::new(partial.as_file_mut());
    let saving = request.save(client, &mut to);
    let saved = tokio::select! {
        saved = console.with_progress("backing up", saving) => saved,
        _ = interrupt.recv() => Err(interrupted_error()),
        _ = terminate.recv() => Err(interrupted_error()),
    };
    saved?;
    to.flush().map_err(write_error(file))?;
    drop(to);
    partial.as_file().sync_all().map_err(write_error(file))?;

    let contents = request.verify(partial.path(), client, console)?;
    let replacement = Replacement::new(file).temp_path(partial.path()).overwrite(force);
    partial.disable_cleanup(true);
    replacement.durability(Durability::BestEffort).commit().map_err(write_error(file))?;
    Ok(contents)
}

fn write_error<E: std::fmt::Display>(file: &Path) -> impl Fn(E) -> ApiError {
    move |error| {
        ApiError::new(ErrorCode::Failed, format!("cannot write {}: {error}", file.display()))
    }
}

fn verification_error(error: ApiError) -> ApiError {
    let message = format!("the backup from the agent failed verification: {}", error.message);
    ApiError { message, ..error }
}

/// Writes a backup to a named pipe, or else to stdout. Nothing is written until it is verified.
async fn back_up_to_stream(
    pipe: Option<&Path>,
    args: &BackupArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if pipe.is_none() && (console.stdout_is_terminal() || console.wants_json()) {
        let error =
            ApiError::new(ErrorCode::BadRequest, "a backup is binary data, not text or JSON");
        return Err(error.hint("redirect stdout and leave out --json, or name a file").into());
    }
    let request = BackupRequest::read(args, console)?;
    let (mut copy, copy_path) = memory_file()?;
    console.with_progress("backing up", request.save(client, &mut copy)).await?;
    let contents = request.verify(&copy_path, client, console)?;
    copy.rewind()?;
    let written = match pipe {
        Some(pipe) => fs::OpenOptions::new()
            .write(true)
            .open(pipe)
            .and_then(|mut pipe| std::io::copy(&mut copy, &mut pipe))
            .map(drop)
            .map_err(CliError::from),
        None => console.print_bytes(copy),
    };
    // Unlike for a listing, a reader that stops early is a failure.
    if matches!(written, Err(CliError::PipeClosed)) {
        let message = "the pipe closed before the backup was complete";
        return Err(ApiError::new(ErrorCode::Failed, message).into());
    }
    written?;
    let message = format!("a verified backup of {} was written", ByteSize(contents.bytes));
    console.print_result(&contents, message)?;
    console.print_info(NO_GUESTS);
    Ok(())
}

fn interrupted_error() -> ApiError {
    ApiError::new(ErrorCode::Failed, "nothing was written: the command was stopped")
}

/// Checks that the target path is free, or is a regular file that may be replaced.
fn check_destination(file: &Path, force: bool) -> Result<(), ApiError> {
    let display_path = file.display();
    match fs::metadata(file) {
        Ok(found) if !found.is_file() => {
            let message = format!("{display_path} exists and is not a regular file");
            Err(ApiError::new(ErrorCode::Refused, message).hint("specify a file name"))
        }
        Ok(_) if !force => {
            let message = format!("{display_path} already exists");
            Err(ApiError::new(ErrorCode::Refused, message)
                .hint("choose another name, or use --force to replace it"))
        }
        _ => Ok(()),
    }
}

/// Renders the contents of a backup as a table.
pub(super) fn contents_table(contents: &BackupContents) -> Table {
    let mut table = Table::default();
    table.add_row(["Cluster", &format_name_and_id(&contents.datacenter, &contents.datacenter_id)]);
    let made = contents.made.as_ref().map(|made| format!(", at {made}")).unwrap_or_default();
    table.add_row(["Created by", &(format_name_and_id(&contents.node, &contents.node_id) + &made)]);
    table.add_row(["Members", &format_names(&contents.members)]);
    table.add_row(["Users", &format_names(&contents.users)]);
    let documents = format_count(contents.documents, "document");
    let changes = format_count(contents.changes, "change");
    table.add_row(["Settings", &format!("{documents}, {changes}, {}", ByteSize(contents.bytes))]);
    table.add_row(["Private keys", if contents.identity { "included" } else { "none" }]);
    if let Some(damage) = &contents.damage {
        table.add_row(["Damaged", damage]);
    }
    table
}

fn format_names(names: &[String]) -> String {
    match names {
        [] => "none".to_owned(),
        names => format!("{}: {}", names.len(), names.join(", ")),
    }
}

fn format_name_and_id(name: &str, id: &str) -> String {
    format!("{name} ({})", abbreviate_id(id))
}
