//! The options of `peerage agent`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Parser};

/// Run the agent. Each option is told by the configuration file too, and by the environment.
#[derive(Debug, Clone, Default, Args)]
pub struct AgentArgs {
    /// The configuration file [default: /etc/peerage/peerage.toml, if there is one]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Where the agent keeps its key and its data [default: /var/lib/peerage]
    #[arg(long, value_name = "FOLDER")]
    pub data_dir: Option<PathBuf>,
    /// The UDP address that other nodes talk to [default: [::]:4747]
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<String>,
    /// Where other nodes are told to find this one: an IP address, or a DNS name that they look up when
    /// they dial; may be repeated, best first; [[link]] of the file does not count then [default: found
    /// out]
    #[arg(long, value_name = "ADDRESS[:PORT]")]
    pub advertise: Vec<String>,
    /// What this node is called [default: the host's name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Join with this Join Information, unless the node is a member already; - reads it from stdin. It
    /// leaves the process's arguments at once, which all users see
    #[arg(long, value_name = "TOKEN", conflicts_with = "join_file")]
    pub join: Option<String>,
    /// Join with the Join Information in this file, unless the node is a member already
    #[arg(long, value_name = "FILE")]
    pub join_file: Option<PathBuf>,
    /// Where it joins: take the name over from a member that is down, which is removed by that
    #[arg(long)]
    pub replace: bool,
    /// Where the pages and the api are served over HTTPS, or off [default: the address of --listen,
    /// and the next port]
    #[arg(long, value_name = "ADDRESS:PORT|off")]
    pub web: Option<String>,
}

/// The command line of an agent, read without the other commands. The code that describes them is half
/// a megabyte, which would stay in the memory of the agent.
#[derive(Debug, Parser)]
#[command(disable_help_flag = true)]
pub(super) struct AgentLine {
    #[arg(long)]
    pub(super) socket: Option<PathBuf>,
    #[command(flatten)]
    pub(super) args: AgentArgs,
}

impl AgentLine {
    /// `None` for another command, and for mistakes and help: [`CommandLine`](super::CommandLine)
    /// explains those.
    pub(super) fn read(arguments: &[OsString]) -> Option<Self> {
        let from_command = arguments.get(1..)?;
        from_command.first().filter(|command| *command == "agent")?;
        Self::try_parse_from(from_command).ok()
    }
}
