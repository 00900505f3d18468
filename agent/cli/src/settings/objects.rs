//! `peerage storage`, `network` and `notification`: the documents of one section, by their names.

use clap::{Args, Command, Subcommand};
use peerage_api::settings::apply_status::TestTarget;
use peerage_api::settings::impact::ListImpact;
use peerage_api::settings::{Fields, GetDocument, ListDocuments, RemoveDocument, SetFields};
use peerage_api::{ApiError, ErrorCode};

use super::assignment::{Assignment, read_assignments};
use super::impact::{self, Baseline};
use super::{
    CliResult, Client, Console, WaitArgs, attached_guests, effect, show, status, storage_path,
    write,
};
use crate::completion::{object_completer, section_assignment_completer};
use crate::output::confirm::Confirmation;
use crate::output::table::Table;
use crate::output::text::{format_value, or_unknown};

/// A kind of object that has a command of its own.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ObjectKind {
    command: &'static str,
    section: &'static str,
    /// What the help calls one object.
    noun: &'static str,
}

pub(crate) const STORAGE: ObjectKind =
    ObjectKind { command: "storage", section: "storage", noun: "storage" };
pub(crate) const NETWORK: ObjectKind =
    ObjectKind { command: "network", section: "network", noun: "network" };
pub(crate) const NOTIFICATION: ObjectKind = ObjectKind {
    command: "notification",
    section: "notify",
    noun: "notification target or matcher",
};

/// The `if_match` value that requires the document not to exist.
const NO_DOCUMENT: &str = "nothing";

