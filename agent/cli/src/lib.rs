//! The command-line interface: parses arguments, calls the agent and prints the result.
//!
//! This crate depends only on the agent's API and socket, not on its internals. Data goes to stdout
//! and messages to stderr. With `--json`, the data is the agent's response, and an error is one
//! JSON object on stderr. [`Exit`] lists the exit codes.

mod access;
mod allowlist_file;
mod argument_error;
mod certs;
mod client;
mod cluster;
mod cluster_backups;
mod completion;
mod demo;
mod follow;
mod guests;
mod habits;
mod help;
pub mod host;
mod images;
mod import;
mod installer;
mod jobs;
pub mod monitor;
mod output;
mod remote;
mod rollout;
mod settings;
mod storage;
mod ui;
mod vm_warnings;

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;

pub use allowlist_file::{AllowlistEntry, AllowlistFile, OpenAllowlist};
use clap::{FromArgMatches, Parser, Subcommand};
pub use client::Client;
pub use demo::DemoArgs;
pub use help::command_tree;
pub use installer::{Installer, MissingSoftware};
use peerage_api::{ApiError, ErrorCode, Exit};
pub use remote::ClientEnvironment;
use settings::objects;

pub use self::client::offline::{Backups, ListMissingSecrets};
pub use self::client::source::BackupInput;
pub use self::cluster::reset::reset_stopped;
pub use self::cluster_backups::restore::{
    RestoreArgs, confirm_identity_restore, print_identity_restore,
};
pub use self::help::guide::GuideArgs;
pub use self::host::agent::AgentArgs;
use self::host::agent::AgentCommandLine;
pub use self::host::helper::HelperArgs;
pub use self::output::console::{Console, Terminal};

/// The quick-start lines at the top of the help.
const QUICK_START: &str = "  peerage create NAME     Create Cluster, on the first host
  peerage invite          print the Join Information, on any node
  peerage join            Join Cluster, on each other host
  peerage setup           make a host ready for VMs, on each host
  peerage ui              open the web UI, which can also create or join a cluster";

/// A high clap display order, so that the help lists global options after a command's own options.
const GLOBAL_OPTION_ORDER: usize = 1000;

const ABOUT: &str = "peerage joins Linux hosts into one cluster, without a master.";

const AFTER_HELP: &str = "\
Exit codes: 0 done; 1 failed; 2 usage; 3 not found; 4 refused; 5 the agent cannot be reached;
6 done here, but --wait was not reached in time.
Examples for a command: peerage help COMMAND
To try it on this host alone: peerage demo";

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

