//! The released entry points, and the released names of methods. See `docs/compatibility.md`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Parser;
use peerage_api::Exit;

use crate::settings::SettingsCommand;
use crate::{
    ABOUT, AFTER_HELP, Backups, Client, Command, Console, GLOBAL_OPTION_ORDER, QUICK_START,
    RootCommand, completion, run_command,
};

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(
    name = "peerage",
    version,
    about = ABOUT,
    before_help = format!("{ABOUT}\n\n{QUICK_START}"),
    after_help = AFTER_HELP,
    disable_help_subcommand = true
)]
pub struct CommandLine {
    /// The agent's socket [default: PEERAGE_SOCKET, or from the configuration file]
    #[arg(long, global = true, value_name = "FILE", display_order = GLOBAL_OPTION_ORDER)]
    pub socket: Option<PathBuf>,
    /// Run the command on this node, through the local agent: a name, an id or an id prefix
    #[arg(long = "node", global = true, value_name = "NAME", display_order = GLOBAL_OPTION_ORDER, add = completion::node_completer())]
    pub through: Option<String>,
    /// Print JSON, including errors
    #[arg(long, global = true, display_order = GLOBAL_OPTION_ORDER)]
    pub json: bool,
    /// The subcommand.
    #[command(subcommand)]
    pub command: Option<Command>,
}

impl CommandLine {
    /// Parses the arguments, the first of which is the program name. Prints usage errors and
    /// requested help.
    ///
    /// # Errors
    /// The exit code to terminate with. The message has already been printed.
    pub fn read(arguments: impl IntoIterator<Item = OsString>) -> Result<Self, Exit> {
        crate::CommandLine::read(arguments).map(Self::from_internal)
    }

    /// Parses the arguments like [`read`](Self::read), and prints `version` for `--version`.
    ///
    /// # Errors
    /// Same as [`read`](Self::read).
    pub fn read_with_version(
        arguments: impl IntoIterator<Item = OsString>,
        version: &'static str,
    ) -> Result<Self, Exit> {
        crate::CommandLine::read_with_version(arguments, version).map(Self::from_internal)
    }

    fn from_internal(line: crate::CommandLine) -> Self {
        let command = line.command.map(wrap_command);
        Self { socket: line.socket, through: line.through, json: line.json, command }
    }
}

/// Runs a command against the agent on `socket`. Commands that need no agent (`agent`, `demo`,
/// `config`, `guide`) are rejected.
///
/// If `node` is set, the local agent forwards the requests to that node. `backups` reads backup
/// files.
pub async fn run(
    command: Command,
    socket: &Path,
    node: Option<&str>,
    backups: Backups,
    console: &mut Console,
) -> Exit {
    run_with_client(command, Client::new(socket).through(node).with_backups(backups), console).await
}

/// Like [`run`], with a client that the caller has set up, for example to edit the allowlist.
pub async fn run_with_client(command: Command, client: Client, console: &mut Console) -> Exit {
    run_command(unwrap_command(command), client, console).await
}

/// Puts a command for which [`Command`] has no variant into `Settings`, whose content is opaque to
/// callers.
fn wrap_command(command: RootCommand) -> Command {
    match command {
        RootCommand::Base(command) => command,
        later => Command::Settings(SettingsCommand::Wrapped(Box::new(later))),
    }
}

fn unwrap_command(command: Command) -> RootCommand {
    match command {
        Command::Settings(SettingsCommand::Wrapped(later)) => *later,
        command => RootCommand::Base(command),
    }
}

#[doc(hidden)]
impl Client {
    #[deprecated = "renamed to `with_backups`"]
    #[must_use]
    pub fn reading(self, backups: Backups) -> Self {
        self.with_backups(backups)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_command_line_carries_later_commands() {
        for (line, variant) in [
            ("peerage image list", "Image("),
            ("peerage realm list", "Realm("),
            ("peerage network list", "Network("),
            ("peerage notification list", "Notification(Object("),
            ("peerage notification test mail", "Notification(Test"),
            ("peerage settings list", "Base(Settings("),
        ] {
            let words = line.split(' ').chain(["--node", "a"]).map(OsString::from);
            let released = CommandLine::read(words).unwrap();
            assert_eq!(released.through.as_deref(), Some("a"), "{line}");
            let command = released.command.unwrap();
            assert!(matches!(command, Command::Settings(_)), "{line}");
            let internal = format!("{:?}", unwrap_command(command));
            assert!(internal.starts_with(variant), "{line}: {internal}");
        }
    }
}