#[derive(Debug, Subcommand)]
pub enum ObjectCommand {
    /// List the objects
    List,
    /// Show an object
    Show {
        /// Its name
        name: String,
    },
    /// Add an object
    Add {
        /// Its name
        name: String,
        /// Its type=TYPE and other fields, as listed by `peerage settings schema`
        #[arg(required = true, value_name = "FIELD=VALUE")]
        fields: Vec<Assignment>,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Change an object
    Set {
        /// Its name
        name: String,
        /// The fields to set, as listed by `peerage settings schema`
        #[arg(required_unless_present = "unset", value_name = "FIELD=VALUE")]
        fields: Vec<Assignment>,
        /// A field to remove; may be repeated
        #[arg(long, value_name = "FIELD")]
        unset: Vec<String>,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Remove an object
    Remove {
        /// Its name
        name: String,
        #[command(flatten)]
        options: RemoveOptions,
    },
}

#[derive(Debug, Subcommand)]
pub enum NotificationCommand {
    #[command(flatten)]
    Object(ObjectCommand),
    /// Send a test notification to a target
    Test {
        /// Its name
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct RemoveOptions {
    /// Also remove the settings that refer to it
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    wait: WaitArgs,
}

impl ObjectKind {
    /// Words the help of the verbs for this kind, and makes the shell complete its names and fields.
    pub(crate) fn describe(self, command: Command) -> Command {
        command.mut_subcommands(|verb| {
            let about = verb.get_about().unwrap_or_default().to_string();
            let about = match verb.get_name() {
                "list" if self.section == STORAGE.section => {
                    "List the storages, with their state and usage on each node".to_owned()
                }
                "list" => format!("List each {}", self.noun),
                _ => about.replace("an object", &format!("a {}", self.noun)),
            };
            let is_new = verb.get_name() == "add";
            verb.about(about).mut_args(|arg| match arg.get_id().as_str() {
                "name" if !is_new => arg.add(object_completer(self.section)),
                "fields" => arg.add(section_assignment_completer(self.section)),
                _ => arg,
            })
        })
    }

    fn path_of(self, name: &str) -> String {
        let prefix = format!("{}/", self.section);
        format!("{prefix}{}", name.strip_prefix(&prefix).unwrap_or(name))
    }

    async fn require_existing(self, path: &str, client: &Client) -> CliResult {
        let is_new = false;
        self.check_existence(path, is_new, client).await
    }

    /// Fails if the object is missing, or with `is_new` if it exists.
    async fn check_existence(self, path: &str, is_new: bool, client: &Client) -> CliResult {
        let command = self.command;
        let name = &path[self.section.len() + 1..];
        let request = GetDocument { path: path.to_owned(), ..GetDocument::default() };
        let error = match (client.call(&request).await, is_new) {
            (Ok(_), true) => ApiError::new(ErrorCode::Refused, format!("{path} already exists"))
                .hint(format!("change it with `peerage {command} set {name} FIELD=VALUE`")),
            (Err(error), false) if error.code == ErrorCode::NotFound => {
                ApiError::new(error.code, format!("there is no {} {name:?}", self.noun))
                    .hint(format!("`peerage {command} list` shows the valid names"))
            }
            // The request that follows reports any other error.
            _ => return Ok(()),
        };
        Err(error.into())
    }
}

pub(crate) async fn run_notification_command(
    command: NotificationCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        NotificationCommand::Object(command) => {
            run_object_command(NOTIFICATION, command, client, console).await
        }
        NotificationCommand::Test { name } => {
            let target = TestTarget { path: NOTIFICATION.path_of(&name) };
            status::send_test(&target, client, console).await
        }
    }
}

pub(crate) async fn run_object_command(
    kind: ObjectKind,
    command: ObjectCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let baseline = match command {
        ObjectCommand::List | ObjectCommand::Show { .. } => Baseline::default(),
        _ => Baseline::for_path(&kind.path_of(""), client).await,
    };
    let result = dispatch(kind, command, client, console).await;
    baseline.warn_of_changes(client, console).await;
    result
}

async fn dispatch(
    kind: ObjectKind,
    command: ObjectCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let (name, fields, unset, wait, is_new) = match command {
        ObjectCommand::List => return list_objects(kind, client, console).await,
        ObjectCommand::Show { name } => {
            let path = kind.path_of(&name);
            kind.require_existing(&path, client).await?;
            return show::print_document(show::GetArgs::of_document(path), client, console).await;
        }
        ObjectCommand::Remove { name, options } => {
            let path = kind.path_of(&name);
            kind.require_existing(&path, client).await?;
            return remove_document(path, options, client, console).await;
        }
        ObjectCommand::Add { name, fields, wait } => (name, fields, Vec::new(), wait, true),
        ObjectCommand::Set { name, fields, unset, wait } => (name, fields, unset, wait, false),
    };
    let path = kind.path_of(&name);
    kind.check_existence(&path, is_new, client).await?;
    let are_secret = false;
    let request = SetFields {
        set: read_assignments(&path, fields, are_secret, client, console).await?,
        path,
        unset,
        if_match: is_new.then(|| NO_DOCUMENT.to_owned()),
        wait: wait.wait,
        timeout: Some(wait.timeout),
        ..SetFields::default()
    };
    if kind.section == STORAGE.section && !is_new {
        return storage_path::set_fields(request, client, console).await;
    }
    write::write_fields(&request, client, console).await
}

pub(super) async fn remove_document(
    path: String,
    RemoveOptions { force, confirmation, wait: WaitArgs { wait, timeout } }: RemoveOptions,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if !confirmation.yes && console.can_prompt() {
        impact::warn(ListImpact::of_write(&path, Fields::new()), client, console).await;
    }
    let has_asked =
        attached_guests::confirm_removal(&path, confirmation.yes, client, console).await?;
    if !has_asked {
        confirmation.ask(&format!("Remove {path} from all nodes?"), console)?;
    }
    let request = RemoveDocument { path, force, wait, timeout: Some(timeout), if_match: None };
    write::write_and_check_replication(&request, client, console).await
}

async fn list_objects(kind: ObjectKind, client: &Client, console: &mut Console) -> CliResult {
    let request = ListDocuments { prefix: kind.path_of(""), ..ListDocuments::default() };
    let documents = client.call(&request).await?;
    if console.wants_json() {
        return console.print_json(&documents);
    }
    if documents.is_empty() {
        let ObjectKind { command, noun, .. } = kind;
        console.print_info(format_args!(
            "there is no {noun}: `peerage {command} add --help` shows how to add one"
        ));
        if kind.section == NETWORK.section {
            console.print_info(
                "a host's own bridge, such as the vmbr0 of `peerage setup`, is no setting: \
                 `peerage links --interfaces` lists those",
            );
        }
        return Ok(());
    }
    let mut table = Table::new(&["NAME", "TYPE", "FIELDS"]);
    for document in &documents {
        let fields = document.fields.iter().filter(|(name, _)| *name != "type");
        let fields = fields.map(|(name, value)| format!("{name}={}", format_value(value)));
        table.add_row([
            document.path.strip_prefix(&request.prefix).unwrap_or(&document.path),
            or_unknown(effect::document_type(&document.fields)),
            &Vec::from_iter(fields).join(" "),
        ]);
    }
    console.print_table(&table)
}
