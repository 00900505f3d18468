//! The options of `peerage hands`.

use std::path::PathBuf;

use clap::Args;

/// Do for the agent what only root can do, as far as root has listed it. systemd starts this when the agent asks.
#[derive(Debug, Clone, Args)]
pub struct HandsArgs {
    /// The file that lists folders and commands [default: /etc/peerage/hands.toml]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Where no systemd starts it: listen here, as `hands` of the agent's configuration says
    #[arg(long, value_name = "FILE")]
    pub listen: Option<PathBuf>,
}