/// A top-level command.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process parses one command")]
pub enum Command {
    /// Run the agent in the foreground
    Agent(AgentArgs),
    /// Create a cluster on this node
    Create(cluster::create::CreateArgs),
    /// Print Join Information, which admits one node unless you give --uses
    Invite(cluster::invite::InviteArgs),
    /// Join a cluster with its Join Information
    Join(cluster::join::JoinArgs),
    /// Reconnect to members whose addresses have changed
    ///
    /// This needs Join Information from one of them.
    Reconnect(cluster::reconnect::ReconnectArgs),
    /// Show the status of this node
    Status,
    /// List the members of the cluster
    #[command(hide = true)]
    Members(cluster::members::ListArgs),
    /// Show the Data Center with its nodes and their guests
    Tree(guests::tree::TreeArgs),
    /// Create VMs, and list, start and stop the guests of all nodes
    #[command(subcommand)]
    Guest(guests::guest::GuestCommand),
    /// Find the node or the guest that has an address or a name
    WhoHas(guests::list::WhoHasArgs),
    /// List, add, remove, drain and reboot nodes
    #[command(subcommand)]
    Node(guests::node::NodeCommand),
    /// Show or set the addresses of this node and the others
    ///
    /// A node has up to 16 links, and the other nodes use the best one that works. By default the
    /// links follow the addresses of the host's interfaces. The configuration file can specify
    /// others (`[[link]]`, `advertise`), and `peerage links set` overrides both until
    /// `peerage links auto`.
    Links(cluster::links::LinksArgs),
    /// Show the CPU, memory, disk and network usage of the nodes and the running guests
    Top(monitor::top::TopArgs),
    /// Show who did what on all nodes, and follow or cancel running tasks
    #[command(subcommand)]
    Task(monitor::tasks::TaskCommand),
    /// Show the log of a node's agent
    Logs(monitor::logs::AgentLogArgs),
    /// Check this node and its cluster, and show what to do about each problem
    Doctor(monitor::doctor::DoctorArgs),
    /// Show the pending package updates of all nodes, and which need a reboot
    Updates(rollout::updates::UpdatesArgs),
    /// Run a command, such as an upgrade, on one node at a time
    #[command(subcommand_negates_reqs = true, subcommand_value_name = "ACTION")]
    Rollout(rollout::RolloutArgs),
    /// Make encrypted backups to a storage at intervals
    #[command(subcommand)]
    BackupSchedule(cluster_backups::schedule::ScheduleCommand),
    /// Save the page with which you rebuild the cluster after the loss of all hosts
    RecoveryKit(cluster_backups::kit::KitArgs),
    /// Manage storages, and show their state and usage
    #[command(subcommand)]
    Storage(objects::ObjectCommand),
    /// Leave the cluster
    Leave(cluster::leave::LeaveArgs),
    /// Give this host a new identity, after its disk was cloned or it was removed
    Reset(cluster::reset::ResetArgs),
    /// Back up a running node's cluster data to a file
    Backup(cluster_backups::BackupArgs),
    /// Create a new cluster from a backup, or restore the backed-up node on this host
    ///
    /// A new cluster gets the settings, users, groups, roles and grants, but no members. With
    /// --identity, this host becomes the node that made the backup and continues in its old
    /// cluster.
    Restore(RestoreArgs),
    /// Read and write the cluster's settings
    #[command(subcommand)]
    Settings(settings::SettingsCommand),
    /// Import the configuration of Proxmox VE
    #[command(subcommand)]
    Import(import::ImportCommand),
    /// Order, renew and deploy certificates
    #[command(subcommand)]
    Cert(certs::cert::CertCommand),
    /// Manage the ACME accounts and plugins that all nodes use to order certificates
    #[command(subcommand)]
    Acme(certs::AcmeCommand),
    /// Manage the cluster's internal certificate authority
    #[command(subcommand)]
    Ca(certs::ca::CaCommand),
    /// Show the event log
    Events(monitor::events::EventsArgs),
    /// Print a sign-in link for this node's web UI
    Ui,
    /// Manage users and check their permissions
    #[command(subcommand)]
    User(access::user::UserCommand),
    /// Manage groups of users
    #[command(subcommand)]
    Group(access::group::GroupCommand),
    /// Manage roles, which are sets of privileges
    #[command(subcommand)]
    Role(access::group::RoleCommand),
    /// Manage permissions: who has which role on which path
    #[command(subcommand)]
    Grant(access::grant::GrantCommand),
    /// Manage API tokens
    #[command(subcommand)]
    Token(access::api_token::TokenCommand),
    /// Read the guide
    Guide(GuideArgs),
    /// Run the privileged helper, which performs root-only operations for the agent
    #[command(subcommands = host::allowlist::AllowlistCommand::definitions())]
    Helper(HelperArgs),
    /// A subcommand of `peerage helper`. Only [`CommandLine::read`] produces it.
    #[command(skip)]
    Allowlist(host::allowlist::AllowlistCommand),
    /// Run a demo cluster of real agents on this host
    Demo(DemoArgs),
    /// Show the agent's configuration
    #[command(subcommand)]
    Config(host::config::ConfigCommand),
    /// Manage bridges, bonds, VLANs and the zones, vnets and subnets of guests
    #[command(subcommand)]
    Network(guests::firewall::forward::NetworkCommand),
    /// Filter the traffic of guests
    ///
    /// `peerage guest set GUEST --firewall true` turns it on. See `peerage guide firewall`.
    #[command(subcommand)]
    Firewall(guests::firewall::FirewallCommand),
    /// Manage where notifications are sent, and which ones
    #[command(subcommand)]
    Notification(objects::NotificationCommand),
    /// Manage pools of guests, which share permissions and backup jobs
    #[command(subcommand)]
    Pool(guests::pool::PoolCommand),
    /// Manage the rules that keep guests apart, together or on certain nodes
    ///
    /// New guests, migrations, drains, recoveries and failover obey them. See `peerage guide affinity`.
    #[command(subcommand)]
    Affinity(guests::affinity::AffinityCommand),
    /// Show whether VMs would fail over to another node, and disarm that for planned work
    ///
    /// `peerage guest set VM --failover true` turns it on. See `peerage guide failover`.
    #[command(subcommand)]
    Failover(guests::failover::FailoverCommand),
    /// Manage the ISO and disk images from which VMs are created
    #[command(subcommand)]
    Image(images::ImageCommand),
    /// Manage the vzdump archives and OVAs from which VMs are imported
    #[command(subcommand)]
    Archive(images::archives::ArchiveCommand),
    /// List the PCI and USB devices of a host, and name them for VMs
    #[command(subcommand)]
    Device(guests::devices::DeviceCommand),
    /// Let users sign in with OpenID Connect or LDAP
    #[command(subcommand)]
    Realm(access::realm::RealmCommand),
    /// Make this host ready for VMs
    ///
    /// Installs the missing packages, allows the helper's capabilities for VMs, and adds the storage
    /// `local` and a bridge to the LAN. It shows its plan and asks first. Run it as root on each
    /// host, before or after the host joins. A second run changes nothing.
    Setup(host::setup::SetupArgs),
    /// Use a cluster from this machine with an API token, or list the saved logins
    ///
    /// The token is asked for, or read from stdin or PEERAGE_TOKEN. It is sent only once the server's
    /// certificate is trusted or pinned. Scripts can set PEERAGE_URL and PEERAGE_TOKEN instead of
    /// logging in. See `peerage guide remote`.
    Login(remote::login::LoginArgs),
    /// Delete a saved login from this machine
    Logout(remote::login::LogoutArgs),
}

