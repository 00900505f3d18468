//! `peerage helper allow`, `deny` and `list`, and `--allow` of `create` and `join`.
//!
//! The file is edited by this process, with the caller's own permissions. The agent is only asked
//! which documents would take effect.

use std::path::{Path, PathBuf};

use clap::{ArgMatches, Args, FromArgMatches as _, Subcommand};
use peerage_api::cluster::node::GetStatus;
use peerage_api::guests::failover::GetFailover;
use peerage_api::settings::ListDocuments;
use peerage_api::{ApiError, ErrorCode};
use serde_json::json;

use crate::allowlist_file::{AllowlistEntry, AllowlistFile};
use crate::output::table::Table;
use crate::settings::{StoredOnly, document_type, is_meant_for_node};
use crate::vm_warnings::warn_of_denial;
use crate::{CliError, CliResult, Client, Console};

/// The names that can be allowed.
const NAMES: [&str; 19] = [
    "storage",
    "network",
    "guests",
    "hosts",
    "time",
    "trust",
    "http-01",
    "disks",
    "logs",
    "updates",
    "consoles",
    "shell",
    "vms",
    "migration",
    "snapshots",
    "backups",
    "failover",
    "containers",
    "guest-agent",
];

/// What root is told before it allows one of these.
const WARNINGS: [(&str, &str); 6] = [
    (
        "guest-agent",
        "with guest-agent allowed, every member of the cluster has root in this host's VMs",
    ),
    ("consoles", "with consoles allowed, every member of the cluster can enter this host's guests"),
    (
        "shell",
        "with shell allowed, every member of the cluster has root on this host, and so has \
         anyone who compromises a member",
    ),
    (
        "vms",
        "with vms allowed, every member of the cluster can create VMs on this host, and can copy \
         and delete those that peerage manages",
    ),
    (
        "migration",
        "with migration allowed, every member of the cluster can obtain the memory and the \
         disks of this host's VMs",
    ),
    (
        "backups",
        "with backups allowed, every member of the cluster can have the disks of this host's VMs copied to a storage, unencrypted",
    ),
];

/// The names that bring no stored document into effect, and so need no preview.
const WITHOUT_DOCUMENTS: [&str; 9] = [
    "consoles",
    "guest-agent",
    "shell",
    "vms",
    "containers",
    "migration",
    "snapshots",
    "backups",
    "failover",
];

/// A subcommand of `peerage helper`.
#[derive(Debug, Subcommand)]
pub enum AllowlistCommand {
    /// Let the helper apply storage, networks and more on this host
    ///
    /// Adds the missing entries to the allowlist, with their defaults. Comments and existing values
    /// are kept. First lists the stored documents that will take effect on this node.
    Allow {
        #[command(flatten)]
        names: NameArgs,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        file: FileArgs,
    },
    /// Stop the helper from applying storage, networks and more on this host
    ///
    /// Comments the entries out, so that `allow` can restore them. What the helper has already set
    /// up stays in place.
    Deny {
        #[command(flatten)]
        names: NameArgs,
        #[command(flatten)]
        file: FileArgs,
    },
    /// Show what the helper may apply on this host
    List {
        #[command(flatten)]
        file: FileArgs,
    },
}

#[derive(Debug, Args)]
pub struct NameArgs {
    /// Any of storage, network, guests, hosts, time, trust, http-01, disks, logs, updates, consoles,
    /// guest-agent, shell, vms, containers, migration, snapshots, backups and failover
    #[arg(required = true, value_name = "NAME", value_delimiter = ',', value_parser = NAMES, hide_possible_values = true)]
    names: Vec<String>,
}

#[derive(Debug, Args)]
pub struct FileArgs {
    /// The allowlist [default: /etc/peerage/helper.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl AllowlistCommand {
    /// Returns the subcommands for clap.
    pub(crate) fn definitions() -> Vec<clap::Command> {
        Self::augment_subcommands(clap::Command::new("helper")).get_subcommands().cloned().collect()
    }

