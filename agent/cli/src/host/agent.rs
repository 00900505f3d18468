//! The options of `peerage agent`.

#![allow(rustdoc::broken_intra_doc_links, reason = "the doc comments are help texts")]

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Parser};

/// Run the agent. Each option can also be set in the configuration file or the environment.
#[derive(Debug, Clone, Default, Args)]
pub struct AgentArgs {
    /// The configuration file [default: /etc/peerage/peerage.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The directory for the agent's key and data [default: /var/lib/peerage]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The UDP address for cluster traffic [default: [::]:4747]
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<String>,
    /// The address to advertise to other nodes: an IP address, or a DNS name that they resolve when
    /// they connect; may be repeated, best first; overrides [[link]] in the file [default:
    /// detected]
    #[arg(long, value_name = "ADDRESS[:PORT]")]
    pub advertise: Vec<String>,
    /// The name of this node [default: the hostname]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Join with this Join Information, unless the node is already a member; - reads it from stdin.
    /// It is removed at once from the process arguments, which all users can see
    #[arg(long, value_name = "TOKEN", conflicts_with = "join_file")]
    pub join: Option<String>,
    /// Join with the Join Information in this file, unless the node is already a member
    #[arg(long, value_name = "FILE")]
    pub join_file: Option<PathBuf>,
    /// When joining, replace an offline member that has the same name
    #[arg(long)]
    pub replace: bool,
    /// The HTTPS address of the web UI and the API, or off [default: the address of --listen, with
    /// the next port]
    #[arg(long, value_name = "ADDRESS:PORT|off")]
    pub web: Option<String>,
}

/// A minimal parser for the command line of `peerage agent`. The full parser is avoided because the
/// clap definitions of all commands are half a megabyte of code, which would stay in the agent's
/// memory.
#[derive(Debug, Parser)]
#[command(disable_help_flag = true)]
pub(crate) struct AgentCommandLine {
    #[arg(long)]
    pub(crate) socket: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) args: AgentArgs,
}

impl AgentCommandLine {
    /// Parses the arguments of `peerage agent`. Returns `None` for other commands, usage errors and
    /// help, which [`CommandLine`](crate::CommandLine) handles.
    pub(crate) fn parse_if_agent_command(arguments: &[OsString]) -> Option<Self> {
        let from_command = arguments.get(1..)?;
        from_command.first().filter(|command| *command == "agent")?;
        Self::try_parse_from(from_command).ok()
    }
}
