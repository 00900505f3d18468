//! The options of `peerage demo`.

use clap::Args;

/// Run a demo cluster of real agents on this host, in a temporary directory and on the loopback
/// device.
#[derive(Debug, Clone, Args)]
pub struct DemoArgs {
    /// The number of agents
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u32).range(2..=64))]
    pub nodes: u32,
    /// Exit when the demo is complete
    #[arg(long)]
    pub once: bool,
}