    /// Parses the subcommand of `peerage helper`, if the command line has one.
    pub(crate) fn from_root_matches(root: &ArgMatches) -> Result<Option<Self>, clap::Error> {
        let helper =
            root.subcommand_matches("helper").filter(|helper| helper.subcommand().is_some());
        let Some(helper) = helper else { return Ok(None) };
        if helper.contains_id("listen") {
            let message = "--listen runs the helper, so it cannot be combined with a subcommand";
            return Err(clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, message));
        }
        let mut command = Self::from_arg_matches(helper)?;
        let (Self::Allow { file, .. } | Self::Deny { file, .. } | Self::List { file }) =
            &mut command;
        file.config = file.config.take().or_else(|| helper.get_one("config").cloned());
        Ok(Some(command))
    }
}

/// The options of `create` and `join` that edit the allowlist.
#[derive(Debug, Args)]
pub(crate) struct AllowArgs {
    /// Afterwards, run `peerage helper allow` with these names, separated by commas: storage,
    /// network, guests, hosts, time, trust, http-01, disks, logs, updates, consoles, shell.
    /// Requires root
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = NAMES, hide_possible_values = true)]
    allow: Vec<String>,
    /// With --allow: the allowlist to edit [default: /etc/peerage/helper.toml]
    #[arg(long, value_name = "FILE", requires = "allow")]
    helper_config: Option<PathBuf>,
}

impl AllowArgs {
    /// Fails if [`apply`](Self::apply) would, so that the node does not end up half set up.
    pub(crate) fn check(&self, client: &Client) -> CliResult {
        if self.allow.is_empty() {
            return Ok(());
        }
        let mut editor = open_allowlist(self.helper_config.as_deref(), client)?;
        self.allow.iter().try_for_each(|name| editor.set_allowed(name, true))?;
        Ok(editor.check_saveable()?)
    }

    /// Edits the allowlist, after this node has become a member.
    pub(crate) async fn apply(
        &self,
        yes: bool,
        client: &Client,
        console: &mut Console,
    ) -> CliResult {
        if self.allow.is_empty() {
            return Ok(());
        }
        let allowed = async {
            let mut editor = open_allowlist(self.helper_config.as_deref(), client)?;
            allow(&mut *editor, &self.allow, yes, client, console).await
        };
        match allowed.await {
            Err(CliError::Failed(error)) => {
                let names = self.allow.join(" ");
                let hint = format!(
                    "this node has joined anyway; to finish, run `peerage helper allow {names}`"
                );
                Err(error.hint(hint).into())
            }
            outcome => outcome.map(drop),
        }
    }
}

pub(crate) fn open_allowlist(
    file: Option<&Path>,
    client: &Client,
) -> Result<Box<dyn AllowlistFile>, ApiError> {
    if client.is_forwarding() {
        let message = "the helper's allowlist cannot be read or changed from another node";
        let hint = "leave out --node, and run the command as root on that host";
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint));
    }
    client.allowlist_opener()?(file)
}

fn has_name(names: &[String], wanted: &str) -> bool {
    names.iter().any(|name| name == wanted)
}

fn named_entries(editor: &dyn AllowlistFile, names: &[String]) -> Vec<AllowlistEntry> {
    let mut entries = editor.entries();
    entries.retain(|entry| has_name(names, entry.name));
    entries
}

pub(crate) async fn run_allowlist_command(
    command: AllowlistCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let (editor, documents) = match command {
        AllowlistCommand::List { file } => {
            return print_allowlist(&*open_allowlist(file.config.as_deref(), client)?, console);
        }
        AllowlistCommand::Allow { names, yes, file } => {
            let mut editor = open_allowlist(file.config.as_deref(), client)?;
            let documents = allow(&mut *editor, &names.names, yes, client, console).await?;
            (editor, documents)
        }
        AllowlistCommand::Deny { names, file } => {
            let mut editor = open_allowlist(file.config.as_deref(), client)?;
            names.names.iter().try_for_each(|name| editor.set_allowed(name, false))?;
            editor.save()?;
            print_outcome(&*editor, &names.names, console);
            configure_vm_shutdown(&*editor, &names.names, console);
            if !editor.changed_paths().is_empty() {
                console.print_info("what the helper has already set up stays in place");
                warn_of_denial(&names.names, client, console).await;
                if has_name(&names.names, "failover") {
                    console.warn("the VMs of this host keep running, and no longer fail over");
                }
            }
            (editor, Some(Vec::new()))
        }
    };
    if !console.wants_json() {
        return Ok(());
    }
    console.print_json(&json!({
        "file": editor.path().to_string_lossy(),
        "changed": !editor.changed_paths().is_empty(),
        "documents": documents,
        "capabilities": editor.entries(),
    }))
}

