//! The options of `peerage helper`.

use std::path::PathBuf;

use clap::Args;

/// Run the privileged helper, which performs the root-only operations that root has allowed.
/// systemd starts it on demand.
#[derive(Debug, Clone, Args)]
pub struct HelperArgs {
    /// The allowlist of directories and commands [default: /etc/peerage/helper.toml]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Listen on this socket, for hosts without systemd; set `helper` in the agent's configuration
    /// to the same path
    #[arg(long, value_name = "FILE")]
    pub listen: Option<PathBuf>,
}
