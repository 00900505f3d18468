//! The `peerage restore` command, which creates a cluster or restores a node from a backup.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use data_encoding::BASE64;
use peerage_api::cluster_backups::{
    BackupContents, PART_BYTES_MAX, Restore, RestoredIdentity, SendBackup,
};
use peerage_api::settings::impact::ListImpact;
use peerage_api::{ApiError, ErrorCode, Exit};

use super::contents_table;
use super::fetch::{fetch_backup, read_kit};
use crate::client::source::BackupInput;
use crate::output::confirm::declined_error;
use crate::output::text::{abbreviate_id, format_count};
use crate::settings::impact;
use crate::{CliResult, Client, Console};

/// Create a new cluster from a backup, or restore the backed-up node on this host.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The backup: a recovery kit, a file written by `peerage backup`, a subdirectory of `backup` in
    /// an agent's data directory, or a data directory of format 0
    pub file: PathBuf,
    /// The name of the new cluster [default: the old name]
    #[arg(long)]
    name: Option<String>,
    /// The name of this node in the new cluster; it takes over the settings of the old node of that
    /// name [default: its current name]
    #[arg(long, value_name = "NAME", conflicts_with = "identity")]
    node_name: Option<String>,
    /// Only show the backup's contents and what would be done
    #[arg(long)]
    pub dry_run: bool,
    /// Restore this host as the node that made the backup; its agent must be stopped
    #[arg(long, conflicts_with = "name")]
    pub identity: bool,
    /// With --identity, the agent's data directory [default: from the configuration file]
    #[arg(long, value_name = "DIR", requires = "identity")]
    pub data_dir: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// Read the passphrase of an encrypted backup from stdin [default: ask on the terminal]
    #[arg(long, conflicts_with = "identity")]
    passphrase_stdin: bool,
}

pub(crate) async fn restore_cluster(
    args: RestoreArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut backup = BackupInput::open_decrypted(&args.file, args.passphrase_stdin, console)?;
    if let Some(kit) = read_kit(backup.path()) {
        backup = fetch_backup(&kit?, client, console).await?;
    }
    let contents =
        (client.backups()?.look)(backup.path()).map_err(|error| backup.rename_in(error))?;
    if args.dry_run {
        print_dry_run(&args, &contents, console)?;
        if !args.identity {
            for missing in client.missing_secrets(backup.path())? {
                console.warn(format_args!("would be left out: {missing}"));
            }
        }
        return Ok(());
    }
    if !args.yes && console.can_prompt() {
        let question = "Create a new cluster with these settings and users?";
        if !console.confirm(&contents_table(&contents), question)? {
            return Err(declined_error().into());
        }
    }
    let sending = upload_and_restore(backup.path(), args.name, args.node_name, client);
    let restored = console.with_progress("restoring", sending).await?;
    impact::warn(Some(ListImpact::default()), client, console).await;
    print_items_not_restored(&restored.backup, console);
    for left in &restored.left_out {
        console.warn(format_args!("left out: {left}"));
    }
    if console.wants_json() {
        return console.print_json(&restored);
    }
    let datacenter = &restored.datacenter;
    let node = &restored.node.name;
    console.print_info(format_args!(
        "created the cluster {} ({}), with {node} as its first node and {}",
        datacenter.name,
        abbreviate_id(&datacenter.id),
        describe_backup_contents(&restored.backup)
    ));
    if restored.backup.members.iter().any(|member| member.eq_ignore_ascii_case(node)) {
        console.print_info(format_args!("{node} takes over the settings of the old {node}"));
    }
    console.print_info(format_args!(
        "to read the old history: peerage settings history PATH --in {}",
        restored.history
    ));
    console.print_info(
        "to add a node: run `peerage invite` here, and paste its output on the new node",
    );
    console.print_info(
        "a host that joins under the name of an old member takes over its settings; \
         `peerage join --name NAME` chooses the name",
    );
    console.print_info(
        "then `peerage guest restore --all STORAGE --owner-is-off` restores the guests, and resumes \
         the backups",
    );
    Ok(())
}