fn print_allowlist(editor: &dyn AllowlistFile, console: &mut Console) -> CliResult {
    let statuses = editor.entries();
    if console.wants_json() {
        return console.print_json(&statuses);
    }
    let mut table = Table::new(&["NAME", "ALLOWED", "DETAILS"]);
    for status in &statuses {
        let allowed = match (status.allowed, status.limited) {
            (false, _) => "no",
            (true, true) => "partly",
            (true, false) => "yes",
        };
        let details = if status.details.is_empty() { "-" } else { &status.details };
        table.add_row([status.name, allowed, details]);
    }
    console.print_table(&table)
}

/// Allows the names, after confirmation. Returns the documents that take effect, or `None` if
/// the agent did not list them.
async fn allow(
    editor: &mut dyn AllowlistFile,
    names: &[String],
    yes: bool,
    client: &Client,
    console: &mut Console,
) -> Result<Option<Vec<String>>, CliError> {
    let before = editor.entries();
    names.iter().try_for_each(|name| editor.set_allowed(name, true))?;
    editor.check_saveable()?;
    for (name, warning) in WARNINGS {
        if has_name(names, name) {
            console.warn(warning);
        }
    }
    let allows_failover = has_name(names, "failover");
    if allows_failover {
        check_failover_prerequisites(editor)?;
        console.warn(
            "with failover allowed, a watchdog resets this host if it loses the storage of a VM \
             with failover and cannot stop that VM",
        );
    }

    let mut documents = Some(Vec::new());
    if !editor.changed_paths().is_empty() {
        let listed = newly_effective_documents(&before, &editor.entries(), client).await;
        preview_and_confirm(editor, names, &listed, yes, console)?;
        documents = listed.ok();
    }

    // The watchdog comes first, so that failover is never allowed without fencing.
    if allows_failover {
        configure_failover(editor)?;
    }
    editor.save()?;
    if allows_failover {
        // This wakes the agent's part, which an agent that does not answer begins at its start.
        let _ = client.call(&GetFailover { skip_checks: true }).await;
    }
    print_outcome(editor, names, console);
    configure_vm_shutdown(editor, names, console);
    warn_of_consequences(editor, names, console);
    Ok(documents)
}

/// Shows the documents that will take effect, and asks for consent if the user is there to give it.
fn preview_and_confirm(
    editor: &dyn AllowlistFile,
    names: &[String],
    documents: &Result<Vec<String>, ApiError>,
    yes: bool,
    console: &mut Console,
) -> CliResult {
    let preview = match documents {
        Ok(paths) if paths.is_empty() => "no stored document will take effect".to_owned(),
        Ok(paths) => format!("will take effect on this node: {}", paths.join(", ")),
        Err(error) => format!("cannot list the documents that take effect: {}", error.message),
    };
    let asks = !yes && console.can_prompt();
    if names.iter().any(|name| !WITHOUT_DOCUMENTS.contains(&name.as_str())) {
        // With `--json`, only a warning is shown, and the user must see this before the question.
        if asks && console.wants_json() {
            console.warn(preview)
        } else {
            console.print_info(preview)
        }
    }

    let mut table = Table::default();
    for status in named_entries(editor, names) {
        table.add_row([status.name, &status.details]);
    }
    if asks && !console.confirm(&table.indented(2), "Allow this?")? {
        return Err(ApiError::new(ErrorCode::Refused, "nothing was allowed").into());
    }
    Ok(())
}