impl CommandLine {
    /// Parses the arguments, the first of which is the program name. Prints usage errors and
    /// requested help.
    ///
    /// # Errors
    /// The exit code to terminate with. The message has already been printed.
    pub fn read(arguments: impl IntoIterator<Item = OsString>) -> Result<Self, Exit> {
        Self::read_with_version(arguments, env!("CARGO_PKG_VERSION"))
    }

    /// Parses the arguments like [`read`](Self::read), and prints `version` for `--version`.
    ///
    /// # Errors
    /// Same as [`read`](Self::read).
    pub fn read_with_version(
        arguments: impl IntoIterator<Item = OsString>,
        version: &'static str,
    ) -> Result<Self, Exit> {
        let arguments: Vec<OsString> = arguments.into_iter().collect();
        if let Some(AgentCommandLine { socket, args }) =
            AgentCommandLine::parse_if_agent_command(&arguments)
        {
            let command = Some(Command::Agent(args));
            return Ok(Self { socket, through: None, json: false, command });
        }
        let mut command = command_tree().version(version);
        let matches = command.try_get_matches_from_mut(&arguments).or_else(|error| {
            match habits::as_help_request(&error, &arguments) {
                Some(arguments) => command.try_get_matches_from_mut(arguments),
                None => Err(error),
            }
        });
        let parsed = match matches {
            Ok(mut matches) => {
                Self::from_matches(&mut matches).map_err(|error| error.format(&mut command))
            }
            Err(error) => Err(habits::point_to_command(error, &mut command)),
        };
        parsed.map_err(|error| print_parse_error(&error, &arguments))
    }

    fn from_matches(matches: &mut clap::ArgMatches) -> Result<Self, clap::Error> {
        let allowlist = host::allowlist::AllowlistCommand::from_root_matches(matches)?;
        let mut line = Self::from_arg_matches_mut(matches)?;
        if let Some(allowlist) = allowlist {
            line.command = Some(Command::Allowlist(allowlist));
        }
        Ok(line)
    }
}

/// Prints a usage error, or the requested help or version. A closed pipe is ignored.
fn print_parse_error(error: &clap::Error, arguments: &[OsString]) -> Exit {
    let is_usage_error = error.use_stderr();
    if is_usage_error && arguments.iter().any(|argument| argument == "--json") {
        let text = error.render().to_string();
        let text = text.trim_start_matches("error: ").trim();
        let (message, hint) = text.split_once("\n\n").unwrap_or((text, "peerage --help"));
        let error = ApiError::new(ErrorCode::BadRequest, message).hint(hint);
        let wants_json = true;
        return Console::of_this_process(wants_json).report_outcome(Err(CliError::Failed(error)));
    }
    let _ = error.print();
    if is_usage_error { Exit::Usage } else { Exit::Done }
}

