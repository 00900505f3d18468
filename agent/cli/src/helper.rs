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
    /// Without systemd: listen on this socket, which `helper` in the agent's configuration must
    /// name
    #[arg(long, value_name = "FILE")]
    pub listen: Option<PathBuf>,
}
