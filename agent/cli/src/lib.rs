//! The command line: words in, requests to the agent, words out.
//!
//! It knows the agent's api and the agent's socket, and nothing of the agent's insides. Data goes
//! to stdout, words to stderr; with `--json` the data is what the agent answered, and a failure is
//! one JSON object on stderr. [`Exit`] tells how a command ended.

mod agent;
mod answerer;
mod api_token;
mod backup;
mod certs;
mod client;
mod completion;
pub mod config;
mod console;
mod create;
mod demo;
mod events;
mod follow;
mod grant;
mod group;
mod guests;
mod guide;
mod hands;
mod inspect;
mod inventory;
mod invite;
mod join;
mod kept;
mod leave;
mod links;
mod meet;
mod members;
mod qr;
mod reachability;
mod reaching;
mod reset;
mod restore;
mod settings;
mod source;
mod sse;
mod status;
mod table;
mod text;
mod token;
mod ui;
mod user;

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use agent::AgentLine;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use peerage_api::{ApiError, ErrorCode, Exit};

pub use agent::AgentArgs;
pub use client::Client;
pub use completion::answer_shell;
pub use console::{Console, Terminal};
pub use demo::DemoArgs;
pub use guide::GuideArgs;
pub use hands::HandsArgs;
pub use kept::Backups;
pub use reset::reset_stopped;
pub use restore::{RestoreArgs, confirm_return, show_return};

/// The three lines that lead in.
const WAY_IN: &str = "  \
  peerage create NAME     on one host: found a Data Center
  peerage invite          there, or on any host that joined: print what to paste
  peerage join            on each further host: join, with what was printed";

/// Behind a command's own options in its help.
const LAST: usize = 1000;

const ABOUT: &str = "peerage makes a fleet of Linux hosts one Data Center, without a master.";

const AFTER_HELP: &str = "\
Exit codes: 0 done; 1 failed; 2 usage; 3 not found; 4 refused; 5 the agent cannot be reached;
6 done here, but --wait was not reached in time.
To see it work on this host alone: peerage demo";