/// Runs a command against the agent of `client`. Commands that need no agent (`agent`, `demo`,
/// `config`, `guide`) are rejected.
pub async fn run_command(command: Command, client: Client, console: &mut Console) -> Exit {
    if let Err(error) = remote::check_command(&command, &client) {
        return console.end_of(Err(error));
    }
    let client = &client;
    let outcome = match command {
        Command::Network(command) => {
            guests::firewall::forward::run_network_command(command, client, console).await
        }
        Command::Firewall(command) => {
            guests::firewall::run_firewall_command(command, client, console).await
        }
        Command::Notification(command) => {
            objects::run_notification_command(command, client, console).await
        }
        Command::Pool(command) => guests::pool::run_pool_command(command, client, console).await,
        Command::Affinity(command) => {
            guests::affinity::run_affinity_command(command, client, console).await
        }
        Command::Failover(command) => {
            guests::failover::run_failover_command(command, client, console).await
        }
        Command::Image(command) => images::run_image_command(command, client, console).await,
        Command::Archive(command) => {
            images::archives::run_archive_command(command, client, console).await
        }
        Command::Device(command) => {
            guests::devices::run_device_command(command, client, console).await
        }
        Command::Realm(command) => access::realm::run_realm_command(command, client, console).await,
        Command::Setup(args) => host::setup::run_setup(args, client, console).await,
        Command::Create(args) => cluster::create::create_cluster(args, client, console).await,
        Command::Invite(args) => cluster::invite::run_invite_command(args, client, console).await,
        Command::Join(args) => cluster::join::join_cluster(args, client, console).await,
        Command::Reconnect(args) => {
            cluster::reconnect::reconnect_to_members(args, client, console).await
        }
        Command::Status => cluster::status::print_status(client, console).await,
        Command::Members(args) => cluster::members::list_members(args, client, console).await,
        Command::Tree(args) => guests::tree::print_tree(args, client, console).await,
        Command::Guest(command) => guests::guest::run_guest_command(command, client, console).await,
        Command::WhoHas(args) => guests::list::run_who_has(args, client, console).await,
        Command::Node(command) => guests::node::run_node_command(command, client, console).await,
        Command::Links(args) => cluster::links::run_links_command(args, client, console).await,
        Command::Top(args) => monitor::top::print_usage(args, client, console).await,
        Command::Task(command) => monitor::tasks::run_task_command(command, client, console).await,
        Command::Logs(args) => monitor::logs::print_agent_log(args, client, console).await,
        Command::Doctor(args) => return monitor::doctor::run(args, None, client, console).await,
        Command::Updates(args) => rollout::updates::print_updates(args, client, console).await,
        Command::Rollout(args) => rollout::run_rollout_command(args, client, console).await,
        Command::BackupSchedule(command) => {
            cluster_backups::schedule::run_schedule_command(command, client, console).await
        }
        Command::RecoveryKit(args) => cluster_backups::kit::save_kit(args, client, console).await,
        Command::Storage(command) => storage::run_storage_command(command, client, console).await,
        Command::Reset(args) => cluster::reset::reset_identity(args, client, console).await,
        Command::Backup(args) => cluster_backups::run_backup(args, client, console).await,
        Command::Restore(args) => {
            cluster_backups::restore::restore_cluster(args, client, console).await
        }
        Command::Leave(args) => cluster::leave::leave_cluster(args, client, console).await,
        Command::Settings(command) => {
            settings::run_settings_command(command, client, console).await
        }
        Command::Import(command) => import::run_import_command(command, client, console).await,
        Command::Cert(command) => certs::cert::run_cert_command(command, client, console).await,
        Command::Acme(command) => certs::run_acme_command(command, client, console).await,
        Command::Ca(command) => certs::ca::run_ca_command(command, client, console).await,
        Command::Events(args) => monitor::events::print_events(args, client, console).await,
        Command::Ui => ui::print_sign_in_link(client, console).await,
        Command::User(command) => access::user::run_user_command(command, client, console).await,
        Command::Group(command) => access::group::run_group_command(command, client, console).await,
        Command::Role(command) => access::group::run_role_command(command, client, console).await,
        Command::Grant(command) => access::grant::run_grant_command(command, client, console).await,
        Command::Token(command) => {
            access::api_token::run_token_command(command, client, console).await
        }
        Command::Allowlist(command) => {
            host::allowlist::run_allowlist_command(command, client, console).await
        }
        Command::Agent(_)
        | Command::Helper(_)
        | Command::Demo(_)
        | Command::Config(_)
        | Command::Guide(_)
        | Command::Login(_)
        | Command::Logout(_) => {
            Err(ApiError::new(ErrorCode::Internal, "this command does not use an agent").into())
        }
    };
    console.report_outcome(outcome)
}

/// If the shell requested completions, prints them and exits the process. It asks the agent that a
/// command would use. `topics` are those of the guide.
pub fn handle_shell_completion(environment: fn() -> ClientEnvironment, topics: Vec<&'static str>) {
    completion::complete(command_tree, Box::new(move || environment().client().ok()), topics);
}

/// Prints the quick-start text, which lists the commands that set up a cluster.
pub fn print_quick_start(console: &mut Console) -> Exit {
    let printed = console
        .print_line(&format!("{ABOUT}\n\n{QUICK_START}\n\nSee peerage --help for all commands."));
    console.report_outcome(printed)
}

/// Why a command stopped early.
#[derive(Debug)]
pub enum CliError {
    /// The command failed with an error to report to the user.
    Failed(ApiError),
    /// The output pipe was closed (`| head`).
    PipeClosed,
}

/// The result of a command.
type CliResult = Result<(), CliError>;

impl From<ApiError> for CliError {
    fn from(error: ApiError) -> Self {
        Self::Failed(error)
    }
}

impl From<io::Error> for CliError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::PipeClosed;
        }
        Self::Failed(ApiError::new(ErrorCode::Failed, format!("cannot write: {error}")))
    }
}