fn warn_of_consequences(editor: &dyn AllowlistFile, names: &[String], console: &mut Console) {
    for status in named_entries(editor, names) {
        let name = status.name;
        if status.limited || !status.allowed {
            console.warn(format_args!(
                "{name} stays limited to the values that root has set ({}); to allow more, \
                 edit [{name}] in {}",
                status.details,
                editor.path().display()
            ));
        }
        if name == "updates" {
            console.warn("every member of the cluster can now upgrade and reboot this host");
        }
        if let Some(step) = status.manual_step {
            console.warn(step);
        }
    }
    for warning in editor.support_warnings(&Vec::from_iter(names.iter().map(String::as_str))) {
        console.warn(warning);
    }
}

fn check_failover_prerequisites(editor: &dyn AllowlistFile) -> Result<(), ApiError> {
    if editor.entries().iter().any(|entry| entry.name == "vms" && entry.allowed) {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::Refused, "this host does not allow VMs, so none could fail over")
        .hint("run `peerage setup` first, or allow both with `peerage helper allow vms failover`"))
}

fn configure_failover(editor: &dyn AllowlistFile) -> Result<(), ApiError> {
    editor.configure_failover().map_err(|error| {
        let message = format!("failover cannot be allowed on this host: {error}");
        ApiError::new(ErrorCode::Refused, message)
            .hint("nothing was allowed; see `peerage guide failover`")
    })
}

/// A failure is only a warning, because the allowlist has been saved.
pub(crate) fn configure_vm_shutdown(
    editor: &dyn AllowlistFile,
    names: &[String],
    console: &mut Console,
) {
    if names.iter().any(|name| name == "vms" || name == "containers")
        && let Err(error) = editor.configure_vm_shutdown()
    {
        console.warn(format_args!(
            "cannot configure the shutdown of VMs with this host: {error}; run this command again \
             as root"
        ));
    }
}

fn print_outcome(editor: &dyn AllowlistFile, names: &[String], console: &mut Console) {
    for AllowlistEntry { name, allowed, .. } in named_entries(editor, names) {
        let state = if allowed { "allowed" } else { "denied" };
        console.print_info(format_args!("{name}: {state}"));
    }
    let changed = editor.changed_paths();
    for path in &changed {
        console.print_info(format_args!("{}: written", path.display()));
    }
    if changed.is_empty() {
        console.print_info(format_args!("{}: nothing to change", editor.path().display()));
    }
}

/// Returns the paths of the documents for this node that `after` allows and `before` does not.
pub(crate) async fn newly_effective_documents(
    before: &[AllowlistEntry],
    after: &[AllowlistEntry],
    client: &Client,
) -> Result<Vec<String>, ApiError> {
    let status = client.call(&GetStatus {}).await?;
    if status.datacenter.is_none() {
        return Err(ApiError::new(ErrorCode::Refused, "this node is not in a cluster yet"));
    }
    let mut paths = Vec::new();
    let node = (status.node.name.as_str(), status.node.id.as_str());
    for (old, new) in before.iter().zip(after) {
        if old == new {
            continue;
        }
        let Some(section) = new.section else { continue };
        let request = ListDocuments { prefix: section.to_owned(), ..ListDocuments::default() };
        let documents = client.call(&request).await?;
        let marks = StoredOnly::fetch(section, client).await;
        for document in &documents {
            let of_type = document_type(&document.fields);
            let is_new_type = of_type
                .is_some_and(|name| has_name(&new.types, name) && !has_name(&old.types, name));
            let is_in_section = document.path.split('/').next() == Some(section);
            // Only the entry for storage has types.
            let is_newly_allowed = new.types.is_empty() || is_new_type;
            if is_in_section
                && is_newly_allowed
                && is_meant_for_node(document, &documents, &marks, node)
            {
                paths.push(document.path.clone());
            }
        }
    }
    Ok(paths)
}