/// The command line, parsed.
#[derive(Debug, Parser)]
#[command(
    name = "peerage",
    version,
    about = ABOUT,
    before_help = format!("{ABOUT}\n\n{WAY_IN}"),
    help_template = "{before-help}{usage-heading} {usage}\n\n{all-args}{after-help}",
    after_help = AFTER_HELP,
    disable_help_subcommand = true
)]
pub struct CommandLine {
    /// The agent's socket [default: PEERAGE_SOCKET, or what the configuration says]
    #[arg(long, global = true, value_name = "FILE", display_order = LAST)]
    pub socket: Option<PathBuf>,
    /// Ask this node through the one here: by its name, its id, or the beginning of its id
    #[arg(long = "node", global = true, value_name = "NAME", display_order = LAST, add = completion::nodes())]
    pub through: Option<String>,
    /// Print JSON, errors too
    #[arg(long, global = true, display_order = LAST)]
    pub json: bool,
    /// What to do.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the agent, in the foreground
    Agent(AgentArgs),
    /// Found a Data Center on this node
    Create(create::CreateArgs),
    /// Print Join Information for another node
    Invite(invite::InviteArgs),
    /// Tell what Join Information says, without using it
    Inspect(inspect::InspectArgs),
    /// Join the Data Center that Join Information speaks of
    Join(join::JoinArgs),
    /// Meet members that this node does not find any more, by Join Information of one of them
    Meet(meet::MeetArgs),
    /// Tell how this node is doing
    Status,
    /// List the members of the Data Center
    Members(members::MembersArgs),
    /// Show the Data Center with its nodes and their guests
    Tree(guests::tree::TreeArgs),
    /// List the VMs and containers of all nodes
    Guests(guests::list::GuestsArgs),
    /// Show, start, stop and tag guests
    #[command(subcommand, after_help = guests::guest::EXAMPLES)]
    Guest(guests::guest::GuestCommand),
    /// Find the node or the guest that has an address or a name
    WhoHas(guests::list::WhoHasArgs),
    /// Put a node into maintenance and take it out again; tag nodes
    #[command(subcommand)]
    Node(guests::node::NodeCommand),
    /// Print the hosts with their addresses, for other tools such as Ansible
    Inventory(inventory::InventoryArgs),
    /// Tell where this node and the others are reached
    ///
    /// A node has up to 16 links, and the others use the best that works. Where its operator says
    /// nothing they are the addresses of the host's interfaces, as they come and go. The
    /// configuration may name others (`[[link]]`, `advertise`), and `peerage links set` overrules
    /// both until `peerage links auto`.
    Links(links::LinksArgs),
    /// Tell which nodes reach which others, each by its own word
    Reachability(reachability::ReachabilityArgs),
    /// Give a member another name
    Rename(members::RenameArgs),
    /// Put a member out of the Data Center, for good
    Remove(members::RemoveArgs),
    /// Leave the Data Center
    Leave(leave::LeaveArgs),
    /// Give this host an identity of its own, after its disk was copied or it was removed
    Reset(reset::ResetArgs),
    /// Write all that a node holds of its Data Center into a file, while it runs
    Backup(backup::BackupArgs),
    /// Found a new Data Center out of a backup, or make this host the backup's node again
    ///
    /// A new Data Center takes over the settings, users, groups, roles and grants, and no members. With
    /// --identity the host becomes the node again that made the backup, and goes on in its old Data
    /// Center.
    Restore(RestoreArgs),
    /// Read and write the settings of the Data Center
    #[command(subcommand)]
    Settings(settings::SettingsCommand),
    /// Order, renew and deploy certificates
    #[command(subcommand, after_help = certs::cert::EXAMPLES)]
    Cert(certs::cert::CertCommand),
    /// Manage the ACME accounts and plugins with which all nodes order certificates
    #[command(subcommand, after_help = certs::ACME_EXAMPLES)]
    Acme(certs::AcmeCommand),
    /// Manage the Data Center's own certificate authority
    #[command(subcommand, after_help = certs::ca::EXAMPLES)]
    Ca(certs::ca::CaCommand),
    /// Tell what happened
    Events(events::EventsArgs),
    /// Print a link that signs you in to this node's pages
    Ui,
    /// Manage the users of the Data Center, and ask what they may do
    #[command(subcommand)]
    User(user::UserCommand),
    /// Manage groups of users
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// Manage roles, which are sets of rights
    #[command(subcommand)]
    Role(group::RoleCommand),
    /// Say who has which role, and where
    #[command(subcommand)]
    Grant(grant::GrantCommand),
    /// Manage the tokens by which programs use the api
    #[command(subcommand)]
    Token(api_token::TokenCommand),
    /// Read the guide
    Guide(GuideArgs),
    /// Do for the agent what only root can do
    Hands(HandsArgs),
    /// Show real agents at work on this host
    Demo(DemoArgs),
    /// Tell about the agent's configuration
    #[command(subcommand)]
    Config(config::ConfigCommand),
}

impl CommandLine {
    /// Parses the arguments, of which the first is the program's name. Where they make no sense, or
    /// ask for help, it says so and gives back how to end.
    ///
    /// # Errors
    /// The exit to end with; everything has been said.
    pub fn read(arguments: impl IntoIterator<Item = OsString>) -> Result<Self, Exit> {
        Self::read_with_version(arguments, env!("CARGO_PKG_VERSION"))
    }

    /// Parses the arguments as [`read`](Self::read) does, and answers `--version` with `version`.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub fn read_with_version(
        arguments: impl IntoIterator<Item = OsString>,
        version: &'static str,
    ) -> Result<Self, Exit> {
        let arguments: Vec<OsString> = arguments.into_iter().collect();
        if let Some(AgentLine { socket, args }) = AgentLine::read(&arguments) {
            let command = Some(Command::Agent(args));
            return Ok(Self { socket, through: None, json: false, command });
        }
        let mut command = Self::command().version(version);
        let parsed = command.try_get_matches_from_mut(&arguments).and_then(|mut matches| {
            Self::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
        });
        parsed.map_err(|error| {
            if !error.use_stderr() {
                // Help and the version were asked for, so this is no failure; if the pipe is
                // closed, its reader has read enough.
                let _ = error.print();
                return Exit::Done;
            }
            if arguments.iter().any(|argument| argument == "--json") {
                let text = error.render().to_string();
                let text = text.trim_start_matches("error: ").trim();
                let (message, hint) = text.split_once("\n\n").unwrap_or((text, "peerage --help"));
                let error = ApiError::new(ErrorCode::BadRequest, message).hint(hint);
                return Console::of_this_process(true).end(Err(Stop::Failed(error)));
            }
            let _ = error.print();
            Exit::Usage
        })
    }
}