/// Uploads the backup in parts. The last part triggers the restore.
async fn upload_and_restore(
    file: &Path,
    name: Option<String>,
    node_name: Option<String>,
    client: &Client,
) -> Result<peerage_api::cluster_backups::Restored, ApiError> {
    let read_error = |error: std::io::Error| {
        ApiError::new(ErrorCode::Failed, format!("cannot read {}: {error}", file.display()))
    };
    let journal_path = if file.is_dir() { file.join("journal") } else { file.to_owned() };
    let from = File::open(journal_path).map_err(read_error)?;

    let mut offset = 0;
    let mut part = read_part(&from).map_err(read_error)?;
    loop {
        let next_part = read_part(&from).map_err(read_error)?;
        let text = BASE64.encode(&part);
        if next_part.is_empty() {
            return client.call(&Restore { part: text, at: offset, name, node_name }).await;
        }
        offset = client.call(&SendBackup { at: offset, part: text }).await?.bytes;
        part = next_part;
    }
}

fn read_part(from: &File) -> std::io::Result<Vec<u8>> {
    let mut part = Vec::new();
    from.take(PART_BYTES_MAX as u64).read_to_end(&mut part)?;
    Ok(part)
}

/// Prints what a restore would do.
fn print_dry_run(
    args: &RestoreArgs,
    contents: &BackupContents,
    console: &mut Console,
) -> CliResult {
    match console.wants_json() {
        true => console.print_json(contents)?,
        false => console.print_table(&contents_table(contents))?,
    }
    if let Some(damage) = &contents.damage {
        let message =
            format!("a restore would refuse this backup, because it is damaged: {damage}");
        return Err(ApiError::new(ErrorCode::Refused, message)
            .hint("use another backup; `peerage settings list --in` reads what is left of this one")
            .into());
    }
    if console.wants_json() {
        return Ok(());
    }
    if args.identity {
        console.print_info(match contents.identity {
            true => format!("this host would become {} again, with its keys", contents.node),
            false => "it has no private keys, so it cannot restore its node's identity".to_owned(),
        });
        return Ok(());
    }
    let name = args.name.as_ref().unwrap_or(&contents.datacenter);
    console.print_info(format_args!(
        "a restore would create a new cluster {name} on this host, with {}",
        describe_backup_contents(contents)
    ));
    print_items_not_restored(contents, console);
    Ok(())
}

fn describe_backup_contents(contents: &BackupContents) -> String {
    [
        format_count(contents.documents, "document"),
        format_count(contents.users.len() as u64, "user"),
        format_count(contents.groups.len() as u64, "group"),
        format_count(contents.roles.len() as u64, "role"),
        format_count(contents.grants, "grant"),
    ]
    .join(", ")
}

/// Prints the members, invitations and API tokens of the backup, which are not carried over to a
/// new cluster.
fn print_items_not_restored(contents: &BackupContents, console: &mut Console) {
    let left = [
        ("members, which can join again", &contents.members),
        ("invitations", &contents.invitations),
        ("API tokens", &contents.tokens),
    ];
    for (what, names) in left.into_iter().filter(|(_, names)| !names.is_empty()) {
        console.warn(format_args!("not restored: {what}: {}", names.join(", ")));
    }
}

/// Asks the user to confirm that this host is to take the identity of the node that made the
/// backup.
///
/// # Errors
/// The exit code, if the user declines or the prompt fails.
pub fn confirm_identity_restore(
    args: &RestoreArgs,
    folder: &Path,
    console: &mut Console,
) -> Result<(), Exit> {
    if args.yes || !console.can_prompt() {
        return Ok(());
    }
    let mut about = crate::output::table::Table::default();
    about.add_row(["Backup", &args.file.display().to_string()]);
    about.add_row(["Data directory", &folder.display().to_string()]);
    match console.confirm(&about, "Restore this host as the backup's node?") {
        Ok(true) => Ok(()),
        Ok(false) => Err(console.report_outcome(Err(declined_error().into()))),
        Err(stop) => Err(console.report_outcome(Err(stop))),
    }
}

/// Prints the result of `restore --identity`, and returns the exit code.
pub fn print_identity_restore(
    outcome: Result<RestoredIdentity, ApiError>,
    console: &mut Console,
) -> Exit {
    let printed = outcome.map_err(Into::into).and_then(|restored| {
        if console.wants_json() {
            return console.print_json(&restored);
        }
        let RestoredIdentity { backup, was, kept } = &restored;
        console.print_info(format_args!(
            "this host is {} ({}) of {} again",
            backup.node,
            abbreviate_id(&backup.node_id),
            backup.datacenter
        ));
        if let Some(kept) = kept {
            let was = was
                .as_deref()
                .map(|was| format!(", as {}", abbreviate_id(was)))
                .unwrap_or_default();
            console.print_info(format_args!("its previous data{was} is archived in {kept}"));
        }
        console.print_info("start its agent now; it will catch up from the other members");
        Ok(())
    });
    console.report_outcome(printed)
}