/// Carries out a command by asking the agent on this socket. Commands that need no agent (`agent`,
/// `demo`, `config`, `guide`) do not belong here and are refused.
///
/// With `node` that node is asked, through the agent on this socket. Backups are read by `backups`.
pub async fn run(
    command: Command,
    socket: &Path,
    node: Option<&str>,
    backups: Backups,
    console: &mut Console,
) -> Exit {
    let client = Client::new(socket).through(node).reading(backups);
    let outcome = match command {
        Command::Create(args) => create::create(args, &client, console).await,
        Command::Invite(args) => invite::invite(args, &client, console).await,
        Command::Inspect(args) => inspect::inspect(args, &client, console).await,
        Command::Join(args) => join::join(args, &client, console).await,
        Command::Meet(args) => meet::meet(args, &client, console).await,
        Command::Status => status::status(&client, console).await,
        Command::Members(args) => members::members(args, &client, console).await,
        Command::Tree(args) => guests::tree::tree(args, &client, console).await,
        Command::Guests(args) => guests::list::guests(args, &client, console).await,
        Command::Guest(command) => guests::guest::run(command, &client, console).await,
        Command::WhoHas(args) => guests::list::who_has(args, &client, console).await,
        Command::Node(command) => guests::node::run(command, &client, console).await,
        Command::Inventory(args) => inventory::inventory(args, &client, console).await,
        Command::Links(args) => links::links(args, &client, console).await,
        Command::Reachability(args) => reachability::reachability(args, &client, console).await,
        Command::Rename(args) => members::rename(args, &client, console).await,
        Command::Remove(args) => members::remove(args, &client, console).await,
        Command::Reset(args) => reset::reset(args, &client, console).await,
        Command::Backup(args) => backup::backup(args, &client, console).await,
        Command::Restore(args) => restore::restore(args, &client, console).await,
        Command::Leave(args) => leave::leave(args, &client, console).await,
        Command::Settings(command) => settings::run(command, &client, console).await,
        Command::Cert(command) => certs::cert::run(command, &client, console).await,
        Command::Acme(command) => certs::acme(command, &client, console).await,
        Command::Ca(command) => certs::ca::run(command, &client, console).await,
        Command::Events(args) => events::events(args, &client, console).await,
        Command::Ui => ui::ui(&client, console).await,
        Command::User(command) => user::run(command, &client, console).await,
        Command::Group(command) => group::run(command, &client, console).await,
        Command::Role(command) => group::run_role(command, &client, console).await,
        Command::Grant(command) => grant::run(command, &client, console).await,
        Command::Token(command) => api_token::run(command, &client, console).await,
        Command::Agent(_)
        | Command::Hands(_)
        | Command::Demo(_)
        | Command::Config(_)
        | Command::Guide(_) => {
            Err(ApiError::new(ErrorCode::Internal, "this command asks no agent").into())
        }
    };
    console.end(outcome)
}

/// Says how to begin.
pub fn show_way_in(console: &mut Console) -> Exit {
    let shown = console.line(&format!("{ABOUT}\n\n{WAY_IN}\n\npeerage --help tells the rest."));
    console.end(shown)
}

/// Why a command ends before its end.
#[derive(Debug)]
pub enum Stop {
    /// The command failed, for a reason that its user must hear.
    Failed(ApiError),
    /// The reader of its output has read enough (`| head`).
    PipeClosed,
}

/// How a command ends.
type Outcome = Result<(), Stop>;

impl From<ApiError> for Stop {
    fn from(error: ApiError) -> Self {
        Self::Failed(error)
    }
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::PipeClosed;
        }
        Self::Failed(ApiError::new(ErrorCode::Failed, format!("cannot write: {error}")))
    }
}
